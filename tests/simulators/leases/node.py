"""A simulated process: a real directory, and actors that keep one number in memory."""

from __future__ import annotations

import contextlib
import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from orbit_lite._base.background import Tasks
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.directory.replicated.leases import Answer, Renew, Testify
from orbit_lite.errors import ClusterError, OrbitError, Status
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from tests.simulators.leases.log import LEASES, Log

if TYPE_CHECKING:
    from tests.simulators.leases.cluster import CheckedMembers

#: Seconds; the default of real nodes, and the part of it in which they end their actors.
FAILOVER, GRACE = 2.0, 0.2

_HOSTED = NodeCapabilities(("Account",), 100)


@dataclass(slots=True)
class Activation:
    """An actor in the memory of a simulated node.

    Attributes:
        epoch: the number of this activation, which the directory has assigned.
        permit: the value of `directory.permit()` when the directory last confirmed `epoch`. That value changes whenever
            an actor may have to leave the node, and the epoch must then be confirmed again.
        value: the actor's state, or None until it is loaded.
    """

    epoch: int
    permit: int | None
    value: int | None = None


class Node:
    """A simulated node that runs the real `ReplicatedDirectory`.

    The simulation's `CheckedMembers` checks the node's actor calls, heartbeats and events.

    Args:
        is_old: whether the node behaves like an old release, which has no heartbeats for leases.
    """

    def __init__(self, log: Log, cluster: CheckedMembers, *, incarnation: int, is_old: bool) -> None:
        self.log, self.process, self.name = log, log.process, log.name
        self.is_old = is_old
        self.is_leaving = False
        self.actors: dict[AddressableReference, Activation] = {}
        self._info = NodeInfo(log.node_id, f"http://{self.name}:50051", 50051, _HOSTED)
        self.directory = ReplicatedDirectory(
            log,
            log.machine,
            self._info,
            incarnation=incarnation,
            lease_duration=cluster.lease_duration,
            tick_interval=min(1.0, cluster.lease_duration / 4),
            request_timeout=FAILOVER,
            grace=GRACE,
            witnesses=None if is_old else self._ask_witness,
            failover_timeout=FAILOVER,
        )
        self.directory.on_lease_lost = self._lease_lost
        self._cluster = cluster
        self._tasks = Tasks()
        self._promised = -math.inf  # until when a shard, which hears nothing more, would run the actors
        self._seeking: set[AddressableReference] = set()
        self._ending: set[AddressableReference] = set()  # their `on_deactivate` may run until `_vacant_from`
        self._vacant_from = -math.inf

    def start(self) -> None:
        self.log.pump()
        self._tasks.spawn(self.directory.start(), "start")

    def register_anew(self) -> None:
        """Make the node register with the directory again. It announces a new port, so that its record changes."""
        self.directory.announce(replace(self._info, port=self._info.port + 1))

    def leave(self) -> None:
        """Deactivate all actors, and stop the directory cleanly."""
        self.is_leaving, self._promised = True, -math.inf
        self.actors.clear()
        self._tasks.spawn(self.directory.stop(), "stop")

    # ------------------------------------------------------------ leases

    async def _ask_witness(self, witness: NodeId, request: Renew | Testify) -> Answer:
        self._cluster.promises.asks(self)
        answer: Answer = await self.log.ask(LEASES, witness, lambda node: node.witness(request))
        return answer

    def witness(self, request: Renew | Testify) -> Answer:
        if self.is_old:
            raise ClusterError("no such service", code=Status.UNIMPLEMENTED)
        self._cluster.promises.answered(self, request, answer := self.directory._witness(request))
        if isinstance(request, Testify) and answer.silence is not None:
            self._cluster.tell(self, "testimony")
        return answer

    @property
    def lease_ends(self) -> float:
        """The time at which the node's lease ends, by the node's own clock.

        This may be later than `directory.lease_ends`. That is the time which the directory reports to the node's
        shards, the other processes that run the node's actors.
        """
        return self.directory._registration.lease.ends

    @property
    def works_until(self) -> float:
        """The time until which the node's actors may still run if its lease is not renewed.

        This includes actors in the node's other processes (its shards), which may not hear that the lease is lost.
        """
        return max(self._vacant_from, self.lease_ends + GRACE, self._promised + GRACE)

    @property
    def is_ending(self) -> bool:
        """Whether the node has lost its lease, but so recently that its actors may not have stopped yet."""
        return self.process.time() < self._vacant_from

    @property
    def support(self) -> tuple[int, float]:
        """The pair (incarnation, since), which says since when the node believes that its heartbeats are confirmed.

        `incarnation` identifies the start of the node that sends the heartbeats. `since` is a time on the node's own
        clock. The node believes that a majority of the voters has been confirming the heartbeats from that time on.
        """
        return self.directory._registration.incarnation, self.directory._registration.support.since

    def _lease_lost(self, left: float) -> None:
        if not self.is_leaving:
            self._ending, self._vacant_from = set(self.actors), max(self.process.time() + left, self._promised + GRACE)
        self.actors.clear()
        self._cluster.tell(self, "lease lost")

    # ------------------------------------------------------------ actors

    def call(self, actor: AddressableReference) -> None:
        """Simulate a call of an actor that arrives at this node.

        The call runs only if the directory lets this node run the actor, which is checked as on a real node. If no node
        is known to host the actor, ask the directory to place it instead.
        """
        directory, activation = self.directory, self.actors.get(actor)
        if self.is_leaving:
            return
        if (permit := directory.permit()) is None or activation is None or activation.permit != permit:
            if (epoch := directory.epoch_of(actor)) is None:
                if actor not in self._seeking and directory.known_home(actor) is None:
                    self._seeking.add(actor)
                    self._tasks.spawn(self._seek(actor), "find a home")
                return
            if activation is None or activation.epoch != epoch:
                activation = self.actors[actor] = Activation(epoch, permit)
            activation.permit = permit
        self._promised = max(self._promised, directory.lease_ends)
        self._cluster.run(self, actor, activation)

    async def _seek(self, actor: AddressableReference) -> None:
        with contextlib.suppress(OrbitError):
            await self.directory.resolve_addressable(actor)
        self._seeking.discard(actor)

    def runs(self, actor: AddressableReference) -> bool:
        """Return whether code of the actor may be running on this node now: a method, or its `on_deactivate`."""
        if not self.process.is_alive:
            return False
        now, activation = self.process.time(), self.actors.get(actor)
        is_active = activation is not None and (
            now < self._promised or self.directory.epoch_of(actor) == activation.epoch
        )
        return is_active or (actor in self._ending and self.is_ending)
