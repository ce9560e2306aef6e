"""Long-lived streams for the two requests of every commit: AppendEntries, and proposals for the leader.

A request on a stream costs no call, task or timer, and its entries travel as bytes. A stream does only what succeeds:
the receiver declines everything else without effect, and the sender repeats it as a call, which knows all the errors.
Calls also serve until the stream is open, and for peers that have no such stream.

The messages are no protobuf, but numbers of fixed size, and commands as the store has them:

    request   _NUMBER, then _APPEND if it is an AppendEntries, then _ENTRY and the command for each entry
    answer    one _ANSWER or several
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from orbit_lite.background import create_task, spawn
from orbit_lite.converters.commands import dump_command, load_command
from orbit_lite.errors import ConnectionLost, Executed, OrbitError, ParseError, TimeoutError, quote
from orbit_lite.model import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    LiteCommand,
    LogEntry,
    NodeId,
    RaftCommand,
    is_kind,
)

if TYPE_CHECKING:
    from orbit_lite.rpc import ClientCall, ServerCall

APPEND, SUBMIT = "/orbit.lite.RaftPeer/Append", "/orbit.lite.RaftPeer/Submit"

_NUMBER = struct.Struct(">Q")  # new on this stream; 0: no answer is wanted
_APPEND = struct.Struct(">QQQQ")  # term, prev_log_index, prev_log_term, leader_commit
_ENTRY = struct.Struct(">QqI")  # term and timestamp_ms, both 0 in a proposal; bytes of the command
#: The request's number, whether it was taken, term, success, and the follower's last index or the proposal's first.
_ANSWER = struct.Struct(">Q?Q?Q")

#: Takes the answer to a request, an OrbitError, or None if the request was declined.
Answered = Callable[[Any], None]

#: Most seconds between two looks at a stream: for overdue answers, and whether it is still wanted.
_LOOK = 1.0
#: Seconds for which the place of a batch waits for others. Its author needs it only if the entry gets lost.
_UNHURRIED = 0.02


def dump_append(request: AppendEntriesRequest) -> list[bytes]:
    parts = [_APPEND.pack(request.term, request.prev_log_index, request.prev_log_term, request.leader_commit)]
    for entry in request.entries:
        command = dump_command(entry.command)
        parts += _ENTRY.pack(entry.term, entry.timestamp_ms, len(command)), command
    return parts


def dump_proposal(commands: Sequence[RaftCommand]) -> list[bytes]:
    return [_ENTRY.pack(0, 0, len(command)) + command for command in map(dump_command, commands)]


def load_append(message: bytes, leader: NodeId) -> AppendEntriesRequest:
    """Raises OrbitError, or struct.error if the message lacks its head."""
    term, index, prev_log_term, commit = _APPEND.unpack_from(message, _NUMBER.size)
    entries = _load_entries(message, _NUMBER.size + _APPEND.size, index)
    return AppendEntriesRequest(term, leader, index, prev_log_term, entries, commit)


def load_proposal(message: bytes) -> list[RaftCommand]:
    """Raises OrbitError."""
    return [entry.command for entry in _load_entries(message, _NUMBER.size, 0)]


def _load_entries(message: bytes, end: int, index: int) -> tuple[LogEntry, ...]:
    """Return the entries that follow a byte of the message, and an index of the log."""
    entries, length = [], len(message)
    try:
        while end < length:
            term, timestamp_ms, size = _ENTRY.unpack_from(message, end)
            end += _ENTRY.size + size
            command = load_command(message[end - size : end])
            if type(command) is LiteCommand:
                command.client.encode()  # a snapshot could not hold surrogates
                if not is_kind(command.kind):
                    raise ValueError(f"{quote(command.kind, 80)!r} is not a valid name of a state machine")
            index += 1
            entries.append(LogEntry(term, index, command, timestamp_ms))
    except (struct.error, ValueError) as error:
        raise ParseError(f"entry {index + 1}: {error}") from error
    if end != length:
        raise ParseError(f"request of {length} bytes, {end} expected")
    return tuple(entries)


class Sender:
    """Sends the messages of one side in order, without making its caller wait."""

    def __init__(self, call: ClientCall[Any, Any] | ServerCall[Any, Any]) -> None:
        self._call = call
        self._waiting: deque[bytes] = deque()
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False
        self._later: list[bytes] = []

    def send(self, message: bytes) -> None:
        """Send a message now, or as soon as flow control allows. Raises OrbitError if it is too large."""
        if self._is_closed or (not self._waiting and self._call._send_now(message)):
            return
        self._waiting.append(message)
        if len(self._waiting) == 1:
            self._task = create_task(self._catch_up(), name="messages for a member", context=Context())

    def send_later(self, answer: bytes) -> None:
        """Send an answer in one message with those that follow it soon."""
        if not self._later:
            asyncio.get_running_loop().call_later(_UNHURRIED, self._send_together, context=Context())
        self._later.append(answer)

    def _send_together(self) -> None:
        answers, self._later = self._later, []
        self.send(b"".join(answers))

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
    """Answers a request on a stream. It is also the core's token for an AppendEntries, in the shape of a future."""

    __slots__ = ("_sender", "number")

    def __init__(self, sender: Sender, request: bytes) -> None:
        self._sender = sender
        self.number = int.from_bytes(request[: _NUMBER.size])

    def done(self) -> bool:
        return False

    def set_result(self, response: AppendEntriesResponse) -> None:
        self._sender.send(_ANSWER.pack(self.number, True, response.term, response.success, response.last_log_index))

    def place(self, term: int, index: int, *, may_wait: bool) -> None:
        send = self._sender.send_later if may_wait else self._sender.send
        send(_ANSWER.pack(self.number, True, term, True, index))

    def decline(self) -> None:
        if self.number:
            self._sender.send(_ANSWER.pack(self.number, False, 0, False, 0))


@dataclass(eq=False, repr=False)
class RequestStream:
    """The calling side. It opens at once, in the background.

    is_wanted: whether the stream's connection is the one on which the peer has identified itself, and takes calls.
    timeout: seconds for an answer. on_silence: called when one is overdue.
    """

    call: ClientCall[bytes, bytes]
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

    def post(self, dump: Callable[[Any], list[bytes]], request: object, answered: Answered | None) -> bool:
        """Send a request; `answered` is called later, once. Return False if nothing was sent: make a call then."""
        if self._sender is None:
            return False
        self._number += 1
        try:
            self._sender.send(b"".join([_NUMBER.pack(self._number if answered else 0), *dump(request)]))
        except OrbitError:
            return False
        if answered is not None:
            self._open[self._number] = answered, self._loop.time() + self.timeout
        return True

    async def _run(self, call: ClientCall[bytes, bytes]) -> None:
        self._look()
        call._commit()  # on another connection, the peer would not have identified itself
        is_append = call.method.path == APPEND
        try:
            with suppress(OrbitError, struct.error):  # the next call finds out what is wrong
                async with call:
                    await call.recv_initial_metadata()
                    self.was_accepted = True
                    self._sender = Sender(call)
                    async for message in call:
                        self._take(message, is_append)
        finally:
            self._end(ConnectionLost(f"the stream to {self.peer} has ended", executed=Executed.MAYBE))

    def _take(self, message: bytes, is_append: bool) -> None:
        for number, is_taken, term, success, at in _ANSWER.iter_unpack(message):
            if (asked := self._open.pop(number, None)) is not None:
                answer = AppendEntriesResponse(term, success, self.peer, at) if is_append else (term, at)
                asked[0](answer if is_taken else None)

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
