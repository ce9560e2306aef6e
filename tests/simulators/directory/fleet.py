"""Measures the directory on etcd in a large simulated cluster, through starts, failures, an upgrade and an outage.

Messages take a millisecond, and computing takes no time. So the measured seconds come from the protocol's timers. The
counts say how much work real machines would have to do meanwhile.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Callable, Generator
from dataclasses import dataclass
from enum import Enum
from functools import partial

from orbit_lite.model import NodeId
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.directory.cluster import LEASE, CheckedNodes
from tests.simulators.directory.network import ETCD
from tests.simulators.directory.node import Node
from tests.simulators.kernel import running

_ACTORS_PER_NODE = 10
_WAVES = 10
_OUTAGE = 60.0
#: Seconds between two calls that begin at the same node.
_CALL_INTERVAL = 50.0


@dataclass(frozen=True, slots=True)
class Phase:
    """The cost of one phase, such as a rolling upgrade, in the simulation of a large cluster.

    Attributes:
        seconds: the time from the phase's last event until the directory is stable again: all nodes agree, and every
            partition of the directory answers.
        leases: the same time, in lease durations.
        watched: the number of keys that etcd sent to all nodes together.
        reports: the number of calls in which a node asks another node which actors it hosts.
        lookups: the number of calls in which a node asks another node where an actor lives.
        placements: the highest number of placements (records of where an actor lives) that any one node keeps.
        memory_bytes: the memory that the node with the most placements uses for them and for its list of members.
    """

    name: str
    nodes: int
    seconds: float
    leases: float
    activations: int
    etcd_calls: int
    etcd_writes: int
    watched: int
    reports: int
    lookups: int
    placements: int
    memory_bytes: int


def run_fleet(nodes: int = 1_000, seed: int = 0) -> Generator[Phase, None, None]:
    """Simulate a large cluster, and yield the cost of each phase as the phase ends.

    After each phase, every actor must answer. Raises Violation for a broken rule.
    """
    fleet = _Fleet(nodes, seed)
    with running(fleet.cluster.world):
        yield fleet.measure("cold start", partial(fleet.start, fleet.names))
        yield fleet.measure("all actors start", partial(fleet.cluster.call_all, 1))
        fleet.keep_calling()
        owner, zone = [max(fleet.cluster.alive, key=_placements).info.id], fleet.names[::2]
        for name, event in (
            ("an owner of partitions dies", partial(fleet.kill, owner)),
            ("it joins again", partial(fleet.start, owner)),
            ("half of the nodes die", partial(fleet.kill, zone)),
            ("they join again", partial(fleet.start, zone)),
            ("rolling upgrade", fleet.upgrade),
            ("etcd is down for a minute", fleet.outage),
        ):
            phase = fleet.measure(name, event)
            fleet.cluster.call_all(1)
            yield phase


class _Fleet:
    def __init__(self, nodes: int, seed: int) -> None:
        self._world = World(seed)
        self.cluster = CheckedNodes(self._world, nodes * _ACTORS_PER_NODE, batching=0.1)
        self.names = [NodeId(f"n{number}") for number in range(nodes)]
        self._process = Process(self._world)  # one for all, since none is paused

    def start(self, names: list[NodeId], seconds: float = 2.5) -> None:
        for name in names:
            self.cluster.world.sleep(seconds / len(names))
            self.cluster.start(name, self._process)

    def kill(self, names: list[NodeId]) -> None:
        for name in names:
            self.cluster.nodes[name].kill()

    def upgrade(self) -> None:
        """Simulate a rolling upgrade: restart all nodes in ten waves, each with a tenth of the nodes."""
        cluster = self.cluster
        for wave in range(_WAVES):
            cluster.await_agreement()
            for node in map(cluster.nodes.__getitem__, names := self.names[wave::_WAVES]):
                node.spawn(partial(node.shut_down, 0.5))
            cluster.world.sleep(1.0)
            self.start(names, 0.5)

    def outage(self) -> None:
        self.cluster.network.etcd.stop()
        self.cluster.world.sleep(_OUTAGE)
        self.cluster.network.etcd.start()

    def keep_calling(self) -> None:
        cluster = self.cluster
        cluster.call(cluster.nodes[cluster.random.choice(self.names)], cluster.random.choice(cluster.actors))
        self._world.after(_CALL_INTERVAL / len(self.names), self.keep_calling)

    def measure(self, name: str, event: Callable[[], None]) -> Phase:
        cluster, before = self.cluster, self._counts()
        event()
        began = self._world.now
        cluster.await_agreement()
        seconds, counts = self._world.now - began, self._counts()
        counts.subtract(before)
        fullest = max(cluster.alive, key=_placements)
        held = {"placements": _placements(fullest), "memory_bytes": _size(fullest)}
        return Phase(name, len(cluster.alive), seconds, seconds / LEASE, **counts, **held)

    def _counts(self) -> Counter[str]:
        calls, etcd = self.cluster.network.calls, self.cluster.network.etcd
        return Counter(
            activations=self.cluster.activations,
            etcd_calls=calls[ETCD],
            etcd_writes=etcd.writes,
            watched=etcd.sent,
            reports=calls["report"],
            lookups=calls["lookup"],
        )


def _placements(node: Node) -> int:
    return sum(len(each) for table in node.directory.partitions.tables.values() for each in table.partitions.values())


def _size(node: Node) -> int:
    """Return the bytes of memory that a node's directory uses for the cluster's members and the actors' locations.

    Return 0 on PyPy, which cannot measure objects.
    """
    if sys.implementation.name != "cpython":
        return 0
    sizes: dict[int, int] = {}
    waiting: list[object] = [node.directory.session.holdings, node.directory.partitions.tables]
    while waiting:
        if id(value := waiting.pop()) not in sizes and not isinstance(value, type | Enum):
            sizes[id(value)] = sys.getsizeof(value)
            waiting += [*value, *value.values()] if isinstance(value, dict) else gc.get_referents(value)
    return sum(sizes.values())
