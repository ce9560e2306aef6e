"""One seed: a few nodes host actors while processes, disks and connections fail, and the voters change."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from random import Random
from unittest.mock import patch

from orbit_lite.directory.replicated import commands, machine
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.raft import Member
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report
from orbit_lite.testing.simulation.kernel.network import Link, between, links
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import TaskDriver, full_plan
from tests.simulators.leases.cluster import CheckedMembers
from tests.simulators.leases.log import LEASES, RAFT
from tests.simulators.leases.node import FAILOVER, GRACE, Node

LEASE_RULES = {
    "single activation": "An actor runs on at most one node at a time.",
    "fresh reads": "A method sees all that earlier methods of its actor have saved, on any node.",
    "growing epochs": "Each activation of an actor has a larger epoch than the one before.",
    "stuck actors stay": "While all voters hear that a method blocks its node, its actor starts nowhere else.",
    "support": "A node counts on no support that a majority of the voters could deny.",
    "vacancy": "A node frees its actors, by a new life or a goodbye, only when the work of a lost lease has ended.",
    "testimony": "A witness states no longer a silence than it has kept, and keeps it while the suspicion lasts.",
    "verdict": "An expiry takes effect only while its suspicion lasts, and after the end of the lease.",
    "length": "A node never counts on a longer lease than the log has for it.",
    "no false failover": "A change of the leader or the voters costs no node its lease.",
    "liveness": "Some leases after the last fault, each actor answers.",
    "promotion": "Some leases after the last fault, each learner can get its vote.",
    "no crash": "No task of a node ends with an unexpected error.",
}
#: The kinds of faults, with their weights.
_FAULTS = {
    "kill": 2,
    "restart": 2,
    "clean stop": 1,
    "other release": 1,
    "pause": 2,
    "stalled loop": 2,
    "partition": 2,
    "one-way partition": 2,
    "heartbeats lost": 2,
    "heartbeats late": 2,
    "heartbeats fade": 2,
    "bare majority": 5,
    "late registration": 3,
    "outvoted": 2,
    "stop without a lease": 1,
    "log cut off": 2,
    "slow disk": 1,
    "slow replica": 2,
    "leader changes": 2,
    "voters change": 2,
}
#: What a run should reach.
LEASE_EFFECTS = (
    *_FAULTS,
    "suspicion",
    "testimony",
    "expiry",
    "expiry that holds actors",
    "forgotten by the log's clock",
    "lease lost",
    "longer lease",
    "voter added",
    "voter removed",
)

#: Faults that leave all processes and connections intact.
_HARMLESS = ("leader changes", "voters change")
#: Seconds: the first fault and the last.
_BEGIN, _END = 2.0, 5.5
#: After a slow write, Raft's election timeout grows by up to this many times its duration.
_WRITES = 12
#: Seconds until a stalled loop is reported, and between two reports.
_FIRST_REPORT, _REPORT_INTERVAL = 1.0, 0.5
#: Each replica reads each entry, and reads it again after a restart.
_decoded = lru_cache(4096)(commands.decode_command)


def run_leases(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate the leases of the replicated directory for one seed, and return the report.

    Args:
        nodes: the number of voters at the start. None takes 5 for every eighth seed, and otherwise 3.
        config: only its `steps` are used.
    """
    plan = plan or Plan(full_plan(config).steps, 1)
    with patch.object(machine, "decode_command", _decoded):
        return _LeaseSimulation(seed, nodes or (3 if seed % 8 else 5), plan, traced=traced).run()


