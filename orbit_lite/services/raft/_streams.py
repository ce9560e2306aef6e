"""Long-lived streams for the two requests of every commit: AppendEntries, and proposals for the leader.

A request on a stream costs no call, task or timer, and its entries travel as bytes. A stream does only what succeeds:
the receiver declines everything else without effect, and the sender repeats it as a call, which knows all the errors.
Calls also serve until the stream is open, and for peers that have no such stream.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from orbit_lite.background import create_task, spawn
from orbit_lite.errors import ConnectionLost, Executed, OrbitError, ParseError, TimeoutError, quote
from orbit_lite.model import AppendEntriesRequest, AppendEntriesResponse, LiteCommand, LogEntry, NodeId, is_kind
from orbit_lite.rpc import ClientCall, ServerCall
from orbit_proto.orbit import lite

REPLICATE, FORWARD = "/orbit.lite.RaftPeer/Replicate", "/orbit.lite.RaftPeer/Forward"

#: Takes the answer to a request, or why there is none.
Answered = Callable[[lite.StreamAnswer | OrbitError], None]

#: Most seconds between two looks at a stream: for overdue answers, and whether it is still wanted.
_LOOK = 1.0


def entries_of(entries: Sequence[LogEntry]) -> list[lite.StreamEntry] | None:
    """Return entries for a stream; None if one has a command of Orbit-RS, which only JSON expresses."""
    written = []
    for entry in entries:
        if type(command := entry.command) is not LiteCommand:
            return None
        written.append(
            lite.StreamEntry(
                command.kind, command.client, command.seq, command.data, command.since, entry.term, entry.timestamp_ms
            )
        )
    return written


def command_of(entry: lite.StreamEntry) -> LiteCommand:
    """Return an entry's command. Raises ParseError."""
    if not is_kind(entry.kind):
        raise ParseError(f"{quote(entry.kind, 80)!r} is not a valid name of a state machine")
    return LiteCommand(entry.kind, entry.client, entry.seq, entry.data, entry.since)


def append_of(request: lite.StreamRequest, leader: NodeId) -> AppendEntriesRequest:
    """Return the AppendEntries of a request. Raises ParseError."""
    index, entries = request.prev_log_index, []
    for entry in request.entries:
        index += 1
        entries.append(LogEntry(entry.term, index, command_of(entry), entry.timestamp))
    return AppendEntriesRequest(
        request.term, leader, request.prev_log_index, request.prev_log_term, tuple(entries), request.leader_commit
    )


class Sender:
    """Sends the messages of one side in order, without making its caller wait."""

    def __init__(self, call: ClientCall[Any, Any] | ServerCall[Any, Any]) -> None:
        self._call = call
        self._waiting: deque[object] = deque()
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def send(self, message: object) -> None:
        """Send a message now, or as soon as flow control allows. Raises OrbitError if it is too large."""
        if self._is_closed or (not self._waiting and self._call._send_now(message)):
            return
        self._waiting.append(message)
        if len(self._waiting) == 1:
            self._task = create_task(self._catch_up(), name="messages for a member", context=Context())

    async def _catch_up(self) -> None:
        try:
            while self._waiting:
                await self._call.send_message(self._waiting[0])
                self._waiting.popleft()
        except OrbitError:
            await self._call.cancel()  # the receiving loops of both sides learn of it

    def close(self) -> None:
        """Drop what was not sent, and all later messages."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()


class Reply:
    """The core's token for an AppendEntries on a stream, in the shape of a future. number: 0 wants no answer."""

    __slots__ = ("_number", "_sender")

    def __init__(self, sender: Sender, number: int) -> None:
        self._sender = sender
        self._number = number

    def done(self) -> bool:
        return not self._number

    def set_result(self, response: AppendEntriesResponse) -> None:
        self._sender.send(lite.StreamAnswer(self._number, response.term, response.last_log_index, response.success))


@dataclass(eq=False, repr=False)
class RequestStream:
    """The calling side. It opens at once, in the background.

    is_wanted: whether the stream's connection is the one on which the peer has identified itself, and takes calls.
    timeout: seconds for an answer. on_silence: called when one is overdue.
    """

    call: ClientCall[lite.StreamRequest, lite.StreamAnswer]
    peer: NodeId
    timeout: float
    is_wanted: Callable[[], bool]
    on_silence: Callable[[], None]
    #: Whether the peer has accepted the stream, which may have ended since.
    was_accepted: bool = False

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._sender: Sender | None = None
        self._number = 0
        self._open: dict[int, tuple[Answered, float]] = {}  # with their deadlines, the oldest first
        self._timer: asyncio.TimerHandle | None = None
        # It outlives the request that has caused it, and must have neither its deadline nor its trace.
        self.task = spawn(self._run(self.call), f"stream to {self.peer}")

    def post(self, request: lite.StreamRequest, answered: Answered | None) -> bool:
        """Send a request; `answered` is called later, once. Return False if nothing was sent: make a call then."""
        if self._sender is None:
            return False
        if answered is not None:
            request.number = self._number = self._number + 1
        try:
            self._sender.send(request)
        except OrbitError:
            return False
        if answered is not None:
            self._open[self._number] = answered, self._loop.time() + self.timeout
        return True

    async def _run(self, call: ClientCall[lite.StreamRequest, lite.StreamAnswer]) -> None:
        self._look()
        try:
            with suppress(OrbitError):  # the next call finds out what is wrong
                async with call:
                    await call.recv_initial_metadata()
                    self.was_accepted = True
                    self._sender = Sender(call)
                    async for answer in call:
                        if (asked := self._open.pop(answer.number, None)) is not None:
                            asked[0](answer)
        finally:
            self._end(ConnectionLost(f"the stream to {self.peer} has ended", executed=Executed.MAYBE))

    def _look(self) -> None:
        self._timer = self._loop.call_later(min(_LOOK, self.timeout / 4), self._look)
        if not self._open:
            if not self.is_wanted():
                self.task.cancel()
        elif self._loop.time() >= next(iter(self._open.values()))[1]:
            self.on_silence()
            self._end(TimeoutError(f"{self.peer} did not answer in {self.timeout:g} s", executed=Executed.MAYBE))

    def _end(self, error: OrbitError) -> None:
        sender, self._sender = self._sender, None
        if sender is not None:
            sender.close()
        if self._timer is not None:
            self._timer.cancel()
        unanswered, self._open = self._open, {}
        for answered, _ in unanswered.values():
            answered(error.at(peer=str(self.peer)))
