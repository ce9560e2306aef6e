"""Checks that a Raft cluster without faults gets ahead: learners get their votes, also under steady writes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from orbit_lite.model import LiteCommand, LiteKind
from orbit_lite.raft import ChangeRefused, Member, NotLeader, ProposalDropped, RaftConfig
from orbit_lite.testing.simulation.kernel.network import Weather, between
from orbit_lite.testing.simulation.kernel.world import World
from orbit_lite.testing.simulation.network import Network
from orbit_lite.testing.simulation.node import SimulatedNode

#: The steady load: one such entry in so many seconds. No state machine sees it.
_ENTRY = LiteCommand(LiteKind.NOOP, "", 0, bytes(100))
_INTERVAL = 0.02
#: Bytes a second on each link. The load takes up to a third of that.
_RATES = 50_000.0, 1_250_000.0
#: What holds a new node back: seconds that its messages take, and that its disk adds to a write.
_HANDICAPS = (0.1, 0.0), (0.04, 0.02), (0.0, 0.06)


def fit_for_load(config: RaftConfig) -> RaftConfig:
    """Return a Raft configuration like `config`, but with the default limits on the size and number of appends.

    Simulations draw tiny limits. Under those, a node with a slow link could never keep up with steady writes.
    """
    return RaftConfig(
        snapshot_entries=40,
        snapshot_trailing_entries=config.snapshot_trailing_entries,
        heartbeat_interval=config.heartbeat_interval,
        lease_reads=config.lease_reads,
    )


@dataclass(frozen=True)
class ProgressChecks:
    """Checks that learners become voters after the faults have ended, by asking the leader as an operator would.

    Attributes:
        nodes: all nodes that still have their stores.
        patience: the seconds that each step may take.
    """

    world: World
    network: Network
    nodes: Sequence[SimulatedNode]
    leader: Callable[[], SimulatedNode | None]
    patience: float

    def promote_learners(self) -> None:
        """Promote all Raft learners to voters. Raises Violation if that takes more than `patience` seconds."""
        self.world.wait(self._promote_next, self.patience, rule="promotion")

    def join_under_load(self) -> None:
        """Add a distant or slow node to the cluster during a steady stream of writes.

        Raises Violation unless the node becomes a voter, and entries keep being committed.
        """
        world = self.world
        leader = self.leader()
        outsiders = [node for node in self.nodes if leader is not None and not leader.core.is_member(node.node_id)]
        if not outsiders:
            return
        newcomer = outsiders[0]
        random = world.stream("steady load")
        distance, newcomer.disk_delay = random.choice(_HANDICAPS)
        self.network.weather = Weather(minimum_delay=0.001, maximum_delay=0.001)  # in order, as on a connection
        self.network.rate = random.choice(_RATES)
        self.network.delay(between([newcomer.name], [node.name for node in self.nodes]), distance, float("inf"))
        world.note(newcomer.name, f"joins under load: {distance} s away, its disk {newcomer.disk_delay} s slower")
        self._write_steadily()
        world.wait(lambda: self._add_learner(newcomer), self.patience)
        self.promote_learners()
        goal = max(node.core.last_index for node in self.nodes) + 1
        world.wait(lambda: "" if newcomer.applied >= goal else f"{newcomer.name} lacks entry {goal}", self.patience)
        world.coverage["vote under steady load"] += 1

    def _write_steadily(self) -> None:
        self.world.after(_INTERVAL, self._write_steadily)
        leader = self.leader()
        if leader is not None:
            with suppress(NotLeader, ProposalDropped):
                leader.core.propose([_ENTRY], leader.process.time())
            leader.pump()

    def _add_learner(self, node: SimulatedNode) -> str:
        """Ask the leader to add a node as a learner. Return why that is incomplete, or "" once it is committed."""
        leader = self.leader()
        if leader is None or leader.core.is_changing:
            return "no leader has a committed configuration"
        if leader.core.configuration.member(node.node_id) is None:
            return _ask(leader, Member(node.node_id, voter=False))
        return ""

    def _promote_next(self) -> str:
        """Ask the leader to promote the next learner to a voter.

        Return "" once no learner is left and the membership is committed. Until then, return what is still missing.
        """
        leader = self.leader()
        if leader is None or leader.core.is_changing:
            return "no leader has a committed configuration"
        for node in self.nodes:
            if node.node_id in leader.core.configuration.learners:
                return _ask(leader, Member(node.node_id))
        return ""


def _ask(leader: SimulatedNode, member: Member) -> str:
    """Ask the leader for a change of the membership, and return why the change is not complete yet."""
    try:
        leader.change(member, member.node_id)
    except (ChangeRefused, NotLeader) as error:
        return error.message
    return f"the change of {member.node_id.key} is not committed"
