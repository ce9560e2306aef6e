"""Lets a stop, which is a cancellation or a termination, take effect without waiting for the run's actor.

A run begins nothing while it has a stop that its code has not seen. If the actor is held, the stop is saved as a
scheduled call, like a receipt, and a copy of the code shows which steps and children it ends.
"""

from __future__ import annotations

import asyncio
import json
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.runs.links import Parent
from orbit_lite._actors.runs.reading import saved_run, saved_steps
from orbit_lite._actors.runs.rows import CANCEL, RunRow, StepRow
from orbit_lite._actors.runs.states import ENDED, RunState, StepKind
from orbit_lite._actors.workflows.control.steering import Steering
from orbit_lite._actors.workflows.execution.children import child_call
from orbit_lite._actors.workflows.execution.execution import new_replay
from orbit_lite._actors.workflows.replay.proof import replayed
from orbit_lite._values.arguments import render_arguments
from orbit_lite.errors import AddressableNotFound, InvocationFailed, OrbitError
from orbit_lite.model import ChangeSet, LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import delivery_of

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

_NAME = "workflow stop "
#: Milliseconds until the scheduled call of a stop is due, which matters only after a crash.
_DELAY = 5_000
#: Seconds before a failed turn is repeated, and between the looks whether a run's code has seen its cancellation.
_PAUSE, _LOOKS = 0.5, (0, 0.001, 0.003, 0.007, 0.015, 0.03, 0.06, 0.1, 0.1, 0.2)
#: Direct calls at once, for each parent.
_AT_ONCE = 32


class Stop(NamedTuple):
    """child: its workflow and its parent, if that stops it. passed: the key of the step that held the actor.

    came: when it has reached the actor, or its cause has reached the parent.
    """

    id: str
    operation: str
    is_repeat: bool = False
    child: Any = None
    passed: str = ""
    came: int = 0


