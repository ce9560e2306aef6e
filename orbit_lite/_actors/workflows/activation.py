"""The runs of one activation, as far as their executions need each other and the actor.

Each open run that is not waiting for ever has one scheduled call, and so has each ended run:

    running     `recover`, in a few seconds. It finds the execution at work, and schedules itself again; or the
                execution is lost, and it begins another. So a step needs no scheduled call of its own.
    waiting     `wake`, when its time is up
    paused      `resume`, which is parked, so that operators can count such runs without reading any others
    ended       `expire`
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.calls.routing import Moved
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._actors.workflows.runs import RunRow, RunRows
from orbit_lite._runtime.wakeup import Wakeup
from orbit_lite._values.arguments import json_copy, render_arguments
from orbit_lite.errors import InvocationFailed, OverloadedError
from orbit_lite.fast import FAST
from orbit_lite.model import AddressableReference, Json, LaterCall
from orbit_lite.model._actor_text import actor_from_text
from orbit_lite.model.messages import WORKFLOW

__all__ = ["CANCEL", "RunHost"]

#: The name of the signal that cancels a run. Users' names have no NUL.
CANCEL = "\0cancel"

#: Milliseconds until a running run is looked at, at first and at most: half of the time that it has been running.
_FIRST_LOOK, _LONGEST_LOOK = 2_000, 15_000
#: Seconds before a turn asks again for a place in a full mailbox.
_PAUSE = 0.05


class RunHost:
    """system: the actor system. is_closed: the activation has ended, or ends now."""

    def __init__(self, system: Any, cell: Cell, turns: Turns) -> None:
        self.system = system
        self.cell = cell
        self.turns = turns
        self.rows = RunRows(turns)
        self.now = turns.records.now
        self.is_closed = False
        self._is_saving = False  # `save` runs its function without a turn

    async def turn(self, work: Callable[[ActorCall], Awaitable[None]], *, is_durable: bool = False) -> None:
        """Do work in a turn of this activation. Raises OrbitError, or Moved.

        is_durable: also wait for its commit, and run it again if a transaction of it must yield.
        """
        cell, in_flight = self.cell, self.cell.around.in_flight
        has_begun = False

        def begin() -> Awaitable[None]:
            nonlocal has_begun
            has_begun = True
            if self.is_closed:  # the cell has another activation by now
                call.refused = Moved("the actor was deactivated")
                raise call.refused
            return work(call)

        while True:
            self.turns.check_alive()
            call = ActorCall(self.system, cell.reference, WORKFLOW)
            call.arguments, call.loop, call.deadline = (begin,), cell.loop, math.inf  # type: ignore[assignment]
            try:
                in_flight.add(call)
                try:
                    cell.workflow_calls += 1
                    await (cell.run_saved if is_durable else cell.run_turn)(call, json_copy, None)
                    return
                finally:
                    in_flight.remove(call)
            except OverloadedError:
                if has_begun:
                    raise
            await asyncio.sleep(_PAUSE)

    async def save(self, write: Callable[[], None], *, is_durable: bool = False) -> None:
        """Like `turn`, for work that reads no rows and never waits. That needs no turn while the actor is idle."""
        turns, activation = self.turns, self.turns.activation

        async def in_turn(_: object) -> None:
            write()

        is_idle = self.cell.mailbox.is_idle
        if not (FAST and is_idle and turns.is_alive and turns.may_commit_alone()) or turns.is_congested:
            await self.turn(in_turn, is_durable=is_durable)
            return
        self._is_saving = True
        try:
            write()
        except BaseException:
            activation.roll_back()
            raise
        finally:
            self._is_saving = False
        if activation.has_written():
            activation.keep(activation.state)
            turns.commit(activation.change())
        if is_durable:
            await self.saved()

    async def saved(self) -> None:
        """Wait until all commits up to now are durable, and go on in the last one's callback. Raises OrbitError."""
        if (commit := self.turns.last_commit) is None:
            self.turns.check_alive()  # it may have failed already
            return
        done = Wakeup(self.cell.loop)
        commit.add_done_callback(lambda _: done.fire())
        await done
        commit.result()

    # ------------------------------------------------------------ in a turn

    def schedule(self, name: str, due: int, *arguments: Json, to: AddressableReference | None = None) -> None:
        """Schedule a call of WORKFLOW. It replaces the one of the same name."""
        self._record(LaterCall(name, to or self.cell.reference, WORKFLOW, render_arguments(arguments), due))

    def _record(self, call: LaterCall | str) -> None:
        (self.turns.activation.record if self._is_saving else self.turns.schedule)(call)

    def schedule_run(self, operation: str, id: str, due: int) -> None:
        """Set the scheduled call of a run. due: 0 for none."""
        if due:
            self.schedule(f"workflow {id}", due, operation, id)
        else:
            self._record(f"workflow {id}")

    def park(self, id: str) -> None:
        """Set the scheduled call of a paused run; see `is_paused_run`."""
        self.schedule(f"workflow {id}", 0, "resume", id)

    def guard(self, id: str, since: int) -> None:
        """Schedule the recovery of a run. since: when it began to run."""
        now = self.now()
        self.schedule_run("recover", id, now + min(max((now - since) // 2, _FIRST_LOOK), _LONGEST_LOOK))

    def tell_parent(self, run: RunRow) -> None:
        """Send the end of a child run to its parent."""
        if run.parent:
            actor, id, signal = run.parent
            self.schedule(
                f"parent of {run.uid}", run.ended, "signal", id, signal, run.view(), to=actor_from_text(actor)
            )

    # ------------------------------------------------------------ at the end

    def hand_over(self, id: str) -> None:
        """Have a run woken at once. The actor's last commit saves that."""
        wake = LaterCall(f"workflow {id}", self.cell.reference, WORKFLOW, render_arguments(["wake", id]), self.now())
        with suppress(InvocationFailed):  # there are too many, and its recovery does it
            self.turns.activation.record(wake)
