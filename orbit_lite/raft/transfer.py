"""Sends the states of large machines to members that lack them, and fetches them from members.

Snapshots of the log do not contain these states, see `LargeStateMachine`. So a node that joins, falls behind the log or
loses a machine's file asks one member after the other until it has the whole state. The pieces go to a temporary file
first: a machine only gets a state that is complete and undamaged.
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import aclosing
from functools import partial
from hashlib import blake2b
from typing import IO, TypeVar

from orbit_lite.background import create_task
from orbit_lite.errors import ClusterError, InternalError, OrbitError, OverloadedError, ParseError, Status
from orbit_lite.model import NodeId
from orbit_lite.raft.core.errors import StoreCorrupt
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.machines import as_failure_of
from orbit_lite.raft.pieces import END, StatePiece, close, head_of, pieces_in
from orbit_lite.raft.ports import LargeStateMachine, LiteRaftTransport, RaftTransport

__all__ = ["StateFetcher", "StateSource", "in_thread"]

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


async def in_thread(work: Callable[[], T]) -> T:
    """Run `work` on a machine in a thread. When cancelled, wait for its end: the machine may be closed after that."""
    job = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        await asyncio.wait([job])
        raise


class StateSource:
    """Sends the states of this node's machines. check: raises when the node cannot send any."""

    def __init__(self, node_id: NodeId, machines: Mapping[str, LargeStateMachine], check: Callable[[], None]) -> None:
        self._node_id = node_id
        self._machines = machines
        self._check = check
        self._sending = 0

    async def send(self, name: str, index: int) -> AsyncGenerator[StatePiece, None]:
        """Yield a machine's state, which contains at least the entry at index. Raises ClusterError if there is none."""
        self._check()
        machine = self._machines.get(name)
        if machine is None or machine.applied_index < index:
            there = "no such state machine" if machine is None else f"only entries up to {machine.applied_index}"
            raise ClusterError(f"{self._node_id} has {there}", code=Status.UNAVAILABLE)
        if self._sending >= _MOST_AT_ONCE:
            raise OverloadedError(f"{self._node_id} is sending {self._sending} states already")
        self._sending += 1
        try:
            async with aclosing(self._pieces(name, machine)) as pieces:
                async for piece in pieces:
                    yield piece
        finally:
            self._sending -= 1

    async def _pieces(self, name: str, machine: LargeStateMachine) -> AsyncGenerator[StatePiece, None]:
        digest = blake2b(digest_size=32)
        copying = create_task(in_thread(machine.snapshot))
        try:
            while not (await asyncio.wait([copying], timeout=_SIGN))[0]:
                yield StatePiece(0)
        finally:
            copying.cancel()  # no effect on one that is done
            await asyncio.wait([copying])
        index, pieces = copying.result()
        try:
            while (piece := await in_thread(partial(next, pieces, None))) is not None:
                self._check()
                if len(piece) > _MOST_BYTES:
                    raise InternalError(f"state machine {name!r} gave a piece of {len(piece)} bytes")
                digest.update(head_of(piece))
                digest.update(piece)
                yield StatePiece(index, piece)
        finally:
            close(pieces)
        yield StatePiece(index, checksum=digest.hexdigest())


class StateFetcher:
    """Gets the states that this node's machines lack."""

    def __init__(self, core: RaftCore, transport: RaftTransport) -> None:
        self._core = core
        self._transport = transport if isinstance(transport, LiteRaftTransport) else None
        #: What the node waits for; empty when no machine lacks its state.
        self.waits = ""
        #: The last entry in the latest state that has arrived.
        self.index = 0

    async def fetch(self, name: str, machine: LargeStateMachine, last: int) -> None:
        """Ask the other members until one has sent the machine's state with the entry `last`, and restore it.

        Raises StoreCorrupt when there is no other member, and InternalError when the machine fails.
        """
        loop = asyncio.get_running_loop()
        self._core.hesitate(loop.time(), is_reluctant=True)
        index, file = await self._receive(name, last)
        with file:
            self.index = index
            # After a crash, a state that is ahead of its log would look like another log's.
            while self._core.applied < index:  # noqa: ASYNC110  (the core has no events)
                await asyncio.sleep(_GLANCE)
            await in_thread(partial(_restore, name, machine, index, file))
        self.waits = ""
        self._core.hesitate(loop.time(), is_reluctant=False)

    async def _receive(self, name: str, last: int) -> tuple[int, IO[bytes]]:
        """Return the state in a file, and the index that it covers."""
        while True:
            reasons = []
            for transport, peer in self._sources(name, last):
                try:
                    index, file = await _received(transport.fetch_state(peer, name, last), last)
                except (OrbitError, OSError) as error:
                    reasons.append(f"{peer}: {error}")
                else:
                    _log.info("node %s got the state of %r up to entry %d: %s", self._core.node_id, name, index, peer)
                    return index, file
            waits = f"no member sends it the state of {name!r}; {'; '.join(reasons)}"
            if waits != self.waits:
                _log.warning("node %s applies nothing: %s", self._core.node_id, waits)
                self.waits = waits
            await asyncio.sleep(_PAUSE)

    def _sources(self, name: str, last: int) -> Iterator[tuple[LiteRaftTransport, NodeId]]:
        """Yield the other members, the leader last: it has the most to do. Raises StoreCorrupt if there is none."""
        core = self._core
        peers = [member.node_id for member in core.configuration.members if member.node_id != core.node_id]
        if self._transport is None or not peers:
            raise StoreCorrupt(
                f"state machine {name!r} has lost entries up to {last}: its file is missing, damaged or too old, the "
                "log no longer has them, and no other member can send them. Restore a backup: `orbit-lite restore`"
            )
        for peer in sorted(peers, key=lambda peer: peer == core.leader):
            self.waits = self.waits or f"it gets the state of {name!r} from {peer}"
            yield self._transport, peer


async def _received(pieces: AsyncGenerator[StatePiece, None], last: int) -> tuple[int, IO[bytes]]:
    """Write the pieces to a temporary file. Raises ParseError when they are not a whole state with the entry `last`."""
    digest, index = blake2b(digest_size=32), 0
    file = tempfile.TemporaryFile()  # noqa: SIM115  (the caller closes it)
    try:
        async with aclosing(pieces):
            while True:
                async with asyncio.timeout(_PATIENCE):
                    piece = await anext(pieces, None)
                if piece is None:
                    raise ParseError("the state ended early")
                if not piece.index:
                    continue  # the member is still working
                if piece.index < last or index not in (0, piece.index):
                    raise ParseError(f"received the state at log index {piece.index}, but expected {index or last}")
                index = piece.index
                if piece.checksum:
                    break
                framed = head_of(piece.data) + piece.data
                digest.update(framed)
                await in_thread(partial(file.write, framed))
        if piece.checksum != digest.hexdigest():
            raise ParseError("the state was damaged on its way")
        file.write(END)
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return index, file


def _restore(name: str, machine: LargeStateMachine, index: int, file: IO[bytes]) -> None:
    with as_failure_of(name, f"restore its state at {index}"):
        machine.restore_pieces(index, pieces_in(file))
        machine.sync()  # the other members may leave
    if machine.applied_index != index:
        raise InternalError(f"state machine {name!r} is at {machine.applied_index} after its state at {index}")
