"""Makes Raft commits cheaper, by long-lived streams for their two requests: AppendEntries, and proposals to the leader.

A request on a stream needs no gRPC call, task or timer of its own, and its entries travel as bytes. A stream handles
only requests that succeed. The receiver declines any other request without effect, and the sender repeats it as an
ordinary call, which can report every error. Ordinary calls also serve peers that have no such stream. Requests wait
while a stream opens: as calls, short requests would overtake long ones, and a follower rejects entries that come too
early.

The messages are not protobuf. They consist of numbers of fixed size, and of commands in the store's format:

    request   _NUMBER, then _APPEND if it is an AppendEntries, then _ENTRY and the command for each entry
    answer    one _ANSWER or several
"""

from __future__ import annotations

import asyncio
import math
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_lite._base.background import create_task, spawn
from orbit_lite.converters.commands import dump_command, load_command
from orbit_lite.errors import ConnectionLost, Executed, OrbitError, ParseError, TimeoutError, quote
from orbit_lite.model import AppendEntriesRequest, AppendEntriesResponse, LiteCommand, LogEntry, NodeId, RaftCommand
from orbit_lite.model.raft import is_kind
from orbit_lite.raft.core.patience import Patience

if TYPE_CHECKING:
    from orbit_lite.rpc import ClientCall, ServerCall
    from orbit_lite.rpc.link.connection import Connection

APPEND, SUBMIT = "/orbit.lite.RaftPeer/Append", "/orbit.lite.RaftPeer/Submit"

_NUMBER = struct.Struct(">Q")  # the request's number, unique on its stream; 0 if no answer is wanted
_APPEND = struct.Struct(">QQQQ")  # term, prev_log_index, prev_log_term, leader_commit
_ENTRY = struct.Struct(">QqI")  # term and timestamp_ms, both 0 in a proposal; bytes of the command
#: The request's number, whether it was taken, term, success, and the follower's last index or the proposal's first.
_ANSWER = struct.Struct(">Q?Q?Q")

#: Takes the answer to a request, an OrbitError, or None if the request was declined.
Answered = Callable[[Any], None]

#: Most seconds between two looks at a stream: for overdue answers, and whether it is still wanted.
_LOOK = 1.0
#: Seconds for which the answer to a proposed batch is buffered. The proposer needs it only if the entry gets lost.
_UNHURRIED = 0.02
#: Seconds of silence after which `RequestStream.test` probes the peer, and then until it distrusts the connection.
_QUIET = 0.5
_DOUBT = 2.5


def dump_append(request: AppendEntriesRequest) -> list[bytes]:
    parts = [_APPEND.pack(request.term, request.prev_log_index, request.prev_log_term, request.leader_commit)]
    for entry in request.entries:
        command = dump_command(entry.command)
        parts += _ENTRY.pack(entry.term, entry.timestamp_ms, len(command)), command
    return parts


def dump_proposal(commands: Sequence[RaftCommand]) -> list[bytes]:
    return [_ENTRY.pack(0, 0, len(command)) + command for command in map(dump_command, commands)]


def load_append(message: bytes, leader: NodeId) -> AppendEntriesRequest:
    """Decode an AppendEntries from a stream. Raises OrbitError, or struct.error if the header is incomplete."""
    term, index, prev_log_term, commit = _APPEND.unpack_from(message, _NUMBER.size)
    entries = _load_entries(message, _NUMBER.size + _APPEND.size, index)
    return AppendEntriesRequest(term, leader, index, prev_log_term, entries, commit)


def load_proposal(message: bytes) -> list[RaftCommand]:
    """Decode the commands of a proposal from a stream. Raises OrbitError."""
    return [entry.command for entry in _load_entries(message, _NUMBER.size, 0)]


def _load_entries(message: bytes, end: int, index: int) -> tuple[LogEntry, ...]:
    """Decode the log entries of a message. Raises ParseError.

    Args:
        end: the offset in the message at which the header ends and the entries begin.
        index: the log index before the first entry.
    """
    entries, length = [], len(message)
    kind = client = None  # the latest valid names, which most entries repeat
    try:
        while end < length:
            term, timestamp_ms, size = _ENTRY.unpack_from(message, end)
            end += _ENTRY.size + size
            command = load_command(message[end - size : end])
            if type(command) is LiteCommand and (command.kind != kind or command.client != client):
                command.client.encode()  # a snapshot could not hold surrogates
                if not is_kind(command.kind):
                    raise ValueError(f"{quote(command.kind, 80)!r} is not a valid name of a state machine")
                kind, client = command.kind, command.client
            index += 1
            entries.append(LogEntry(term, index, command, timestamp_ms))
    except (struct.error, ValueError) as error:
        raise ParseError(f"entry {index + 1}: {error}") from error
    if end != length:
        raise ParseError(f"request of {length} bytes, {end} expected")
    return tuple(entries)


