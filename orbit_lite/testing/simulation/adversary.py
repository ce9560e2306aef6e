"""An adversary that sees the whole cluster, and causes what chance alone causes too rarely.

Some rules matter only for a few milliseconds after several faults in a row, for example a lease at the instant when the
others elect a new leader. Every second run has an adversary. It arranges such sequences, and has clients that read at
the oldest of several leaders and write at the newest. It also makes the worst legal choices: clocks at the limit of
what leases allow, elections in quick succession, followers' hints that help little, and answers that may be very late.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from orbit_lite.errors import OrbitError
from orbit_lite.model import AppendEntriesResponse, NodeId
from orbit_lite.raft import RaftConfig, Response, Role
from orbit_lite.testing.simulation.client import SimulatedClient
from orbit_lite.testing.simulation.kernel.network import between, links
from orbit_lite.testing.simulation.node import SimulatedNode

if TYPE_CHECKING:
    from orbit_lite.testing.simulation.run import Simulation


ATTACKED = 9  # kind of step

_GLANCE = 0.01  # seconds between two checks for leaders
_ON_LEASES = ("quick restarts", "lost link", "transfer in trouble", "cut-off leader")
_ON_VOTES = ("cut-off leader", "late votes", "old orders")
ATTACKS = tuple(dict.fromkeys(_ON_LEASES + _ON_VOTES))

_LULL = 0.4  # seconds after which everything that clients have written is on all nodes
_INTERVAL = 2.5  # seconds between two attacks, on average


def worst_config(config: RaftConfig, luck: Callable[[], float]) -> RaftConfig:
    """Return a Raft configuration that provokes bugs: quick elections, often tiny batches, and often lease reads."""
    return replace(
        config,
        lease_reads=luck() < 0.5,
        check_quorum=True,
        max_clock_drift=(config.max_clock_drift, 0.4)[int(luck() * 2)],
        election_timeout_max=config.election_timeout_min * (1.1, 1.4, 2.0)[int(luck() * 3)],
        max_append_entries=(1, 2, config.max_append_entries)[int(luck() * 3)],
    )


class Adversary:
    """Arranges sequences of faults around the Raft leader that random faults seldom produce.

    Attributes:
        clients: clients that read at the oldest leader and write at the newest. They are part of the recorded history.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.world = simulation.world
        random = self._random = simulation.world.stream("adversary")
        self.clients = [self._client(reads=number % 2 == 0) for number in range(4)]
        #: Whether this run has no other faults, which would interrupt its sequences.
        self.is_alone = random.random() < 0.5
        if self.is_alone:
            self._attacks = [random.choice(_ON_LEASES if simulation.raft.lease_reads else _ON_VOTES)]
        else:
            self._attacks = random.sample(ATTACKS, random.randint(1, len(ATTACKS)))
        simulation.network.rpc_timeout *= random.choice((1.0, 4.0))
        if random.random() < 0.5:
            simulation.network.answer_as = self._with_poor_hint

    def _client(self, *, reads: bool) -> _LeadersClient:
        simulation, number = self.simulation, int(self._random.random() * 1e9)
        return _LeadersClient(
            f"{'oldest' if reads else 'newest'}{number}",
            self.world,
            simulation.workload,
            simulation.nodes,
            simulation.by_id,
            acknowledged=lambda: simulation.invariants.acknowledged_index,
            reads=reads,
        )

    def begin(self) -> None:
        """Start injecting faults around the leader, and start watching for times at which several nodes claim to lead.

        At such times, the adversary's clients send operations to those nodes.
        """
        self.world.after(1.0, self._glance)
        self._next()

    def _glance(self) -> None:
        """If several nodes believe that they lead, let each of the adversary's clients start an operation at them.

        This method schedules itself again, so the check repeats every `_GLANCE` seconds.
        """
        self.world.after(_GLANCE, self._glance)
        leaders = [node for node in self.simulation.nodes if node.process.runs and node.core.role is Role.LEADER]
        if len(leaders) > 1:
            for client in self.clients:
                client.begin_at(leaders)

    def _next(self) -> None:
        self.world.after(self._random.expovariate(1 / _INTERVAL), self._attack)

    def _attack(self) -> None:
        if self.simulation.is_healing:
            return
        leader = self.simulation.leader()
        if leader is not None and leader.process.runs:
            name = self._random.choice(self._attacks)
            if getattr(self, f"_{name.replace(' ', '_').replace('-', '_')}")(leader):
                self.world.step(ATTACKED, leader.number, len(name))
                self.world.coverage[name] += 1
                self.world.note("attack", f"{name}: {leader.node_id.key}")
        self._next()

    # ---------------------------------------------------------------- attacks

    def _others(self, leader: SimulatedNode) -> list[SimulatedNode]:
        voters = leader.core.configuration.voters
        return [node for node in self.simulation.nodes if node is not leader and node.node_id in voters]

    def _cut_off_leader(self, leader: SimulatedNode) -> bool:
        """Isolate the leader briefly, so that a successor is elected while the old leader may think it still leads."""
        span = self.simulation.raft.election_timeout_min * (0.9 + 1.6 * self._random.random())
        self.simulation.faults.isolate(leader, span)
        if self.simulation.raft.lease_reads:
            bound = self.simulation.raft.max_clock_drift / 2 * 0.95
            for node in self.simulation.nodes:
                node.process.set_clock(rate=1 - bound if node is leader else 1 + bound)
        return True

    def _lost_link(self, leader: SimulatedNode) -> bool:
        """Cut the link between the leader and one voter."""
        if not (others := self._others(leader)):
            return False
        self._deafen(self._random.choice(others), leader)
        return True

    def _quick_restarts(self, leader: SimulatedNode) -> bool:
        """Cut one voter off from the leader, and restart the other voters so that they forget the leader.

        The restarts are timed to come before the cut-off voter campaigns.
        """
        others = self._others(leader)
        if len(others) < 2:
            return False
        deaf = self._random.choice(others)
        self._deafen(deaf, leader)
        for node in others:
            if node is not deaf:
                for turn in range(3):
                    delay = self.simulation.raft.election_timeout_min * (
                        0.9 + 0.25 * turn + 0.1 * self._random.random()
                    )
                    self.world.after(_LULL + delay, self._restart, node)
        return True

    def _deafen(self, deaf: SimulatedNode, leader: SimulatedNode) -> None:
        """Cut the link between the node `deaf` and the leader, and pause the clients' writes meanwhile.

        Without writes, `deaf` misses no log entries while it is cut off. So it can still win an election.
        """
        span = 2 * self.simulation.raft.election_timeout_max
        for client in self.simulation.clients:
            client.quiet_until = self.world.now + _LULL + span
        self.world.after(_LULL, self.simulation.network.cut, between([deaf.name], [leader.name]), span)

    def _restart(self, node: SimulatedNode) -> None:
        if node.process.runs and not self.simulation.is_healing:
            node.kill("dies for an instant")
            self.world.after(0.02 + 0.1 * self._random.random(), self.simulation.restart, node, node.incarnation)

    def _transfer_in_trouble(self, leader: SimulatedNode) -> bool:
        """Hand over the leadership, and isolate the old leader before it hears of the new one."""
        if not (others := self._others(leader)):
            return False
        try:
            leader.transfer(self._random.choice(others).node_id)
        except OrbitError:
            return False
        span = self.simulation.raft.election_timeout_min * (0.3 + self._random.random())
        delay = 0.02 * self._random.random()
        self.world.after(delay, self.simulation.faults.isolate, leader, span)
        return True

    def _late_votes(self, leader: SimulatedNode) -> bool:
        """Isolate the leader to force an election, and delay all answers of one other voter.

        The delay is about an election timeout, so that the voter's votes may arrive after the next election has begun.
        """
        if not (others := self._others(leader)):
            return False
        longest = self.simulation.raft.election_timeout_max
        self.simulation.faults.isolate(leader, 4 * longest)
        number = self._random.choice(others).number
        self.simulation.network.tardy[number] = longest * (0.3 + self._random.random())
        self.world.after(4 * longest, self.simulation.network.tardy.pop, number, None)
        return True

    def _old_orders(self, leader: SimulatedNode) -> bool:
        """Delay the leader's requests for more than an election timeout, so that they arrive after it was replaced."""
        span = self.simulation.raft.election_timeout_max * (1 + 2 * self._random.random())
        held = links([leader.name], [node.name for node in self._others(leader)])
        self.simulation.network.hold(held, span, spread=0.05)
        return True

    # ---------------------------------------------------------------- legal, and at its worst

    def _with_poor_hint(self, response: Response) -> Response:
        """In a response that refuses an AppendEntries, lower the follower's hint by a random amount.

        The hint is the log index from which the leader should try again. The leader must cope with a low hint, because
        a follower may name any index before the mismatch, and other implementations of Raft do so.
        """
        if isinstance(response, AppendEntriesResponse) and not response.success:
            return replace(response, last_log_index=int(response.last_log_index * self._random.random()))
        return response


class _LeadersClient(SimulatedClient):
    """A client that acts only while several nodes believe that they lead.

    Args:
        reads: if true, the client reads at the oldest leader. If false, it writes at the newest leader.
    """

    def __init__(self, *arguments: Any, reads: bool, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._reads = reads

    def begin_at(self, leaders: list[SimulatedNode]) -> None:
        """Start a read at the oldest of `leaders`, or a write at the newest, unless an operation is under way."""
        if not self._is_waiting:
            self._target = (min if self._reads else max)(leaders, key=lambda node: node.core.term)
            self.begin()

    def _draw(self) -> tuple[Any, bytes | None]:
        for _ in range(20):  # a workload need not have both
            operation, command = super()._draw()
            if (command is None) == self._reads:
                break
        return operation, command

    def _choose(self, leader: NodeId | None) -> None:
        """Do nothing: this client stays with the node that `begin_at` chose."""

    def _rest(self) -> None:
        self._is_waiting = False
