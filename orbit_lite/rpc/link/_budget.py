"""The memory that streams hold while they wait, and the one budget for it of a server, a pool or a channel.

A stream holds what has arrived and was not read. On a server it also holds an incomplete request, and a reply that its
client has no room for. A client's own requests do not count: its program decides how many it makes.

While the budget fills, peers are slowed down: connections offer smaller windows, and a server starts no handler for a
client that is behind with its unary replies. Only above the budget does a stream end.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from orbit_lite.rpc.link.waiting import PACE, Watchers

#: Bytes of the task and the objects of a served call that waits.
CALL_BYTES = 8 * 1024


class Holder(Protocol):
    """A stream, as the budget sees it."""

    def evict(self, reason: str) -> None: ...


class Load:
    """The bytes that the streams of all connections hold.

    Args:
        setting: the name of the limit, for errors.
        on_eviction: called with each stream that is ended.
    """

    __slots__ = ("_on_eviction", "_setting", "backlogs", "evicted", "largest", "limit", "size", "tight")

    def __init__(
        self, limit: int, setting: str = "max_waiting", on_eviction: Callable[[Any], object] = lambda _: None
    ) -> None:
        self.limit = limit
        self.size = 0
        #: The size above which windows are kept small. The rest is for what peers may send all the same.
        self.tight = limit // 4
        #: The most that a message counts for, so that a single message may exceed the budget.
        self.largest = limit * 3 // 4
        #: Bytes of the streams that were ended in this turn of the loop. Their handlers free them in the next turn.
        self.evicted = 0
        #: The backlogs that hold something.
        self.backlogs: dict[Backlog, None] = {}
        self._setting = setting
        self._on_eviction = on_eviction

    def enforce(self) -> None:
        """End streams until the rest fits: the largest, on the connection that holds most, of the peer with most."""
        while self.size > self.limit:
            by_owner: Counter[object] = Counter()
            for backlog in self.backlogs:
                by_owner[backlog.owner] += backlog.size
            fullest = max(self.backlogs, key=lambda backlog: (by_owner[backlog.owner], backlog.size))
            stream = max(reversed(fullest.held), key=fullest.held.__getitem__)  # of equals the newest
            if not self.evicted:
                asyncio.get_running_loop().call_soon(self._end_turn)
            self.evicted += fullest.held[stream]
            self._evict(fullest, stream)

    def admit(self, backlog: Backlog, stream: Holder) -> None:
        """Like `enforce`, for a stream that has added a reply.

        Any number of handlers may reply in one turn of the loop. If each reply displaced an older one, all would be in
        memory together. So once an eighth of the budget has been displaced in a turn, the new reply gives way.
        """
        if self.size > self.limit and self.evicted > self.limit // 8:
            self._evict(backlog, stream)
        self.enforce()

    def _evict(self, backlog: Backlog, stream: Holder) -> None:
        backlog.forget(stream)
        self._on_eviction(stream)
        stream.evict(f"streams hold over {self.limit} bytes that wait to be read or completed ({self._setting})")

    def _end_turn(self) -> None:
        self.evicted = 0


class Backlog(Watchers):
    """One connection's part of a load. New calls `wait` while it is full, and wake one after the other.

    max_unsent: bytes of waiting replies that fill it. None = only unary replies do, which no client leaves unread for
    long, at an eighth of what the budget has left.
    """

    __slots__ = ("_max_unsent", "_next", "_unsent", "held", "is_full", "load", "owner", "size", "taken_at")

    def __init__(self, load: Load, max_unsent: int | None = None) -> None:
        super().__init__()
        self.load = load
        #: The peer's identity or host.
        self.owner: object = None
        #: Bytes by stream, and their sum.
        self.held: dict[Holder, int] = {}
        self.size = 0
        self.is_full = False
        #: Time of the event loop up to which the peer has kept reading, see `took`.
        self.taken_at = 0.0
        self._max_unsent = max_unsent
        self._unsent = 0
        self._next: asyncio.Handle | None = None

    def hold(self, stream: Holder, size: int) -> None:
        """Count `size` more bytes, at least one. The caller must enforce the budget afterwards."""
        self.held[stream] = self.held.get(stream, 0) + size
        self.size += size
        self.load.size += size
        self.load.backlogs[self] = None

    def free(self, stream: Holder, size: int) -> None:
        """Undo `hold`, unless the stream was forgotten."""
        before = self.held.get(stream)
        if before is None:
            return
        if size < before:
            self.held[stream] = before - size
        else:
            size = self.held.pop(stream)
            if not self.held:
                del self.load.backlogs[self]
        self.size -= size
        self.load.size -= size

    def forget(self, stream: Holder) -> None:
        """Free all that a stream holds."""
        self.free(stream, self.size)

    def count_reply(self, size: int, *, is_unary: bool) -> None:
        """Note that a reply of `size` bytes begins to wait. A negative size says that it waits no more."""
        if self._max_unsent is not None:
            self._unsent += size
            self.is_full = self._unsent >= self._max_unsent
        else:
            self._unsent += size if is_unary else 0
            self.is_full = self._unsent > max(0, self.load.limit - self.load.size) // 8
        if self._futures and self._next is None:
            self._wake_next()

    def _wake_next(self) -> None:
        self._next = None
        while self._futures and not self.is_full:
            first = self._futures.pop(0)
            if not first.done():  # else it was cancelled
                first.set_result(None)
                self._next = first.get_loop().call_soon(self._wake_next)  # after the first one has run
                return

    def took(self, size: int, now: float) -> None:
        """Note that the peer has read `size` bytes: this gives it a second for each PACE of them."""
        self.taken_at = min(now, self.taken_at + size / PACE)
