"""A cluster of durable actors under faults, from a seed to a report. Subclasses give it work, and check the results."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterable

from orbit_lite._store.machine import ACTORS, RecordsMachine
from orbit_lite._two_phase.ledger import DECISIONS
from orbit_lite.model import LiteKind, NodeId
from orbit_lite.testing.simulation._kernel.process import quiet, repeatable
from orbit_lite.testing.simulation._kernel.world import Violation, World
from orbit_lite.testing.simulation.actors.log import Log
from orbit_lite.testing.simulation.actors.member import Member
from orbit_lite.testing.simulation.actors.network import Host, Network
from orbit_lite.testing.simulation.faults import Action, duration
from orbit_lite.testing.simulation.run import Plan, Report, reported

__all__ = ["FAULTS", "TROUBLE", "Cluster", "ClusterSimulation"]

#: What may happen to the cluster, and how often each is drawn.
FAULTS = {
    "kill": 4,
    "kill all": 1,
    "ambush": 4,
    "pause": 3,
    "isolation": 3,
    "partition": 2,
    "new leader": 2,
    "slow log": 1,
    "moves": 3,
}
#: Virtual seconds with faults, and the most that everything may take afterwards.
TROUBLE, _PATIENCE = 12.0, 120.0
#: Most seconds that a fault lasts: longer than a lease.
_LONGEST = 10.0
#: Seconds between two checks whether the run has ended.
_LOOK = 0.5


class Cluster(ABC):
    """Nodes in virtual time, and the faults that they can have."""

    #: The process outside the cluster that calls its actors.
    _callers: Host

    def __init__(self, seed: int, nodes: int, *, traced: bool = False) -> None:
        self.world = world = World(seed, traced=traced)
        self._nodes = [NodeId(f"n{number}") for number in range(1, nodes + 1)]
        self._random = world.stream("cluster")
        self._hosts: dict[NodeId, Member] = {}
        self._all: list[Member] = []
        self._is_healing = False
        self._network: Network[Member] = Network(world, self._hosts)
        self._log = Log(self._network, self._nodes, self._witness_entry)
        self._logs = dict.fromkeys(self._nodes, self._log)

    @abstractmethod
    def _new_member(self, node_id: NodeId, *, incarnation: int, replayed: int) -> Member:
        """Return a node that starts; see `Member`."""

    @abstractmethod
    def _witness_entry(self, index: int, machine: str, data: bytes) -> None:
        """Take an entry of the log that was committed."""

    def _start(self, node_id: NodeId) -> None:
        """Start a node, which finds a part of the log in its store."""
        log = self._logs[node_id]
        log.restarted(node_id)
        replayed = self._random.randint(0, len(log.entries))
        member = self._hosts[node_id] = self._new_member(node_id, incarnation=len(self._all) + 1, replayed=replayed)
        self._all.append(member)

    def _kill(self, member: Member, seconds: float) -> None:
        if member.process.is_alive:
            member.kill()
            self._look_soon()
            self.world.after(seconds, self._restart, member.node_id)

    def _restart(self, node_id: NodeId) -> None:
        if not self._hosts[node_id].process.is_alive:
            self._note("starts again", node_id)
            self._start(node_id)

    def _note(self, what: str, node_id: NodeId | None = None) -> None:
        if self.world.trace is not None:
            self.world.note("fault" if node_id is None else node_id.key, what)

    def _clean_up(self) -> None:
        for process in (*(member.process for member in self._all), self._callers.process):
            process.clean_up()

    # ------------------------------------------------------------ faults

    def _strike(self, kind: str, member: Member, seconds: float, how: float) -> None:
        match kind:
            case "kill":
                self._kill(member, seconds)
            case "ambush":
                self._log.ambush = lambda node_id: self._kill(self._hosts[node_id], seconds)
            case "kill all":
                for one in list(self._hosts.values()):
                    self._kill(one, seconds * (1 + how))
            case "pause":
                member.process.pause()
                self._look_soon()
                self.world.after(seconds, self._resume, member)
            case "isolation" | "partition":
                group = [*self._hosts, *([self._callers.node_id] if kind == "isolation" else [])]
                others = [node_id for node_id in group if node_id != member.node_id]
                cut = {frozenset((member.node_id, other)) for other in others}
                self._network.cut |= cut
                self._look_soon()
                self.world.after(seconds, self._heal, cut)
            case "moves":
                for step in range(10):
                    self.world.after(seconds * step / 10, member.process.post, member.move_actors)
            case "new leader":
                self._log.elect(anew=True)
            case "slow log":
                before, self._log.delay = self._log.delay, seconds / 2
                self.world.after(seconds, setattr, self._log, "delay", before)

    def _running(self) -> Member:
        """Return the node whose code runs now."""
        loop = asyncio.get_running_loop()
        return next(member for member in self._all if member.process.loop is loop)

    def _resume(self, member: Member) -> None:
        self._note("resumes", member.node_id)
        member.process.resume()
        self._look_soon()

    def _heal(self, cut: set[frozenset[NodeId]]) -> None:
        self._network.cut -= cut
        self._look_soon()

    def _look_soon(self) -> None:
        for log in dict.fromkeys(self._logs.values()):
            log.look_soon()

    def _end_faults(self) -> None:
        self._is_healing = True
        self._log.ambush = None
        self._note("all faults end")
        self._network.cut.clear()
        self._network.loss = self._log.trouble = 0.0
        self._network.delay, self._log.delay = 0.0005, 0.001
        for node_id, member in list(self._hosts.items()):
            if member.process.is_alive:
                member.process.resume()
            else:
                self._restart(node_id)
        self._look_soon()


class ClusterSimulation(Cluster):
    """A cluster with the faults that its seed draws. Call `run` once."""

    #: Errors that actors raise on purpose, and so are no defect if a node logs them.
    _expected: tuple[type[BaseException], ...] = ()

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        super().__init__(seed, nodes, traced=traced)
        self.plan = plan
        self._done: list[Action] = []

    @abstractmethod
    def _draw_actions(self) -> Iterable[Action]:
        """Return all that the seed does to the cluster."""

    @abstractmethod
    def _open_work(self) -> str:
        """Return what the callers have not finished; empty: nothing."""

    @abstractmethod
    def _check_results(self) -> None:
        """Raise Violation if the finished work has broken a rule."""

    @abstractmethod
    def _count_calls(self) -> int:
        """Return how much the callers have asked for."""

    def _count_lasting_calls(self) -> int:
        """Return how many scheduled calls are due long after the end of the run."""
        return 0

    def run(self) -> Report:
        """Run to the end, or to the first broken rule."""
        with quiet(self.world.broken, self.world, self._expected), repeatable(self.world):
            try:
                return reported(
                    self.world, len(self._nodes), self.plan, self._play, done=self._done, calls=self._count_calls
                )
            finally:
                self._clean_up()

    def _play(self) -> None:
        self._begin()
        self.world.run_until(lambda: self.world.now >= TROUBLE or self.world.steps >= self.plan.steps)
        self._recover()
        self._check_end()

    def _begin(self) -> None:
        for node_id in self._logs:
            self._start(node_id)
        luck = self._random
        if not self.plan.calm:
            self._network.delay = luck.choice((0.0005, 0.002, 0.01))
            self._network.loss = luck.choice((0.0, 0.002, 0.02))
            self._log.trouble = luck.choice((0.0, 0.05, 0.3))
            self._log.delay = luck.choice((0.001, 0.005, 0.05))
        for action in self._draw_actions() if self.plan.actions is None else self.plan.actions:
            self.world.at(action.time, self._act, action)

    def _act(self, action: Action) -> None:
        if self._is_healing:
            return
        self._done.append(action)
        self.world.coverage[action.kind] += 1
        who, how, when = action.draws
        member = list(self._hosts.values())[int(who * len(self._hosts))]
        if who < 0.3 and self._log.leader is not None:
            member = self._hosts[self._log.leader]
        seconds = duration(when, _LONGEST)
        self._note(f"{action.kind} for {seconds:.2f} s", member.node_id)
        self._strike(action.kind, member, seconds, how)

    # ------------------------------------------------------------ the end

    def _recover(self) -> None:
        """End all faults, and wait until all is answered and done."""
        self._end_faults()
        deadline = self.world.now + _PATIENCE
        while waits := self._waits_for():
            if self.world.now > deadline:
                raise Violation("liveness", f"after {_PATIENCE:g} s without faults: {waits}", time=self.world.now)
            if (first := self._hosts[self._nodes[0]]).machines[ACTORS].state.head.parked:
                first.process.post(first.retry_parked)
            self.world.sleep(_LOOK)

    def _waits_for(self) -> str:
        """Return what has not ended yet."""
        if work := self._open_work():
            return work
        for member in self._hosts.values():
            if not hasattr(member, "system"):
                return f"{member.node_id} starts"
            if (locks := len(member.system.transactions.locks)) or member.system.in_flight:
                return f"{member.node_id} has {locks} locks and {member.system.in_flight} calls"
            begun, held = member.two_phase.machine.begun, member.two_phase.machine.held
            if begun or held:
                return f"{len(begun)} transactions with others have not ended, and {len(held)} actors wait for others"
            if calls := member.machines[ACTORS].state.head.calls - self._count_lasting_calls():
                return f"{calls} scheduled calls are to be made"
            if member.replica.applied < (size := len(self._logs[member.node_id].entries)):
                return f"{member.node_id} has applied {member.replica.applied} of {size}"
        return ""

    def _check_end(self) -> None:
        self._check_results()
        states = {node_id: _state_of(self._hosts[node_id]) for node_id in self._nodes}
        for node_id, state in states.items():
            if state != states[self._nodes[0]]:
                raise Violation("convergence", f"{node_id} and {self._nodes[0]} differ", time=self.world.now)


def _state_of(member: Member) -> tuple[object, ...]:
    """Return the state of a node's replica in a form that can be compared."""
    records: RecordsMachine = member.machines[ACTORS]
    recent = records.state.recent
    rows = recent.records, recent.repeated, recent.results, recent.calls, recent.spaces, recent.rows, recent.index_keys
    decisions = b"".join(member.machines[DECISIONS].snapshot())
    return (records.state.head, *rows, b"".join(member.machines[LiteKind.DIRECTORY].snapshot()), decisions)