class Stops:
    """Those of one activation, by run. pending: they wait for a turn. inherited: for an interrupted step first."""

    def __init__(self, runs: Runs) -> None:
        self.pending: dict[str, Stop] = {}
        self.inherited: dict[str, Stop] = {}
        self.spreading: dict[tuple[str, str], list[Callable[[], object]]] = {}
        self._owner = weakref.ref(runs)  # without a cycle, an ended activation is freed at once

    @property
    def _runs(self) -> Runs:
        return cast("Runs", self._owner())

    def call_for(self, stop: Stop) -> LaterCall:
        """Return the scheduled call that stands for a stop."""
        runs, arguments = self._runs, render_arguments(["stop", *stop])
        return LaterCall(_NAME + stop.id, runs.cell.reference, WORKFLOW, arguments, runs.now() + _DELAY)

    async def save(self, stop: Stop) -> None:
        """Save a stop without a turn. Raises OrbitError."""
        if stop.operation == "cancel" and (earlier := self.pending.get(stop.id) or self.inherited.get(stop.id)):
            stop = earlier
        else:
            self.apply_soon(stop := stop._replace(passed=self._runs.step_in_turn))
        await self._runs.receipts.commit_call(self.call_for(stop), ChangeSet(()))

    async def load(self, id: str) -> Stop | None:
        """Take up the stop that an earlier activation has saved for a run, in a turn. Raises OrbitError."""
        runs = self._runs
        read = partial(runs.turns.records.recorded, runs.cell.reference, _NAME + id)
        if id not in self.pending and await read():
            await runs.saved()  # which may delete it
            for one in await read():
                stop, run = Stop(*json.loads(one.call.arguments)[1:]), await runs.rows.run(id)
                if stop.passed and stop.operation == "cancel" and run is not None and run.status == RunState.RUNNING:
                    self.inherited[id] = stop
                else:
                    self.apply_soon(stop)
        return self.pending.get(id) or self.inherited.get(id)

    def apply_soon(self, stop: Stop) -> None:
        """Exchange a stop's scheduled call for its effect, in a later turn."""
        runs, id = self._runs, stop.id

        async def apply(latest: Stop, _: object) -> None:
            if latest.child:
                await Steering(runs).stop_child(
                    id, latest.operation, latest.child[0], Parent(*latest.child[1]), came=latest.came
                )
            elif (run := await runs.rows.run(id)) is not None:
                await Steering(runs).steer(latest.operation, run, came=latest.came, is_repeat=latest.is_repeat)
            if self.pending[id] is latest:
                runs.record(_NAME + id)

        async def work() -> None:
            while not runs.is_closed:
                with suppress(OrbitError):
                    await runs.turn(partial(apply, latest := self.pending[id]))
                    if self.pending[id] is latest:
                        del self.pending[id]
                        break
                await asyncio.sleep(_PAUSE)
            tell()

        def tell() -> None:
            if (execution := runs.executions.get(id)) is not None:
                execution.poke(CANCEL)

        is_first, self.pending[id] = id not in self.pending, stop
        self.inherited.pop(id, None)
        tell()
        if is_first and not runs.is_closed:
            Context().run(runs.tasks.spawn, work(), f"stop a run of {runs.cell.reference}")

    def spread(self, call: ActorCall, stop: Stop, view: Any) -> Any:
        """Let a call wait, after its turn, until a stop has reached all descendants."""
        runs, id, operation, came = self._runs, stop.id, stop.operation, self.pending.get(stop.id, stop).came
        if operation not in ("cancel", "terminate") or call.transaction is not None or delivery_of(call.id):
            return view

        async def work() -> None:
            try:
                with suppress(OrbitError):  # its callers ask again
                    for tell in waiting if await self._reach_all(id, operation, came) else ():
                        tell()
            finally:
                del self.spreading[id, operation]
            runs.rest()

        end = runs.workflows.waits[call] = runs.cell.loop.create_future()
        if not (waiting := self.spreading.setdefault((id, operation), [])):
            Context().run(runs.tasks.spawn, work(), f"{operation} the children of {runs.cell.reference}")
        waiting.append(lambda: None if end.done() else end.set_result(view))
        return view | {"is_spreading": True}

    async def _reach_all(self, id: str, operation: str, came: int) -> bool:
        """End the steps and children that a saved stop ends. Return False to be asked again."""
        runs, records, actor = self._runs, self._runs.turns.records, self._runs.cell.reference
        for pause in _LOOKS:
            execution = runs.executions.get(id)
            is_seen = id not in self.pending and (execution is None or execution.has_seen_cancel)
            if is_seen or id in self.pending:
                break
            await asyncio.sleep(pause)
        await runs.saved()
        if (run := await saved_run(records, actor, id)) is None:
            return True
        rows = [row async for row in saved_steps(records, actor, run)]
        came = next((row.came for row in rows if row.kind == "cancel"), came * runs.workflows.has_receipts())
        ended = {row.number for row in rows if not row.is_outcome and (row.child or row.kind == "step")}
        if ended and operation == "cancel" and run.status not in ENDED:
            if is_seen and run.status != RunState.PAUSED and (execution is not None or run.status != RunState.RUNNING):
                ended = {row.number for row in rows if row.status == "cancelled"}
            else:
                ended -= await self._spared(run, rows, came)
        if execution is not None:
            execution.withdraw(ended)

        async def work() -> None:
            while children:
                child = children.pop()
                call = child_call(child, runs, run, operation, came=came)
                with suppress(AddressableNotFound, InvocationFailed):  # it cannot run, and its scheduled call stays
                    while cast(Any, await runs.system.invoke(child.reference, WORKFLOW, call) or {}).get(
                        "is_spreading"
                    ):
                        pass

        children = [row.child for row in rows if row.child and row.number in ended]
        return not any(await asyncio.gather(*(work() for _ in children[:_AT_ONCE]), return_exceptions=True))

    async def _spared(self, run: RunRow, rows: list[StepRow], came: int) -> set[int]:
        """Return the numbers of the rows that the code still waits for once it is cancelled, as under a shield."""
        if (cancel := next((row for row in rows if row.kind == "cancel"), None)) is None:
            cancel = StepRow(StepKind.CANCEL, "cancel", 1, rows[-1].number + 1, at=self._runs.now(), came=came)
            cancel.by_structure = self._runs.workflows.is_upgraded()
            rows = [*rows, cancel]
        with suppress(OrbitError), closing(await replayed(partial(new_replay, self._runs, run, rows))) as copy:
            if not copy.has_stopped:
                return {one.row.number for one in (*copy.pending, *copy.held) if one.row}
        return {row.number for row in rows if row.after > cancel.number and row.status != "cancelled"}  # its cleanup