class _LeaseSimulation(TaskDriver):
    _end = _END + 1.25 * FAILOVER

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool) -> None:
        super().__init__(seed, nodes, plan, traced=traced)
        learners = self.world.stream("learners").choice((0, 0, 0, 0, 1, 2)) if nodes < 5 else 0
        self._cluster = CheckedMembers(self.world, nodes, learners)
        self._network = self._cluster.network
        self._ambushes: list[Action] = []
        self._traps: dict[tuple[str, str], tuple[float, Callable[[], None]]] = {}  # by node and event, with a delay
        self._is_intact = True  # no process or connection has failed yet
        self._slowest = 0.0  # seconds of a write

    def _begin(self) -> None:
        cluster, luck = self._cluster, self.world.stream("setup")
        old = luck.choice((0.0,) * 7 + (0.4,))
        for name in cluster.names:
            cluster.start(name, is_old=luck.random() < old)
        cluster.watch = self._watch
        self.world.sleep(_BEGIN)
        if not self.plan.calm and luck.random() < 0.2:
            self._network.weather.late, self._is_intact = 0.1, False

    def _draw_actions(self) -> Iterator[Action]:
        return draw_weighted(self.world.stream("faults"), _FAULTS, (0.3, 0.6, 1.2), _BEGIN, _END)

    def _count_calls(self) -> int:
        return self._cluster.calls

    def _recover(self) -> None:
        cluster = self._cluster
        self._network.heal()
        for node in list(cluster.nodes.values()):
            self._revive(node)
        patience = 4 * cluster.lease_duration + 10 * FAILOVER + _WRITES * self._slowest
        cluster.await_answers(patience)
        self.world.wait(self._promote_next, patience, rule="promotion")

    def _promote_next(self) -> str:
        """Try to promote one learner to a voter. Return "" once no learner is left, or else say what is missing."""
        leader = self._cluster.leader
        if leader is None or not leader.process.runs:
            return "nobody leads"
        learners = leader.log.core.configuration.learners
        if not learners:
            return ""
        name = min(learners).key
        self._change_voter(leader, [name])
        return f"{name} has no vote"

    def _act(self, action: Action) -> None:
        """Inject the fault `action` now, or, in three of ten cases, postpone it until a failover is under way.

        A postponed fault hits the next node that reaches a step of a failover, such as losing its lease. That is when a
        fault does the most harm.
        """
        if action.draws[0] < 0.3:
            self._ambushes.append(action)
        else:
            self._strike(action, None)

    def _watch(self, node: Node, event: str) -> None:
        # A last voter has only the lease in the log, and the shortest of those does not outlast an election.
        may_lose = self._cluster.lease_duration == FAILOVER and self.world.coverage["voter removed"]
        if event == "lease lost" and self._is_intact and not may_lose:
            self.world.fail("no false failover", f"{node.name} has lost its lease")
        if (node.name, event) in self._traps and not self.is_healing:
            self.world.after(*self._traps.pop((node.name, event)))
        if self._ambushes:
            action = self._ambushes.pop()
            if action.kind == "pause":  # between two callbacks
                self._strike(action, node)
            else:
                self.world.after(0.0, self._strike, action, node)

    def _strike(self, action: Action, involved: Node | None) -> None:
        if self.is_healing:
            return
        cluster, world, kind = self._cluster, self.world, action.kind
        if cluster.reported and kind != "leader changes":
            return  # the voters might miss a report
        luck, seconds = Random(action.draws[1]), 0.1 + 3 * FAILOVER * action.draws[2]
        anyone = cluster.nodes[luck.choice(cluster.names)]
        host = luck.choice([node for node in cluster.nodes.values() if node.actors] or [anyone])
        node = luck.choice((anyone, host, involved or host, involved or cluster.leader or anyone))
        world.coverage[kind] += 1
        world.note(node.name, f"{kind}, {seconds:.2f} s")
        if kind == "stalled loop":
            self._stall(node, 2 * seconds, luck)
        self._is_intact &= kind in _HARMLESS
        match kind:
            case "kill":
                node.process.kill()
                world.after(seconds, self._revive, node)
            case "restart" | "other release":
                cluster.start(node.name, is_old=node.is_old != (kind == "other release"))
            case "clean stop":
                self._stop(node, seconds)
            case "stop without a lease":
                self._network.cut(links(cluster.names, [node.name], LEASES), FAILOVER)
                self._traps[node.name, "lease lost"] = luck.uniform(0.0, GRACE), partial(self._stop, node, seconds)
            case "pause":
                node.process.pause(seconds, timers_last=luck.random() < 0.5)
            case "slow disk" | "slow replica":
                step = "write_time" if kind == "slow disk" else "apply_time"
                self._slow_down(node, step, seconds * luck.random(), seconds)
            case "leader changes":
                self._hand_over(anyone.name)
            case "voters change":
                self._change_voters(luck.sample(cluster.names, luck.randint(1, len(cluster.names))))
            case "heartbeats fade":
                others, by = [name for name in cluster.names if name != node.name], luck.uniform(0.2, 0.5) * FAILOVER
                self._network.delay(links(others, [node.name], LEASES), by, FAILOVER)
                world.after(by, self._network.cut, links([node.name], others, RAFT, LEASES), FAILOVER + seconds)
            case "late registration":
                self._delay_registration(node, seconds, luck)
            case "outvoted":
                self._outvote(node, FAILOVER + seconds, luck)
            case "bare majority" if cluster.lease_duration == FAILOVER:  # a longer lease would outlast the run
                self._elect_old_leader(luck)
            case "bare majority":
                self._leave_bare_majority(node, 2 * FAILOVER + seconds, luck)
            case "partition" | "one-way partition" | "heartbeats lost" | "heartbeats late" | "log cut off":
                by = luck.uniform(0.1, 0.9) * FAILOVER if kind == "heartbeats late" else math.inf
                self._network.delay(self._links(kind, node.name, luck), by, seconds)

    def _stop(self, node: Node, seconds: float) -> None:
        node.process.post(node.leave)
        node.process.post(self.world.after, seconds, self._revive, node)  # a paused node leaves later

    def _revive(self, node: Node) -> None:
        if self._cluster.nodes[node.name] is node and (node.is_leaving or not node.process.is_alive):
            self._cluster.start(node.name, is_old=node.is_old)

    def _links(self, kind: str, name: str, luck: Random) -> list[Link]:
        """Choose the network links that a fault of this kind cuts, between the node `name` and other nodes.

        In a partition, some random nodes stay on the side of `name`.
        """
        others = [other for other in self._cluster.names if other != name]
        luck.shuffle(others)
        near = luck.randrange(len(others) or 1)
        side, rest = [name, *(others[:near] if "partition" in kind else ())], others[near:]
        ways = (RAFT, LEASES) if "partition" in kind else (RAFT,) if kind == "log cut off" else (LEASES,)
        out, back = links(side, rest, *ways), links(rest, side, *ways)
        return out + back if kind == "partition" else luck.choice((out, back))

    def _isolate(self, name: str, near: list[str], seconds: float) -> None:
        """Cut a node's Raft connections for `seconds`, and let its heartbeats reach only the nodes in `near`."""
        far = [other for other in self._cluster.names if other not in near]
        self._network.cut(between([name], self._cluster.names, RAFT) + links([name], far, LEASES), seconds)

    def _followers(self, luck: Random) -> list[str]:
        """Return the voters except the leader, shuffled; none without a leader."""
        if (leader := self._cluster.leader) is None:
            return []
        names = sorted(voter.key for voter in leader.log.core.configuration.voters if voter.key != leader.name)
        return luck.sample(names, len(names))

    def _learners(self) -> list[str]:
        leader = self._cluster.leader
        voters = leader.log.core.configuration.voters if leader else ()
        return [name for name in self._cluster.names if NodeId(name) not in voters]

    def _leave_bare_majority(self, node: Node, seconds: float, luck: Random) -> None:
        """Cut a node off from the leader, and let its heartbeats reach just enough voters for a majority.

        The leader then suspects that the node is dead, and only those few voters keep the node's lease alive. This
        fault disturbs them, too: it replaces them with learners, restarts them, or slows them down.
        """
        cluster, followers = self._cluster, self._followers(luck)
        if not followers:
            return
        name = followers[0] if node is cluster.leader else node.name
        near = [other for other in followers if other != name][: (len(followers) + 1) // 2]
        self._isolate(name, near, seconds)
        delay = luck.uniform(0.0, 0.3 * FAILOVER)
        if learners := [other for other in self._learners() if other != name]:
            self._traps[name, "suspicion"] = delay, partial(self._change_voters, learners + near)
        elif luck.random() < 0.6:
            for other in near:
                self._traps[other, "testimony"] = delay, partial(self._restart, other, luck.uniform(0.0, FAILOVER / 2))
        else:
            for other in near:
                self._slow_down(cluster.nodes[other], "apply_time", luck.uniform(0.0, FAILOVER), seconds)

    def _restart(self, name: str, seconds: float) -> None:
        """Restart a node, which needs some seconds to apply its log again and to hear of the leader."""
        self._network.cut(links(self._cluster.names, [name], RAFT), seconds)
        self._cluster.start(name, is_old=self._cluster.nodes[name].is_old, replay=seconds)

    def _outvote(self, node: Node, seconds: float, luck: Random) -> None:
        """Isolate a node so that its heartbeats reach only one voter, and then change the set of voters.

        All learners are promoted, so that this one voter is further from being a majority. The isolated node is demoted
        if it is a voter, and promoted if it is a learner. Up to two random followers are demoted.
        """
        if followers := [name for name in self._followers(luck) if name != node.name]:
            self._isolate(node.name, followers[:1], seconds)
            demoted = luck.sample(followers, luck.randint(0, min(2, len(followers))))
            self._change_voters([*self._learners(), node.name, *demoted])

    def _elect_old_leader(self, luck: Random) -> None:
        """Make a node of an old release the leader, and cut another node off from it.

        The cut-off node still sends heartbeats to a majority of the voters, which should keep its lease alive. But the
        old release knows nothing of these heartbeats, and judges leases only by the times in the log. So the old leader
        ends the lease anyway.
        """
        cluster, world, followers = self._cluster, self.world, self._followers(luck)
        if len(followers) < 2:
            return
        name, old = followers[:2]
        self._network.cut([(name, old, LEASES)], 1.0)
        cluster.start(old, is_old=True)
        world.after(0.6, self._hand_over, old)
        world.after(0.7, self._isolate, name, [other for other in cluster.names if other != old], 4 * FAILOVER)
        self._end = max(self._end, world.now + 4 * FAILOVER)

    def _delay_registration(self, node: Node, seconds: float, luck: Random) -> None:
        """Make a node register again, and delay that request so that it races with the expiry of the node's lease.

        The request reaches the leader after a voter has reported the node as silent, but just before the leader ends
        the lease.
        """
        self._network.hold(links([node.name], self._cluster.names, RAFT), FAILOVER + seconds)
        node.process.post(node.register_anew)
        self.world.after(0.0, partial(node.process.pause, FAILOVER + seconds, timers_last=False))  # once it is sent
        for name in self._followers(luck):
            self._release_at(name, luck.randint(1, 2))

    def _release_at(self, witness: str, testimonies: int) -> None:
        if testimonies:
            self._traps[witness, "testimony"] = 0.0, partial(self._release_at, witness, testimonies - 1)
        else:
            self._network.release()

    def _slow_down(self, node: Node, step: str, by: float, seconds: float) -> None:
        setattr(node.log, step, by)
        self._slowest = max(self._slowest, node.log.write_time)
        self.world.after(seconds, setattr, node.log, step, 0.0)

    # ------------------------------------------------------------ stalled loops

    def _stall(self, node: Node, seconds: float, luck: Random) -> None:
        """Simulate a method that blocks the node's event loop, while a thread reports the stall to the voters."""
        cluster, world = self._cluster, self.world
        actors = [actor for actor in node.actors if node.process.runs and node.runs(actor)][:1]
        if (
            self._is_intact
            and not world.coverage["voters change"]
            and not any(n.is_old for n in cluster.nodes.values())
        ):
            cluster.reported = dict.fromkeys(actors, node)
            self._end = max(self._end, world.now + seconds)
        node.process.pause(seconds, timers_last=luck.random() < 0.5)
        if not node.is_old:
            world.after(_FIRST_REPORT, self._report, node, actors, world.now + seconds)
        world.after(seconds, cluster.reported.clear)

    def _report(self, node: Node, actors: list[AddressableReference], until: float) -> None:
        if node.process.is_alive and self.world.now < until:
            for voter in sorted(node.log.core.configuration.voters - {node.log.node_id}):
                self._network.send((node.name, voter.key, LEASES), self._take_report, voter.key, node, actors)
            self.world.after(_REPORT_INTERVAL, self._report, node, actors, until)

    def _take_report(self, name: str, stuck: Node, actors: list[AddressableReference]) -> None:
        voter = self._cluster.nodes[name]
        voter.process.post(voter.directory._note_stuck, stuck.log.node_id, actors)

    # ------------------------------------------------------------ the operator

    def _hand_over(self, name: str) -> None:
        def transfer(leader: Node) -> None:
            with contextlib.suppress(OrbitError):
                leader.log.core.transfer(NodeId(name), leader.process.time())
            leader.log.pump()

        if (leader := self._cluster.leader) is not None:
            leader.process.post(transfer, leader)

    def _change_voters(self, names: list[str], attempts: int = 20) -> None:
        """Switch the role of each node in `names`: demote it if it is a voter, and promote it if it is a learner.

        The changes are made one after another, as fast as the leader accepts them, in at most `attempts` tries.
        """
        if names and attempts and not self.is_healing:
            if (leader := self._cluster.leader) is not None and leader.process.runs:
                self._change_voter(leader, names)
            self.world.after(0.01 if attempts % 4 else 0.2, self._change_voters, names, attempts - 1)

    def _change_voter(self, leader: Node, names: list[str]) -> None:
        node_id, core = NodeId(names[0]), leader.log.core
        is_voter = node_id in core.configuration.voters
        try:
            core.change(Member(node_id, voter=not is_voter), node_id, leader.process.time())
        except OrbitError:
            names.append(names.pop(0))
        else:
            del names[0]
            self.world.coverage["voter removed" if is_voter else "voter added"] += 1
            self.world.note(node_id.key, "votes no more" if is_voter else "votes")
        leader.process.post(leader.log.pump)
