"""Keeps a stop, which is a cancellation or a termination, that cannot wait for the run's actor.

If a long call holds the actor, the stop is saved as a scheduled call, like a receipt. A later turn exchanges that call
for the stop's effect. Until then the run begins nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.runs.layout import STOP_CALL
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.receipts import Receipts
from orbit_lite.actors.workflows.messages import Stop, parse_saved_stop, saved_stop_text
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import ChangeSet

#: Milliseconds until the scheduled call of a stop is due, which matters only after a crash.
_DELAY: Final = 5_000
#: Seconds before a failed turn is repeated.
_RETRY_PAUSE: Final = 0.5


class Stops:
    """Saves cancellations and terminations (*stops*) while an actor is busy, and applies them once it is free.

    Args:
        apply: carries a stop out, in a turn.
        notify: is called with a run's id when its stop has arrived, and when it was applied.
    """

    def __init__(
        self,
        host: RunHost,
        receipts: Receipts,
        apply: Callable[[Stop], Awaitable[None]],
        notify: Callable[[str], None],
    ) -> None:
        self._host = host
        self._receipts = receipts
        self._apply = apply
        self._notify = notify
        #: By run, the stops that wait for a turn.
        self.pending: dict[str, Stop] = {}
        #: By run, the cancellations from an earlier activation. Each waits for the step that held the actor when it was
        #: saved.
        self.inherited: dict[str, Stop] = {}
        host.open_work.append(self.pending)

    def of_run(self, run_id: str) -> Stop | None:
        """Return a run's cancellation or termination that has not been applied yet, or None."""
        return self.pending.get(run_id) or self.inherited.get(run_id)

    def call_for(self, stop: Stop) -> LaterCall:
        """Build the scheduled call that stores a run's cancellation or termination until it is applied."""
        host = self._host
        return LaterCall(STOP_CALL + stop.run_id, host.reference, WORKFLOW, saved_stop_text(stop), host.now() + _DELAY)

    async def save(self, stop: Stop) -> None:
        """Save a cancellation or termination without waiting for the run's actor. Raises OrbitError."""
        earlier = self.of_run(stop.run_id)
        if stop.action is Action.CANCEL and earlier is not None:
            stop = earlier
        else:
            stop = stop._replace(passed=self._host.step_in_turn)
            self.apply_soon(stop)
        await self._receipts.commit_call(self.call_for(stop), ChangeSet(()))

    async def load(self, run_id: str) -> Stop | None:
        """Return a run's cancellation or termination that is saved but not applied yet, or None. Raises OrbitError.

        An earlier activation of the actor may have saved it, so the store is searched too. Call this in a turn.
        """
        host = self._host
        read_calls = partial(host.records.recorded, host.reference, STOP_CALL + run_id)
        if run_id not in self.pending and await read_calls():
            await host.saved()  # a commit that is under way may delete the call
            for recorded in await read_calls():
                stop = parse_saved_stop(recorded.call.arguments)
                run = await host.rows.run(run_id)
                is_running = run is not None and run.status is RunState.RUNNING
                if is_running and stop.passed and stop.action is Action.CANCEL:
                    self.inherited[run_id] = stop
                else:
                    self.apply_soon(stop)
        return self.of_run(run_id)

    def apply_soon(self, stop: Stop) -> None:
        """Apply a saved cancellation or termination in a later turn, which also deletes its scheduled call."""
        host = self._host
        has_task = stop.run_id in self.pending
        self.pending[stop.run_id] = stop
        self.inherited.pop(stop.run_id, None)
        self._notify(stop.run_id)
        if not has_task and not host.is_closed:
            Context().run(host.tasks.spawn, self._apply_latest(stop.run_id), f"stop a run of {host.reference}")

    async def _apply_latest(self, run_id: str) -> None:
        while not self._host.is_closed:
            stop = self.pending[run_id]
            with suppress(OrbitError):
                await self._host.turn(partial(self._exchange, stop))
                if self.pending[run_id] is stop:
                    del self.pending[run_id]
                    break
            await asyncio.sleep(_RETRY_PAUSE)
        self._notify(run_id)

    async def _exchange(self, stop: Stop, _: ActorCall) -> None:
        await self._apply(stop)
        if self.pending[stop.run_id] is stop:
            self._host.unschedule(STOP_CALL + stop.run_id)

    def close(self) -> None:
        """Drop the callbacks. This ends a reference cycle, so that the activation is freed at once."""
        self._apply = lambda _: asyncio.sleep(0)  # the host gives no more turns
        self._notify = lambda _: None
