"""Many deadlines on one timer of the event loop.

Nearly every call has a deadline and nearly none reaches it. So setting and cancelling one must cost next to nothing: an
entry in a dictionary instead of two operations on the loop's heap.

Times are those of `time.monotonic`, like a Deadline's. A loop's clock may differ: uvloop's does on macOS after a sleep.

The loop's own timers run in empty contexts. Otherwise a timer that is set inside a handler would keep that handler's
context variables, including its call, until it fires, long after the call has ended.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from contextvars import Context
from time import monotonic
from typing import Protocol

__all__ = ["Expiry", "Timer", "Timers"]

#: Seconds that a callback may come late; never early.
TICK = 0.01
#: Seconds between two scans, per open call, so that scans take at most a tenth of the time.
_SCAN = 1e-6
#: Seconds. A timer of the loop that is due sooner than this fires for nothing; later ones are cancelled.
_SOON = 60.0


class Timer:
    """One deadline."""

    __slots__ = ("_bucket", "_callback", "_key", "_timers")

    def __init__(self, timers: Timers, key: int, bucket: set[Timer], callback: Callable[[], object]) -> None:
        self._timers = timers
        self._key = key
        self._bucket = bucket
        self._callback = callback

    def cancel(self) -> None:
        """Do not call the callback any more. Does nothing if the timer has fired."""
        bucket = self._bucket
        self._callback = _nothing  # `fire` may be scheduled already; also breaks the usual cycle with the callback
        if self in bucket:
            bucket.remove(self)
            if not bucket:
                self._timers.forget(self._key)

    def fire(self) -> None:
        """Call the callback."""
        self._callback()


class Timers:
    """The deadlines of one event loop."""

    __slots__ = ("_buckets", "_handle", "_next", "loop")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._buckets: dict[int, set[Timer]] = {}
        self._handle: asyncio.TimerHandle | None = None
        self._next = 0

    def __len__(self) -> int:
        return sum(len(bucket) for bucket in self._buckets.values())

    def start(self, when: float, callback: Callable[[], object]) -> Timer:
        """Call `callback` once, at the monotonic time `when` or up to TICK later. Returns the timer, to cancel it."""
        key = int(when / TICK) + 1
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = set()
            if self._handle is None or key < self._next:
                self._arm(key)
        timer = Timer(self, key, bucket, callback)
        bucket.add(timer)
        return timer

    def forget(self, key: int) -> None:
        """Remove an empty bucket; timers call this."""
        del self._buckets[key]
        handle = self._handle
        if not self._buckets and handle is not None and self._next * TICK > monotonic() + _SOON:
            handle.cancel()
            self._handle = None

    def _arm(self, key: int) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._next = key
        self._handle = self.loop.call_later(key * TICK - monotonic(), self._fire, context=Context())

    def _fire(self) -> None:
        self._handle = None
        now = monotonic() / TICK
        due = sorted(key for key in self._buckets if key <= now)
        for key in due:
            bucket = self._buckets.pop(key)
            for timer in bucket:
                self.loop.call_soon(timer.fire)
            bucket.clear()
        if self._buckets:
            self._arm(min(self._buckets))


class Expiring(Protocol):
    """Something with a deadline. expires: a monotonic time, None = never. `expire` is called after that."""

    expires: float | None

    def expire(self) -> None: ...


class Expiry:
    """Expires open calls without storing their deadlines: it scans them all when the earliest may expire.

    This suits objects that are short-lived, numerous and hardly ever late. open_now: returns those that are open.
    """

    __slots__ = ("_handle", "_loop", "_open", "earliest")

    def __init__(self, loop: asyncio.AbstractEventLoop, open_now: Callable[[], Iterable[Expiring]]) -> None:
        self._loop = loop
        self._open = open_now
        #: The next scan serves this deadline. An open call with a later one in `expires` needs no `add`.
        self.earliest = math.inf
        self._handle: asyncio.TimerHandle | None = None

    def add(self, one: Expiring, when: float) -> None:
        """Set the deadline of `one`. Its `expire` is called at `when` or up to TICK later."""
        one.expires = when
        if when < self.earliest:
            self._look_at(when)

    def _look_at(self, when: float) -> None:
        self.stop()
        self.earliest = when
        self._handle = self._loop.call_later(when + TICK - monotonic(), self._look, context=Context())

    def stop(self) -> None:
        """Cancel the timer: nothing expires any more."""
        self.earliest = math.inf
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _look(self) -> None:
        self.stop()
        now = monotonic()
        still_open = list(self._open())
        earliest = math.inf
        for one in still_open:
            when = one.expires
            if when is None:
                continue
            if when <= now:
                one.expires = None
                one.expire()
            elif when < earliest:
                earliest = when
        if earliest < self.earliest:
            self._look_at(max(earliest, now + len(still_open) * _SCAN))


def _nothing() -> None:
    pass
