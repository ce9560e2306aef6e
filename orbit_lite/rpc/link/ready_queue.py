"""Let the connections of an overloaded server wait for each other, so that a turn of the event loop stays short.

A connection waits in the ready queue for its *visit*, in which it begins its calls. The queue advances in some turns of
the loop. Quiet connections go first, and then busy ones. Each kind has the queue's share of time, and the quiet
connections at least as much as the busy ones took.

- `ready_queue_ticket` has one connection's state, and decides how far that connection is read.
- `ready_queue_order` decides who goes first.
- `ready_queue_place` carries that out for one connection, and this module for the event loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from math import inf

from orbit_lite.rpc.link.ready_queue_order import SHORT_VISIT, Entry, Order
from orbit_lite.rpc.link.ready_queue_ticket import Ticket

#: The queue rests for so many turns of the loop, or seconds, since a new connection or a Raft message needs several.
_REST_TURNS = 8
_REST = 0.001


class ReadyQueue:
    """The connections of one server that wait for a visit."""

    def __init__(self) -> None:
        self._order = Order()
        self._busy_took = 0.0  # the seconds of the busy connections in the last advance
        self._is_scheduled = False
        self._advanced_at = -inf

    def join(self, loop: asyncio.AbstractEventLoop, ticket: Ticket, visit: Callable[[], bool]) -> None:
        """Call `visit` in a later turn of the loop. It returns whether the connection needs another visit."""
        self._order.append(Entry(ticket, visit, copy_context()))
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_soon(self._advance, loop, loop.time(), context=Context())

    @property
    def is_in_use(self) -> bool:
        """Whether a connection waits, or has just had its visit and may be about to read more requests."""
        return self._is_scheduled or asyncio.get_running_loop().time() - self._advanced_at < SHORT_VISIT

    async def wait_unused(self, seconds: float) -> None:
        """Wait until the queue is no longer in use, at most for `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.is_in_use:  # noqa: ASYNC110  # no event shows that nothing more was read
                    await asyncio.sleep(SHORT_VISIT)

    def _advance(self, loop: asyncio.AbstractEventLoop, scheduled_at: float, rest: int = 0) -> None:
        """Visit the next connections, after `rest` more turns of the loop or when _REST has passed."""
        other_work = loop.time() - scheduled_at  # the loop never idles while a callback is scheduled
        if rest and other_work < _REST:
            loop.call_soon(self._advance, loop, scheduled_at, rest - 1)
            return
        order = self._order
        busy = len(order.busy)  # a connection that joins again waits for the next advance
        try:
            self._serve(loop, order.quiet, len(order.quiet), max(SHORT_VISIT, self._busy_took))
            began = loop.time()
            self._serve(loop, order.busy, busy, SHORT_VISIT)
            self._busy_took = loop.time() - began
        finally:  # also if a handler has raised SystemExit
            self._advanced_at = loop.time()
            self._is_scheduled = bool(order.quiet or order.busy)
            if self._is_scheduled:
                loop.call_soon(self._advance, loop, self._advanced_at, _REST_TURNS)

    def _serve(self, loop: asyncio.AbstractEventLoop, entries: deque[Entry], most: int, seconds: float) -> None:
        """Visit up to `most` connections, until `seconds` have passed."""
        until = loop.time() + seconds
        for _ in range(most):
            began = loop.time()
            if began >= until:
                return
            entry = entries.popleft()
            has_more = entry.context.run(entry.visit)
            self._order.note_visit(entry.ticket, loop.time() - began)
            if has_more:
                self._order.append(entry)
