"""OrbitClient, and how it chooses the node for a call."""

from orbit_lite._values.messages import message_codecs
from orbit_lite.converters.protobuf import ProtobufCodec

#: Lets actors take, return and keep protobuf messages, although they do not know protobuf. Nodes import this, too.
message_codecs.append(ProtobufCodec())

__all__: list[str] = []
