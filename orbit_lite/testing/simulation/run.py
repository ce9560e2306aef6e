"""One run of a cluster with clients and faults, from a seed to a report."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from math import inf
from random import Random
from typing import Any

from orbit_lite.model import NodeId
from orbit_lite.raft import Configuration, Member, RaftConfig, Role, StateMachine, Stored
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.testing.simulation.adversary import Adversary, worst_config
from orbit_lite.testing.simulation.client import SimulatedClient
from orbit_lite.testing.simulation.disk import SimulatedDisk
from orbit_lite.testing.simulation.faults import Faults, draw_actions, weather
from orbit_lite.testing.simulation.invariants import Invariants
from orbit_lite.testing.simulation.kernel.driver import Action, Driver, Plan, duration
from orbit_lite.testing.simulation.kernel.hardware import Hardware
from orbit_lite.testing.simulation.kernel.world import Violation
from orbit_lite.testing.simulation.linearizability import Call, check_linearizability
from orbit_lite.testing.simulation.machine import KeyValueMachine, KeyValueWorkload, Workload
from orbit_lite.testing.simulation.network import Network
from orbit_lite.testing.simulation.node import CLUSTER, SimulatedNode
from orbit_lite.testing.simulation.progress import ProgressChecks, fit_for_load
from orbit_lite.testing.simulation.simulation_config import SimulationConfig

_MOST_ACTIONS = 2_000  # the limit for one run; runs of ordinary length have fewer
_LOADED_SHARE = 0.25  # of the runs without an adversary: they end with a join under steady load


class Simulation(Driver):
    """A Raft cluster in virtual time, with clients and faults. Call `run` once.

    Args:
        nodes: the number of founding members.
        state_machine: creates one replica of the machine under test.
        workload: what clients do to the machine. It is required for every machine but the key-value store.
    """

    def __init__(
        self,
        seed: int,
        nodes: int = 3,
        *,
        state_machine: Callable[[], StateMachine] = KeyValueMachine,
        workload: Workload[Any] | None = None,
        config: SimulationConfig | None = None,
        plan: Plan | None = None,
        traced: bool = False,
    ) -> None:
        self.config = config = config or SimulationConfig()
        plan = plan or Plan(config.steps, config.clients)
        super().__init__(seed, nodes, plan, traced=traced)
        world = self.world
        self.raft = config.raft or draw_raft_config(world.stream("raft config"))
        luck = world.stream("luck").random
        has_adversary = luck() < config.adversary and bool(config.faults) and not plan.calm
        if has_adversary and config.raft is None:
            self.raft = worst_config(self.raft, luck)
        # The load is made for the default times and for small states.
        is_standard = state_machine is KeyValueMachine and config == SimulationConfig(steps=config.steps)
        self._ends_under_load = is_standard and not has_adversary and world.stream("load").random() < _LOADED_SHARE
        if self._ends_under_load:
            self.raft = fit_for_load(self.raft)
        self._hardware = Hardware(world, is_ideal=plan.calm or not config.faults)
        self.network = Network(world, rpc_timeout=config.rpc_timeout)
        self.network.rate = self._hardware.rate
        self.network.reports_carrying = not self._hardware.is_ideal
        self.invariants = Invariants(world)
        self.by_id: dict[NodeId, SimulatedNode] = {}
        self._random = world.stream("cluster")
        if workload is None:
            workload = KeyValueWorkload()
        ids = [NodeId(f"n{number}") for number in range(1, nodes + config.spares + 1)]
        founding = bootstrap_state(Configuration(CLUSTER, tuple(Member(node_id) for node_id in ids[:nodes])))
        for number, node_id in enumerate(ids):
            self.by_id[node_id] = SimulatedNode(
                node_id,
                number,
                SimulatedDisk(f"store {number}.0", founding if number < nodes else Stored()),
                world=world,
                network=self.network,
                nodes=self.by_id,
                invariants=self.invariants,
                config=self.raft,
                state_machine=state_machine,
                workload=workload,
                write_seconds=config.write_seconds,
                is_founder=number < nodes,
                died=self._died,
            )
        self.nodes = list(self.by_id.values())
        self.workload = workload
        self.clients = [
            SimulatedClient(
                f"c{number}",
                world,
                workload,
                self.nodes[:nodes],
                self.by_id,
                acknowledged=lambda: self.invariants.acknowledged_index,
            )
            for number in range(1, plan.clients + 1)
        ]
        self.faults = Faults(self)
        self.adversary = Adversary(self) if has_adversary else None

    # ---------------------------------------------------------------- what faults ask

    def leader(self) -> SimulatedNode | None:
        """Return the running node that leads in the highest term, or None if no node leads.

        This looks at all nodes at once, which only the simulator can do.
        """
        leaders = [node for node in self.nodes if node.is_up and node.core.role is Role.LEADER]
        return max(leaders, key=lambda node: node.core.term, default=None)

    def _died(self, node: SimulatedNode) -> None:
        """Schedule a restart of `node`, whose process has just died, after a random delay."""
        self.world.after(duration(self._random.random()), self.restart, node, node.incarnation)

    def restart(self, node: SimulatedNode, incarnation: int) -> None:
        if not node.is_up and node.incarnation == incarnation:
            self.world.coverage["restart"] += 1
            node.start()

    # ---------------------------------------------------------------- the run

    def _count_calls(self) -> int:
        return sum(len(client.calls) for client in self._everybody())

    def _begin(self) -> None:
        draws = self._random.random(), self._random.random(), self._random.random()
        if self.config.faults and not self.plan.calm:
            self.network.weather = weather(*draws)
        for node in self.nodes:
            node.disk_delay = self._hardware.disk_delay(node.name)
            node.start()
        for client in self.clients:
            self.world.after(0.5 + self._random.random(), client.begin)
        if self.adversary is not None:
            self.adversary.begin()

    def _draw_actions(self) -> Iterable[Action]:
        is_alone = self.adversary is not None and self.adversary.is_alone
        return () if is_alone else islice(draw_actions(self), _MOST_ACTIONS)

    def _act(self, action: Action) -> None:
        self.faults.act(action)

    # ---------------------------------------------------------------- the end

    def _recover(self) -> None:
        """End all faults, and check that the cluster recovers in time.

        It must elect a leader, acknowledge a write, bring all replicas to equal states, and promote its learners.
        """
        world, invariants = self.world, self.invariants
        self.faults.end()
        patience = self.config.recovery * self.raft.election_timeout_max
        deadline, done = world.now + patience, len(invariants.acknowledgements)

        def is_over() -> bool:
            return len(invariants.acknowledgements) > done or world.now > deadline

        world.run_until(lambda: is_over() or self._are_clients_cut_off())
        if not is_over():
            world.coverage["all first nodes removed"] += 1
            for client in self.clients:
                client.nodes = self.nodes  # as an operator would tell them the new addresses
            world.run_until(is_over)
        if len(invariants.acknowledgements) == done:
            raise Violation("liveness", f"no write in {patience:g} s without faults: {self._state()}", time=world.now)
        deadline = world.now + patience
        world.run_until(lambda: self._has_converged(invariants.acknowledged_index) or world.now > deadline)
        if world.now > deadline:
            raise Violation("convergence", f"not in {patience:g} s without faults: {self._state()}", time=world.now)
        self._check_progress(patience)
        invariants.check_acknowledged()
        self._check_replicas()
        self._check_history()

    def _are_clients_cut_off(self) -> bool:
        """Return whether the leader has removed each node that clients try by themselves."""
        leader = self.leader()
        if leader is None:
            return False
        known = {node.node_id for client in self.clients for node in client.nodes}
        return known.isdisjoint(member.node_id for member in leader.core.configuration.members)

    def _check_progress(self, patience: float) -> None:
        for client in self.clients:
            client.quiet_until = inf  # under the tiny limits of most runs, they write faster than a learner can follow
        nodes = [node for node in self.nodes if node not in self.faults.wiped]
        checks = ProgressChecks(self.world, self.network, nodes, self.leader, patience)
        checks.promote_learners()
        if self._ends_under_load:
            checks.join_under_load()

    def _has_converged(self, index: int) -> bool:
        leader = self.leader()
        return leader is not None and all(
            node.applied >= index
            for member in leader.core.configuration.members
            if (node := self.by_id[member.node_id]) not in self.faults.wiped
        )

    def _check_replicas(self) -> None:
        """Check that replicas with the same applied index have equal states."""
        states: dict[int, bytes] = {}
        for node in self.nodes:
            if node.is_up and node.applied:
                state = node.replica.snapshot()
                if states.setdefault(node.applied, state) != state:
                    raise Violation("state machine safety", f"{node.node_id.key} has another state at {node.applied}")

    def _everybody(self) -> list[SimulatedClient]:
        return [*self.clients, *(self.adversary.clients if self.adversary is not None else ())]

    def _check_history(self) -> None:
        history: list[Call[Any]] = []
        for client in self._everybody():
            client.finish()
            history += client.calls
        verdict = check_linearizability(history, self.workload)
        if verdict.ok is None:  # there are too many orders to try, so the history proves nothing
            self.world.coverage["history too long to be checked"] += 1
        elif not verdict.ok:
            raise Violation("linearizability", str(verdict), time=self.world.now)

    def _state(self) -> str:
        return "; ".join(
            f"{node.node_id.key} {node.core.role.value} term {node.core.term} commit {node.core.commit} of "
            f"{node.core.last_index} applied {node.applied}"
            if node.is_up
            else f"{node.node_id.key} down"
            for node in self.nodes
        )


def draw_raft_config(random: Random) -> RaftConfig:
    """Draw a Raft configuration whose limits are so small that simulation runs reach each of them.

    The heartbeat interval stays realistic: the shortest election timeout lasts at most ten intervals, as in etcd.
    """
    lease_reads = random.random() < 0.3
    return RaftConfig(
        election_timeout_min=1.0,
        election_timeout_max=2.0,
        heartbeat_interval=random.choice((0.15, 0.25, 0.4)),
        pre_vote=random.random() < 0.8,
        check_quorum=lease_reads or random.random() < 0.8,
        lease_reads=lease_reads,
        max_append_bytes=random.choice((1, 300, 1_000, 100_000)),
        max_append_entries=random.choice((1, 2, 5, 100)),
        max_inflight_appends=random.choice((1, 2, 8)),
        max_inflight_bytes=random.choice((300, 3_000, 100_000)),
        max_uncommitted_entries=random.choice((5, 20, 1_000)),
        max_uncommitted_bytes=random.choice((1_000, 100_000)),
        snapshot_entries=random.choice((5, 10, 10, 40)),
        snapshot_trailing_entries=random.choice((0, 1, 5, 20)),
        snapshot_chunk_bytes=random.choice((64, 200, 10_000)),
        snapshot_bytes=random.choice((1_000, 5_000, 1_000_000)),
        snapshot_trailing_bytes=random.choice((0, 1_000, 1_000_000)),
    )
