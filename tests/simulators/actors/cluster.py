"""A cluster of durable actors under faults, from a seed to a report. Subclasses give it work, and check the results."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from contextlib import suppress

from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.errors import OrbitError
from orbit_lite.model import LiteKind
from orbit_lite.node.testing.simulation.cluster import Cluster
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, duration
from orbit_lite.testing.simulation.kernel.hardware import Hardware
from orbit_lite.testing.simulation.kernel.world import Violation
from orbit_lite.transactions.ledger import DECISIONS
from tests.simulators.kernel import TaskDriver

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


class ClusterSimulation(Cluster, TaskDriver):
    """The base class of simulations that run actors on a cluster, and inject random faults. Call `run` once."""

    _end = TROUBLE

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool = False) -> None:
        TaskDriver.__init__(self, seed, nodes, plan, traced=traced)
        Cluster.__init__(self, self.world, nodes)

    @abstractmethod
    def _open_work(self) -> str:
        """Describe the work that the callers have not finished. Return "" if all work is done."""

    @abstractmethod
    def _check_results(self) -> None:
        """Raise Violation if the finished work has broken a rule."""

    def _count_lasting_calls(self) -> int:
        """Return the number of scheduled calls that fall due only long after the simulation has ended.

        The simulation does not wait for those calls to run.
        """
        return 0

    def _begin(self) -> None:
        for node_id in self._logs:
            self.start(node_id)
        luck = self._random
        if not self.plan.calm:
            self.network.mean_delay = luck.choice((0.0005, 0.002, 0.01))
            self.network.weather.lost = luck.choice((0.0, 0.002, 0.02))
            self._log.trouble = luck.choice((0.0, 0.05, 0.3))
            self._log.delay = luck.choice((0.001, 0.005, 0.05))
            hardware = Hardware(self.world)
            self.network.rate = hardware.rate
            self._log.disk_delays = {node_id: hardware.disk_delay(node_id.key) for node_id in self.nodes}

    def _act(self, action: Action) -> None:
        self.world.coverage[action.kind] += 1
        who, how, when = action.draws
        member = list(self.hosts.values())[int(who * len(self.hosts))]
        if who < 0.3 and self._log.leader is not None:
            member = self.hosts[self._log.leader]
        seconds = duration(when, _LONGEST)
        self._note(f"{action.kind} for {seconds:.2f} s", member.node_id)
        self._strike(action.kind, member, seconds, how)

    def _strike(self, kind: str, member: Member, seconds: float, how: float) -> None:
        match kind:
            case "ambush":
                self._log.ambush = lambda node_id: self.kill(self.hosts[node_id], seconds)
            case "new leader":
                self._log.elect(anew=True)
            case "slow log":
                before, self._log.delay = self._log.delay, seconds / 2
                self.world.after(seconds, setattr, self._log, "delay", before)
            case _:
                super()._strike(kind, member, seconds, how)

    def _running(self) -> Member:
        """Return the simulated node in whose event loop the calling code runs."""
        loop = asyncio.get_running_loop()
        return next(member for member in self.members if member.process is loop)

    # ------------------------------------------------------------ the end

    def _recover(self) -> None:
        self._end_faults()
        self.world.wait(self._waits_for, _PATIENCE, every=_LOOK)
        self._check_end()

    def _waits_for(self) -> str:
        """Describe the work that the cluster has not finished yet. Return "" if there is none.

        As a side effect, retry the scheduled calls that the nodes have given up on (parked), as an operator would.
        """
        if (first := self.hosts[self.nodes[0]]).machines[ACTORS].state.head.parked:
            first.process.spawn(_retry_parked(first), "retry parked calls")
        if work := self._open_work():
            return work
        for member in self.hosts.values():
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
        states = {node_id: _state_of(self.hosts[node_id]) for node_id in self.nodes}
        for node_id, state in states.items():
            if state != states[self.nodes[0]]:
                raise Violation("convergence", f"{node_id} and {self.nodes[0]} differ", time=self.world.now)


def _state_of(member: Member) -> tuple[object, ...]:
    """Return the state of a node's replica in a form that can be compared."""
    records: RecordsMachine = member.machines[ACTORS]
    recent = records.state.recent
    rows = recent.records, recent.repeated, recent.results, recent.calls, recent.spaces, recent.rows, recent.index_keys
    decisions = b"".join(member.machines[DECISIONS].snapshot())
    return (records.state.head, *rows, b"".join(member.machines[LiteKind.DIRECTORY].snapshot()), decisions)


async def _retry_parked(member: Member) -> None:
    """Retry the scheduled calls that were given up, as an operator does."""
    with suppress(OrbitError):
        for actor, call in await member.wiring.kept.recorded(100) if hasattr(member, "system") else ():
            if call.at is None:
                await member.wiring.kept.retry(actor, call.call.name, only_parked=True)
