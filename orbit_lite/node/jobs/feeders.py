"""A feeder starts runs for work that waits outside the cluster, such as the rows of Django's outbox.

An actor class names its feeder in the attribute `FEEDER`. A node runs each feeder of its classes once, in shard 0.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeAlias

from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.registry import ActorRegistry
from orbit_lite.model import NodeId
from orbit_lite.node.part import Part

FEEDER: Final = "__orbit_feeder__"


class FedNode(NamedTuple):
    """The parts of a node that a feeder may use, from the node's event loop.

    A *feeder* starts workflow runs for work that waits outside the cluster, such as the rows of Django's outbox.

    Attributes:
        caller: calls actors, and so starts runs.
        takes_work: returns False while the feeder must start no runs: while the node is cut off from its cluster, is
            behind the Raft log, or a restore has paused all runs.
        has_host: returns whether a running member hosts an actor type. If none does, starting a run may wait long
            for a host to restart.
        members: returns the nodes of the cluster, running or not.
        threads: the node's setting `blocking_threads`, the number of threads for blocking code.
    """

    caller: ActorCaller
    takes_work: Callable[[], bool]
    has_host: Callable[[str], bool]
    node_id: NodeId
    members: Callable[[], list[NodeId]]
    threads: int


#: Stops a feeder, and waits for its end for at most so many seconds.
Stop: TypeAlias = Callable[[float], Awaitable[None]]
#: Starts a feeder in the node's event loop. Returns the function that stops it, or None if there is nothing to stop.
Feeder: TypeAlias = Callable[[FedNode], Stop | None]

#: Seconds for a feeder to end. Work that it has not handed over stays where it is.
_PATIENCE: Final = 1.0


class Feeders:
    """Starts and stops the feeders that a node's actor classes declare.

    A *feeder* starts workflow runs for work that waits outside the cluster, such as the rows of Django's outbox.
    """

    def __init__(self, registry: ActorRegistry, node: FedNode) -> None:
        self._catalog = registry._catalog
        self._node = node
        self._running: dict[Feeder, Stop | None] = {}

    @property
    def part(self) -> Part:
        """The node component that starts and stops the feeders.

        A *feeder* is a background task that starts workflow runs for work that waits outside the cluster, such as the
        rows of Django's outbox.

        In the node's list of components, put this one after the components that run actors. Components stop in reverse
        order, so the feeders then stop while actors can still be called.
        """
        return Part("feeders", start=self._start, drain=self._stop, close=self._stop)

    def _start(self) -> None:
        self._catalog.watchers[self._start] = None  # a class may be registered later
        for actor_type in self._catalog.types.values():
            feeder = getattr(actor_type.cls, FEEDER, None)
            if feeder is not None and feeder not in self._running:
                self._running[feeder] = feeder(self._node)

    async def _stop(self, limit: float = _PATIENCE) -> None:
        self._catalog.watchers.pop(self._start, None)
        while self._running:
            _, stop = self._running.popitem()
            if stop is not None:
                await stop(min(limit, _PATIENCE))
