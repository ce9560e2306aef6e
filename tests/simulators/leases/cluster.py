"""The nodes of one run, the calls to their actors, and the rules that each call checks.

These rules know nothing of leases. They compare what the nodes let their actors do, by the world's clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count

from orbit_lite.directory import NodeChange
from orbit_lite.directory.drift import CLOCK_DRIFT
from orbit_lite.directory.replicated.leases import held_by, is_expiry, is_suspected, length_of
from orbit_lite.directory.replicated.machine import Change, PlacementChange
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.raft import Configuration, Member
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.simulation.kernel.hardware import Hardware
from orbit_lite.testing.simulation.kernel.network import Network, Weather
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.kernel import StallingProcess
from tests.simulators.leases.log import TIMEOUT, Log
from tests.simulators.leases.node import FAILOVER, Activation, Node
from tests.simulators.leases.promises import Promises

_ACTORS = [AddressableReference.of("Account", number) for number in range(4)]
#: Seconds between two calls to each actor on a node.
_CALL_INTERVAL = 1.0


class CheckedMembers:
    """The voters and learners of a lease simulation, which all host actors. It checks each call to an actor."""

    def __init__(self, world: World, voters: int, learners: int) -> None:
        self.world = world
        self.network = Network[Node](world.after, world.stream("network"), world.coverage)
        self.network.weather = Weather(minimum_delay=0.0, maximum_delay=0.002, late_by=TIMEOUT)
        self._hardware = Hardware(world)
        self.network.rate = self._hardware.rate
        #: The latest process of each node, by name.
        self.nodes = self.network.hosts
        self.names = [f"n{number + 1}" for number in range(voters + learners)]
        #: Called with a node and what has just happened there.
        self.watch: Callable[[Node, str], None] = lambda *_: None
        #: The actors that must start nowhere else, because this node reports that it is stuck in them.
        self.reported: dict[AddressableReference, Node] = {}
        self.unanswered: set[AddressableReference] = set()
        self.calls = 0
        self._random = world.stream("cluster")
        self.lease_duration = self._random.choice((FAILOVER, 2 * FAILOVER, 2 * FAILOVER, 15.0, 15.0))
        members = tuple(Member(NodeId(name), voter=number < voters) for number, name in enumerate(self.names))
        self._founding = bootstrap_state(Configuration("simulation", members))
        self._starts = count(1)
        self._saved = Counter[AddressableReference]()
        self._epochs = Counter[AddressableReference]()
        self._applied = 0
        self.promises = Promises(world, self.nodes)

    def start(self, name: str, *, is_old: bool, replay: float = 0.0) -> None:
        """Start a new process on a node's disk, and kill the node's previous process.

        Args:
            is_old: whether the node behaves as a release without heartbeats.
            replay: the seconds until the node applies its log.
        """
        luck = self._random
        if before := self.nodes.get(name):
            before.process.kill()
        disk = before.log.disk if before else MemoryLogStore(name, self._founding)
        rate = 1 - CLOCK_DRIFT * luck.choice((0.0, 1.0, luck.random()))
        process = StallingProcess(self.world, name, rate=rate, ahead=luck.uniform(0.0, 1000.0))
        log = Log(NodeId(name), disk, process, self.network, luck.random)
        log.disk_delay = self._hardware.disk_delay(name)
        node = self.nodes[name] = Node(log, self, incarnation=next(self._starts) << 10, is_old=is_old)
        self.world.note(name, f"starts{' as an earlier release' * is_old}, its clock runs at {rate:.3f}")
        node.log.machine.listen(partial(self._follow, node))
        node.log.apply_time = replay
        process.post(node.start)
        process.post(setattr, node.log, "apply_time", 0.0)
        process.call_later(luck.random() * _CALL_INTERVAL, self._keep_calling, node)

    @property
    def leader(self) -> Node | None:
        leaders = [node for node in self.nodes.values() if node.process.is_alive and node.log.is_leader()]
        return max(leaders, key=lambda node: node.log.core.term, default=None)

    def await_answers(self, seconds: float) -> None:
        """Call all actors, and advance virtual time until each actor has run a call.

        Raises Violation if that takes more than `seconds`.
        """
        silent = self.unanswered = set(_ACTORS)
        for node in self.nodes.values():
            node.process.post(self._call_all, node)
        self.world.wait(lambda: f"{min(silent)} does not answer" if silent else "", seconds)

    def tell(self, node: Node, event: str) -> None:
        self.world.coverage[event] += 1
        self.world.note(node.name, event)
        self.watch(node, event)

    def _follow(self, node: Node, change: Change) -> None:
        """React to a change that `node` has applied to its copy of the directory.

        If the change says where an actor lives, make `node` call that actor at once. If it changes the directory's
        record of a node, check it against the lease rules, and count it. Every node applies the same change, so only
        the first node to do so causes the check and the count.
        """
        if isinstance(change, PlacementChange):
            node.process.call_soon(node.call, change.reference)
        if not isinstance(change, NodeChange):
            return
        if node.log.is_leader():
            node.process.call_soon(self._call_all, node)
        if change.index <= self._applied:
            return
        self._applied = change.index
        self.world.step(1, change.index)
        subject = self.nodes[change.node_id.key]
        self.promises.committed(subject, change.record.register if change.record else None)
        if change.record is None:
            self.tell(subject, "forgotten by the log's clock")
        elif is_expiry(entry := change.record.register):
            self.tell(subject, "expiry that holds actors" if held_by(entry) else "expiry")
        elif is_suspected(entry):
            self.tell(subject, "suspicion")
        else:
            self.world.note(subject.name, f"life {entry.incarnation}.{entry.revision}, lease of {length_of(entry)} s")
            self.world.coverage["longer lease"] += FAILOVER < length_of(entry) <= self.lease_duration

    # ------------------------------------------------------------ actors

    def _keep_calling(self, node: Node) -> None:
        self._call_all(node)
        node.process.call_later(_CALL_INTERVAL, self._keep_calling, node)

    def _call_all(self, node: Node) -> None:
        for actor in _ACTORS:
            node.call(actor)

    def run(self, node: Node, actor: AddressableReference, activation: Activation) -> None:
        """Simulate a call of an actor, whose state is a counter: increment the counter, and save it.

        The simulation fails if the counter in the actor's memory differs from the saved counter before the call.
        """
        self.calls += 1
        self.unanswered.discard(actor)
        if activation.value is None:
            self._activate(node, actor, activation.epoch)
        elif activation.value != self._saved[actor]:
            self.world.fail(
                "fresh reads", f"{actor} reads {activation.value} on {node.name}, after {self._saved[actor]}"
            )
        self._saved[actor] = activation.value = self._saved[actor] + 1

    def _activate(self, node: Node, actor: AddressableReference, epoch: int) -> None:
        self.world.step(0, epoch)
        if self.world.trace is not None:
            self.world.note(node.name, f"activates {actor}, epoch {epoch}")
        for other in self.nodes.values():
            if other is not node and other.runs(actor):
                self.world.fail("single activation", f"{actor} runs on {other.name} and on {node.name}")
        if (stuck := self.reported.get(actor, node)) is not node:
            self.world.fail("stuck actors stay", f"{actor} starts on {node.name}, while it blocks {stuck.name}")
        if epoch <= self._epochs[actor]:
            self.world.fail("growing epochs", f"{actor} has {epoch} on {node.name}, after {self._epochs[actor]}")
        self._epochs[actor] = epoch
