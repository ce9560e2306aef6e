"""The nodes of one run, the calls to their actors, and the rules that each call checks."""

from __future__ import annotations

import contextlib
from functools import partial

from orbit_lite.actors.calls.routing import MAX_FORWARDS
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.directory.network import Network
from tests.simulators.directory.node import Node

#: Seconds; what a large cluster should have.
LEASE = 15.0

_HOSTED = NodeCapabilities(("Account",), 100_000)


class CheckedNodes:
    """A cluster of simulated nodes that locate their actors through the etcd-based directory.

    At each call of an actor, this class checks that the directory's safety rules hold.
    """

    def __init__(self, world: World, actors: int, *, batching: float = 0.0) -> None:
        self.world = world
        self.random = world.stream("cluster")
        self.network = Network(world.after, world.stream("network"), LEASE, batching=batching)
        self.actors = [AddressableReference.of("Account", number) for number in range(actors)]
        #: The latest process of each node.
        self.nodes: dict[NodeId, Node] = {}
        self.calls = self.activations = 0
        self._starts = 0
        self._latest: dict[AddressableReference, tuple[Node, int]] = {}
        self._unanswered: set[AddressableReference] = set()

    def start(self, node_id: NodeId, process: Process) -> Node:
        """Start a simulated node in `process`, and return it.

        From now on, messages for `node_id` go to the new node, even if an earlier node with this id is still running.
        """
        self._starts += 1
        info = NodeInfo(node_id, f"http://{node_id.key}:50051", 50051, _HOSTED)
        node = self.nodes[node_id] = Node(info, self.network, process.post, incarnation=self._starts << 10)
        return node

    @property
    def alive(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_alive]

    def await_agreement(self) -> None:
        """Advance virtual time until all nodes agree on the members and on the owners of the directory's partitions.

        Raises Violation if that takes longer than three lease durations.
        """
        self.world.wait(self.disagreement, 3 * LEASE)

    def disagreement(self) -> str:
        """Return "" if the directory is stable, or else a text that says why it is not.

        The directory is stable when all nodes know the same members, they agree on which node owns each of its
        partitions, and each owner is ready to answer for its partitions.
        """
        directories = {node.directory.session.holdings.life: node.directory for node in self.alive}
        owners = next(iter(directories.values())).session.view.owners
        for owner in dict.fromkeys(owners):
            table = directories[owner.life].partitions.tables.get(owner) if owner.life in directories else None
            if table is None or not table.is_complete:
                return f"term {owner.term}: {'its owner is gone' if table is None else table.waits}"
        for life, directory in directories.items():
            view = directory.session.view
            if directory.permit() is None or view.suspects or view.needs_terms or view.owners != owners:
                return f"life {life} has no lease, has suspects, or knows other owners. {directory.session.problem}"
        if any(directory.session.view.live.keys() != directories.keys() for directory in directories.values()):
            return "the nodes know different members"
        return ""

    # ------------------------------------------------------------ actors

    def call(self, node: Node, actor: AddressableReference, forwards: int = 0) -> None:
        """Simulate a call of `actor` that arrives at `node`.

        The node runs the call or forwards it to the actor's host, as the class `Ownership` does on a real node.
        """
        node.spawn(partial(self._serve, node, actor, forwards))

    def call_all(self, leases: float) -> None:
        """Call each actor through random nodes until it has answered.

        Raises Violation if that takes longer than `leases` lease durations.
        """
        self._unanswered, nodes = set(self.actors), self.alive

        def missing() -> str:
            for actor in filter(self._unanswered.__contains__, self.actors):
                self.call(self.random.choice(nodes), actor)
            return f"{min(self._unanswered)} does not answer" if self._unanswered else ""

        self.world.wait(missing, leases * LEASE)

    async def _serve(self, node: Node, actor: AddressableReference, forwards: int) -> None:
        directory = node.directory
        with contextlib.suppress(OrbitError):
            if forwards:
                await directory.refresh(actor)
            home = await directory.resolve_addressable(actor)
            if node.is_alive and (epoch := directory.epoch_of(actor)) is not None:
                self._run(node, actor, epoch)
            elif forwards < MAX_FORWARDS:
                self.call(self.nodes[home], actor, forwards + 1)

    def _run(self, node: Node, actor: AddressableReference, epoch: int) -> None:
        world = self.world
        self.calls += 1
        self._unanswered.discard(actor)
        other, before = self._latest.get(actor, (None, 0))
        if (other, before) == (node, epoch):
            return
        self.activations += 1
        self._latest[actor], node.actors[actor] = (node, epoch), epoch
        world.step(0, epoch)
        if world.trace is not None:
            world.note(node.info.id.key, f"activates {actor}, epoch {epoch}")
        if other is not None and other.runs(actor, before, world.now):
            problem = f"{actor} runs on {other.info.id} and on {node.info.id}"
            world.fail("single activation", problem)
        elif epoch <= before:
            world.fail("growing epochs", f"{actor} has {epoch} after {before}")

    def deactivate(self, actor: AddressableReference) -> Node | None:
        """Deactivate an actor as if it were idle. Return the node of its last activation, or None if it had none."""
        if actor not in self._latest:
            return None
        node = self._latest[actor][0]

        async def release() -> None:
            if (epoch := node.actors.pop(actor, None)) is not None:
                with contextlib.suppress(OrbitError):
                    await node.directory.release(actor, epoch)

        node.spawn(release)
        return node
