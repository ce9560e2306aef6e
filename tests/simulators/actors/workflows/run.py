"""One run of random workflows on a cluster, from a seed to a report."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any, TypeVar

from orbit_lite.actors import ActorAccess
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.errors import InvocationFailed, OrbitError, WorkflowCancelled
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node.testing.simulation.member import LEASE, Member
from orbit_lite.node.testing.simulation.stored import Commits
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report, in_order
from orbit_lite.testing.simulation.simulation_config import SimulationConfig
from tests.simulators.actors.cluster import FAULTS, TROUBLE, ClusterSimulation
from tests.simulators.actors.programs.client import Clients, virtual_clock
from tests.simulators.actors.workflows.bookings import Bookings, Clerk, Till
from tests.simulators.actors.workflows.checkouts import CHECKOUT, Checkout, Checkouts
from tests.simulators.actors.workflows.chores import Courier
from tests.simulators.actors.workflows.model import Model, Refusal
from tests.simulators.actors.workflows.program import KEYS, Worker, draw_rounds, waits_in
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import full_plan

_Result = TypeVar("_Result")

_FAULTS = {**FAULTS, "ambush at a step": 6}
#: What workflows should bring about. A batch in which one never occurred has not tested it.
WORKFLOW_EFFECTS = (
    "ambush at a step",
    "effect repeated",
    "outcome taken over",
    "race won",
    "receipt saved",
    "signal taken",
    "signal kept",
    "child ended",
    "run recovered",
    "run started over",
    "run cancelled",
    "scheduled call retried",
    "scheduled call stopped",
    "other arguments refused",
    "call outlasted a drain",
    "request refused",
)
#: Runs that callers launch, and the share that they cancel.
_RUNS, _CANCELLED = 8, 0.3
#: Runs that fail, and are retried.
_CHECKOUTS = 2
#: The share of callers that also make requests which must be refused.
_MISTAKEN = 0.3
#: More scheduled calls than a seed has.
_MOST_PARKED = 1_000
#: Seconds before a caller tries again.
_PAUSE = 0.2
#: Why a call is rightly refused if the faults have lost two attempts, and keep the second node away. Callers repeat it.
_NO_VERDICT = "cannot tell whether the call was the cause"
#: A `Runners.patience` that no fault outlasts, and the share of seeds that have it.
_LONG_PATIENCE = 30.0
_PATIENT = 0.7
#: Seconds for which an "outage in a step" cuts off a node: its runs are recovered elsewhere meanwhile.
_OUTAGE = 14.0
#: The share of seeds that have such an outage. No process dies in them, or few would outlive it.
_WITH_OUTAGE = 0.35


def run_workflows(
    seed: int,
    nodes: int | None = None,
    *,
    config: SimulationConfig | None = None,
    plan: Plan | None = None,
    traced: bool = False,
) -> Report:
    """Simulate random workflows on a cluster for one seed, and return the report.

    Args:
        nodes: the number of nodes. None takes 3.
        config: only its `steps` are used. The other settings are for the Raft simulator.
    """
    plan = plan or Plan(4 * full_plan(config).steps, 1)
    with virtual_clock((simulation := _WorkflowSimulation(seed, nodes or 3, plan, traced=traced)).world):
        return simulation.run()


class _WorkflowSimulation(ClusterSimulation):
    """Runs random workflows on a simulated cluster.

    The launch of each workflow is an `Action`, just as each fault is. So when a failed simulation is shrunk to a
    smaller one, workflows that the failure does not need are dropped along with needless faults.
    """

    _expected = (Refusal,)

    def __init__(self, seed: int, nodes: int, plan: Plan, *, traced: bool) -> None:
        super().__init__(seed, nodes, plan, traced=traced)
        self._model = Model(self.world)
        if self.world.stream("patience").random() >= _PATIENT:
            self._model.patience = 2 * LEASE
        self._bookings = Bookings(self._model)
        self.registry.register(Worker, model=self._model, bookings=self._bookings)
        self.registry.register(Courier, model=self._model)
        self.registry.register(Clerk, bookings=self._bookings)
        self.registry.register(Till, bookings=self._bookings)
        self._checkouts = Checkouts(self._model)
        self.registry.register(Checkout, checkouts=self._checkouts)
        self._commits = Commits()
        self._callers = self._clients = Clients(self.network)
        self._tasks: list[asyncio.Task[None]] = []
        self._ambush: Callable[[], None] | None = None  # strikes when the next step has ended
        self._has_outage = False  # strikes when the next outside step begins

    def _new_member(self, node_id: NodeId, **options: Any) -> Member:
        return super()._new_member(node_id, around_steps=self._around_step, **options)

    @contextmanager
    def _around_step(self, member: Member, actor: AddressableReference, name: str) -> Iterator[None]:
        member.actors._workflows.engine.runners.patience = min(self._model.patience, _LONG_PATIENCE)
        if self._has_outage and name.endswith(" outside") and not self.is_healing:
            self._has_outage = False
            self._note(f"is cut off in {name}", member.node_id)
            self._end = max(self._end, self.world.now + _OUTAGE)
            self.world.after(0.0, self._strike, "isolation", member, _OUTAGE, 0.0)
        yield
        self._model.end_attempt(name)
        if self._ambush is not None and not self.is_healing:
            (strike, self._ambush) = self._ambush, None
            self._note(f"is killed after {name}", member.node_id)
            strike()

    def _draw_actions(self) -> list[Action]:
        random = self.world.stream("workflows")
        runs = [Action(random.uniform(1.0, TROUBLE - 3.0), "launch", (random.random(), 0.0, 0.0)) for _ in range(_RUNS)]
        weights = _FAULTS
        if random.random() < _WITH_OUTAGE:
            runs.append(Action(random.uniform(1.0, TROUBLE / 3), "outage in a step", (0.0, 0.0, 0.0)))
            weights = {kind: weight for kind, weight in _FAULTS.items() if not kind.startswith(("kill", "ambush"))}
        faults = draw_weighted(self.world.stream("faults"), weights, (0.5, 1.0, 2.0, 4.0), 1.0, TROUBLE)
        random = self.world.stream("checkouts")
        times = [random.uniform(1.0, TROUBLE - 3.0) for _ in range(_CHECKOUTS)]
        runs += [Action(at, "checkout", (random.random(), 0.0, 0.0)) for at in times]
        return in_order([*runs, *faults])

    def _strike(self, kind: str, member: Member, seconds: float, how: float) -> None:
        if kind == "ambush at a step":
            self._ambush = lambda: self.kill(self._running(), seconds)
        elif kind == "outage in a step":
            self._has_outage = True
        else:
            super()._strike(kind, member, seconds, how)

    def _act(self, action: Action) -> None:
        if action.kind not in ("launch", "checkout"):
            super()._act(action)
            return
        name = f"r{action.draws[0] * 1e6:.0f}"
        random = Random(action.draws[0])
        if action.kind == "launch":
            caller = self._call(name, random)
        else:
            caller = self._checkouts.play(name, random, partial(self._ask, random))
        self._tasks.append(self._clients.process.spawn(caller))

    async def _ask(self, random: Random, call: Callable[[ActorAccess], Awaitable[_Result]]) -> _Result:
        """Make a request through any client, and repeat it until the cluster has served it."""
        while True:
            try:
                return await call(self._clients.of(random.choice(self.nodes)))
            except OrbitError as error:
                if isinstance(error, InvocationFailed | WorkflowCancelled) and _NO_VERDICT not in error.message:
                    raise
                await asyncio.sleep(_PAUSE)

    async def _call(self, id: str, random: Random) -> None:
        """Launch a random workflow run, send it the signals that it waits for, and perhaps cancel it.

        Then wait for the run's end, and check that the caller gets the outcome that the log has saved.
        """
        key, rounds, model = random.choice(KEYS), draw_rounds(random, id), self._model
        is_cancelled = random.random() < _CANCELLED
        is_endless = is_cancelled and random.random() < 0.5
        self.world.note("caller", f"launches {rounds} on {key}")

        async def ask(call: Callable[[ActorAccess, Worker], Awaitable[_Result]]) -> _Result:
            return await self._ask(random, lambda client: call(client, client.actor(Worker, key)))

        await ask(lambda client, worker: client.launch(worker.work, id, rounds, [], is_endless, id=id))
        if random.random() < _MISTAKEN:
            await self._expect_refusal(
                f"a launch of {id} with other arguments",
                ask(lambda client, worker: client.launch(worker.work, id, rounds, [], not is_endless, id=id)),
            )
            await self._expect_refusal("a signal for an unknown run", ask(lambda _, worker: worker.send_astray()))
        for value, _ in enumerate((wait for plan in rounds for wait in waits_in(plan)), 1):
            await asyncio.sleep(random.choice((0.0, 0.05, 1.0)))
            await ask(lambda _, worker: worker.send(id, value))  # noqa: B023  # it is called at once
            model.signalled[id].append(time.time() * 1000)
        if is_cancelled:
            await asyncio.sleep(random.choice((0.0, 0.02, 0.3, 2.0)))
            model.cancelled.add(id)
            self.world.note("caller", f"cancels {id}")
            await ask(lambda client, worker: client.get_run(worker.work, id).cancel())
        try:
            told = "completed", await ask(lambda client, worker: client.get_run(worker.work, id).result())
        except WorkflowCancelled:
            told = "cancelled", []
        if told != (saved := (model.runs[id].status, json.loads(model.runs[id].result or "[]"))):
            self.world.fail("endings", f"the caller of {id} has got {told}, and the log has {saved}")

    async def _expect_refusal(self, what: str, request: Awaitable[object]) -> None:
        try:
            await request
        except InvocationFailed:
            self.world.coverage["request refused"] += 1
        else:
            self.world.fail("repeats", f"{what} has done nothing, and has not raised")

    def _witness_entry(self, index: int, machine: str, data: bytes) -> None:
        if machine == ACTORS and (changes := self._commits.apply(index, data)):
            self._model.commit([change for change in changes if change.actor.addressable_type != CHECKOUT])
        self._bookings.note_parked(self._commits.records.state.parked(_MOST_PARKED))

    def _open_work(self) -> str:
        if runs := [f"{run.id} is {run.status}" for run in self._model.runs.values() if run.status not in ENDED]:
            return ", ".join(runs)
        return "" if all(task.done() for task in self._tasks) else "callers wait"

    def _count_lasting_calls(self) -> int:
        return len(self._model.runs) + len(self._checkouts.launched)  # each expires in a week

    def _check_results(self) -> None:
        for task in self._tasks:
            task.result()
        self._bookings.check_end()

    def _count_calls(self) -> int:
        return len(self._model.runs)
