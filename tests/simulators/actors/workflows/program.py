"""Random workflows: a plan is a tree of lists, `[kind, name, *details]`, which the actor's workflow interprets.

No two steps in a simulation have the same name. Each returns a new number, and gets that of the step before it. So the
model notices a replay that has seen another result than the saved one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

from orbit_lite import ActorContext, actor, step_key, workflow
from tests.simulators.actors.workflows.bookings import Bookings, Clerk, pay_in_step
from tests.simulators.actors.workflows.chores import Courier, errand
from tests.simulators.actors.workflows.model import SIGNAL, Model, Refusal

KEYS = ("a", "b", "c")

_LEAVES = {
    "outside": 5,
    "method": 3,
    "call": 2,
    "nested": 2,
    "transaction": 2,
    "refused": 1,
    "reminder": 2,
    "payments": 1,
    "errand": 1,
    "sleep": 2,
    "wait": 2,
    "timed": 2,
}
_BRANCHES = {"gather": 2, "race": 3, "child": 2}
#: Seconds of steps, sleeps and time limits. A run leaves memory for the longest.
_TIMES = (0.0, 0.005, 0.05, 0.4, 1.5)
#: Seconds of an outside step that outlasts a lease and a recovery, and the share of such steps.
_LONG_STEP = 8.0
_LONG_SHARE = 0.25
#: The name of each step within a race contains this character.
_RACE = "~"


def draw_rounds(random: Random, name: str) -> list[Any]:
    """Return one or two random plans for a workflow run. The run calls `start_over` between them."""
    return [_draw(random, f"{name}.{number}", 2, has_signals=True) for number in range(random.choice((1, 1, 2)))]


def _draw(random: Random, name: str, depth: int, *, has_signals: bool) -> list[Any]:
    weights = _LEAVES | (_BRANCHES if depth else {}) | ({} if has_signals else {"wait": 0, "timed": 0})
    plan = []
    details: list[Any]
    for number, kind in enumerate(
        random.choices(list(weights), list(weights.values()), k=random.randint(1, 1 + 2 * depth))
    ):
        inner = f"{name}.{number}{_RACE if kind == 'race' else ''}"
        if kind == "child":
            details = [random.choice(KEYS), _draw(random, inner, depth - 1, has_signals=False)]
        elif kind in _BRANCHES:
            details = [_draw(random, inner + side, depth - 1, has_signals=has_signals) for side in "lr"]
        elif kind == "outside" and random.random() < _LONG_SHARE:
            details = ["", _LONG_STEP, 0]
        else:
            details = [random.choice(KEYS), random.choice(_TIMES), random.choice((0, 0, 1, 2))]
        plan.append([kind, inner, *details])
    return plan


def waits_in(plan: list[Any]) -> Iterator[None]:
    """Yield None once for each step of a workflow's plan that waits for a signal, including nested steps."""
    for kind, _, *details in plan:
        if kind in ("wait", "timed"):
            yield
        elif kind in ("gather", "race"):
            yield from waits_in(details[0] + details[1])


@dataclass
class WorkerState:
    """The state of a `Worker`.

    Attributes:
        steps: the names of the steps that have changed this actor.
        sent: how many signals were sent to each run.
    """

    steps: list[str] = field(default_factory=list)
    sent: dict[str, int] = field(default_factory=dict)


async def _outside(model: Model, name: str, before: int, seconds: float, failures: int) -> int:
    attempts = model.effect(name, step_key(), before)
    with model.function(name, is_in_race=_RACE in name):
        await asyncio.sleep(seconds)
        if attempts <= failures:
            raise Refusal(name)
    return model.new_number()


