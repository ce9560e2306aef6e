"""Let the connections of an overloaded server wait for each other, so that a turn of the event loop stays short.

A connection joins the line when it has read a part of an ordinary call, and reads no more until it has had its turn. So
its calls keep their order, and further requests stay with their sender. Critical calls do not make a connection wait.

Busy connections share SHORT_TURN in each turn of the loop. Quiet connections go first, and share as much time as the
busy ones took. A connection is busy if its last turn was long. A connection without a last turn is busy if it calls
the method of a recent long turn: clients replace a connection that waits, and would otherwise overtake all others.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass
from math import inf
from typing import Any

from orbit_lite.http2.events import DataReceived, Event, RequestReceived, RequestsReceived
from orbit_lite.rpc.wire.overload import is_critical

#: The seconds after which a connection takes no further step in its turn, and no further busy connection gets a turn.
SHORT_TURN = 0.03
#: The seconds from which a connection's turn is long.
_LONG_TURN = 0.01
#: The line rests for so many turns of the loop, or seconds, since a new connection or a Raft message needs several.
_REST_TURNS = 8
_REST = 0.001
#: How many long turns count as recent.
_RECENT = 16


def first_ordinary_method(events: Iterable[Event], calls: Mapping[int, Any]) -> str | None:
    """Return the path of the first call that is not critical, among those whose requests or messages have arrived.

    Args:
        calls: the connection's open calls, by stream id. Each has the headers of its request as `head`.
    """
    for event in events:
        head = None
        if isinstance(event, RequestReceived):
            head = event.block
        elif isinstance(event, RequestsReceived):
            head = event.head
        elif isinstance(event, DataReceived) and event.stream.id in calls:
            head = calls[event.stream.id].head
        if head is not None and not is_critical(head.fields):
            return dict(head.fields).get(":path", "")
    return None


def first_stream_id(events: Iterable[Event]) -> int | None:
    """Return the id of the first stream that the events open."""
    for event in events:
        if isinstance(event, RequestReceived):
            return event.stream.id
        if isinstance(event, RequestsReceived):
            return event.run[0][0]
    return None


@dataclass(slots=True, eq=False)
class Ticket:
    """The state of one connection in the line.

    Attributes:
        held: the events that wait for the connection's turn. None unless it is in line.
        has_turn: whether it has its turn right now.
        path: the method for which the connection has last joined the line.
        is_busy: whether its last turn was long. None before its first turn.
        left_at: the loop's time at which it has last left the line.
    """

    held: list[Event] | None = None
    has_turn: bool = False
    path: str = ""
    is_busy: bool | None = None
    left_at: float = -inf

    def take_held(self) -> list[Event]:
        """Return the held events, and hold none. The connection stays in line."""
        events = self.held or []
        self.held = []
        return events


#: A waiting connection: its ticket, the function that takes its turn, and the context in which its handlers begin.
_Entry = tuple[Ticket, Callable[[], bool], Context]


class Line:
    """The connections of one server that wait for their turn."""

    def __init__(self) -> None:
        self._quiet: deque[_Entry] = deque()
        self._busy: deque[_Entry] = deque()
        self._busy_paths: deque[str] = deque(maxlen=_RECENT)
        self._quiet_share = SHORT_TURN
        self._is_scheduled = False
        self._advanced_at = -inf

    def join(self, loop: asyncio.AbstractEventLoop, ticket: Ticket, take_turn: Callable[[], bool]) -> None:
        """Call `take_turn` in a later turn of the loop. It returns whether the connection needs another turn."""
        self._append((ticket, take_turn, copy_context()))
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_soon(self._advance, loop, context=Context())

    @property
    def is_in_use(self) -> bool:
        """Whether a connection waits, or has just had its turn and may be about to read more requests."""
        return self._is_scheduled or asyncio.get_running_loop().time() - self._advanced_at < SHORT_TURN

    async def wait_unused(self, seconds: float) -> None:
        """Wait until the line is no longer in use, at most for `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.is_in_use:  # noqa: ASYNC110  # no event shows that nothing more was read
                    await asyncio.sleep(SHORT_TURN)

    def _append(self, entry: _Entry) -> None:
        ticket, _, _ = entry
        is_busy = ticket.path in self._busy_paths if ticket.is_busy is None else ticket.is_busy
        (self._busy if is_busy else self._quiet).append(entry)

    def _advance(self, loop: asyncio.AbstractEventLoop, rest: int = 0) -> None:
        """Give the next connections their turn, after `rest` more turns of the loop or when _REST has passed."""
        if rest and loop.time() - self._advanced_at < _REST:
            loop.call_soon(self._advance, loop, rest - 1)
            return
        busy = len(self._busy)  # a connection that joins again waits for the next advance
        try:
            self._serve(loop, self._quiet, len(self._quiet), self._quiet_share)
            began = loop.time()
            self._serve(loop, self._busy, busy, SHORT_TURN)
            self._quiet_share = max(SHORT_TURN, loop.time() - began)
        finally:  # also if a handler has raised SystemExit
            self._advanced_at = loop.time()
            self._is_scheduled = bool(self._quiet or self._busy)
            if self._is_scheduled:
                loop.call_soon(self._advance, loop, _REST_TURNS)

    def _serve(self, loop: asyncio.AbstractEventLoop, entries: deque[_Entry], most: int, seconds: float) -> None:
        """Give up to `most` connections their turn, until `seconds` have passed."""
        until = loop.time() + seconds
        for _ in range(most):
            began = loop.time()
            if began >= until:
                return
            entry = entries.popleft()
            ticket, take_turn, context = entry
            has_more = context.run(take_turn)
            ticket.is_busy = loop.time() - began >= _LONG_TURN
            if ticket.is_busy:
                self._busy_paths.append(ticket.path)
            if has_more:
                self._append(entry)
