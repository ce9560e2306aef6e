"""What a node and a worker say to each other. A message is its kind, its length, and a packed value.

The node sends one request at a time. The worker answers with any number of LOG, and then with one outcome.
"""

from __future__ import annotations

import enum
import struct
from typing import BinaryIO, Final

_HEAD: Final = struct.Struct("!BQ")


class Kind(enum.IntEnum):
    """The kinds of messages, each with its value."""

    # Requests.
    LOAD = enum.auto()  # `sys.path`, `sys.argv`, Django's settings or None, and the modules to import
    CALL = enum.auto()  # the packed call, the step's key, whether it is accepted work, and changed levels of loggers

    LOG = enum.auto()  # a log line
    KEY_READ = enum.auto()  # nothing: the function has called `step_key()`

    # Only within a worker; see `forks`.
    PIECE = enum.auto()  # a part of the sender's next message
    FLUSH = enum.auto()  # nothing

    # Outcomes.
    RETURNED = enum.auto()  # the result
    WRITTEN = enum.auto()  # the result as a step saves it
    RAISED = enum.auto()  # the function's exception
    REFUSED = enum.auto()  # what has not arrived or cannot travel, and the exception that says why


def send(pipe: BinaryIO, kind: Kind, value: bytes) -> None:
    """Write a message to an unbuffered pipe. Raises OSError."""
    rest = memoryview(_HEAD.pack(kind, len(value)) + value)
    while rest:
        rest = rest[pipe.write(rest) :]


def receive(pipe: BinaryIO) -> tuple[int, bytes]:
    """Wait for a message from a buffered pipe. Raises EOFError, OSError."""
    kind, size = _HEAD.unpack(_read(pipe, _HEAD.size))
    return kind, _read(pipe, size)


def _read(pipe: BinaryIO, size: int) -> bytes:
    data = pipe.read(size) or b""  # None from an empty pipe that does not block
    if len(data) < size:
        raise EOFError
    return data
