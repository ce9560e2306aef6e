"""The state of a large machine in pieces: in transit to another member, and in a file."""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from typing import IO, Final

from orbit_lite.errors import ParseError

__all__ = ["END", "StatePiece", "close", "head_of", "pieces_in"]

_SIZE: Final = struct.Struct(">I")
_NO_SIZE: Final = (1 << 32) - 1
#: Follows the last piece in a file.
END: Final = _SIZE.pack(_NO_SIZE)


@dataclass(frozen=True, slots=True)
class StatePiece:
    """One message of the answer to a member that lacks a state.

    index: the last entry in the state; 0: the member is still working. The last message has no data, but the
    checksum: the blake2b hash (32 bytes, hexadecimal) of all pieces, each with `head_of` before it.
    """

    index: int
    data: bytes = b""
    checksum: str = ""


def close(pieces: Iterator[bytes]) -> None:
    """Release what a machine holds for the rest of the pieces."""
    if isinstance(pieces, Generator):
        pieces.close()


def head_of(piece: bytes) -> bytes:
    """Return the piece's header in a file."""
    return _SIZE.pack(len(piece))


def pieces_in(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the pieces from the file's position to END. Raises ParseError when the file ends earlier."""
    while (head := file.read(_SIZE.size)) != END:
        (size,) = _SIZE.unpack(head) if len(head) == _SIZE.size else (_NO_SIZE,)
        piece = file.read(size) if size != _NO_SIZE else b""
        if len(piece) != size:
            raise ParseError("the pieces of a state end too early")
        yield piece
