"""State machines for members of Raft: a small one in memory, and a large one with a file of its own."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass


class Ledger:
    """Remembers each command, and returns its number."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []

    def apply(self, index: int, data: bytes) -> bytes:
        if data == b"break":
            raise ValueError("cannot")
        self.lines.append(data)
        return b"%d" % len(self.lines)

    def snapshot(self) -> bytes:
        return b"\n".join(self.lines)

    def restore(self, data: bytes) -> None:
        self.lines = data.split(b"\n") if data else []


class EchoingLedger(Ledger):
    """Returns the command itself."""

    def apply(self, index: int, data: bytes) -> bytes:
        super().apply(index, data)
        return data


class Tally:
    """Counts the commands, and returns their number."""

    count = 0

    def apply(self, index: int, data: bytes) -> bytes:
        self.count += 1
        return self.snapshot()

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, data: bytes) -> None:
        self.count = int(data)


@dataclass
class File:
    """What a machine finds again after a crash."""

    index: int = 0
    lines: tuple[bytes, ...] = ()


class Book:
    """A large machine. Nothing but `sync` and `restore_pieces` writes its file."""

    def __init__(self, file: File) -> None:
        self.file = file
        self.applied_index = file.index
        self.lines = list(file.lines)

    def apply(self, index: int, data: bytes) -> bytes:
        self.lines.append(data)
        self.applied_index = index
        return b"%d" % len(self.lines)

    def sync(self) -> None:
        self.file.index, self.file.lines = self.applied_index, tuple(self.lines)

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        return self.applied_index, iter(tuple(self.lines))

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        self.lines, self.applied_index = list(pieces), index
        self.sync()
