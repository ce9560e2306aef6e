"""One run of random programs on a cluster, from a seed to a report."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from orbit_lite.actors import ActorAccess, ActorRegistry
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.reference import indexes_of
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.model import NodeId
from orbit_lite.model.rows import Page, Question, RowPage
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report, in_order
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from tests.simulators.actors.cluster import FAULTS, TROUBLE, ClusterSimulation
from tests.simulators.actors.programs.client import Clients, virtual_clock
from tests.simulators.actors.programs.history import History
from tests.simulators.actors.programs.interpreter import (
    ERRORS,
    EarlierPerformer,
    Interpreter,
    Performer,
    Stage,
)
from tests.simulators.actors.programs.saved import Saved
from tests.simulators.actors.programs.steps import KEYS, Step, draw_program, draw_weights
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import full_plan

#: The name of each rule, and what it says.
PROGRAM_RULES = {
    "rollback": "nothing is saved of a method or transaction that failed, nor of a read-only method",
    "completeness": "a call or transaction that counts is saved whole, and so is a change that was not refused",
    "ownership": "the tasks of a function that has ended cannot call; those of a method that has returned can",
    "visibility": "nobody sees a change that is not saved",
    "contents": "collections agree with the state, as they are saved and as each task reads them",
    "indexes": "an index has the saved value of each actor that does not lack it, and in the end none does",
    "queries": "a query returns what was saved at one moment while it ran",
    "uniqueness": "no actor takes a unique value that another one has",
    "blame": "no call fails for what another one did",
    "release": "without faults, a transaction frees its actors as soon as it ends",
}
#: What programs should bring about. A batch in which one never occurred has not tested it.
PROGRAM_EFFECTS = (
    "transaction committed",
    "id repeated",
    "call after its function",
    "change after its method",
    "change refused",
    "outcome beside its transaction",
    "contents compared",
    "queries compared",
    "slug refused",
    "index filled",
    "actor erased",
)
#: Share of the runs with faults.
_FAULTY = 0.4
#: Share of those in which nodes run two versions of the program, of which the earlier has no indexes.
_UPGRADES = 0.5
#: Actions that are no faults.
_HARMLESS = ("program", "moves")
#: Programs of a run. They come in bursts, so that they meet each other.
_PROGRAMS, _BURST = 60, 3
#: Seconds in which a lock must end after its transaction. Nodes ask about a lock only later.
_AT_ONCE = 0.06
#: Mean seconds of a slow read: about those of a commit.
_READ_TIME = 0.003
#: Seconds in which a healthy node saves the change of a task that has outlived its method. No call waits for that.
_SAVE_TIME = 0.25


def run_programs(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate random programs on a cluster for one seed, and return the report.

    Args:
        nodes: the number of nodes. None takes 3.
        config: only its `steps` are used. The other settings are for the Raft simulator.
    """
    plan = plan or Plan(4 * full_plan(config).steps, 1, calm=Random(seed).random() >= _FAULTY)
    with virtual_clock((simulation := _ProgramSimulation(seed, nodes or 3, plan, traced=traced)).world):
        return simulation.run()


