"""Assembles the workflow engine for one active actor, and takes it apart when the activation ends."""

from __future__ import annotations

from typing import cast

from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.runs.rows import CANCEL
from orbit_lite.actors.turns.hooks import Attachment
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.actors.workflows.activation.halting import Halting
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.inbox import Inbox
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.activation.receipts import Receipts
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.activation.stops import Stops
from orbit_lite.actors.workflows.activation.waiters import Waiters
from orbit_lite.actors.workflows.control.operations import Operations
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.messages import Stop


class ActorRuns(Attachment):
    """The workflow engine of one active actor: its shared services, executions and request handlers."""

    def __init__(self, engine: Engine, cell: Cell, turns: Turns) -> None:
        host = RunHost(engine, cell, turns)
        inbox = Inbox(host, on_copy=self._wake_for_signal)
        queueing = Queueing(host, inbox)
        waiters = Waiters(host)
        receipts = Receipts(turns)
        stops = Stops(host, receipts, apply=self._apply_stop, notify=self._notify_of_stop)
        self.host = host
        self.services = Services(host, inbox, queueing, waiters, Halting(host, queueing, waiters), receipts, stops)
        self.executions = Executions(self.services)
        self.operations = Operations(self.services, self.executions)

    # The only three ways in which the shared parts reach the executions and the control above them:

    async def _wake_for_signal(self, run_id: str, signal: str) -> None:
        await self.executions.wake_for_signal(run_id, signal)

    async def _apply_stop(self, stop: Stop) -> None:
        await self.operations.steering.stop(stop)

    def _notify_of_stop(self, run_id: str) -> None:
        self.executions.notify(run_id, CANCEL)

    def close(self) -> None:
        """End all work, because the activation ends."""
        self.services.waiters.release()
        self.host.close()
        self.executions.close()
        self.services.inbox.close()
        self.services.stops.close()


def runs_in(cell: Cell) -> ActorRuns | None:
    """Return the workflow engine of an actor, or None unless the actor is active and has used workflows."""
    return None if cell.durable is None else cast("ActorRuns | None", cell.durable.turns.attachment)