@actor("Worker", errors=[Refusal])
class Worker:
    """The actor whose workflow interprets a random plan of steps."""

    state: WorkerState
    context: ActorContext

    def __init__(self, model: Model, bookings: Bookings) -> None:
        self._model = model
        self._bookings = bookings

    @workflow
    async def work(self, name: str, rounds: list[Any], signals: list[int], is_endless: bool) -> list[int]:
        """The workflow: run the steps of the plan `rounds[0]`, then call `start_over` with the remaining plans, if any.

        Args:
            signals: the signals that earlier rounds of this run have received.
            is_endless: whether the run waits forever after its last plan, until it is cancelled.

        Returns:
            All signals that the run has received.
        """
        is_cancelled = True
        try:
            await self._follow(rounds[0], 0, signals := list(signals))
            if is_endless and not rounds[1:]:
                await self.context.wait("never")
            is_cancelled = False
        finally:
            if is_cancelled:
                await self.context.step(f"{name} finally method", self.mark, f"{name} finally method", 0)
        if rounds[1:]:
            self.context.start_over(name, rounds[1:], signals, is_endless)
        return signals

    async def _follow(self, plan: list[Any], number: int, signals: list[int]) -> int:
        context = self.context
        for kind, place, *details in plan:
            name = f"{place} {kind}"
            match kind, *details:
                case "outside", _, seconds, failures:
                    call = self._model, name, number, seconds, failures
                    number = await context.step(name, _outside, *call, retries=failures, backoff=seconds)
                case "method", *_:
                    number = await context.step(name, self.mark, name, number)
                case "call", key, *_:
                    number = await context.step(name, context.actor(Worker, key).mark, name, number)
                case "nested", key, *_:
                    number = await context.step(name, context.actor(Worker, key).mark_in_chain, name, number)
                case "transaction", *_:
                    number = await context.step(name, context.transact, self._mark_all, name, number)
                case "refused", *_:
                    try:
                        await context.step(name, self.refuse, name, number)
                    except Refusal:
                        continue
                case "reminder", key, _, failures:
                    await context.step(name, context.actor(Clerk, key).plan, name, failures)
                case "payments", *_:
                    await context.step(name, pay_in_step, self._bookings, context, name)
                case "errand", _, seconds, cuts:
                    await context.step(name, errand, self._model, context.actor(Courier, name), name, seconds, cuts)
                case "sleep", _, seconds, _:
                    await context.sleep(seconds)
                case "wait" | "timed", _, seconds, _:
                    if (value := await context.wait(SIGNAL, timeout=seconds if kind == "timed" else None)) is not None:
                        signals.append(value)
                case "child", key, inner:
                    await context.step(name, context.actor(Worker, key).work, place, [inner], [], False)
                case "gather", *sides:
                    async with asyncio.TaskGroup() as group:
                        for side in sides:
                            group.create_task(self._follow(side, number, signals))
                case _:
                    winner = await self._race(details, number, signals)
                    number = await self._follow([["outside", f"{place} won by {winner}", "", 0.0, 0]], number, signals)
        return number

    async def _race(self, sides: list[Any], number: int, signals: list[int]) -> int:
        tasks = [asyncio.create_task(self._follow(side, number, signals)) for side in sides]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        winner = min(map(tasks.index, done))
        tasks[winner].result()
        return winner

    async def mark(self, name: str, before: int) -> int:
        """A workflow step that appends its `name` to the actor's state, and returns a unique number.

        `before` is the result of an earlier step. The simulation checks that this result is already saved.
        """
        self._model.argument(name, before)
        self.state.steps.append(name)
        return self._model.new_number()

    async def mark_in_chain(self, name: str, before: int, callers: int = 0) -> int:
        """A workflow step that marks every worker: each calls the next, and lets the errors of that call pass.

        `callers` is the number of workers that wait for this call.
        """
        number = await self.mark(name, before)
        if callers + 1 == len(KEYS):
            return number
        following = KEYS[(KEYS.index(str(self.context.key.value)) + 1) % len(KEYS)]
        return await self.context.actor(Worker, following).mark_in_chain(name, before, callers + 1)

    async def refuse(self, name: str, before: int) -> None:
        """A workflow step that appends its `name` to the actor's state, and then fails by raising `Refusal`."""
        await self.mark(name, before)
        raise Refusal(name)

    async def _mark_all(self, name: str, before: int) -> int:
        workers = (self if key == self.context.key.value else self.context.actor(Worker, key) for key in KEYS)
        return max([await worker.mark(name, before) for worker in workers])

    async def send(self, run: str, value: int) -> None:
        """Send the signal `value` to a run, unless this signal was already sent."""
        if self.state.sent.get(run, 0) < value:
            self.state.sent[run] = value
            self.context.signal(SIGNAL, value, run=run)

    async def send_astray(self) -> None:
        """Send a signal to a run that does not exist."""
        self.context.signal(SIGNAL, 0, run="unknown")
