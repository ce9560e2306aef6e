"""Entries of a log, all of one size."""

from __future__ import annotations

from orbit_lite.model import LiteCommand, LiteKind, LogEntry


def entry(index: int, term: int = 1, text: bytes = b"x" * 50) -> LogEntry:
    return LogEntry(term, index, LiteCommand(LiteKind.DATA, "", 0, text))