class Sender:
    """Sends messages on a stream in order, and queues them when flow control is full, so that callers never wait."""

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
        """Buffer the answer to a Raft request briefly. All answers buffered in that time are sent as one message."""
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
        """Stop sending. Messages that are still queued are dropped, and so are messages passed to `send` later."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()


class Reply:
    """Sends the answer to one Raft request that has arrived on a stream.

    The Raft core answers an AppendEntries by resolving a future. This class has the methods `done` and `set_result`, so
    it can take the place of that future.
    """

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


class Route(NamedTuple):
    """The gRPC call and the connection on which a `RequestStream` opens. The peer's identity is already checked.

    Attributes:
        call: the streaming call, which is created but not sent yet.
        is_current: returns whether the check of the peer's identity is still valid, and the connection accepts calls.
    """

    call: ClientCall[bytes, bytes]
    connection: Connection
    is_current: Callable[[], bool]


@dataclass(eq=False, repr=False)
class RequestStream:
    """The client side of a gRPC stream that carries Raft requests to one peer.

    Creating the object starts opening the stream in the background.

    Args:
        connect: connects to the peer and checks its identity. Raises OrbitError.
        timeout: seconds to wait for a request's answer. Time in which this request, or an earlier one, is still being
            transferred does not count.
        on_silence: called when a request on the current connection has got no answer within `timeout`.
        patience: lengthens the waits, for a peer or proxy that does not show that a request is being transferred.
    """

    connect: Callable[[], Awaitable[Route]]
    peer: NodeId
    timeout: float
    on_silence: Callable[[], None]
    patience: Patience
    #: Whether the peer has accepted the stream, which may have ended since.
    was_accepted: bool = False

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._connection: Connection | None = None
        self._sender: Sender | None = None
        self._unsent: dict[int, bytes] | None = {}  # by number; None unless the stream is opening
        self._number = 0
        self._open: dict[int, tuple[Answered, float, int]] = {}  # with posting time and size, the oldest first
        self._last_answered = 0  # the number in the latest answer
        self._moved_at = 0.0  # when the oldest open request was last known to be on its way
        self._accepted_at = math.inf
        self._tested_at: float | None = None  # when `test` sent the request that is still open
        self._timer: asyncio.TimerHandle | None = None
        #: Returns whether the stream is connecting, or its route is current.
        self.is_wanted: Callable[[], bool] = lambda: self._unsent is not None
        # It outlives the request that has caused it, and must have neither its deadline nor its trace.
        self.task = spawn(self._run(), f"stream to {self.peer}")
        self.task.add_done_callback(lambda _: self._end(None))  # the requests that are left were never sent

    @property
    def is_carrying(self) -> bool:
        """Whether a request is unanswered, and the stream is still opening or has a usable connection.

        The probe that the method `test` sends does not count as a request.
        """
        tests = 0 if self._tested_at is None else 1
        return len(self._open) > tests and self.is_wanted()

    @property
    def moved_at(self) -> float:
        """The time at which the peer last acknowledged bytes of an unanswered request, or -inf if it has not.

        Traffic from opening the stream does not count, nor does traffic after the oldest request has fully arrived.
        """
        if self._connection is None or not self.is_carrying:
            return -math.inf
        oldest, (_, posted_at, _) = next(iter(self._open.items()))
        received = self._connection.last_received
        return received if oldest > self._last_answered and received > max(posted_at, self._accepted_at) else -math.inf

    def post(self, dump: Callable[[Any], list[bytes]], request: object, answered: Answered | None) -> bool:
        """Send a request on the stream. Return False if nothing was sent: the caller must then make an ordinary call.

        Args:
            dump: serializes the request.
            answered: called later, once, with the outcome. None if no answer is wanted.
        """
        self._number += 1
        try:
            if self._sender is not None:
                message = b"".join([_NUMBER.pack(self._number if answered else 0), *dump(request)])
                self._sender.send(message)
            elif self._unsent is not None and answered is not None:
                message = b"".join([_NUMBER.pack(self._number), *dump(request)])
                self._unsent[self._number] = message
            else:
                return False
        except OrbitError:
            return False
        if answered is not None:
            self._open[self._number] = answered, self._loop.time(), len(message)
        return True

    def test(self, heartbeat: AppendEntriesRequest) -> None:
        """If the connection has been quiet for a while, probe it by sending a copy of `heartbeat`.

        Call this method repeatedly. If a later call finds that the peer has been silent for too long since the probe,
        the connection stops taking new requests.

        The connection is not closed, though, because it may still work and its unanswered requests may still succeed.
        """
        connection = self._connection
        if connection is None:
            return
        now = self._loop.time()
        if self._tested_at is not None:
            if now - max(self._tested_at, connection.last_received) >= _DOUBT and now >= connection.liveness.busy_until:
                connection.doubt()
        elif now - connection.last_received >= _QUIET and self.post(dump_append, heartbeat, self._end_test):
            self._tested_at = now

    def _end_test(self, outcome: object) -> None:
        self._tested_at = None

    async def _run(self) -> None:
        try:
            call, self._connection, self.is_wanted = await self.connect()
        except OrbitError as error:
            self._end(error)
            return
        self._look(self._connection)
        call._retriable.commit()  # on another connection, the peer would not have identified itself
        is_append = call.method.path == APPEND
        try:
            with suppress(OrbitError, struct.error):  # the next call finds out what is wrong
                async with call:
                    await call.recv_initial_metadata()
                    if not self.is_wanted():
                        return
                    self._begin(Sender(call))
                    async for message in call:
                        self._take(message, is_append)
        finally:
            if self.was_accepted:
                self._end(ConnectionLost(f"the stream to {self.peer} has ended", executed=Executed.MAYBE))

    def _begin(self, sender: Sender) -> None:
        """Start using the stream, which has just opened: send the requests that were queued while it was opening."""
        self.was_accepted = True
        self._accepted_at = self._loop.time()
        self._sender = sender
        unsent, self._unsent = self._unsent or {}, None
        for number, message in unsent.items():
            try:
                sender.send(message)
            except OrbitError:
                answered, _, _ = self._open.pop(number)
                self._loop.call_soon(answered, None)

    def _take(self, message: bytes, is_append: bool) -> None:
        for number, is_taken, term, success, at in _ANSWER.iter_unpack(message):
            if (asked := self._open.pop(number, None)) is not None:
                self._last_answered = number
                if self.patience.factor > 1:
                    self.patience.note_success(asked[2])
                answer = AppendEntriesResponse(term, success, self.peer, at) if is_append else (term, at)
                asked[0](answer if is_taken else None)

    def _look(self, connection: Connection) -> None:
        self._timer = self._loop.call_later(min(_LOOK, self.timeout / 4), self._look, connection)
        if not self._open:
            if not self.is_wanted():
                self.task.cancel()
            return
        oldest, (_, posted_at, size) = next(iter(self._open.items()))
        if oldest > self._last_answered:  # else it has arrived, since a later request has
            self._moved_at = connection.last_received
        since = max(posted_at, self._moved_at)
        connection.liveness.allow_silence(since + self.patience.seconds(0.0, size))
        timeout = self.patience.seconds(self.timeout, size)
        if self._loop.time() >= since + timeout:
            self.patience.note_failure(size)
            if self.is_wanted():
                self.on_silence()
            self.task.cancel()
            self._end(TimeoutError(f"{self.peer} did not answer in {round(timeout, 1):g} s", executed=Executed.MAYBE))

    def _end(self, error: OrbitError | None) -> None:
        """Stop accepting requests, and pass `error` to the callback of each unanswered request.

        An `error` of None tells the callbacks that their requests had no effect on the peer.
        """
        self._unsent = None
        sender, self._sender = self._sender, None
        if sender is not None:
            sender.close()
        if self._timer is not None:
            self._timer.cancel()
        unanswered, self._open = self._open, {}
        for answered, _, _ in unanswered.values():
            answered(None if error is None else error.at(peer=str(self.peer)))
