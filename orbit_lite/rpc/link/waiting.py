"""Queues in which the calls of a connection wait: to open a stream, to send a message, for a change."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable

__all__ = ["PACE", "Backlog", "Load", "Places", "Watchers"]

#: Bytes a second that a peer must send or read to count as working. A modem is faster.
PACE = 4096


class Places:
    """Gives out places, first come, first served. free: returns how many places are free now."""

    __slots__ = ("_free", "offers", "waiters")

    def __init__(self, free: Callable[[], int]) -> None:
        self._free = free
        #: The waiting calls. If there are none, `offer` does nothing.
        self.waiters: deque[asyncio.Future[None]] | tuple[()] = ()  # most connections never need one
        #: Offered places that nobody has taken yet. While there are such, or waiters, a new call must wait its turn.
        self.offers = 0

    async def take(self) -> None:
        """Wait for a place. The caller must use it, or `offer` it again, before it awaits anything else."""
        was_offered = False
        while self._free() - self.offers <= 0 or (self.waiters and not was_offered):
            await self._wait()
            was_offered = True

    async def _wait(self) -> None:
        place: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiters = self.waiters = self.waiters or deque()
        waiters.append(place)
        try:
            await place
        except BaseException:  # cancelled, or closed as a coroutine
            if place.done() and not place.cancelled():
                self.offers -= 1
                self.offer()
            elif place in waiters:
                waiters.remove(place)
            raise
        self.offers -= 1

    def offer(self) -> None:
        """Wake as many waiting calls as there are free places."""
        if not self.waiters:
            return
        free = self._free() - self.offers
        while self.waiters and free > 0:
            place = self.waiters.popleft()
            if not place.done():
                place.set_result(None)
                self.offers += 1
                free -= 1


class Watchers:
    """Tasks that wait for a change and then check again."""

    __slots__ = ("_futures",)

    def __init__(self) -> None:
        self._futures: list[asyncio.Future[None]] | None = None

    async def wait(self) -> None:
        """Wait until something may have changed."""
        waiter = asyncio.get_running_loop().create_future()
        futures = self._futures = self._futures or []
        futures.append(waiter)
        try:
            await waiter
        except BaseException:  # cancelled
            if waiter in futures:
                futures.remove(waiter)
            raise

    def wake(self) -> None:
        """Wake all waiting tasks."""
        futures, self._futures = self._futures, None
        for waiter in futures or ():
            if not waiter.done():
                waiter.set_result(None)


class Load:
    """Counts the bytes that stay in memory because peers keep a server waiting, on all its connections. Calls on_excess
    for each addition above `limit`."""

    __slots__ = ("_on_excess", "limit", "size")

    def __init__(self, limit: int, on_excess: Callable[[], object]) -> None:
        self.limit = limit
        self.size = 0
        self._on_excess = on_excess

    def add(self, size: int) -> None:
        """Add `size` bytes; a negative size removes them."""
        self.size += size
        if size > 0 and self.size > self.limit:
            self._on_excess()


class Backlog(Watchers):
    """Bytes that wait until a peer reads or completes them. From `limit` on, nobody should add more.

    When there is room again, the tasks that `wait` wake one after the other, since each may use it up.
    """

    __slots__ = ("_limit", "_load", "_next", "is_full", "kept", "size", "taken_at")

    def __init__(self, limit: float = math.inf, load: Load | None = None) -> None:
        super().__init__()
        self._limit = limit
        self._load = load
        self._next: asyncio.Handle | None = None
        self.size = 0
        #: Bytes of finished messages whose senders `wait`.
        self.kept = 0
        #: Whether to `wait` before making another message.
        self.is_full = False
        #: Time of the event loop up to which the peer has done its part, see `took`.
        self.taken_at = 0.0

    def add(self, size: int, now: float) -> None:
        """Add `size` waiting bytes."""
        if not self.size:
            self.taken_at = now
        self.size += size
        self.is_full = self.size >= self._limit
        if self._load is not None:
            self._load.add(size)

    def remove(self, size: int) -> None:
        """Remove `size` bytes that are no longer waiting."""
        self.size -= size
        self.is_full = self.size >= self._limit
        if self._load is not None:
            self._load.add(-size)
        if self._futures and self._next is None:
            self._wake_next()

    def keep(self, size: int) -> None:
        """Add `size` bytes of finished messages whose senders `wait`; a negative size removes them."""
        self.kept += size
        if self._load is not None:
            self._load.add(size)

    def is_too_much(self, size: int) -> bool:
        """Return whether `size` more bytes would exceed the limit for all connections together."""
        return self._load is not None and self._load.size + size > self._load.limit

    def _wake_next(self) -> None:
        self._next = None
        while self._futures and not self.is_full:
            first = self._futures.pop(0)
            if not first.done():  # else it was cancelled
                first.set_result(None)
                self._next = first.get_loop().call_soon(self._wake_next)  # after the first one has run
                return

    def took(self, size: int, now: float) -> None:
        """Note that the peer read or sent `size` bytes: this gives it a second for each PACE of them."""
        self.taken_at = min(now, self.taken_at + size / PACE)
