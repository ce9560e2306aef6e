"""Keep an event that can happen thousands of times from flooding the log."""

from __future__ import annotations

from math import inf

#: Seconds after which the count of lines begins anew.
_WINDOW = 10.0


class LogLimit:
    """A rate limit for one kind of log line.

    Args:
        lines: the most lines in ten seconds.
    """

    __slots__ = ("_count", "_lines", "_window_ends")

    def __init__(self, lines: int = 1) -> None:
        self._lines = lines
        self._count = 0
        self._window_ends = -inf

    def allows(self, now: float) -> bool:
        """Count a line, and return whether it may be logged. `now` is in monotonic seconds."""
        if now >= self._window_ends:
            self._window_ends = now + _WINDOW
            self._count = 0
        self._count += 1
        return self._count <= self._lines
