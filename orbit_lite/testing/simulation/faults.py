"""The faults of a run, and their times: actions that are drawn from the seed without knowing the cluster's state.

An action has a time, a kind and three numbers in [0, 1). The node that it hits is chosen when it happens ("the leader",
"the second"), so an action keeps its meaning when shrinking leaves others out. Each seed draws its own mix of kinds and
their frequency (swarm testing, Groce et al. 2012), because faults hide each other.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import combinations
from operator import attrgetter
from typing import TYPE_CHECKING

from orbit_lite.raft import ChangeRefused, Member, NotLeader, TransferFailed
from orbit_lite.testing.simulation.departure import Departure
from orbit_lite.testing.simulation.disk import SimulatedDisk
from orbit_lite.testing.simulation.kernel.driver import Action, duration
from orbit_lite.testing.simulation.kernel.network import Link, Weather, between, links
from orbit_lite.testing.simulation.node import TRAPS, SimulatedNode
from orbit_lite.testing.simulation.simulation_config import KINDS

if TYPE_CHECKING:
    from orbit_lite.testing.simulation.run import Simulation


ACTED = 8  # kind of step

#: The share of the runs that have planned stops.
_DEPLOYED_SHARE = 0.3
#: The average time between two planned stops, as a multiple of the time between two faults.
_DRAIN_INTERVALS = 4


def draw_actions(simulation: Simulation) -> Iterator[Action]:
    """Yield an endless series of random faults, in order of time. The simulation's seed determines them."""
    return merge(_draw_faults(simulation), _draw_drains(simulation), key=attrgetter("time"))


def _draw_drains(simulation: Simulation) -> Iterator[Action]:
    """Yield the planned stops of a run. Most runs have none, since stops leave other faults less time to act."""
    random, config = simulation.world.stream("drains"), simulation.config
    has_drains = "drain" in config.faults and (len(config.faults) == 1 or random.random() < _DEPLOYED_SHARE)
    time = 0.0
    while has_drains:
        time += random.expovariate(1 / (_DRAIN_INTERVALS * config.fault_interval))
        yield Action(time, "drain", (random.random(), random.random(), random.random()))


def _draw_faults(simulation: Simulation) -> Iterator[Action]:
    random = simulation.world.stream("faults")
    kinds = [kind for kind in KINDS if kind in simulation.config.faults and kind != "drain"]
    mix = [kind for kind in kinds if random.random() < 0.5] or kinds
    weights = [random.random() ** 2 + 0.05 for _ in mix]
    interval = simulation.config.fault_interval * random.choice((0.4, 1.0, 1.0, 2.5))
    time = 0.0
    while mix:
        time += random.expovariate(1 / interval)
        yield Action(time, random.choices(mix, weights)[0], (random.random(), random.random(), random.random()))


