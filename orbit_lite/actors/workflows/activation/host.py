"""Lets runs change their actor, although they are no calls of it: it gives them turns, commits and scheduled calls.

Each run has one scheduled call, unless it waits for ever. So a run that is not in memory needs no task:

    running     `recover`; see `recoveries` for its time. If it finds no execution of the run, it begins another.
                So a step needs no scheduled call of its own.
    queued      `wake`, in a few seconds, to see that the queue knows the run. If the wait is long, the call is then
                moved to a time that never comes; see `queues.audit`.
    waiting     `wake`, when the run's time is up
    paused      `resume`, which is parked, so that operators can count such runs without reading any others
    ended       `expire`. A failed run has a second call, by which operators count such runs.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sized
from contextlib import suppress
from threading import get_ident
from typing import Final

from orbit_lite._base.background import Tasks
from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.futures import when_done
from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls import serving
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.routing import Moved
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.runs.failure_flags import run_call_name
from orbit_lite.actors.runs.links import Ticket
from orbit_lite.actors.runs.rows import RunRow, StepRow, full_name
from orbit_lite.actors.runs.spaces import RunRows
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.workflows.activation.contention import Contention
from orbit_lite.actors.workflows.activation.effects import WrittenEffects
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.actors.workflows.activation.runners import Question
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.errors import InvocationFailed, OverloadedError, quote
from orbit_lite.model import Json, LaterCall
from orbit_lite.model.messages import WORKFLOW

#: Seconds before a turn asks again for a place in a full mailbox.
_FULL_MAILBOX_PAUSE: Final = 0.05

Work = Callable[[ActorCall], Awaitable[Json]]


class RunHost(RunWriter):
    """Gives the runs of one active actor access to that actor's turns, commits and scheduled calls."""

    def __init__(self, engine: Engine, cell: Cell, turns: Turns) -> None:
        super().__init__(engine, cell.actor_type, turns.activation, turns.records, RunRows(turns.activation, turns))
        self.cell = cell
        self.loop = cell.loop
        self.turns = turns
        #: The name of this process in the rows of outside steps; empty if nodes have no leases. See `runners`.
        self.runner = engine.runners.own() if cell.epoch else ""
        self.written_effects = WrittenEffects(turns)
        self.contention = Contention(cell.reference, engine.contended)
        #: Background tasks, which end with the activation.
        self.tasks = Tasks()
        #: The activation has ended, or ends now.
        self.is_closed = False
        #: The key of the `self.method` step that holds the actor, if any.
        self.step_in_turn = ""
        #: By token, what a step's transaction does as its last call; see `execution.in_cluster`.
        self.step_writers: dict[str, Callable[[], None]] = {}
        #: Each runs once, before the work of the next `turn`, and may refuse that work with Moved.
        self.before_turn: list[Callable[[], Awaitable[Moved | None]]] = []
        #: The collections of open work. The actor stays active while any of them has an item.
        self.open_work: list[Sized] = []
        self.is_writing_without_turn = False

    def __str__(self) -> str:
        return quote(str(self.reference))

    @property
    def program(self) -> str:
        """The digest of the code of the actor's class (see `program_digest`); empty if the class has no workflow."""
        return self.engine.declared.programs.get(self.cell.actor_type.name, "")

    @property
    def is_on_loop(self) -> bool:
        """Whether the running thread is that of the actor's event loop."""
        return get_ident() == self.turns.thread

    def arrival(self, call: ActorCall | None) -> int:
        """Return when a call has reached the actor, in Unix milliseconds.

        A call that has waited behind a workflow step, or that a step has made, must be ordered before that step's end.
        But the call's arrival and the step's end could fall into the same millisecond. So for such a call, one
        millisecond is subtracted from the result.
        """
        if call is not None and call.waits_since:
            waited = max(0, int(1000 * (time.time() - call.waits_since)))
            return self.now() - 1 - waited
        return self.now() - 1 if self.step_in_turn else self.now()

    # ------------------------------------------------------------ turns and commits

    async def turn(self, work: Work, *, is_durable: bool = False, is_step: bool = False) -> Json:
        """Run `work` in a turn of this active actor, and return its result. Raises OrbitError, or Moved.

        Args:
            is_durable: whether to wait until the turn's commit is durable before returning.
            is_step: whether `work` is a workflow's step. If so, it is run again when a transaction that it has begun is
                aborted in favour of another transaction.
        """
        cell = self.cell
        in_flight = cell.shared.in_flight
        has_begun = False

        def begin() -> Awaitable[Json]:
            nonlocal has_begun
            has_begun = True
            if self.is_closed:  # the cell has another activation by now
                call.refused = Moved("the actor was deactivated")
                raise call.refused
            return self._check_and_work(work, call) if self.before_turn else work(call)

        while True:
            self.turns.commits.check_alive()
            call = ActorCall(self.engine.system, self.reference, WORKFLOW)
            call.arguments = (begin,)  # type: ignore[assignment]  # the call never leaves this process
            call.loop = self.loop
            call.deadline = math.inf
            try:
                in_flight.add(call, is_begun=True)
                try:
                    cell.system_calls += 1
                    if is_durable or is_step:
                        return await serving.run_saved(cell, call, json_copy, None, has_reply=is_durable)
                    return await serving.run_turn(cell, call, json_copy, None)
                finally:
                    in_flight.remove(call)
            except OverloadedError:
                if has_begun:
                    raise
            await asyncio.sleep(_FULL_MAILBOX_PAUSE)

    async def _check_and_work(self, work: Work, call: ActorCall) -> Json:
        while self.before_turn:
            refusal = await self.before_turn[0]()
            del self.before_turn[:1]
            if refusal is not None:
                call.refused = refusal
                raise refusal
        return await work(call)

    async def save(self, write: Callable[[], None], *, is_durable: bool = False) -> None:
        """Call `write`, a function that changes the actor's rows, and commit its changes.

        `write` must neither read rows nor wait. It is called at once if the actor is idle, and otherwise in a turn.
        With `is_durable`, this method also waits until the commit is durable.
        """
        turns = self.turns
        is_idle = FAST and self.cell.mailbox.is_idle and not self.before_turn
        if is_idle and turns.commits.is_alive and turns.may_commit_alone() and not turns.commits.is_congested:
            activation = turns.activation
            self.write_without_turn(write)
            if activation.has_written():
                activation.keep(activation.state)
                turns.commits.add(activation.change())
            if is_durable:
                await self.saved()
            return

        async def in_turn(_: ActorCall) -> None:
            write()

        await self.turn(in_turn, is_durable=is_durable)

    def write_without_turn(self, write: Callable[[], None]) -> None:
        """Call `write` outside a turn, and roll its changes back if it raises.

        The caller must commit the changes before anything else uses the actor.
        """
        self.is_writing_without_turn = True
        try:
            write()
        except BaseException:
            self.turns.activation.roll_back()
            raise
        finally:
            self.is_writing_without_turn = False

    async def saved(self) -> None:
        """Wait until all of the actor's commits so far are durable. Raises OrbitError.

        The callback of the last commit resumes the waiting task at once, without another round of the event loop.
        """
        commit = self.turns.commits.last
        if commit is None:
            self.turns.commits.check_alive()  # it may have failed already
            return
        done = Wakeup(self.loop)
        when_done(commit, lambda _: done.fire())
        await done
        commit.result()

    # ------------------------------------------------------------ scheduled calls, in a turn

    def record(self, call: LaterCall | str) -> None:
        """Schedule a call, or cancel the scheduled call with this name, as part of the running turn or write."""
        if self.is_writing_without_turn:
            self.turns.activation.record(call)
        else:
            self.turns.schedule(call)

    def schedule_recovery(self, run_id: str, since: int) -> None:
        """Schedule the call that restarts a running run if its execution is lost.

        `since` is when the run began to run.
        """
        recoveries = self.engine.recoveries
        due = recoveries.due(self.now(), since, self.engine.backlog, may_be_dormant=self.is_on_loop)
        self.schedule(run_call_name(run_id), due, "recover", run_id)

    def wake_after_pause(self, run: RunRow) -> None:
        """Let a run go on once the cluster's pause ends. The call is due at once, but a paused cluster makes none."""
        if run.status is RunState.PAUSED:  # it was woken for its cancellation; see `Operations.when_due`
            self.schedule(run_call_name(run.id), self.now(), "recover", run.id)
        else:
            self.schedule_look(run.id, self.now())

    # ------------------------------------------------------------ steps in other processes

    def follow_step(self, run: RunRow, row: StepRow, tickets: list[Ticket | None], *, is_cancelled: bool) -> None:
        """Start to watch a step's function that another process may still run, although the step has ended early.

        Until that function has ended, the run's cleanup steps wait, and the queue slots of `tickets` stay occupied. Do
        nothing unless the step's row says that another process runs the function.
        """
        if self.runner and row.runner not in ("", self.runner):
            key = full_name(run, row.kind, row.name, row.count), row.digest, row.attempts, row.spent
            question = Question(self.reference, run.id, key, is_cancelled=is_cancelled)
            self.engine.runners.follow(row.runner, question, [run.uid, *(ticket.id for ticket in tickets if ticket)])

    # ------------------------------------------------------------ the end of the activation

    def deactivate_if_unused(self) -> None:
        """Deactivate the actor if it is idle, and all calls since its activation were about its workflow runs."""
        cell = self.cell
        if self.is_closed or any(self.open_work) or cell.lifecycle.is_observed:
            return
        if cell.calls <= cell.system_calls and cell in cell.shared.places.idle and cell.may_run():
            cell.lifecycle.retire(has_no_work=True)

    def hand_over(self, run_id: str) -> None:
        """Make a run continue without delay on the actor's next node. Call this while the activation ends.

        It adds a scheduled call to the actor's last commit. That call is due at once, and wakes the run.
        """
        with suppress(InvocationFailed):  # the commit has too many calls, so the run waits for its recovery
            self.turns.activation.record(self.wake(run_id, self.now(), is_computed=True))

    def keep_written_effects(self) -> None:
        """Hand the step outcomes whose commit is not durable yet to the engine. Call this when the activation ends.

        If that commit fails, the run's next execution finds the outcomes in memory, and need not run the steps again.
        """
        commits = self.turns.commits
        if commits.is_alive and commits.last is not None and self.cell.is_exclusive():
            when_done(commits.last, self._keep_effects_if_lost)
            return
        effects = self.written_effects.close()
        if effects and (commits.last is not None or not commits.is_alive):
            self.engine.effects.keep(self.cell, effects, has_store_failed=not commits.is_alive)

    def _keep_effects_if_lost(self, commit: asyncio.Future[None]) -> None:
        effects = self.written_effects.close()
        if effects and not commit.cancelled() and commit.exception() is not None:
            self.engine.effects.keep(self.cell, effects, has_store_failed=False)

    def close(self) -> None:
        """End the runs' use of this activation: refuse further turns, and cancel the background tasks."""
        self.is_closed = True
        self.keep_written_effects()
        self.before_turn.clear()
        self.tasks.cancel()
