"""Deadlines: points in monotonic time. A deadline covers a whole call, all its attempts included.

On a busy event loop, a call ends within four turns after its deadline. A small call to a healthy server takes at most
twenty turns, including its dial. Blocking clients have a loop in another thread, so the program's turns do not delay
them.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from orbit_lite.config import Duration, seconds_of


@dataclass(slots=True, order=True, unsafe_hash=True)  # a frozen one would take three times as long to create
class Deadline:
    """An immutable point in time, in seconds of `time.monotonic()`. An earlier deadline compares as smaller."""

    at: float

    @classmethod
    def after(cls, timeout: Duration, *, now: float | None = None) -> Deadline:
        """Return the deadline `timeout` seconds from now."""
        timeout = seconds_of(timeout, "timeout")
        return cls((time.monotonic() if now is None else now) + timeout)

    @classmethod
    def of(cls, value: object) -> Deadline:
        """Convert another library's deadline: anything with `time_remaining()`, such as grpclib's. Raises TypeError."""
        if isinstance(value, Deadline):
            return value
        remaining = getattr(value, "time_remaining", None)
        if not callable(remaining):
            raise TypeError(f"deadline={value!r}: must be a Deadline")
        return cls.after(remaining())

    @staticmethod
    def min(*deadlines: Deadline | None) -> Deadline | None:
        """Return the earliest deadline; None stands for no deadline."""
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def remaining(self, now: float | None = None) -> float:
        """Return the seconds left, never below zero."""
        return max(0.0, self.at - (time.monotonic() if now is None else now))

    def time_remaining(self) -> float:
        """Return the seconds left. This is grpclib's name for `remaining`, so that handlers written for it work."""
        return self.remaining()

    def is_over(self, now: float | None = None) -> bool:
        """Return whether no time is left."""
        return self.remaining(now) <= 0.0
