"""One seed: a few nodes call and deactivate actors, while they and etcd fail in many ways."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from orbit_lite.directory.etcd.keys import OWNERS, member_key
from orbit_lite.model import NodeId
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report
from orbit_lite.testing.simulation.kernel.hardware import Hardware
from orbit_lite.testing.simulation.kernel.network import between
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from tests.simulators.directory.cluster import LEASE, CheckedNodes
from tests.simulators.directory.network import ETCD
from tests.simulators.directory.node import Node
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import TaskDriver, full_plan

DIRECTORY_RULES = {
    "single activation": "An actor runs on at most one node at a time.",
    "growing epochs": "Each activation of an actor has a larger epoch than the one before.",
    "liveness": "Some leases after the last fault, all nodes agree, and each actor answers.",
    "no crash": "No task of a node ends with an unexpected error.",
}
#: The kinds of faults, with their weights.
DIRECTORY_FAULTS = {
    "kill": 1,
    "restart": 6,
    "second process": 2,
    "late grants": 2,
    "pause": 1,
    "cut off from etcd": 1,
    "cut off from nodes": 1,
    "slow watch": 4,
    "lease revoked": 1,
    "key deleted": 1,
    "invalid value": 1,
    "compaction": 1,
    "etcd outage": 1,
    "etcd wiped": 1,
    "etcd restored": 2,
}

_ACTORS = 12


def run_directory(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate the directory on etcd for one seed, and return the report.

    Args:
        nodes: the number of nodes. None takes 3 for even seeds and 5 for odd seeds.
        config: only its `steps` and `clients` are used. The other settings are for the Raft simulator.
    """
    return _DirectorySimulation(seed, nodes or (5 if seed % 2 else 3), plan or full_plan(config), traced=traced).run()


