"""One run while it is in memory: it reads the run's rows, replays the code against them, and lets a `Driver` go on.

An execution saves only through its actor, and holds no turn in between. It leaves memory when the run only waits. If
anything of its own fails, or its node dies, it just ends. The run's scheduled call then begins another execution, on
whichever node has the actor by then. That gives the code each saved outcome, and runs each step that has none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import Context
from enum import Enum, auto
from functools import partial
from typing import Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls.outages import had_outage
from orbit_lite.actors.runs.rows import CANCEL, RunRow, StepRow
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.actors.workflows.activation.effects import AFTERMATH, Presence
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.receipts import receipt_name
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.execution.attempt import StepAttempt
from orbit_lite.actors.workflows.execution.child_watch import ChildWatch
from orbit_lite.actors.workflows.execution.differences import accept_if_cancelled, keep_outcomes
from orbit_lite.actors.workflows.execution.driver import Driver
from orbit_lite.actors.workflows.execution.ending import Ending
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.execution.notifications import Notifications
from orbit_lite.actors.workflows.execution.progress import Progress
from orbit_lite.actors.workflows.execution.tasks import RunTasks
from orbit_lite.actors.workflows.replay.contexts import workflow_context
from orbit_lite.actors.workflows.replay.history import Findings
from orbit_lite.actors.workflows.replay.proof import replayed
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.errors import InvocationFailed, OrbitError

#: Executions in a row that may be lost without a new step. Then the run pauses: it may be what ends the nodes.
_MAX_LOSSES: Final = 10
#: If a run is lost again after so many, it is a suspect; see `activation.suspects`.
_SUSPECT_LOSSES: Final = 2
#: Receipts whose rows surely fit into one turn.
_MAX_RECEIPTS_PER_TURN: Final = 8


class Origin(Enum):
    """The reason why a workflow run is loaded into memory and executed."""

    #: The run has no steps yet.
    NEW = auto()
    #: Something has come for the run, or the last execution has handed it over.
    WOKEN = auto()
    #: The last execution has ended without saving why, as in a crash.
    LOST = auto()
    #: The last execution has left effects; see `activation.effects`.
    INTERRUPTED = auto()


def new_replay(host: RunHost, run: RunRow, rows: Sequence[StepRow], findings: Findings) -> Replay:
    """Create a replay of a run's code against its saved rows. Raises OrbitError if the run must pause instead."""
    engine = host.engine
    method = host.cell.actor_type.methods.get(run.method)
    if method is None or not is_workflow(method.function):
        raise InvocationFailed(f"the code no longer fits: the class has no workflow `{run.method}`")
    context = workflow_context(host.turns, run.id)
    context.run(engine.launchers.enter, run.launcher)
    return Replay(
        method,
        host.cell.instance,
        run,
        rows,
        findings,
        methods=host.cell.actor_type.methods,
        context=context,
        clock=host.now,
        program=host.program,
        may_queue=bool(engine.declared.queues),
    )


