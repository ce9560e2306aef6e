"""Bound the memory that waiting streams use. Each server, pool or channel has one budget for all its connections.

A stream counts the data that has arrived and was not read. On a server it also counts an incomplete request, and a
reply that its client has no room for. A client's own requests do not count: its program decides how many it makes.

From a quarter of the budget on, peers are slowed down: connections offer smaller windows. While large requests that are
arriving take a quarter, each connection may send only one. A server starts no handler for a client that is behind with
its unary replies, by default by 28 MiB at most. A stream is ended (evicted) only when the budget is exceeded.

Large messages that keep moving are treated differently. A server queues calls behind replies of over 64 KiB. The bytes
that this queue cannot limit are *excused*: they may exceed the budget until their connection stalls.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextvars import Context
from typing import Any, NamedTuple, Protocol

from orbit_lite.http2.lending import Reserve
from orbit_lite.rpc.link.waiting import PACE, Watchers

#: Bytes of the task and the objects of a served call that waits.
CALL_BYTES = 8 * 1024
#: Most calls of a server that wait to start.
MAX_QUEUED = 4096
#: Seconds between two checks for stalled connections.
PATIENCE = 2.0


class Reply(NamedTuple):
    """A large reply that a server is sending, and the memory that it occupies.

    Attributes:
        method: the path of the gRPC method.
        size: the size of the encoded reply, in bytes.
        original: the estimated size of the unencoded message, in bytes. A streaming handler still refers to that
            message while the reply is being sent. It is 0 for a unary call.
    """

    method: str | None
    size: int
    original: int


class Holder(Protocol):
    """The interface of a stream that uses memory. If the memory budget is exceeded, `evict` may end the stream."""

    def evict(self, reason: str) -> None: ...


#: Most connections hold nothing, and share this instead of their own dicts.
_EMPTY: dict[Any, Any] = {}


class Load:
    """A memory budget for the bytes that the streams of many connections buffer.

    If the total exceeds the limit, this object ends streams to free memory.

    Args:
        setting: the name of the setting that sets the limit, for error messages.
        on_eviction: called with each stream that is ended.
    """

    __slots__ = (
        "_is_watching",
        "_on_eviction",
        "_setting",
        "backlogs",
        "evicted",
        "largest",
        "limit",
        "queued",
        "queues_from",
        "reserve",
        "size",
        "stalled",
        "tight",
    )

    def __init__(
        self, limit: int, setting: str = "max_waiting", on_eviction: Callable[[Any], object] = lambda _: None
    ) -> None:
        self.limit = limit
        self.size = 0
        #: The size above which windows are kept small. The rest of the limit is for data that peers may still send.
        self.tight = limit // 4
        #: For the windows of streams on long links, and for those of large requests.
        self.reserve = Reserve(free=limit // 2, lendable=self.tight)
        #: The most that a message counts for, so that a single message may exceed the budget.
        self.largest = limit * 3 // 4
        #: Bytes of the streams that were ended in this turn of the loop. Their handlers free them in the next turn.
        self.evicted = 0
        #: The backlogs that hold something.
        self.backlogs: dict[Backlog, None] = {}
        #: The backlogs whose large messages made no progress between the last two checks.
        self.stalled: set[Backlog] = set()
        #: The size above which calls are queued. It rises with each check, since the streams ahead may never end.
        self.queues_from = self.tight
        #: Number of calls that wait to start.
        self.queued = 0
        self._is_watching = False
        self._setting = setting
        self._on_eviction = on_eviction

    def enforce(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """End streams until the memory in use fits the limit.

        Each step picks the peer that uses the most memory, then its fullest connection, then the largest stream there.

        Args:
            loop: by default the running loop. trio-asyncio has none while it reads a socket.
        """
        while self.size > self.limit and (liable := self._liable()):
            by_owner: Counter[object] = Counter()
            for backlog in self.backlogs:
                by_owner[backlog.owner] += backlog.size
            fullest = max(liable, key=lambda backlog: (by_owner[backlog.owner], backlog.size))
            stream = max(reversed(fullest.held), key=fullest.held.__getitem__)  # of equals the newest
            if not self.evicted:
                (loop or asyncio.get_running_loop()).call_soon(self._end_turn)
            self.evicted += fullest.held[stream]
            self._evict(fullest, stream)

    def _liable(self) -> list[Backlog]:
        """Return the connections whose streams may be ended to bring memory use back within the budget.

        Large messages on connections that still make progress may exceed the budget (see `Backlog.excused`). So this
        method first subtracts those messages from the memory in use. If the rest still exceeds the budget, it returns
        all connections that use memory. Otherwise it returns only the connections that have stalled.
        """
        excused = sum(backlog.excused for backlog in self.backlogs if backlog not in self.stalled)
        return [backlog for backlog in self.backlogs if self.size - excused > self.limit or backlog in self.stalled]

    def _watch(self) -> None:
        self._is_watching = True
        moved = {backlog: backlog.moved for backlog in self.backlogs if backlog.excused}
        asyncio.get_running_loop().call_later(PATIENCE, self._check, moved, context=Context())

    def _check(self, moved: dict[Backlog, int]) -> None:
        """Find the connections whose large messages have stalled. While memory is short, schedule the next check.

        A connection has stalled if it has transferred fewer than `PACE` bytes a second since the last check.

        Args:
            moved: each connection's counter of transferred bytes (`Backlog.moved`), as it stood at the last check.
        """
        if self.size > self.tight:
            self.stalled = {backlog for backlog, before in moved.items() if backlog.moved - before < PACE * PATIENCE}
            self.queues_from = min(self.queues_from + self.limit // 8, self.limit * 7 // 8)
            self.enforce()
            self._watch()
        else:
            self.stalled, self.queues_from, self._is_watching = set(), self.tight, False
        for backlog in self.backlogs:
            backlog.start_next()

    def admit(self, backlog: Backlog, stream: Holder) -> None:
        """Enforce the memory limit after a new reply of `stream` was added to the memory in use.

        If the limit is exceeded, this normally ends the largest streams. But an ended stream frees its memory only in
        the event loop's next iteration. Until then, any number of handlers may add further replies. So ending an older
        stream for each new reply would not bound the memory that is really in use.

        Therefore this method considers how much memory the streams that were ended in the current iteration still
        occupy. Once that is more than an eighth of the budget, it ends `stream` itself instead of an older stream.
        """
        if self.size > self.tight and not self._is_watching:
            self._watch()
        if self.size > self.limit and self.evicted > self.limit // 8 and backlog in self._liable():
            self._evict(backlog, stream)
        self.enforce()

    def _evict(self, backlog: Backlog, stream: Holder) -> None:
        backlog.forget(stream)
        self._on_eviction(stream)
        stream.evict(f"streams hold over {self.limit} bytes that wait to be read or completed ({self._setting})")

    def _end_turn(self) -> None:
        self.evicted = 0


class Backlog(Watchers):
    """Tracks how much of the shared memory budget (`Load`) the streams of one connection use.

    On a server, it also slows down a client that does not read its replies. While too many bytes of replies are
    unsent, `is_full` is True, and the client's new calls block in `wait`. When `is_full` becomes False again, those
    calls wake one after the other.

    Args:
        max_unsent: the limit on the bytes of unsent replies, above which `is_full` is True. If this is None, the limit
            is an eighth of the unused budget, and only the replies of unary calls count toward it. Streamed replies
            are left out in that case, because a client may have good reason to read a stream slowly.
    """

    __slots__ = (
        "_max_unsent",
        "_next",
        "_queued",
        "_unsent",
        "held",
        "is_full",
        "load",
        "moved",
        "owner",
        "replies",
        "requests",
        "size",
        "taken_at",
    )

    def __init__(self, load: Load, max_unsent: int | None = None) -> None:
        super().__init__()
        self.load = load
        #: The peer's identity or host.
        self.owner: object = None
        #: Bytes by stream, and their sum.
        self.held: dict[Holder, int] = _EMPTY
        self.size = 0
        self.is_full = False
        #: A server's large messages on their way: replies, and the bytes of incomplete requests.
        self.replies: dict[Holder, Reply] = _EMPTY
        self.requests: dict[Holder, int] = _EMPTY
        #: The connection's progress: bytes received, plus the bytes of waiting messages that the peer has read.
        self.moved = 0
        self._queued: dict[asyncio.Future[None], str | None] = _EMPTY
        #: Time of the event loop up to which the peer has kept reading, see `took`.
        self.taken_at = 0.0
        self._max_unsent = max_unsent
        self._unsent = 0
        self._next: asyncio.Handle | None = None

    def hold(self, stream: Holder, size: int) -> None:
        """Count `size` more bytes of a stream's memory against the memory budget. `size` must be positive.

        The budget may be exceeded afterwards. This method ends no streams, so the caller must enforce the limit.
        """
        self.held = self.held or {}
        self.held[stream] = self.held.get(stream, 0) + size
        self.size += size
        self.load.size += size
        self.load.backlogs[self] = None

    def free(self, stream: Holder, size: int) -> None:
        """Stop counting `size` bytes of a stream's memory against the memory budget.

        This does nothing if no bytes are counted for the stream, for example after `forget`.
        """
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
        """Remove all of a stream's bytes from the budget."""
        self.free(stream, self.size)
        self.end_request(stream)
        self.end_reply(stream)

    @property
    def excused(self) -> int:
        """How many of this connection's bytes are tolerated in excess of the memory budget.

        They are tolerated only while the connection has not stalled. The number is the sum of these sizes:

        - The large requests that have partly arrived. The setting `max_unfinished` limits these separately.
        - The largest of the encoded replies that are being sent.
        - The unencoded originals of all large replies that are being sent, if their handlers still refer to them.
        """
        replies = self.replies.values()
        largest = max((reply.size for reply in replies), default=0)
        return min(self.size, sum(self.requests.values()) + largest + sum(reply.original for reply in replies))

    def busy_methods(self) -> set[str | None]:
        """Return the paths of the gRPC methods whose new calls on this connection must wait before they start.

        While memory is short, these are the methods that are sending a large reply on the connection. The set is
        empty if memory is not short. It is also empty if the connection has stalled, because the replies might then
        never end, and the new calls would wait forever.
        """
        if self.load.size <= self.load.queues_from or self in self.load.stalled:
            return set()
        return {reply.method for reply in self.replies.values()}

    async def wait_to_start(self, method: str | None) -> None:
        """Wait until a new call of the gRPC method with the path `method` may start on this connection.

        While memory is short, a call must wait as long as its method is sending a large reply. See `busy_methods`.
        """
        waiter = asyncio.get_running_loop().create_future()
        self._queued = self._queued or {}
        self._queued[waiter] = method
        self.load.queued += 1
        try:
            await waiter
        finally:
            self.load.queued -= 1
            del self._queued[waiter]
            if not waiter.cancelled():  # else it was not woken, and wakes no other call
                waiter.get_loop().call_soon(self.start_next)  # after this call's handler has begun

    def start_next(self) -> None:
        """Wake one of the new calls that wait in `wait_to_start` because memory is short.

        This picks the oldest call whose gRPC method is no longer among the `busy_methods`. The woken call schedules
        `start_next` again, so the other calls follow one by one.
        """
        busy = self.busy_methods()
        waiter = next(
            (waiter for waiter, method in self._queued.items() if method not in busy and not waiter.cancelled()), None
        )
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def begin_request(self, stream: Holder, size: int) -> None:
        """Record that a stream has received part of a large request, and waits for the rest.

        Args:
            size: the bytes of memory that the incomplete request uses so far.
        """
        self.requests = self.requests or {}
        self.requests[stream] = size

    def end_request(self, stream: Holder) -> None:
        """Record that a stream no longer waits for the rest of a large request."""
        self.requests.pop(stream, None)

    def begin_reply(self, stream: Holder, reply: Reply) -> None:
        """Record that a stream has begun to send a large reply. Call `end_reply` when the sending is over."""
        self.replies = self.replies or {}
        self.replies[stream] = reply

    def end_reply(self, stream: Holder) -> None:
        """Record that a stream has stopped sending a large reply.

        New calls may be waiting for that reply to end. They are woken only in the event loop's next iteration. That
        gives the stream a chance to begin its next reply before they start.
        """
        self.replies.pop(stream, None)
        if self._queued:
            asyncio.get_running_loop().call_soon(self.start_next)

    def count_reply(self, size: int, *, is_unary: bool) -> None:
        """Add `size` to the bytes of unsent replies, and update `is_full`. A negative size subtracts."""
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
            first, _ = self._futures.popitem(last=False)
            if not first.done():  # else it was cancelled
                first.set_result(None)
                self._next = first.get_loop().call_soon(self._wake_next)  # after the first one has run
                return

    def took(self, size: int, now: float) -> None:
        """Record that the peer has read `size` bytes, which postpones the timeout for a stalled connection.

        That timeout counts from the time `taken_at`. This method advances `taken_at` by one second for every `PACE`
        bytes, but never beyond `now`. If the peer reads fewer than `PACE` bytes a second, `taken_at` thus falls further
        and further behind, and the timeout still expires in the end.
        """
        self.moved += size
        self.taken_at = min(now, self.taken_at + size / PACE)
