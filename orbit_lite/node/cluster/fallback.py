"""Keeps a node useful to its callers while its own copy of the Raft log is unusable.

Such a node must not host actors. It asks a healthy member where each actor runs, and forwards every call. It still
coordinates transactions. There are two causes:

- The node has *left consensus*: its disk is full, say, or it was removed. Its actors stop after their running calls,
  whose commits go through a healthy member. Only a restart ends this state. After a full disk, the node asks for a
  restart once there is room.
- The node is *behind*: it copies the state, or replays the log. It gives up its lease and its actors. This state ends
  when the node has caught up. Only then does `Registration` ask for a new lease.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from orbit_lite._base.background import Tasks
from orbit_lite._base.system.files import sync_whole
from orbit_lite.actors.store.entry import read_entry
from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.errors import AddressableNotFound, ClusterError, Executed, OrbitError, StateUnknown
from orbit_lite.model import AddressableReference, Directory, LaterCall, LiteKind, NodeId, Outcome, RecordedCall
from orbit_lite.model.records import Life
from orbit_lite.model.rows import Page, Question
from orbit_lite.node.cluster.consensus import NodeConsensus
from orbit_lite.node.local import LocalNode, NodeState
from orbit_lite.node.part import Part
from orbit_lite.node.services.fallback import HealthyMembers
from orbit_lite.raft import StoreFailed
from orbit_lite.transactions.holds import HoldingJournal
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node")

_Answer = TypeVar("_Answer")

#: Seconds for running calls and transactions to end. Meanwhile no actor of this node can start elsewhere.
_LAST_CALLS = 3.0
#: Seconds for the cluster to confirm that they have ended. It may have to elect a leader first.
_LEAVING = 10.0
#: Seconds between two checks whether actors have ended here, or have got another home.
_PAUSE = 0.1
#: Seconds before the first check for disk space, which limits how often a node restarts, and between later checks.
_FIRST_LOOK, _LOOK = 5.0, 1.0
#: Seconds for which a node that hears a leader may wait for the state or for entries, before it counts as behind.
_MAX_DELAY = 0.5
#: Free bytes that count as enough disk space: the records are written in pieces of this size.
_ROOM = 4 << 20


class Fallback:
    """Wraps a node's directory, so that the node can still find actors while its own copy of the Raft log is unusable.

    The copy is unusable after the node has left consensus because of an error, and while it lags behind the cluster.
    Lookups then go to other members.

    Args:
        leave: ends the node's registration in the directory, and its lease.
    """

    def __init__(
        self, node: LocalNode, raft: NodeConsensus, directory: Directory, leave: Callable[[], Awaitable[None]]
    ) -> None:
        #: Whether the node has left consensus, and the other members answer for it.
        self.is_on = False
        self._was_behind = False  # at the last look
        self._waiting: dict[Any, None] = {}  # the tasks in `from_own_log`
        self.others = HealthyMembers(node.pool, self._addresses)
        # The directory's own methods, which saves a call on the hot path.
        self.permit, self.members, self.next_change = directory.permit, directory.members, directory.next_change
        self.hosts_of = directory.hosts_of
        self._node = node
        self._raft = raft
        self._directory = directory
        self._leave = leave
        self._released: set[AddressableReference] = set()
        self._has_left = self._is_closed = False
        self._urls: dict[NodeId, str] = {}
        self._member_of: object = None  # the last configuration in which the node has found itself
        self._tasks = Tasks()
        raft.consensus.on_failed(self._failed)

    def part(self, *services: Any) -> Part:
        """Return the component of the node that starts and closes this fallback.

        The node must close this component before it closes its directory.

        Args:
            services: gRPC services that the node serves as part of the component.
        """
        return Part("fallback", services=services, start=self._start, close=self._close)

    def _start(self) -> None:
        self._tasks.spawn(self._await_removal(), "notice a removal")
        if isinstance(self._directory, ReplicatedDirectory):
            self._tasks.spawn(self._watch_lag(self._directory), "notice that the node is behind")

    @property
    def is_behind(self) -> bool:
        """Whether the node takes part in consensus, but has to catch up before it can run actors."""
        return self._was_behind and self._directory.permit() is None

    @property
    def asks_others(self) -> bool:
        """Whether this node must pass its requests to other members, instead of using its own Raft log.

        That is so if the node has left consensus, or if it lags behind the cluster's log.
        """
        return self.is_on or self.is_behind

    async def _watch_lag(self, directory: ReplicatedDirectory) -> None:
        was_late = False
        while not self.is_on:
            is_late = self._is_late(directory)
            is_behind = was_late and is_late
            if is_behind and (directory.has_lease or not self._was_behind):
                _log.info("node %s forwards all calls until it has caught up", self._node.node_id)
                self._tasks.spawn(self._withdraw(directory), "free the actors of a node that is behind")
            if not is_behind:
                self._urls.clear()
            self._was_behind = is_behind
            was_late = is_late
            await asyncio.sleep(_MAX_DELAY)

    async def _withdraw(self, directory: ReplicatedDirectory) -> None:
        """Give up this node's lease, so that other nodes can take over its actors without waiting for it to expire.

        This includes the actors that the directory still assigns to this node from before its last restart.
        """
        asyncio.get_running_loop().call_soon(self._end_waits)  # they then find the node without a lease
        goodbye = await directory._withdraw()
        if goodbye is not None:
            with suppress(OrbitError):  # the leases end by themselves
                await self.others.decide(LiteKind.DIRECTORY, goodbye)

    def _is_late(self, directory: ReplicatedDirectory) -> bool:
        """Return whether this node is still catching up with a cluster that is otherwise working.

        The node is catching up while it waits for log entries, or for a copy of the replicated state. The cluster
        counts as working if this node knows a leader and the address of another member.
        """
        consensus = self._raft.consensus
        if consensus.get_leader() is None or directory.failure is not None or self._node.state is not NodeState.ACTIVE:
            return False
        return (bool(consensus.lacks) or directory._registration.is_catching_up) and bool(self._addresses())

    async def _await_removal(self) -> None:
        while not self.check():  # noqa: ASYNC110  # consensus reports no commit of a configuration
            await asyncio.sleep(_LOOK)

    async def _close(self) -> None:
        self._is_closed = True
        await self._tasks.cancel()

    def _addresses(self) -> list[str]:
        consensus, known = self._raft.consensus, self._raft.transport.addresses()
        others = [node_id for node_id in consensus.get_cluster_nodes() if node_id != consensus.node_id]
        return [url for node_id in others if (url := consensus.get_address(node_id) or known.get(node_id))]

    def check(self) -> bool:
        """Return whether the node has left consensus, as it does after a failure of its disk.

        The first call that returns True also begins to deactivate the node's actors, in the background.
        """
        if not self.is_on and not self._is_closed and self._is_out() and self._addresses():
            self.is_on = True
            asyncio.get_running_loop().call_soon(self._end_waits)  # one of them may be running
            self._tasks.spawn(self._end_actors(), "end the actors of a node outside consensus")
        return self.is_on

    def check_others(self) -> bool:
        """Return whether the node must ask other members, because it has left consensus or is behind the log.

        This calls `check`, and so may start stopping the node's actors.
        """
        return self.check() or self.is_behind

    def _end_waits(self) -> None:
        while self._waiting:
            self._waiting.popitem()[0].cancel()

    async def from_own_log(self, answer: Awaitable[_Answer]) -> _Answer | None:
        """Await an answer from this node's own Raft log.

        Return None if that log becomes unusable meanwhile, so that the node must ask other members instead.
        """
        task: Any = asyncio.current_task()
        self._waiting[task], cancels = None, task.cancelling()
        try:
            return await answer
        except asyncio.CancelledError:
            if task in self._waiting or task.uncancel() > cancels:
                raise
        except (OrbitError, TimeoutError):
            if not self.check_others():
                raise
        finally:
            self._waiting.pop(task, None)
        return None

    def _is_out(self) -> bool:
        consensus = self._raft.consensus
        if consensus.failure is not None:
            return not isinstance(consensus.failure, ClusterError)  # a node that its cluster refuses has none to ask
        if not consensus.is_running or consensus.core.configuration is self._member_of:
            return False
        if consensus.core.configuration.member(consensus.node_id) is not None:
            self._member_of = consensus.core.configuration
            return False
        # A node that joins replays configurations without itself, too, but all of them before it registers.
        record = self._raft.directory.nodes.get(consensus.node_id)
        return record is not None and record.incarnation >= self._node.incarnation and not consensus.core.is_changing

    # ------------------------------------------------------------ leaving and coming back

    def _failed(self, failure: OrbitError) -> None:
        self.check()
        if isinstance(failure, StoreFailed) and not self._is_closed:
            self._tasks.spawn(self._await_room(failure), "wait for room on the disk")

    async def _end_actors(self) -> None:
        actors = self._node.actors
        replicated = self._directory if isinstance(self._directory, ReplicatedDirectory) else None
        if replicated is not None:
            replicated._use_stand_in(_Log(self._raft, self).propose)
        with suppress(TimeoutError):
            async with asyncio.timeout(_LAST_CALLS):
                while active := await self._active():
                    await actors.move(active)
                    await asyncio.sleep(_PAUSE)
        self._has_left, self.permit = True, lambda: None
        await actors.give_way()
        if replicated is not None:
            if not await self._active():  # an actor that does not end must stay unplaced until the lease is over
                await replicated.leave(_LEAVING)
            replicated._use_stand_in(None)
        await self._leave()
        _log.warning("node %s hosts no actors until it restarts, and forwards all calls", self._node.node_id)

    async def _active(self) -> list[AddressableReference]:
        actors = self._node.actors
        return [reference for name in actors.types for reference in await actors.references(name)]

    async def _await_room(self, failure: StoreFailed) -> None:
        await asyncio.sleep(_FIRST_LOOK)
        while not await asyncio.to_thread(lambda: all(map(_has_room, self._raft.folders))):  # noqa: ASYNC110
            await asyncio.sleep(_LOOK)
        problem = (
            f"the disk takes writes again, and the node rejoins once it is started again, after: {failure.message}"
        )
        self._node.refuse_to_run(StoreFailed(problem))

    # ------------------------------------------------------------ Directory

    @property
    def lease_ends(self) -> float:
        return -math.inf if self._has_left else self._directory.lease_ends

    def epoch_of(self, reference: AddressableReference) -> int | None:
        if self.is_on and (self._has_left or reference in self._released):
            return None
        return self._directory.epoch_of(reference)

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        if self.check():
            self._released.add(reference)  # the cluster frees all homes together when the lease has ended
        else:
            await self._directory.release(reference, epoch)

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        return None if self.is_on or self._was_behind else self._directory.known_home(reference)

    def awaited(self, addressable_type: str) -> str | None:
        return None if self.asks_others else self._directory.awaited(addressable_type)

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        await self.unless_failed(lambda: self.from_own_log(self._directory.refresh(reference)))

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        resolve = self._directory.resolve_addressable
        while True:
            home = await self.unless_failed(lambda: self.from_own_log(resolve(addressable)))
            if home is None and self.asks_others:
                home = await self._ask_for_home(addressable)
            if home is not None:
                return home
            await asyncio.sleep(_PAUSE)

    async def _ask_for_home(self, addressable: AddressableReference) -> NodeId | None:
        """Ask another member on which node the actor lives, and return that node.

        Return None if the call to the actor must wait until this node has caught up with the Raft log. That is so, for
        example, if the actor lives on this node.
        """
        try:
            home, url = await self.others.find_home(addressable)
        except AddressableNotFound:
            if self.is_on or addressable.addressable_type not in self._node.registry:
                raise
            return None  # only this node hosts the type
        except StoreFailed:
            if self.is_on:
                raise
            return None  # this node may be the first to catch up
        if home != self._node.node_id:
            self._urls[home] = url
            return home
        # The others may give this node up now, and cut off what waits here.
        if self.is_on and self._directory.permit() is None:
            raise _moving()
        return None

    async def unless_failed(self, ask: Callable[[], Awaitable[_Answer | None]]) -> _Answer | None:
        """Return the result of `ask()`, or None if this node's own log is unusable before or after that call.

        The log is unusable while the node has left consensus or is behind. Other members then answer for the node.
        """
        try:
            answer = None if self.check_others() else await ask()
        except OrbitError:
            if not self.check_others():
                raise
            return None
        return None if self.check_others() else answer

    async def resolve_node(self, node_id: NodeId) -> str:
        return self._urls.get(node_id) or await self._directory.resolve_node(node_id)


class _Log:
    """Proposes commands to the cluster's Raft log.

    It normally uses this node's own consensus. While this node has left consensus or lags behind, it sends the commands
    to another member instead.
    """

    def __init__(self, raft: NodeConsensus, fallback: Fallback) -> None:
        #: A log index that the other member had applied when it last answered.
        self.index = 0
        self._consensus = raft.consensus
        self._records = raft.records
        self._fallback = fallback

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        if not self._fallback.asks_others:
            proposal = self._consensus.propose(machine, data, version=version, timeout=timeout)
            if (own := await self._fallback.from_own_log(proposal)) is not None:
                return own
        reply, self.index = await self._fallback.others.decide(machine, data, version)  # a duplicate has no effect
        if machine == ACTORS and reply:  # actors here still wait for their transactions
            index = lite.RecordsReply.FromString(reply).epoch
            self._records._tell_ends(index, read_entry(data), reply)
        return reply


class FallbackJournal(HoldingJournal):
    """A `Journal` (which commits and reads actors' records) that can pass its requests to another member.

    It does so while this node's own Raft log is unusable: after the node has left consensus, or while it lags behind.
    """

    def __init__(self, raft: NodeConsensus, fallback: Fallback, **options: Any) -> None:
        self._fallback = fallback
        self._any_log = _Log(raft, fallback)
        super().__init__(self._any_log, raft.records, **options)

    @property
    def index(self) -> int:
        return max(self._any_log.index, self._store.applied_index)

    async def begin(self, transaction: str, first: int | None = None) -> Outcome | int:
        begun: Outcome | int | None = await self._fallback.unless_failed(partial(super().begin, transaction, first))
        return await self._fallback.others.check_id(transaction, first) if begun is None else begun

    async def read(self, questions: Sequence[Question], *, is_fresh: bool = False) -> Sequence[Page]:
        fallback, ask = self._fallback, partial(super().read, questions, is_fresh=is_fresh)
        pages = await fallback.unless_failed((lambda: fallback.from_own_log(ask())) if is_fresh else ask)
        return await fallback.others.read(questions) if pages is None else pages

    async def claim(self, actor: AddressableReference) -> Life:
        return await self._only_here(super().claim, actor)

    def _claim_early(self, actor: AddressableReference) -> None:
        if not self._fallback.is_on:
            super()._claim_early(actor)

    def _has_peers(self) -> bool:
        consensus = self._any_log._consensus
        return consensus.is_running and len(consensus.get_cluster_nodes()) > 1

    def _take_claim(self, actor: AddressableReference) -> Life | None:
        return None if self._fallback.check() else super()._take_claim(actor)

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        return await self._only_here(super().answer, actor, call)

    async def recorded(self, actor: AddressableReference, name: str = "") -> Sequence[RecordedCall]:
        return await self._only_here(super().recorded, actor, name)

    async def calls_at(self, at: int, limit: int) -> Sequence[LaterCall] | None:
        return await self._fallback.unless_failed(partial(super().calls_at, at, limit))

    async def _only_here(self, ask: Callable[..., Awaitable[_Answer]], *arguments: object) -> _Answer:
        """Call `ask(*arguments)` on this node's own records, without falling back to another member.

        This is for requests that a node makes only on behalf of actors that it hosts. A node that has left consensus
        must not host actors. On such a node, this method raises a retryable StoreFailed, so that the actor's caller
        tries another node.
        """
        try:
            if not self._fallback.check():
                return await ask(*arguments)
        except OrbitError:
            if not self._fallback.check():
                raise
        raise _moving()

    async def _decide(self, data: bytes) -> lite.RecordsReply:
        try:
            return await super()._decide(data)
        except StateUnknown as error:
            error.retryable |= self._fallback.asks_others  # another node can tell
            raise


def _moving() -> StoreFailed:
    problem = "this node cannot keep the log any more, so its actors move to other nodes"
    return StoreFailed(problem, executed=Executed.NO, retryable=True)


def _has_room(folder: Path) -> bool:
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(os.urandom(_ROOM))  # a file system may compress zeros
            file.flush()
            sync_whole(file.fileno())
    except OSError:
        return False
    return True
