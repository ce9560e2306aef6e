"""The runs of one actor that are in memory: begins an execution when something comes for a run, and ends them all."""

from __future__ import annotations

from contextvars import Context
from functools import partial
from typing import Final

from orbit_lite.actors.calls.routing import Moved
from orbit_lite.actors.runs.rows import CANCEL, INTERNAL, MAX_WAITS, RunRow
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.execution.execution import Execution, Origin

#: Executions of an actor beyond which a signal leaves the waking of a run to a scheduled call, which is paced.
_MAX_WOKEN: Final = 200


class Executions:
    """Starts, wakes and stops the executions (runs in memory) of one active actor.

    Attributes:
        by_run: the executions, by run id.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._host = services.host
        self.by_run: dict[str, Execution] = {}
        services.host.open_work.append(self.by_run)

    def begin(self, run_id: str, origin: Origin = Origin.WOKEN) -> None:
        """Load a run into memory and begin to execute it, unless it is in memory already. Any thread may call this."""
        host = self._host
        if not host.is_on_loop:
            host.loop.call_soon_threadsafe(self.begin, run_id, context=Context())
        elif run_id not in self.by_run and not host.is_closed:
            host.engine.intake.strain.measure()
            self.by_run[run_id] = Execution(self._services, run_id, origin, self.by_run, self.begin)

    def begin_new(self, run: RunRow) -> None:
        """Begin to execute a newly created run.

        Call this in the turn that saves the run and its recovery call, the scheduled call that restarts a lost run.
        """
        self.begin(run.id, Origin.NEW)
        self._host.engine.telemetry.run_changed(self._host.reference, run)

    def wake(self, run_id: str, *, origin: Origin = Origin.WOKEN, signal: str = "") -> None:
        """Wake a run if it is in memory, or else load it and begin to execute it. Call this in a turn of its actor.

        With `signal`, the run also checks whether a signal of that name has arrived.
        """
        host = self._host
        execution = self.by_run.get(run_id)
        if execution is None:
            host.schedule_recovery(run_id, host.now())
            self.begin(run_id, origin)
        else:
            host.schedule_recovery(run_id, execution.since)
            # An unread name makes a parked execution take a turn, which saves that the run runs again.
            execution.notifications.notify(CANCEL if execution.is_parked else None)
        if signal:
            self.notify(run_id, signal)

    def notify(self, run_id: str, signal: str) -> None:
        """Tell a run's execution to look for a signal with this name. Do nothing if the run is not in memory."""
        execution = self.by_run.get(run_id)
        if execution is not None:
            execution.notifications.notify(signal)

    async def wake_for_signal(self, run_id: str, signal: str) -> None:
        """Wake a run that has received a signal, if the run may be waiting for it. Call it in a turn."""
        host = self._host
        execution = self.by_run.get(run_id)
        if execution is not None:
            if execution.is_parked:
                self.wake(run_id)
            execution.notifications.notify(signal)
            return
        run = await host.rows.run(run_id)
        if run is None or not _is_woken_by(run, signal, host.engine.deploy):
            return
        if len(self.by_run) < _MAX_WOKEN or run.status is RunState.PAUSED:
            self.wake(run_id)
        else:
            host.schedule_look(run_id, host.now())

    # ------------------------------------------------------------ ending them

    @property
    def wait_for_next_node(self) -> bool:
        """Whether a drain has stopped an unfinished run, which now waits for its actor to move to another node."""
        return any(execution.tasks.is_stopped for execution in self.by_run.values())

    def discard(self, run_id: str) -> Execution | None:
        """Stop the execution of a run, if there is one, and return it."""
        execution = self.by_run.pop(run_id, None)
        if execution is not None:
            execution.stop()
        self._host.engine.effects.drop(self._host.reference, run_id)
        return execution

    def stop_if_terminated(self, run_id: str) -> None:
        """Arrange to stop the execution of a run that the running turn has terminated.

        The turn may still be rolled back. So the execution is stopped only before the actor's next turn, and only if
        the run has really ended. Until then, the execution begins nothing new.
        """
        if run_id in self.by_run:
            self._host.before_turn.append(partial(self._stop_if_ended, run_id))
            self.notify(run_id, CANCEL)  # so it begins nothing before its next turn

    async def _stop_if_ended(self, run_id: str) -> Moved | None:
        if await self._host.rows.is_open(run_id):
            return None
        execution = self.discard(run_id)
        if execution is not None and execution.tasks.is_current:
            return Moved("the run was terminated")
        return None

    def close(self) -> None:
        """Stop executing all of the actor's runs, because its activation ends.

        If the actor can still commit, a wake-up call is saved for each run that was running. Those runs then continue
        at once on the node that activates the actor next.
        """
        for run_id, execution in list(self.by_run.items()):
            if not self._host.turns.commits.is_alive:
                execution.tasks.fail()
                continue
            execution.tasks.let_go()
            if not execution.is_parked:
                self._host.hand_over(run_id)
        self.by_run.clear()


def _is_woken_by(run: RunRow, signal: str, deploy: str) -> bool:
    if run.status is RunState.PAUSED:
        return signal == CANCEL
    if run.status is RunState.RUNNING:
        return True
    if run.status is RunState.WAITING and run.deploy != deploy:  # today's code may wait for other signals
        return True
    return signal.startswith(INTERNAL) or signal in run.waits or len(run.waits) >= MAX_WAITS
