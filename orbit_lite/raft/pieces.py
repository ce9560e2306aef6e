"""The state of a large machine in pieces: in transit to another member, and in a file."""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import IO, Final

from orbit_lite.errors import ParseError

__all__ = ["END", "SizedPieces", "StatePiece", "close", "head_of", "pieces_in", "size_of"]

_SIZE: Final = struct.Struct(">I")
_NO_SIZE: Final = (1 << 32) - 1
#: Follows the last piece in a file.
END: Final = _SIZE.pack(_NO_SIZE)


@dataclass(frozen=True, slots=True)
class StatePiece:
    """One message of the answer to a member that lacks a state.

    index: the last entry in the state; 0: the member is still working. The last message has no data, but the
    checksum: the blake2b hash (32 bytes, hexadecimal) of all pieces, each with `head_of` before it. size: the bytes of
    all pieces; 0 if the member does not know them.
    """

    index: int
    data: bytes = b""
    checksum: str = ""
    size: int = 0


@dataclass(frozen=True, slots=True)
class SizedPieces(Iterator[bytes]):
    """The pieces of a state whose size is known in advance.

    Attributes:
        pieces: yields them.
        size: the bytes of all of them.
        close: releases what the machine holds for the rest, also before the first.
    """

    pieces: Iterator[bytes]
    size: int
    close: Callable[[], None] = lambda: None

    def __next__(self) -> bytes:
        return next(self.pieces)


def size_of(pieces: Iterator[bytes]) -> int:
    """Return the bytes of all pieces; 0 if they are unknown."""
    return pieces.size if isinstance(pieces, SizedPieces) else 0


def close(pieces: Iterator[bytes]) -> None:
    """Release what a machine holds for the rest of the pieces."""
    if isinstance(pieces, Generator | SizedPieces):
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
