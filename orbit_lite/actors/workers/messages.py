"""The messages on the pipes between a node and a worker process. Each is its kind, its length, and a pickled value.

The node sends one request at a time. The worker answers with any number of LOG, and then with one outcome.
"""

from __future__ import annotations

import enum
import struct
from typing import BinaryIO, Final

_HEAD: Final = struct.Struct("!BQ")


class Kind(enum.IntEnum):
    """The kinds of messages between a node and a worker process. The comments say which value each carries."""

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
    REFUSED = enum.auto()  # a text that says what could not be imported or pickled, and the exception


def send(pipe: BinaryIO, kind: Kind, value: bytes) -> None:
    """Write a message to an unbuffered pipe. Raises OSError."""
    rest = memoryview(_HEAD.pack(kind, len(value)) + value)
    while rest:
        rest = rest[pipe.write(rest) :]


def receive(pipe: BinaryIO) -> tuple[int, bytes]:
    """Read one message from a buffered pipe, and return its kind and its bytes. Raises EOFError or OSError."""
    kind, size = _HEAD.unpack(_read(pipe, _HEAD.size))
    return kind, _read(pipe, size)


def _read(pipe: BinaryIO, size: int) -> bytes:
    data = pipe.read(size) or b""  # None from an empty pipe that does not block
    if len(data) < size:
        raise EOFError
    return data