class Faults:
    """Applies actions to a simulation, and reverts them later.

    Attributes:
        wiped: members that lost their store and are not removed yet. There is at most one, because a cluster whose
            majority loses its stores is lost.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.network = simulation.network
        self.nodes = simulation.nodes
        self.wiped: list[SimulatedNode] = []
        self.names = [node.name for node in self.nodes]
        self._stores = 0
        self._does = {kind: getattr(self, "_" + kind.replace(" ", "_").replace("-", "_")) for kind in KINDS}

    def act(self, action: Action) -> None:
        """Apply an action if it makes sense now, and count it if it had an effect."""
        done = self._does[action.kind](*action.draws)
        if done:
            self.world.step(ACTED, len(action.kind), *action.draws)
            self.world.coverage[action.kind] += 1
            self.world.note("fault", f"{action.kind}: {done}")

    # ---------------------------------------------------------------- whom

    def _node(self, draw: float) -> SimulatedNode:
        """Choose a node by the random number `draw`: the leader in four of ten cases, and otherwise any node."""
        if draw < 0.4 and (leader := self.simulation.leader()) is not None:
            return leader
        return self.nodes[int((draw * 10 % 1) * len(self.nodes))]

    def _running(self, draw: float) -> SimulatedNode | None:
        node = self._node(draw)
        return node if node.process.runs else None

    # ---------------------------------------------------------------- processes

    def _kill(self, who: float, _how: float, _: float) -> str:
        if (node := self._running(who)) is None:
            return ""
        node.kill()
        return node.name

    def _kill_all(self, *_: float) -> str:
        for node in self.nodes:
            node.kill("loses power")
        return "the whole cluster loses power"

    def _crash_point(self, who: float, where: float, when: float) -> str:
        if (node := self._running(who)) is None:
            return ""
        node.trap = (TRAPS[int(where * len(TRAPS))], int(when * 4))
        return f"{node.name} will die {node.trap[0]}, time {node.trap[1] + 1}"

    def _pause(self, who: float, length: float, _: float) -> str:
        if (node := self._running(who)) is None:
            return ""
        node.process.pause(duration(length))
        return f"{node.name} for {duration(length):.2f} s"

    def _drain(self, who: float, length: float, how_many: float) -> str:
        """Drain a node, and then stop it. In a third of the cases all others drain, too, and for twice as long."""
        first = self._node(who)
        chosen = self.nodes if how_many < 1 / 3 else [first]
        nodes = [node for node in chosen if node.process.runs and not node.core.is_draining]
        for node in nodes:
            seconds = duration(length, 2.0) * (1 if node is first else 2)
            Departure(node, seconds, lambda: self.simulation.is_healing)
        return " ".join(node.name for node in nodes)

    # ---------------------------------------------------------------- disks

    def _slow_disk(self, who: float, length: float, how: float) -> str:
        node = self._node(who)
        node.maximum_write = max(node.write_seconds[0], duration(how, 4.0))
        self.world.after(duration(length), self._fast_disk, node)
        return f"{node.name}: writes take up to {node.maximum_write:.2f} s"

    def _fast_disk(self, node: SimulatedNode) -> None:
        node.maximum_write = node.write_seconds[1]

    def _disk_full(self, who: float, _how: float, _: float) -> str:
        return self._failing(who, "full")

    def _disk_error(self, who: float, _how: float, _: float) -> str:
        return self._failing(who, "io error")

    def _failing(self, who: float, why: str) -> str:
        if (node := self._running(who)) is None:
            return ""
        node.disk.fails_next = why
        return f"{node.name}: the next write fails"

    # ---------------------------------------------------------------- network

    def _partition(self, groups: float, length: float, _: float) -> str:
        """Split the cluster into two sides that do not hear each other."""
        return self._split(self.names, int(groups * ((1 << len(self.nodes)) - 2)) + 1, length)

    def _isolation(self, who: float, length: float, _: float) -> str:
        return self._cut(between([self._node(who).name], self.names), length)

    def _one_way_partition(self, who: float, length: float, which: float) -> str:
        """Drop messages in one direction only: all to a node, all from it, or those from it to one other node."""
        one = [self._node(who).name]
        others = self.names if which < 0.8 else [self.names[int(which * 1000) % len(self.nodes)]]
        return self._cut(links(others, one) if 0.4 <= which < 0.8 else links(one, others), length)

    def _bridge(self, who: float, length: float, groups: float) -> str:
        """Split the cluster into two sides, which only one node still connects."""
        others = [name for name in self.names if name != self._node(who).name]
        return self._split(others, int(groups * (1 << len(others))), length)

    def _flapping(self, who: float, length: float, often: float) -> str:
        node, times = self._node(who), 2 + int(often * 6)
        span = duration(length, 2.0)
        for turn in range(times):
            self.world.after(turn * 2 * span, self.isolate, node, span)
        return f"{node.name}, {times} times for {span:.2f} s"

    def isolate(self, node: SimulatedNode, seconds: float) -> None:
        """Cut the network links between `node` and all other nodes, in both directions, for `seconds`."""
        self.network.cut(between([node.name], self.names), seconds)

    def _split(self, names: list[str], sides: int, length: float) -> str:
        """Cut the links between two groups of nodes. Bit n of `sides` says to which group `names[n]` belongs."""
        side = [name for place, name in enumerate(names) if sides >> place & 1]
        return self._cut(between(side, [name for name in names if name not in side]), length)

    def _cut(self, cut: list[Link], length: float) -> str:
        self.network.cut(cut, span := duration(length, 8.0))
        return _describe(cut, span)

    def _held_link(self, one: float, other: float, length: float) -> str:
        """Hold back the messages of a link, and deliver them later in any order."""
        held = links([self._node(one).name], [self.names[int(other * len(self.nodes))]])
        self.network.hold(held, duration(length), spread=0.05)
        return _describe(held, duration(length))

    def _weather_change(self, bad: float, slow: float, late: float) -> str:
        self.network.weather = weather(bad, slow, late)
        return f"{self.network.weather.lost:.2f} of all messages are lost"

    def _stale_messages(self, share: float, *_: float) -> str:
        return f"{number} old requests arrive again" if (number := self.network.replay(share)) else ""

    def _damaged_snapshots(self, who: float, share: float, _: float) -> str:
        node = self._node(who)
        node.damage = share * 0.5
        self.world.after(2.0, setattr, node, "damage", 0.0)
        return node.name

    # ---------------------------------------------------------------- clocks

    def _clock_jump(self, who: float, length: float, _: float) -> str:
        """Make a node's clock jump ahead. Do nothing if the run uses lease reads, since those need reliable clocks."""
        if self.simulation.raft.lease_reads:
            return ""
        node = self._node(who)
        node.process.set_clock(jump=duration(length, 3600.0))
        return f"{node.name}: {duration(length, 3600.0):.2f} s ahead"

    def _clock_drift(self, who: float, how: float, _: float) -> str:
        """Make a node's clock run fast or slow. With lease reads, the drift stays within `max_clock_drift`."""
        node = self._node(who)
        bound = self.simulation.raft.max_clock_drift / 2 * 0.95 if self.simulation.raft.lease_reads else 0.6
        node.process.set_clock(rate=1 + (how * 2 - 1) * bound)
        return f"{node.name}: {node.process.rate:.3f}"

    # ---------------------------------------------------------------- membership

    def _add_learner(self, who: float, *_: float) -> str:
        leader = self._settled_leader()
        return self._change(leader, self._outsiders(leader), who, False) if leader else ""

    def _add_voter(self, who: float, *_: float) -> str:
        """Add a voter to the cluster, in the way that Raft allows and after trying a way that it forbids.

        First ask the leader to add a node directly as a voter, which the leader must refuse. Then add the node as a
        learner, and promote it as soon as possible.
        """
        if (leader := self._settled_leader()) is None:
            return ""
        outsiders = self._outsiders(leader)
        if done := self._change(leader, outsiders, who, True):
            return done
        if self._change(leader, outsiders, who, False):
            self._promote_soon(outsiders[int(who * len(outsiders))], attempts=30)
        return ""  # it counts once the node votes

    def _promote_soon(self, node: SimulatedNode, attempts: int) -> None:
        """Try to promote a learner to a voter, and retry up to `attempts` times.

        Faults may make all tries fail, which is no error. After the faults have ended, `ProgressChecks` promotes the
        remaining learners, and fails the run if that does not work.
        """
        leader = None if self.simulation.is_healing else self._settled_leader()
        if leader and node.node_id in leader.core.configuration.learners and self._change(leader, [node], 0.0, True):
            self.world.coverage["add voter"] += 1
            self.world.note("fault", f"add voter: {node.name}, says {leader.name}")
        elif attempts:
            self.world.after(0.1, self._promote_soon, node, attempts - 1)

    def _outsiders(self, leader: SimulatedNode) -> list[SimulatedNode]:
        return [node for node in self.nodes if leader.core.configuration.member(node.node_id) is None]

    def _promotion(self, who: float, *_: float) -> str:
        if (leader := self._settled_leader()) is None:
            return ""
        learners = [node for node in self.nodes if node.node_id in leader.core.configuration.learners]
        return self._change(leader, learners, who, True)

    def _demotion(self, who: float, *_: float) -> str:
        if (leader := self._settled_leader()) is None or len(leader.core.configuration.voters) < 3:
            return ""
        voters = [node for node in self.nodes if node.node_id in leader.core.configuration.voters]
        return self._change(leader, voters, who, False)

    def _removal(self, who: float, rarely: float, _: float) -> str:
        leader = self.simulation.leader()
        if leader is None or not leader.process.runs:
            return ""
        members = leader.core.configuration.members
        if self.wiped:
            if leader.configuration is not None and leader.configuration.member(self.wiped[0].node_id) is None:
                self.wiped.clear()
                return ""
            return self._change(leader, self.wiped, who, None)
        if len(leader.core.configuration.voters) <= (1 if rarely < 0.1 else 2):
            return ""
        return self._change(leader, [self.simulation.by_id[member.node_id] for member in members], who, None)

    def _settled_leader(self) -> SimulatedNode | None:
        """Return the running leader, or None if there is none.

        Also return None while a node that has lost its Raft store is still a member of the cluster.
        """
        leader = self.simulation.leader()
        return leader if leader is not None and leader.process.runs and not self.wiped else None

    def _change(self, leader: SimulatedNode, candidates: list[SimulatedNode], who: float, voter: bool | None) -> str:
        if not candidates:
            return ""
        node = candidates[int(who * len(candidates))]
        member = None if voter is None else Member(node.node_id, voter=voter)
        try:
            leader.change(member, node.node_id)
        except (ChangeRefused, NotLeader) as error:
            self.world.coverage["change of membership refused"] += 1
            self.world.note(leader.name, f"refuses {member or node.name}: {error}")
            return ""
        return f"{node.name}, says {leader.name}"

    def _transfer(self, who: float, *_: float) -> str:
        leader = self.simulation.leader()
        if leader is None or not leader.process.runs:
            return ""
        target = self.nodes[int(who * len(self.nodes))]
        try:
            leader.transfer(target.node_id)
        except (TransferFailed, NotLeader):
            self.world.coverage["transfer refused"] += 1
            return ""
        return f"{leader.name} → {target.name}"

    def _lost_store(self, who: float, *_: float) -> str:
        """Restart a node under its id with an empty store, but only if a majority keeps all its data."""
        node = self._node(who)
        others = [other for other in self.nodes if other is not node]
        if self.wiped or not all(other.is_up for other in self.nodes):
            return ""
        configurations = [other.core.configuration for other in self.nodes]
        is_member = False
        for configuration, other in zip(configurations, self.nodes, strict=True):
            if configuration.member(node.node_id) is None:
                continue
            is_member = True
            if len(configuration.voters) < 3 and node.node_id in configuration.voters:
                return ""
            if other is not node and node.node_id not in other.disk.peers():
                return ""  # it could not tell the new store from the old one
        if is_member and any(
            node.node_id not in other.disk.peers()
            for other in others
            if any(configuration.member(other.node_id) for configuration in configurations)
        ):
            return ""
        node.kill("loses its store")
        self._stores += 1
        node.wipe(SimulatedDisk(f"store {node.number}.{self._stores}"))
        if is_member:
            self.wiped.append(node)
        return node.name

    # ---------------------------------------------------------------- the end of all faults

    def end(self) -> None:
        """Revert all faults: network, disks and clocks are right again, and every process runs."""
        self.network.heal()
        for node in self.nodes:
            node.damage, node.trap, node.disk.fails_next = 0.0, None, None
            self._fast_disk(node)
            node.disk_delay = 0.0
            node.process.set_clock(rate=1.0)
            node.process.resume()
            if not node.is_up:
                node.start()
        for one, other in combinations(self.nodes, 2):  # as an operator makes sure that stores are known
            for node, peer in ((one, other), (other, one)):
                if peer not in self.wiped and peer.node_id in node.disk.peers():
                    node.disk.remember_peer(peer.node_id, peer.disk.store_id)


def _describe(hit: list[Link], seconds: float) -> str:
    return f"{' '.join(f'{a}→{b}' for a, b, _ in sorted(hit))} for {seconds:.2f} s" if hit else ""


def weather(bad: float, slow: float, late: float) -> Weather:
    """Turn three random numbers from 0 to 1 into network conditions.

    Args:
        bad: sets the shares of lost messages (up to 15 %) and duplicated messages (up to 10 %). Both are 0 if `bad` is
            at most 0.5.
        slow: sets the longest time that an ordinary message takes.
        late: sets the share of messages that get an extra delay (up to 4 %).
    """
    trouble = max(0.0, bad - 0.5) * 2
    return Weather(
        lost=trouble * 0.15,
        doubled=trouble * 0.1,
        late=max(0.0, late - 0.6) * 0.1,
        maximum_delay=duration(slow, 0.3) - 0.04,
    )