class _DirectorySimulation(TaskDriver):
    _end = 8 * LEASE

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool) -> None:
        super().__init__(seed, nodes, plan, traced=traced)
        self._cluster = cluster = CheckedNodes(self.world, _ACTORS)
        self._network, self._etcd = cluster.network, cluster.network.etcd
        self._processes: dict[Node, Process] = {}
        self._backups = [self._etcd.backup()]
        self._healed_at = 0.0

    def _begin(self) -> None:
        for number in range(1, self.founders + 1):
            self._start(NodeId(f"n{number}"))
        self.world.sleep(LEASE)
        if not self.plan.calm:
            self._network.weather.lost = self._cluster.random.choice((0.0, 0.0, 0.01))
            self._network.weather.late = self._cluster.random.choice((0.0, 0.05, 0.15))
            self._network.rate = Hardware(self.world).rate
        self._use()

    def _draw_actions(self) -> Iterator[Action]:
        return draw_weighted(self.world.stream("faults"), DIRECTORY_FAULTS, (3.0, 6.0, 12.0), LEASE, self._end)

    def _count_calls(self) -> int:
        return self._cluster.calls

    def _recover(self) -> None:
        cluster, world = self._cluster, self.world
        self._network.weather.lost = self._network.weather.late = 0.0
        world.sleep(max(0.0, self._healed_at - world.now) + LEASE)
        for node in list(self._processes):
            if node is not cluster.nodes[node.info.id]:
                node.kill()
        world.sleep(LEASE)
        for node in cluster.alive:
            if node.directory.session.failure is not None:  # the other process of its id registered later
                self._restart(node)
        cluster.await_agreement()
        cluster.call_all(2)

    def _use(self) -> None:
        cluster, luck = self._cluster, self._cluster.random
        actor, nodes = luck.choice(cluster.actors), [node for node in self._processes if node.is_alive]
        if luck.random() < 0.3 and (host := cluster.deactivate(actor)) is not None and luck.random() < 0.5:
            cluster.call(host, actor)  # races with the release
        elif nodes:
            cluster.call(luck.choice(nodes), actor)
        if not self.is_healing:
            self.world.after(0.8 / self.plan.clients, self._use)

    def _start(self, node_id: NodeId) -> Node:
        self.world.note(node_id.key, "starts")
        process = Process(self.world, node_id.key)
        self._processes[node := self._cluster.start(node_id, process)] = process
        return node

    def _visit(self, seconds: float) -> None:
        """Start an extra node, and shut it down after a little more than `seconds`.

        Meanwhile the node takes over some partitions of the directory from the other nodes, and calls all actors.
        """
        node = self._start(NodeId(f"v{len(self._processes)}"))
        for actor in self._cluster.actors:
            self.world.after(1.0, self._cluster.call, node, actor)
        self.world.after(seconds + LEASE / 3, node.spawn, node.shut_down)

    def _delay_grants(self) -> None:
        """Deactivate all actors and call them again, while the directory's answers to lookups are delayed.

        Each call makes the directory assign its actor to a node anew. Because of the delay, the answer with that
        assignment arrives only after the directory's partitions have changed their owners again.
        """
        self._network.lookup_lag = LEASE / 5
        self.world.after(0.1, setattr, self._network, "lookup_lag", 0.0)
        for actor in self._cluster.actors:
            if (host := self._cluster.deactivate(actor)) is not None:
                self._cluster.call(host, actor)

    def _restart(self, node: Node) -> None:
        node.kill()
        if self._cluster.nodes[node.info.id] is node:
            self._start(node.info.id)

    def _act(self, action: Action) -> None:
        who, how, when = action.draws
        nodes, world = list(self._cluster.nodes.values())[: self.founders], self.world
        node, seconds = nodes[int(who * len(nodes))], 1 + 2 * LEASE * when**2
        if is_abandoned := action.kind == "etcd wiped" and how < 0.5:  # only a new node finds the new etcd
            seconds += 1.5 * LEASE
        self._backups.append(self._etcd.backup())
        self._healed_at = max(self._healed_at, world.now + seconds)
        world.coverage[action.kind] += 1
        world.note(node.info.id.key, f"{action.kind}, {seconds:.2f} s")
        match action.kind:
            case "kill":
                node.kill()
                world.after(seconds, self._restart, node)
            case "restart":
                node.spawn(partial(node.shut_down, how))
                world.after(seconds, self._restart, node)
            case "second process":
                second = self._start(node.info.id)  # it has the address before it registers
                second.waits = "it starts slowly"
                world.after(seconds * how, setattr, second, "waits", "")
                self._visit(seconds)
            case "late grants":
                self._delay_grants()
                world.after(0.1, self._visit, seconds)
            case "pause":
                self._processes[node].pause(seconds)
            case "cut off from etcd":
                self._cut(node, [ETCD], seconds)
            case "cut off from nodes":
                self._cut(node, [other.url for other in nodes[int(how * how * len(nodes)) :]], seconds)
            case "slow watch":
                node.watch_lag = how * LEASE / 2
                world.after(seconds, setattr, node, "watch_lag", 0.0)
            case _:
                if is_abandoned:
                    self._visit(seconds)
                for unaware in nodes if is_abandoned else [node] if how < 0.5 else []:
                    self._cut(unaware, [ETCD], seconds)
                self._hit_etcd(action.kind, node, how, seconds)

    def _cut(self, node: Node, others: list[str], seconds: float) -> None:
        self._network.cut(between([node.url], others), seconds)

    def _hit_etcd(self, kind: str, node: Node, how: float, seconds: float) -> None:
        etcd, luck = self._etcd, self.world.stream(str(how))
        match kind:
            case "lease revoked":
                etcd.revoke(node.directory.session.holdings.life)
            case "key deleted" | "invalid value":
                etcd.put(luck.choice((OWNERS, member_key(node.info.id))), None if kind == "key deleted" else b"\xff")
            case "compaction":
                etcd.break_watches()
            case "etcd outage":
                etcd.stop()
                self.world.after(seconds, etcd.start)
            case "etcd wiped" | "etcd restored":
                backup = self._backups[0] if kind == "etcd wiped" else luck.choice(self._backups[-4:])
                # Other users of etcd, or `--bump-revision`, may hide that the revision went back.
                bumped = max(backup.revision, etcd.revision + 1)  # etcd's revision is never below that of a key
                etcd.restore(backup._replace(revision=luck.choice((backup.revision, bumped))))
                self.world.after(1.0, etcd.start)
