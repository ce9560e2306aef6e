"""`orbit.lite.Rebalancing`: moves actors to nodes that have joined.

There is no coordinator. `Placement` gives an actor the same preferred node on every node. So each node finds its own
actors that belong elsewhere, and deactivates them as if they were idle. Their next call places them again. The
directory's epochs rule out a double activation, and a crash in the middle leaves nothing to repair.

`@read_only` calls wait up to 2 s for an actor's move. `orbit-lite rebalance` moves nothing while an active node does
not answer.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Any

from orbit_lite._base.background import Tasks
from orbit_lite.actors import ActorSystem
from orbit_lite.converters.derived import Converter
from orbit_lite.directory import Placement
from orbit_lite.errors import LeaseExpired, OrbitError
from orbit_lite.model import AddressableReference, Directory, NodeId
from orbit_lite.node.admin.node import Settings
from orbit_lite.node.part import Part
from orbit_lite.services.callers import refuse_remote
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node.rebalancing")

#: Seconds for which a node must be an active member before actors move to it automatically.
SETTLING = 30.0
#: Seconds between two batches of moves.
_STEP = 0.1
#: Maximum number of actors that are checked in one turn of the event loop, or moved together.
_BATCH = 200


class Rebalancer:
    """Moves this node's actors to their preferred nodes: slowly after each membership change, and on request."""

    def __init__(self, actors: ActorSystem, directory: Directory, config: Settings) -> None:
        self._actors = actors
        self._directory = directory
        self._placement = Placement(config.placement)
        self._rate = config.rebalance_rate
        self._moved = 0
        self._joined: dict[NodeId, float] = {}  # since when each member has been active, in loop time
        self._is_due = asyncio.Event()
        self._tasks = Tasks()
        service = RebalancingService(self.rebalance, allow_remote=config.allow_remote_drain)
        self.part = Part(
            "rebalancing", services=[service], start=self._start, close=self._tasks.cancel, samples=self._samples
        )

    async def rebalance(
        self, rate: float, include: Collection[str] = (), *, settling: float = 0.0
    ) -> AsyncGenerator[Progress, None]:
        """Move this node's actors that belong on other nodes. Raises LeaseExpired.

        The first `Progress` that is yielded says how many actors are to move. Later ones also say how many have moved.

        Args:
            rate: how many actors move each second. With 0, the actors are only counted, and none moves.
            include: further actor types to move. Without this, only types that are `movable` move; see `@actor`.
            settling: an actor moves only to a node that has been active for at least this many seconds.
        """
        self._check_lease()
        leaving, progress = await self._plan(include, settling)
        yield progress
        if not rate or not leaving:
            return
        _log.info("rebalancing moves %d of %d actors, %g a second", len(leaving), progress.active, rate)
        loop, size = asyncio.get_running_loop(), min(_BATCH, math.ceil(rate * _STEP))
        for start in range(0, len(leaving), size):
            self._check_lease()
            began = loop.time()
            # The members may have changed since the plan.
            batch = [actor for actor in leaving[start : start + size] if self._target(actor, settling) is not None]
            moved = await self._actors.move(batch)
            self._moved += moved
            progress = replace(progress, moved=progress.moved + moved)
            yield progress
            await asyncio.sleep(began + moved / rate - loop.time())
        _log.info("rebalancing has moved %d actors", progress.moved)

    def _check_lease(self) -> None:
        if self._directory.permit() is None:
            raise LeaseExpired(f"node {self._actors.node_id} cannot move actors until it reaches its cluster")

    async def _plan(self, include: Collection[str], settling: float) -> tuple[list[AddressableReference], Progress]:
        leaving, active, planned, kept = [], 0, Counter[str](), Counter[str]()
        for actor_type in filter(None, map(self._actors.registry.get, self._actors.types)):
            for actor in await self._actors.references(actor_type.name):
                active += 1
                if not active % _BATCH:
                    await asyncio.sleep(0)
                if (target := self._target(actor, settling)) is None:
                    continue
                if actor_type.is_movable or actor_type.name in include:
                    leaving.append(actor)
                    planned[str(target)] += 1
                else:
                    kept[actor_type.name] += 1
        return leaving, Progress(active, planned, kept)

    def _target(self, actor: AddressableReference, settling: float) -> NodeId | None:
        """Return the node to which an actor should move, or None if it should stay here."""
        here, hosts = self._actors.node_id, self._directory.hosts_of(actor.addressable_type)
        target = self._placement.place(actor, hosts)
        if target is None or target == here:
            return None
        if here not in hosts or target not in hosts:  # this node drains, or the actor is pinned to one that is away
            return None
        if settling and self._joined.get(target, math.inf) + settling > asyncio.get_running_loop().time():
            return None
        return target

    # ------------------------------------------------------------ without an operator

    def _start(self) -> None:
        if self._rate is not None:
            for work in self._follow_members(), self._keep_balanced(self._rate):
                self._tasks.spawn(work, "rebalancing")

    async def _follow_members(self) -> None:
        while True:
            now = asyncio.get_running_loop().time()
            active = (member.node.id for member in self._directory.members() if member.is_active)
            self._joined = {node: self._joined.get(node, now) for node in active}
            self._is_due.set()
            await self._directory.next_change()

    async def _keep_balanced(self, rate: float) -> None:
        while await self._is_due.wait():
            self._is_due.clear()
            await asyncio.sleep(SETTLING + _STEP)
            try:
                async for _ in self.rebalance(rate, settling=SETTLING):
                    pass
            except OrbitError as error:
                _log.debug("rebalancing is put off: %s", error)
                self._is_due.set()

    def _samples(self) -> Iterator[Sample]:
        yield Sample("orbit_actor_moves_total", self._moved)


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of rebalancing on one node.

    Attributes:
        active: how many actors the node had before.
        planned: how many actors are to move, by their new node.
        kept: how many actors belong elsewhere but are not movable, by type.
        moved: how many actors have left.
    """

    active: int = 0
    planned: Mapping[str, int] = field(default_factory=dict)
    kept: Mapping[str, int] = field(default_factory=dict)
    moved: int = 0


class _ProgressConverter(Converter[Progress, lite.RebalanceProgress]):
    """Converts `Progress` to and from the replies of the gRPC method Rebalance."""


class RebalancingService(lite.RebalancingBase):
    """Implements the gRPC service `orbit.lite.Rebalancing` on one node.

    Args:
        rebalance: the node's `Rebalancer.rebalance`.
        allow_remote: let callers on other machines also move actor types that are not `movable` (see `@actor`). Such
            actors may lose the state that they keep in memory.
    """

    def __init__(
        self, rebalance: Callable[[float, Collection[str]], AsyncGenerator[Progress, None]], *, allow_remote: bool
    ) -> None:
        self._rebalance = rebalance
        self._allow_remote = allow_remote

    async def rebalance(self, rebalance_request: lite.RebalanceRequest) -> AsyncGenerator[lite.RebalanceProgress, None]:
        """Move this node's actors that belong elsewhere, and yield the progress."""
        rate, include = rebalance_request.rate, rebalance_request.include
        if rate and include:
            refuse_remote("move actors that are not movable", allow=self._allow_remote)
        async with aclosing(self._rebalance(rate, include)) as steps:
            async for step in steps:
                yield _ProgressConverter.to_proto(step)


async def request_rebalance(channel: Any, rate: int, include: Collection[str] = ()) -> AsyncGenerator[Progress, None]:
    """Ask one node to move away its actors that belong on other nodes, and yield its progress. Raises OrbitError.

    Args:
        rate: how many actors move each second. With 0, the actors are only counted, and none moves.
    """
    replies: Any = lite.RebalancingStub(channel).rebalance(lite.RebalanceRequest(rate, list(include)))
    async with aclosing(replies):
        async for reply in replies:
            yield _ProgressConverter.from_proto(reply)
