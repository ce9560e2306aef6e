"""Sends the states of large state machines to members that lack them, and fetches them from members.

Snapshots of the log do not contain these states, see `LargeStateMachine`. So a node that joins, falls behind the log or
loses a machine's file asks one member after the other until it has the whole state.

Neither side stores the pieces: they go from one machine to the other. The receiving one gets the last piece only when
all of them are known to be undamaged, and the log has reached the state. So it cannot complete any other state.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, aclosing, suppress
from functools import partial
from hashlib import blake2b
from typing import Final, TypeVar

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import ClusterError, InternalError, OrbitError, OverloadedError, ParseError, Status
from orbit_lite.model import NodeId
from orbit_lite.raft.core.errors import StoreCorrupt
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.machines import as_failure_of
from orbit_lite.raft.meters import Meter, Meters
from orbit_lite.raft.pieces import StatePiece, close, head_of, size_of
from orbit_lite.raft.ports import LargeStateMachine, LiteRaftTransport, RaftTransport
from orbit_lite.raft.streams import consume_in_thread, unless_stalled

_log = logging.getLogger("orbit_lite.raft")

T = TypeVar("T")

#: Most members that get a state at the same time: each may keep an old version of it alive.
_MOST_AT_ONCE = 4
#: Largest piece; a message between members has at most 4 MiB.
_MOST_BYTES = 3 * 1024 * 1024
#: Seconds without a piece after which another member is asked.
_PATIENCE = 30.0
#: Seconds between two keep-alives while a machine copies its state, which takes minutes for a very large one.
_SIGN = 5.0
#: Seconds until all members are asked again, and between two checks of our log.
_PAUSE, _GLANCE = 1.0, 0.02
#: Seconds until they are asked again after a state was damaged or too large: each attempt costs them work.
_LONG_PAUSE = 10.0
#: The errors of a full disk.
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking work of a state machine in a thread.

    If cancelled, wait for the work to end first, because the caller may then close the machine.
    """
    job = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        await asyncio.wait([job])
        raise


class StateSource:
    """Sends the states of this node's large state machines to members that lack them.

    Args:
        check: raises an error if the node cannot send states any more.
    """

    def __init__(self, node_id: NodeId, machines: Mapping[str, LargeStateMachine], check: Callable[[], None]) -> None:
        #: The progress of all transfers that this node sends and receives.
        self.meters = Meters(node_id)
        #: The machines that are being restored. Until that is done, their states may be incomplete.
        self.restoring: set[str] = set()
        self._node_id = node_id
        self._machines = machines
        self._check = check
        self._sending = 0

    def send(self, name: str, index: int) -> AsyncGenerator[StatePiece, None]:
        """Yield the state of the state machine `name` in pieces. The state includes all log entries up to `index`.

        Raises ClusterError if this node has no such state.
        """
        return unless_stalled(self._send(name, index))

    def check_whole(self, name: str) -> None:
        """Raise ClusterError if the state machine `name` is being restored from another member's copy.

        Its state may be incomplete meanwhile, and so must not be sent.
        """
        if name in self.restoring:
            raise ClusterError(f"{self._node_id} gets the state of {name!r} itself", code=Status.UNAVAILABLE)

    async def _send(self, name: str, index: int) -> AsyncGenerator[StatePiece, None]:
        self._check()
        self.check_whole(name)
        machine = self._machines.get(name)
        if machine is None or machine.applied_index < index:
            there = "no such state machine" if machine is None else f"only entries up to {machine.applied_index}"
            raise ClusterError(f"{self._node_id} has {there}", code=Status.UNAVAILABLE)
        if self._sending >= _MOST_AT_ONCE:
            raise OverloadedError(f"{self._node_id} is sending {self._sending} states already")
        self._sending += 1
        try:
            with self.meters.measure("sends", f"the state of {name!r}") as meter:
                async with aclosing(self._pieces(name, machine)) as pieces:
                    while not (piece := await anext(pieces)).checksum:
                        if piece.data:
                            meter.advance(len(piece.data), piece.size)
                        yield piece
        finally:
            self._sending -= 1
        yield piece  # the receiver may leave once it has this one

    async def _pieces(self, name: str, machine: LargeStateMachine) -> AsyncGenerator[StatePiece, None]:
        digest = blake2b(digest_size=32)

        def take(pieces: Iterator[bytes]) -> bytes | None:
            piece = next(pieces, None)
            if piece is not None:
                _add(digest, piece)
            return piece

        with ExitStack() as opened:

            def begin() -> tuple[int, Iterator[bytes]]:
                index, pieces = machine.snapshot()
                opened.callback(close, pieces)  # also if the receiver has left meanwhile
                return index, pieces

            copying = future_of(in_thread(begin))
            try:
                while not (await asyncio.wait([copying], timeout=_SIGN))[0]:
                    yield StatePiece(0)
            finally:
                copying.cancel()  # no effect on one that is done
                await asyncio.wait([copying])
            index, pieces = copying.result()
            self.check_whole(name)
            while (piece := await in_thread(partial(take, pieces))) is not None:
                self._check()
                if len(piece) > _MOST_BYTES:
                    raise InternalError(f"state machine {name!r} gave a piece of {len(piece)} bytes")
                yield StatePiece(index, piece, size=size_of(pieces))
        yield StatePiece(index, checksum=digest.hexdigest())


