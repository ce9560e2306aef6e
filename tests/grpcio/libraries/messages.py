"""The bytes of the messages that libraries use."""


def serialize(message):
    """Return the bytes of a message of protobuf or proto-plus."""
    if isinstance(message, bytes):
        return message
    return (
        message.SerializeToString() if hasattr(type(message), "SerializeToString") else type(message).serialize(message)
    )
