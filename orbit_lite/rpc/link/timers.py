"""Many deadlines on one timer of the event loop.

Nearly every call has a deadline and nearly none reaches it. So setting and cancelling one must cost next to nothing: an
attribute of the call instead of two operations on the loop's heap.

Times are those of `time.monotonic`, like a Deadline's. A loop's clock may differ: uvloop's does on macOS after a sleep.
After a blocked loop, an answer that arrived in time beats its deadline if it lies within 64 KB of unread data.

The loop's own timers run in empty contexts. Otherwise a timer that is set inside a handler would keep that handler's
context variables, including its call, until it fires, long after the call has ended.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from contextvars import Context
from operator import attrgetter
from time import monotonic
from typing import Protocol

#: Seconds that a callback may come late; never early.
TICK = 0.01
#: Seconds between two scans, per open call, so that scans take at most a tenth of the time.
_SCAN = 1e-6
#: Seconds. A timer of the loop that is due sooner than this fires for nothing; later ones are cancelled.
_SOON = 60.0


class Expiring(Protocol):
    """An object with a deadline, whose `_expire` is called once the deadline has passed.

    The members are private because handlers hold one such object, their `ServerCall`.

    Attributes:
        _expires: the deadline as a monotonic time. None means never.
    """

    _expires: float | None

    def _expire(self) -> None: ...


class Expiry:
    """Enforces the deadlines of many calls with a single timer.

    It remembers only the earliest deadline. At that time it scans all open calls, and expires those that are
    overdue. That is cheap if calls are numerous and short, and hardly ever reach their deadlines.

    Args:
        open_now: returns the calls that are open. Each has its deadline in the attribute `_expires`.
    """

    __slots__ = ("_handle", "_open", "earliest", "loop")

    def __init__(self, loop: asyncio.AbstractEventLoop, open_now: Callable[[], Iterable[Expiring]]) -> None:
        self.loop = loop
        self._open = open_now
        #: The next scan serves this deadline. An open call with a later one in `_expires` needs no `add`.
        self.earliest = math.inf
        self._handle: asyncio.TimerHandle | None = None

    def add(self, one: Expiring, when: float) -> None:
        """Set the deadline of the call `one` to the monotonic time `when`.

        The call's method `_expire` runs at that time, or up to `TICK` seconds later.
        """
        one._expires = when
        if when < self.earliest:
            self._look_at(when)

    def _look_at(self, when: float) -> None:
        self.stop()
        self.earliest = when
        delay = max(0.0, when + TICK - monotonic())  # trio-asyncio refuses a negative delay
        self._handle = self.loop.call_later(delay, self._look, context=Context())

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
        earliest, due = math.inf, []
        for one in still_open:
            when = one._expires
            if when is None:
                continue
            if when <= now:
                due.append(one)
            elif when < earliest:
                earliest = when
        if earliest < math.inf:
            self._look_at(max(earliest, now + len(still_open) * _SCAN))
        for one in sorted(due, key=attrgetter("_expires")):
            if one._expires is not None:  # else the end of an earlier one has cancelled it
                one._expires = None
                one._expire()


class Timer:
    """A callback that is scheduled for a deadline. `Timers.start` creates it.

    Args:
        key: the deadline, as a monotonic time.
        bucket: the set that contains this timer until it fires or is cancelled.
    """

    __slots__ = ("_bucket", "_callback", "_expires", "_timers")

    def __init__(self, timers: Timers, key: float, bucket: set[Timer], callback: Callable[[], object]) -> None:
        self._timers = timers
        self._bucket = bucket
        self._callback: Callable[[], object] | None = callback
        self._expires: float | None = key

    def cancel(self) -> None:
        """Do not call the callback any more. Does nothing if the timer has fired."""
        self._expires = self._callback = None  # also breaks the usual cycle with the callback
        self._bucket.discard(self)
        if not self._bucket:
            self._timers.forget()

    def _expire(self) -> None:
        """Remove this timer from the pending timers, and run its callback."""
        self._bucket.discard(self)
        if self._callback is not None:
            self._callback()


class Timers(Expiry):
    """Runs many callbacks at their deadlines, using a single timer of the event loop.

    The base class `Expiry` does not store what it has to expire. It asks its owner, such as a connection or a server,
    for the open calls. This class stores its pending timers itself, so it needs no owner that can list the calls.
    """

    __slots__ = ("_bucket",)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._bucket: set[Timer] = set()
        super().__init__(loop, self._bucket.__iter__)

    def __len__(self) -> int:
        return len(self._bucket)

    def start(self, when: float, callback: Callable[[], object]) -> Timer:
        """Call `callback` once, at the monotonic time `when` or up to TICK later. Returns the timer, to cancel it."""
        timer = Timer(self, when, self._bucket, callback)
        self._bucket.add(timer)
        if when < self.earliest:
            self._look_at(when)
        return timer

    def forget(self) -> None:
        """Cancel the event loop's timer if this object has no pending callbacks left. A cancelled `Timer` calls this.

        If the event loop's timer is due within a minute, it is left running. It then fires, and finds nothing to do.
        """
        if not self._bucket and self.earliest > monotonic() + _SOON:
            self.stop()