class StateFetcher:
    """Copies the state of a `LargeStateMachine` from another member, when this node's own copy is missing or too old.

    Args:
        source: the object that sends this node's states to other members. The fetcher records in `source` which states
            it is replacing, so that no incomplete state is sent. `source` also holds the progress meters of all
            transfers.
    """

    def __init__(self, core: RaftCore, transport: RaftTransport, source: StateSource) -> None:
        self._core = core
        self._transport = transport if isinstance(transport, LiteRaftTransport) else None
        self._source = source
        self._waits = ""  # between transfers
        self._meter: Meter | None = None
        #: The last entry in the latest state that has arrived.
        self.index = 0

    @property
    def waits(self) -> str:
        """A description of the state that the node is waiting for; empty when no state machine lacks its state."""
        if self._meter is not None and self._meter.told:
            return f"it gets {self._meter.subject}: {self._meter.told}"  # the log also gets each change of this
        return self._waits

    async def fetch(self, name: str, machine: LargeStateMachine, last: int) -> None:
        """Copy the state of a state machine from another member, and restore `machine` from it.

        The state must include the log entry at index `last`. This keeps asking the members until one has sent it.

        Raises StoreCorrupt when there is no other member, and InternalError when the machine fails.
        """
        loop = asyncio.get_running_loop()
        self._core.hesitate(loop.time(), is_reluctant=True)
        while True:
            waits, pause = await self._ask_all(name, machine, last)
            if not waits:
                break
            if waits != self._waits:
                _log.warning("node %s applies nothing: %s", self._core.node_id, waits)
                self._waits = waits
            await asyncio.sleep(pause)
        self._waits = ""
        self._core.hesitate(loop.time(), is_reluctant=False)

    async def _ask_all(self, name: str, machine: LargeStateMachine, last: int) -> tuple[str, float]:
        """Ask each member in turn for a state machine's state, until one member sends it.

        Returns:
            The reason why no state has arrived, or "" on success; and the seconds to wait before another try.
        """
        reasons = []
        pause = _PAUSE
        for transport, peer in self._sources(name, last):
            try:
                await self._receive(name, machine, last, peer, transport.fetch_state(peer, name, last))
            except _MachineFailed as error:
                raise error.failure from error.failure.__cause__
            except (OrbitError, OSError) as error:
                if isinstance(error, OSError) and error.errno in NO_ROOM:
                    return f"it has no room for the state of {name!r}: {error.strerror}", _LONG_PAUSE
                if isinstance(error, StoreCorrupt):
                    pause = _LONG_PAUSE
                reasons.append(f"{peer}: {error}")
            else:
                return "", 0.0
        return f"no member sends it the state of {name!r}; {'; '.join(reasons)}", pause

    async def _receive(
        self, name: str, machine: LargeStateMachine, last: int, peer: NodeId, answer: AsyncGenerator[StatePiece, None]
    ) -> None:
        """Restore a state machine from the stream of pieces that one member sends.

        Raises _MachineFailed if the machine is at fault, and OrbitError or OSError if another attempt may succeed.
        """

        async def await_log() -> None:
            self.index = arrival.index
            # After a crash, a state that is ahead of its log would look like another log's.
            while self._core.applied < arrival.index:  # noqa: ASYNC110  (the core has no events)
                await asyncio.sleep(_GLANCE)

        try:
            with self._source.meters.measure("receives", f"the state of {name!r} from {peer}") as self._meter:
                async with aclosing(answer):
                    arrival = _Arrival(answer, last, self._meter)
                    await arrival.begin()
                    self._source.restoring.add(name)
                    async with aclosing(arrival.pieces(await_log)) as pieces:
                        await consume_in_thread(pieces, partial(_restore, name, machine, arrival))
        finally:
            self._meter = None
            self._source.restoring.discard(name)

    def _sources(self, name: str, last: int) -> Iterator[tuple[LiteRaftTransport, NodeId]]:
        """Yield each other member that can be asked for a state machine's state, together with the transport.

        The leader comes last, because it is the busiest. Raises StoreCorrupt if no member can be asked.
        """
        core = self._core
        peers = [member.node_id for member in core.configuration.members if member.node_id != core.node_id]
        if self._transport is None and peers:
            raise StoreCorrupt(
                f"state machine {name!r} has lost entries up to {last}, and only a LiteRaftTransport can fetch its "
                "state. Remove this node from the cluster, then add it again with an empty store"
            )
        if self._transport is None or not peers:
            raise StoreCorrupt(
                f"state machine {name!r} has lost entries up to {last}: its file is missing, damaged or too old, the "
                "log no longer has them, and no other member can send them. Restore a backup: `orbit-lite restore`"
            )
        for peer in sorted(peers, key=lambda peer: peer == core.leader):
            self._waits = self._waits or f"it gets the state of {name!r} from {peer}"
            yield self._transport, peer


