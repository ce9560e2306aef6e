"""What the workflows of a simulation have saved and done, and the rules about that."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import cast

from orbit_lite.actors.runs.layout import RUNS, STEPS
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.values.arguments import split_stamps
from orbit_lite.model.records import Change
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World

#: The name of each rule, and what it says.
WORKFLOW_RULES = {
    "steps": "a step has one outcome, and never begins again once that is saved",
    "order": "a step begins only when the result that it gets is saved",
    "keys": "an outside step runs at least once, always under one key, which no other step has",
    "runners": "an outside step that has not failed begins again only if its process has died, or was silent for long",
    "exactly once": "the changes of actors by a method, call or transaction are saved once, together with its step",
    "signals": "a run takes its signals once and in order, and no wait times out while one is there",
    "kept signals": "a failed run keeps the signals that come for it, and its retry gets them once and in order",
    "races": "a race has one winner",
    "cancellation": "a run is cancelled only on request, and then runs its `finally` block",
    "retries": "a scheduled call that fails is retried, unless it may have changed another actor",
    "reruns": "after a crash, a repeated call gets its first result, or raises if it has other arguments",
    "patience": "an outside step does not begin again because a drain has cut off its call of an actor",
    "repeats": "a launch with a used id and other arguments raises, and so does a signal for an unknown run",
    "endings": "no run pauses or fails unless it is meant to, and its caller gets its saved result",
}
SIGNAL = "go"
#: How many actors a step changes, by the last word of its name.
_CHANGES = {"method": 1, "call": 1, "nested": 3, "transaction": 3}


class Refusal(Exception):
    """The error that a simulated workflow step raises on purpose."""


@dataclass(slots=True)
class _Function:
    """The record of one call of the function of an outside step (a workflow step that is no actor method)."""

    process: Process
    began: float
    is_running: bool = True
    has_failed: bool = False


class Model:
    """Tracks what the simulated workflows do and save, and checks `WORKFLOW_RULES`.

    Attributes:
        runs: the saved row of each workflow run, by id.
        cancelled: the ids of the runs that a caller has begun to cancel.
        signalled: for each run, when each of its signals was confirmed, in Unix milliseconds.
        patience: the seconds for which a process that runs a step must fail to answer before another process may begin
            that step again. It is infinite if the simulation's faults never silence a process for that long.
    """

    def __init__(self, world: World) -> None:
        self.runs: dict[str, RunRow] = {}
        self.cancelled: set[str] = set()
        self.signalled: defaultdict[str, list[float]] = defaultdict(list)
        self.patience = math.inf
        self._functions: dict[str, _Function] = {}
        self.new_number = itertools.count(1).__next__
        self._world = world
        self._ids: dict[bytes, str] = {}  # by uid
        self._outcomes: dict[str, StepRow] = {}
        self._receipts: dict[str, StepRow] = {}
        self._results = {"0"}
        self._keys: dict[str, str] = {}
        self._effects = Counter[str]()
        self._saved_steps: dict[object, list[str]] = {}
        self._taken = Counter[str]()
        self._failures = Counter[str]()
        self.fail = world.fail

    # ------------------------------------------------------------ what steps do

    def argument(self, name: str, number: int) -> None:
        """Check that the argument of a workflow step was saved before the step begins.

        The argument is the result of an earlier step.

        Args:
            name: the name of the step that begins.
            number: the argument.
        """
        if str(number) not in self._results:
            self._world.fail("order", f"{name} begins with the result {number}, which is not saved")

    def effect(self, name: str, key: str, number: int) -> int:
        """Record and check one attempt at a workflow step that has a side effect outside the cluster.

        Return how many attempts at the step there have been, including this one.

        Args:
            key: the step's idempotency key. It must be the same in each attempt, and differ from other steps' keys.
            number: the step's argument, which an earlier step has returned.
        """
        world = self._world
        world.note("step", f"{name} has its effect")
        self.argument(name, number)
        if name in self._outcomes:
            world.fail("steps", f"{name} begins again, although its outcome is saved")
        if name not in self._keys and key in self._keys.values():
            world.fail("keys", f"{name} has the key of another step")
        if self._keys.setdefault(name, key) != key:
            world.fail("keys", f"{name} has the key {key}, and had {self._keys[name]}")
        race, _, winner = name.partition(" won by ")
        if winner and sum(other.startswith(f"{race} won by ") for other in self._keys) > 1:
            world.fail("races", f"both sides have won {race}")
        world.coverage["race won"] += bool(winner)
        world.coverage["effect repeated"] += name in self._effects
        self._effects[name] += 1
        return self._effects[name]

    @contextmanager
    def function(self, name: str, *, is_in_race: bool) -> Iterator[None]:
        """Wrap one execution of an outside step: a workflow step that is a plain function, not an actor's method.

        The simulation fails if the step begins again while the process that last ran it is still alive. The exceptions
        are that the earlier execution has failed or may have been cancelled, or that its process may have been silent
        for `patience` seconds.

        Args:
            is_in_race: whether the step is part of a race, which may cancel it.
        """
        world = self._world
        earlier = self._functions.get(name)
        if earlier is not None and earlier.process.is_alive and not earlier.has_failed:
            # A fault may undo a cancellation that has ended the function.
            may_be_cancelled = is_in_race or name.partition(".")[0] in self.cancelled
            may_be_silent = world.now - earlier.began >= self.patience
            if not may_be_silent and (earlier.is_running or not may_be_cancelled):
                world.fail("runners", f"{name} begins again, although {earlier.process.name} has begun it and lives")
        function = _Function(cast(Process, asyncio.get_running_loop()), world.now)
        self._functions[name] = function
        try:
            yield
        except Exception:
            function.has_failed = True
            raise
        finally:
            function.is_running = False

    def end_attempt(self, name: str) -> None:
        """Record that the current simulated process has received the result of the workflow step `name`.

        If a different process has run the step's function, add one to the coverage counter "outcome taken over".
        """
        function = self._functions.get(name)
        if function is not None and function.process is not asyncio.get_running_loop():
            self._world.coverage["outcome taken over"] += 1

    def cover(self, effect: str, has_occurred: bool) -> None:
        """Count an effect that a batch should have."""
        self._world.coverage[effect] += has_occurred

    def fails(self, name: str, failures: int) -> bool:
        """Count an attempt at some work, and return whether it is one of the first `failures`, which are to fail."""
        self._failures[name] += 1
        return self._failures[name] <= failures

    def has_failed(self, name: str) -> bool:
        """Return whether an attempt at some work has asked `fails`."""
        return name in self._failures

    # ------------------------------------------------------------ what the log saves

    def commit(self, changes: Sequence[Change]) -> None:
        """Record the workflow runs and steps that one committed log entry saves, and check `WORKFLOW_RULES` on them."""
        runs = [RunRow.read(row) for change in changes for _, row in _rows_in(change, RUNS)]
        self._ids.update((bytes.fromhex(run.uid), run.id) for run in runs)
        for change in changes:
            if change.version != change.read:
                self._saved_steps[change.actor] = json.loads(change.state or b"{}").get("steps", [])
            steps = [(self._ids[key[:8]], StepRow.read(row)) for key, row in _rows_in(change, STEPS)]
            for id, step in sorted(steps, key=lambda pair: pair[1].number):
                if self._receipts.pop(step.name, None) != step:
                    self._take_step(id, step)
            for operation, *rest in (json.loads(call.arguments) for call in change.later):
                if operation == "receipt":
                    self._take_step(rest[0], step := StepRow.read(rest[1].encode()))
                    self._receipts[step.name] = step
                    self._world.coverage["receipt saved"] += 1
        for run in runs:
            self._take_run(run)
        saved = Counter(itertools.chain(*self._saved_steps.values()))
        done = (name for name, step in self._outcomes.items() if step.status == "completed")
        expected = Counter({name: _CHANGES.get(name.rpartition(" ")[2], 0) for name in done})
        for name in (saved - expected) + (expected - saved):
            self._world.fail("exactly once", f"{name} has made {saved[name]} changes, not {expected[name]}")

    def _take_step(self, id: str, step: StepRow) -> None:
        world, name = self._world, step.name
        world.note("log", f"saves {step.kind} {name} of {id} as {step.status} {step.result}{step.problem}")
        if step.kind == "wait" and step.is_outcome:
            self._take_wait(id, step)
        if step.kind not in ("step", "child"):
            return
        if name in self._outcomes:
            world.fail("steps", f"{name} is saved as {step.status} after its outcome")
        if step.is_outcome:
            self._outcomes[name] = step
            self._results.add(step.result)
            world.coverage["child ended"] += step.kind == "child"
            if name.endswith(" outside") and not self._effects[name]:
                world.fail("keys", f"{name} is saved, and has never run")

    def _take_wait(self, id: str, step: StepRow) -> None:
        if step.result:
            self._taken[id] += 1
            self._world.coverage["signal taken"] += 1
            if step.result != str(self._taken[id]):
                self._world.fail("signals", f"{id} takes signal {step.result} as its number {self._taken[id]}")
        elif sum(time < step.began for time in self.signalled[id]) > self._taken[id]:
            self._world.fail("signals", f"a wait of {id} has timed out, although a signal had come before it")

    def _take_run(self, run: RunRow) -> None:
        world, before = self._world, self.runs.get(run.id)
        self.runs[run.id] = run
        world.note("log", f"saves the run {run.id} as {run.status}")
        world.coverage["run recovered"] += before is not None and before.losses != run.losses
        if before is not None and before.first != run.first:  # the entry may have deleted waits that it had saved
            world.coverage["run started over"] += 1
            seen = json.loads(run.arguments)[2]
            self._taken[run.id] = max(self._taken[run.id], len(seen))
            self._check_seen(run, seen)
        if run.status in ("failed", "paused") or (before is not None and before.status in ENDED):
            world.fail("endings", f"{run.id} was {before and before.status}, and is {run.status}: {run.problem}")
        elif run.status == "completed":
            self._check_seen(run, json.loads(run.result))
        elif run.status == "cancelled" and (before is not None or run.arguments):  # else it has never begun
            world.coverage["run cancelled"] += 1
            if not run.parent and run.id not in self.cancelled:
                world.fail("cancellation", f"nobody has cancelled {run.id}")
            name = json.loads(split_stamps(run.arguments)[0])[0]
            if f"{name} finally method" not in self._outcomes:
                world.fail("cancellation", f"{run.id} has ended without its `finally` block")

    def _check_seen(self, run: RunRow, signals: list[int]) -> None:
        if signals != list(range(1, self._taken[run.id] + 1)):
            self._world.fail("signals", f"{run.id} has taken {self._taken[run.id]} signals, and has seen {signals}")


def _rows_in(change: Change, space: str) -> list[tuple[bytes, bytes]]:
    rows = change.spaces[space].rows if space in change.spaces else {}
    return [(key, row) for key, row in rows.items() if row is not None]