class Execution:
    """A run while it is in memory: it loads the run's rows, replays its code, and continues the run.

    An execution is created during a turn of the run's actor. That turn's changes to the run may still be rolled back,
    so the execution reads the run only after the turn has ended.

    Args:
        origin: why the execution begins.
        listed: the actor's executions, by run id. The caller adds this execution, which removes itself when it ends.
        restart: takes a run's id, and begins a new execution of that run.
    """

    def __init__(
        self,
        services: Services,
        run_id: str,
        origin: Origin,
        listed: dict[str, Execution],
        restart: Callable[[str], None],
    ) -> None:
        host = services.host
        self._services = services
        self._host = host
        self._run_id = run_id
        self._origin = origin
        self._listed = listed
        self._restart = partial(restart, run_id)
        self._since = host.now()
        self._driver: Driver | None = None
        #: The run's row, once it is read. Only this execution changes the row of a run that goes on.
        self.run: RunRow | None = None
        #: The attempts that run now, or have been cancelled and not ended yet.
        self.under_way: dict[StepAttempt, None] = {}
        self.notifications = Notifications(host.loop)
        if origin is not Origin.NEW:
            self.notifications.unread[CANCEL] = None
        host.engine.recoveries.add(host.reference, run_id)
        self.tasks = RunTasks(host, run_id, self._note_stop)
        self.tasks.spawn(self._live, Context())

    # ------------------------------------------------------------ for the control of runs

    @property
    def since(self) -> int:
        """When the run last started or resumed running, in Unix milliseconds."""
        return self._since if self._driver is None else self._driver.since

    @property
    def is_parked(self) -> bool:
        """Whether the run is still in memory although its saved status is no longer "running", as when it only waits.

        Only a "running" run has a recovery call, the scheduled call that restarts it after a crash.
        """
        return self.run is not None and self.run.status is not RunState.RUNNING

    @property
    def problem(self) -> str:
        """A human-readable message on what delays this execution or one of its steps, or "" if nothing does."""
        if self._host.engine.suspects.must_wait(self.tasks):
            return "it was lost with its node several times, and waits while other such runs go on one at a time"
        return next(filter(None, (attempt.problem for attempt in list(self.under_way))), "")

    @property
    def has_attempts(self) -> bool:
        """Whether a step is running, or a request or outcome is not saved yet."""
        if self._driver is None:
            return False
        ledger = self._driver.progress.ledger
        return bool(self.tasks.attempts or ledger.results or ledger.unsaved)

    @property
    def has_seen_cancel(self) -> bool:
        """Whether the run has fully handled its cancellation, if it has one.

        That requires that no cancellation signal is unread, and that the rows of the cancelled steps and waits are
        saved.
        """
        if CANCEL in self.notifications.unread:
            return False
        return self._driver is None or not self._driver.progress.ledger.unsaved

    def interrupt(self, numbers: set[int]) -> None:
        """Cancel the running attempts at the steps with these row numbers, because the run is being cancelled.

        This stops the steps early, before the workflow's code receives the cancellation.
        """
        if self._driver is not None:
            self._driver.interrupt(numbers)

    def stop(self) -> None:
        """Stop the execution at once, by cancelling its tasks."""
        self.tasks.stop()

    def _leave(self) -> None:
        if self._listed.get(self._run_id) is self:
            del self._listed[self._run_id]

    def _note_stop(self) -> None:
        self._host.engine.recoveries.remove(self._host.reference, self._run_id)
        if not self._host.engine.is_draining:  # else it stays listed, so that the activation's end hands the run over
            self._leave()

    # ------------------------------------------------------------ from the rows to the end

    async def _live(self) -> None:
        host = self._host
        in_flight = host.cell.shared.in_flight
        presence = Presence(host.cell, f"run {self._run_id}", self.tasks.let_go)
        in_flight.add(presence, is_begun=True)
        try:
            rows: list[StepRow] = []
            if self._origin is Origin.NEW and not await host.engine.batcher.is_cluster_paused():
                self.run = host.rows.accepted_run(self._run_id)
            if self.run is None:
                while await host.turn(partial(self._load, rows), is_durable=self._origin is Origin.LOST):
                    if not await self._wait_among_suspects():
                        break
            run = self.run
            if run is not None:
                ending = Ending(self._services, run, self._leave)
                child_watch = ChildWatch(self._services, self.notifications, run.problem if run.children else "")
                while await self._play(run, rows, ending, child_watch):
                    rows = []
                    self.notifications.unread[CANCEL] = None
            if not self.tasks.is_stopped:
                host.engine.effects.drop(host.reference, self._run_id)  # no driver has wanted them
        except OrbitError:
            self.tasks.fail()
            raise
        finally:
            host.engine.suspects.leave(self.tasks)
            in_flight.remove(presence)
            self.tasks.stop()
        host.deactivate_if_unused()

    async def _load(self, rows: list[StepRow], _: ActorCall) -> bool:
        """Read the run's row into `self.run`, and its step rows into `rows`. This runs in a turn of the run's actor.

        Return True if loading is unfinished, so that this method must be called again in a later turn. `self.run` stays
        None if the run must not execute now, as when it has ended, or the cluster is paused.
        """
        host = self._host
        services = self._services
        run = await host.rows.run(self._run_id)
        if run is None or run.status is RunState.QUEUED or run.status in ENDED:  # its start was rolled back
            self._leave()
            return False
        if (self._origin is Origin.INTERRUPTED and run.status is RunState.PAUSED) or await self._is_elsewhere(run):
            self._leave()
            return False
        if await host.engine.batcher.is_cluster_paused():
            host.wake_after_pause(run)
            self._leave()
            return False
        if self._origin is not Origin.NEW:
            rows[:] = await host.rows.steps(run)
            if run.status is RunState.RUNNING and await self._exchange_receipts(run, rows):
                return True
            await services.stops.load(run.id)
            if run.status is not RunState.PAUSED and await services.queueing.requeue_if_lost(run):
                self._leave()
                return False
            await accept_if_cancelled(host, run, rows)
        if self._origin is Origin.LOST and not self._is_loss_explained(rows):
            next_number = _next_number(run, rows)
            if await self._is_behind_suspect(run, next_number):  # it does not run, so the next crash is not its loss
                return True
            run.losses = run.losses + 1 if run.lost_at == next_number else 1
            run.lost_at = next_number
            host.rows.save(run)
        self.run = run
        return False

    async def _is_behind_suspect(self, run: RunRow, next_number: int) -> bool:
        suspects = self._host.engine.suspects
        if run.losses < _SUSPECT_LOSSES or run.lost_at != next_number:
            return False
        if await self._host.rows.first_signal(run, CANCEL) is not None:
            suspects.leave(self.tasks)
            return False
        suspects.enter(self.tasks, self.notifications.notify)
        if not suspects.must_wait(self.tasks):
            return False
        self.notifications.unread.pop(CANCEL, None)
        return True

    async def _wait_among_suspects(self) -> bool:
        """If the run is suspected of having crashed nodes, wait until it may execute, or until it is cancelled.

        Such runs execute one at a time, so that a further crash shows which run is guilty. Return False if the node
        begins to drain during the wait, and otherwise True.
        """
        engine = self._host.engine
        while engine.suspects.must_wait(self.tasks) and CANCEL not in self.notifications.unread:
            if engine.is_draining:
                return False
            await self.notifications.wait()
        self.notifications.unread[CANCEL] = None
        return True

    async def _is_elsewhere(self, run: RunRow) -> bool:
        """Return whether a node of another cluster, which shares the database, is executing the run.

        If so, this node need not tell that node about events for the run, such as signals. Each running run has a
        recovery call, a scheduled call that restarts the run if it is lost. The other node notices the events when it
        next receives that call.
        """
        database = self._host.cell.shared.database
        if database is None or self._origin is Origin.NEW:
            return False
        if run.status is not RunState.RUNNING and not database.has_strangers:
            return False
        return run.id in await database.runs_of_strangers(self._host.reference)

    def _is_loss_explained(self, rows: Sequence[StepRow]) -> bool:
        """Return whether a database fault or a lost lease explains why the run's previous execution has ended abruptly.

        If so, the run is not suspected of having crashed its node.
        """
        host = self._host
        is_runner = host.runner and any(row.runner == host.runner for row in rows)
        if is_runner and host.engine.effects.has_lost_lease(host.reference, self._run_id):
            return True
        database = host.cell.shared.database
        if database is not None and database.has_strangers and host.engine.effects.has(host.cell, self._run_id):
            return True
        return had_outage(database, AFTERMATH)

    async def _exchange_receipts(self, run: RunRow, rows: Sequence[StepRow]) -> bool:
        """Write the step rows that earlier executions have left in scheduled calls (receipts), and cancel those calls.

        One call of this method handles one batch. Return whether there were any receipts.
        """
        outcomes = await self._services.receipts.left_by(run)
        if not outcomes:
            return False
        earlier = {(row.kind, row.name, row.count): row for row in rows}
        for outcome in outcomes[:_MAX_RECEIPTS_PER_TURN]:
            self._host.rows.save_step(run, outcome, earlier.get((outcome.kind, outcome.name, outcome.count)))
            self._host.unschedule(receipt_name(run, outcome))
        return True

    async def _play(self, run: RunRow, rows: list[StepRow], ending: Ending, child_watch: ChildWatch) -> bool:
        """Run the workflow's code until the run waits, pauses or ends. Return True if it starts over instead."""
        next_number = _next_number(run, rows)
        if run.losses >= _MAX_LOSSES and run.lost_at == next_number:
            await ending.pause(f"it was lost {run.losses} times without a new step, and may be what ends its node")
            return False
        try:
            replay = await replayed(partial(new_replay, self._host, run, rows))
        except OrbitError as error:
            await ending.pause(error.message, waits_for_code=True)
            return False

        services = self._services
        ledger = Ledger(self._host, run, replay, next_number)
        progress = Progress(
            services, ledger, notifications=self.notifications, tasks=self.tasks, ending=ending, restart=self._restart
        )
        if self._origin is not Origin.NEW and run.status is RunState.RUNNING:
            progress.doubtful = {*replay.pending, *replay.held}
        driver = Driver(progress, child_watch, self.under_way, self._leave, self._since)
        self._driver = driver
        try:
            if replay.comparison.differences and replay.mismatch is None:
                await keep_outcomes(ledger)
            if not await driver.drive():
                ending.log_task_errors(replay, has_ended=False)
                return False
            await driver.end_attempts()
            ending.log_task_errors(replay, has_ended=replay.mismatch is None)
            if replay.mismatch is not None:
                await ending.pause_for_mismatch(replay, replay.mismatch)
                return False
            next_arguments = replay.next_arguments
            if next_arguments is None:
                await ending.finish(ledger)
                return False
            await ending.start_over(ledger, next_arguments)
            self._origin = Origin.NEW  # the next round has no steps
            return True
        finally:
            self._since = driver.since
            self._driver = None  # without this cycle, the execution is freed at once
            replay.close()


def _next_number(run: RunRow, rows: Sequence[StepRow]) -> int:
    return rows[-1].number + 1 if rows else run.first
