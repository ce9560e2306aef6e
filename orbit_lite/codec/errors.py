"""Errors of encoding, decoding and descriptors, and the limits for decoding."""

from __future__ import annotations

from orbit_lite._base.late_methods import frozen_dataclass
from orbit_lite.config import Config, size, whole
from orbit_lite.errors import SerializationError, Status


class DecodeError(SerializationError):
    """Bytes that are not a valid encoding of the message.

    Attributes:
        path: the invalid field, such as `PrepareMessage.operations[2].operation_id`. For a fault between fields, it is
            the message's name.
        offset: the position of the invalid tag or value in the outermost buffer, in bytes.
    """

    orb_code = "ORB-1503"
    _is_bug = True  # a server decodes the request itself, so this error is about other bytes

    def __init__(self, path: str, offset: int, problem: str, **context: object) -> None:
        super().__init__(f"{path}: {problem} (at byte {offset})", **context)  # type: ignore[arg-type]  # same keywords
        self.path = path
        self.offset = offset
        self.problem = problem


class EncodeError(SerializationError):
    """A message holds a value that its field's type cannot carry: a bug in the program that built it."""

    orb_code = "ORB-1504"
    _is_bug = True

    def __init__(self, path: str, problem: str, **context: object) -> None:
        super().__init__(f"{path}: {problem}", **context)  # type: ignore[arg-type]  # same keywords
        self.path = path
        self.problem = problem


class DescriptorError(SerializationError):
    """A descriptor that contradicts itself, another one, or protobuf's rules."""

    orb_code = "ORB-1505"


class SymbolNotFound(DescriptorError):
    """No file of the pool declares the name. The error's message suggests similar names."""

    code = Status.NOT_FOUND
    orb_code = "ORB-1506"


@frozen_dataclass(kw_only=True)
class CodecLimits(Config):
    """The largest messages that `decode` accepts."""

    max_size: int = size(2**31 - 1, 0, 2**31 - 1)
    """Bytes of the whole message. Protobuf's own limit is 2 GiB; the RPC layer sets its smaller one before decoding."""

    max_depth: int = whole(100, 1, 200)
    """Messages inside messages, groups included; the limit of protobuf's C++ and Java runtimes. Each level uses
    Python's stack."""