class _MachineFailed(Exception):
    """Wraps the InternalError of one of this node's state machines that has failed during a restore.

    Such a failure must stop this node. The member that sends the state may fail, too, and report an InternalError,
    which must not stop this node. This wrapper tells the two cases apart.
    """

    def __init__(self, failure: InternalError) -> None:
        super().__init__(failure)
        self.failure = failure


class _Arrival:
    """Reads and checks the stream in which one member sends a state machine's state.

    Args:
        last: the log entry that the state must contain.

    Attributes:
        index: the last entry in the state, once `begin` has returned.
        error: why the rest of the state will not arrive, once `pieces` has raised that error.
    """

    def __init__(self, messages: AsyncIterator[StatePiece], last: int, meter: Meter) -> None:
        """Wrap the stream of messages in which another member sends a state. Nothing is read before `begin`."""
        self.index = 0
        self.error: Exception | None = None
        self._messages = messages
        self._last = last
        self._meter = meter
        self._message = StatePiece(0)  # the latest one, whose data nobody has got yet

    async def begin(self) -> None:
        """Wait until the sender names the last log entry that its state includes. Raises OrbitError, OSError."""
        self._message = await self._next()

    async def pieces(self, before_last: Callable[[], Awaitable[None]]) -> AsyncGenerator[bytes, None]:
        """Yield the pieces of the state; the last piece only if the checksum is right. Raises OrbitError, OSError.

        Args:
            before_last: is awaited after the checksum is verified, before the last piece is yielded.
        """
        digest = blake2b(digest_size=32)
        held: list[bytes] = []
        try:
            while not self._message.checksum:
                held = [self._message.data]
                _add(digest, self._message.data)
                self._message = await self._next()
                if not self._message.checksum:
                    yield held.pop()
            if self._message.checksum != digest.hexdigest():
                raise ParseError("the state was damaged on its way")
        except (OrbitError, OSError) as error:
            self.error = error
            raise
        await before_last()
        for piece in held:
            yield piece

    async def _next(self) -> StatePiece:
        while True:
            try:
                async with asyncio.timeout(_PATIENCE):
                    message = await anext(self._messages, None)
            except TimeoutError as error:
                raise TimeoutError(str(error) or f"it sent nothing for {_PATIENCE:.0f} s") from error
            if message is None:
                raise ParseError("the state ended early")
            if message.index:  # else the member is still working
                break
        if message.index < self._last or self.index not in (0, message.index):
            raise ParseError(
                f"received the state at log index {message.index}, but expected {self.index or self._last}"
            )
        self.index = message.index
        self._meter.advance(len(message.data), message.size or self._meter.total)
        return message


def _add(digest: blake2b, piece: bytes) -> None:
    digest.update(head_of(piece))
    digest.update(piece)


def _restore(name: str, machine: LargeStateMachine, arrival: _Arrival, pieces: Iterator[bytes]) -> None:
    """Restore a large state machine from arriving pieces, and make its new state durable.

    Raises _MachineFailed if the machine is at fault, and OrbitError or OSError if another attempt may succeed.
    """
    index = arrival.index
    action = f"restore its state at {index}"
    try:
        with as_failure_of(name, action):
            machine.restore_pieces(index, pieces)
    except InternalError as failure:
        cause = failure.__cause__
        if isinstance(cause, StoreCorrupt) or (isinstance(cause, OSError) and cause.errno in NO_ROOM):
            raise cause from None
        _skip(pieces)  # it may have failed at a piece that was damaged on its way
        raise arrival.error or _MachineFailed(failure) from None
    _skip(pieces)
    if arrival.error is not None and machine.applied_index != index:
        raise arrival.error
    try:
        if arrival.error is not None:
            raise InternalError(f"state machine {name!r} has taken a state that did not arrive whole: {arrival.error}")
        with as_failure_of(name, action):
            machine.sync()  # the other members may leave
        if machine.applied_index != index:
            raise InternalError(f"state machine {name!r} is at {machine.applied_index} after its state at {index}")
    except InternalError as failure:
        raise _MachineFailed(failure) from None


def _skip(pieces: Iterator[bytes]) -> None:
    """Read and discard the rest of the stream `pieces`, which a state machine has not read to its end.

    Only the end of the stream shows whether the whole state has arrived.
    """
    with suppress(OrbitError, OSError):
        for _ in pieces:
            pass