class _Node(ActorAccess):
    """Lets a random program call actors directly through the actor system of one simulated node."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def _way(self) -> ActorCaller:
        return self._member.system


class _SlowRecords(RecordsMachine):
    """A store of saved actors whose reads behave like those of a database.

    A read may take time, so that further log entries are applied before it returns. It may also return fewer rows than
    were asked for, and report that there are more.
    """

    def __init__(self, random: Random) -> None:
        super().__init__()
        self._random = random

    async def _pages(self, questions: Sequence[Question]) -> list[Page]:
        pages, random = await super()._pages(questions), self._random
        if random.random() < 0.6:
            await asyncio.sleep(random.expovariate(1 / _READ_TIME))
        size = random.choice((1, 2, 100))
        return [
            replace(page, rows=page.rows[:size], has_more=True)
            if isinstance(page, RowPage) and len(page.rows) > size
            else page
            for page in pages
        ]


class _ProgramSimulation(ClusterSimulation):
    """Runs random programs on a simulated cluster.

    The start of each program is an `Action`, just as each fault is. So when a failed run is shrunk to a smaller one,
    programs that the failure does not need are dropped along with needless faults.
    """

    _expected = ERRORS

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool) -> None:
        super().__init__(seed, nodes, plan, traced=traced)
        self._history = History(self.world)
        self._history.is_calm = plan.calm and all(action.kind in _HARMLESS for action in plan.actions or ())
        self._stage = Stage(self._history)
        self._callers = self._clients = Clients(self.network)
        self._weights = draw_weights(self.world.stream("weights"))
        self._history.erasable = KEYS[-1:] if "erase" in self._weights else ()
        self._saved = Saved(self.world, self._history, indexes_of(Performer).fields)
        self._stage.moments = self._saved.moments
        self._is_upgrade = not plan.calm and self.world.stream("upgrade").random() < _UPGRADES
        self._is_earlier: dict[NodeId, bool] = {}

    def _new_member(self, node_id: NodeId, **options: Any) -> Member:
        share = 0.0 if self.is_healing else 0.3 if self.world.now else 0.8
        is_earlier, registry = self._is_upgrade and self._random.random() < share, ActorRegistry()
        registry.register(EarlierPerformer if is_earlier else Performer, stage=self._stage)
        self._is_earlier[node_id] = is_earlier
        records = _SlowRecords(self.world.stream(f"reads of {options['incarnation']}"))
        return Member(node_id, registry=registry, records=records, **options)

    def _draw_actions(self) -> list[Action]:
        return in_order(self._draw_programs_and_faults())

    def _draw_programs_and_faults(self) -> Iterator[Action]:
        random = self.world.stream("programs")
        spread, moves = random.choice((0.005, 0.03, 0.2)), random.choice((0.0, 0.5))
        for _ in range(_PROGRAMS // _BURST):
            time, ids = random.uniform(1.0, TROUBLE - 1.0), random.random()
            for _ in range(_BURST):
                yield Action(time + spread * random.random(), "program", (random.random(), random.random(), ids))
            if random.random() < moves:
                yield Action(time + spread * random.random(), "moves", (random.random(), 0.0, random.random() / 3))
        if not self.plan.calm:
            yield from draw_weighted(self.world.stream("faults"), FAULTS, (1.0, 2.0, 4.0), 1.0, TROUBLE)
        if self._is_upgrade:
            yield from (Action(random.uniform(2.0, TROUBLE), "kill", (random.random(), 0.0, 0.0)) for _ in range(5))

    def _act(self, action: Action) -> None:
        if action.kind != "program":
            super()._act(action)
        else:
            where, what, ids = action.draws
            program = draw_program(Random(what), self._weights, (f"x{ids * 1e6:.0f}", f"y{ids * 1e6:.0f}"))
            number = int(where * 2 * len(self.nodes))
            member, is_client = self.hosts[self.nodes[number // 2]], bool(number % 2)
            self.world.note(member.node_id.key, f"{'gets from a client' if is_client else 'runs'} {program}")
            (self._clients if is_client else member).process.post(self._perform, program, member, is_client)

    def _perform(self, program: Step, member: Member, is_client: bool) -> None:
        if is_client or hasattr(member, "system"):
            interpreter = Interpreter(self._stage, self._clients.of(member.node_id) if is_client else _Node(member))
            contextvars.Context().run(interpreter.start, interpreter.catch(program))

    def _begin(self) -> None:
        super()._begin()
        if self._history.is_calm:
            self._check_locks()

    def _check_locks(self) -> None:
        self.world.after(_AT_ONCE / 2, self._check_locks)
        for member in self.hosts.values():
            for view in member.system.transactions.locks.views() if hasattr(member, "system") else ():
                for key in (str(reference.key.value) for reference in view.actors):
                    if (seconds := self.world.now - self._history.free_since()[key]) > _AT_ONCE:
                        self._history.fail("release", f"{key} is locked {seconds:.2f} s after its last transaction")

    def _witness_entry(self, index: int, machine: str, data: bytes) -> None:
        if machine == ACTORS:
            self._saved.apply(index, data)

    def _recover(self) -> None:
        for member in self.hosts.values():
            if self._is_earlier[member.node_id]:
                self.kill(member, 0.0)
        super()._recover()

    def _open_work(self) -> str:
        loops = [self._clients.process, *(member.process for member in self.hosts.values())]
        if tasks := [task for task in self._stage.tasks if task.get_loop() in loops]:
            return f"{len(tasks)} tasks of programs wait"
        if self.world.now - self._history.changed_at < _SAVE_TIME:
            return "the latest change may not be saved yet"
        return f"{sorted(self._saved.lacking)} lack an index" if self._saved.lacking else ""

    def _check_results(self) -> None:
        self._history.check()

    def _count_calls(self) -> int:
        return len(self._history.calls)
