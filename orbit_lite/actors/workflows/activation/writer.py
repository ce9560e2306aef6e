"""Writes an actor's run rows and their scheduled calls, whether or not the actor is active."""

from __future__ import annotations

from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.runs.failure_flags import run_call_name
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.spaces import RunRows
from orbit_lite.actors.turns.activation import Activation
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.model import AddressableReference, Json, LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import COMPUTED, Records


class RunWriter:
    """Writes one actor's workflow runs and their scheduled calls into the uncommitted changes of `activation`.

    It commits nothing itself. With the subclass `RunHost`, the actor is active, and its turn commits the changes. For
    an actor that is not active, the code in the package `control` that uses the writer commits them.
    """

    def __init__(
        self, engine: Engine, actor_type: ActorDefinition, activation: Activation, records: Records, rows: RunRows
    ) -> None:
        self.engine = engine
        self.actor_type = actor_type
        self.activation = activation
        self.reference = activation.actor
        self.records = records
        self.now = records.now
        self.rows = rows

    def record(self, call: LaterCall | str) -> None:
        """Schedule `call`. If `call` is a string, cancel the scheduled call with that name instead."""
        self.activation.record(call)

    def unschedule(self, name: str) -> None:
        """Cancel the scheduled call of this name, if there is one."""
        self.record(name)

    def schedule(self, name: str, due: int, *arguments: Json, to: AddressableReference | None = None) -> None:
        """Schedule a call of WORKFLOW, the system method that receives the workflow engine's internal messages.

        An existing scheduled call with the same `name` is replaced. The module `messages` describes the arguments.
        """
        self.record(LaterCall(name, to or self.reference, WORKFLOW, render_arguments(arguments), due))

    def schedule_wake(self, run_id: str, due: int) -> None:
        """Schedule a call that wakes a run at the time `due`. If `due` is 0, cancel the run's scheduled call."""
        if due:
            self.record(self.wake(run_id, due))
        else:
            self.unschedule(run_call_name(run_id))

    def schedule_look(self, run_id: str, due: int) -> None:
        """Schedule a wake-up of a run at a time that the library has chosen, such as for a periodic check.

        If the clock is set back, such a wake-up is moved to an earlier time, so that it is not delayed. Do not use this
        for a time that the workflow's code has asked for.
        """
        self.record(self.wake(run_id, due, is_computed=True))

    def wake(self, run_id: str, due: int, *, is_computed: bool = False) -> LaterCall:
        """Build a call that wakes a run at the time `due`. The call is returned, and is not scheduled yet."""
        arguments = render_arguments(["wake", run_id]) + (COMPUTED if is_computed else "")
        return LaterCall(run_call_name(run_id), self.reference, WORKFLOW, arguments, due)

    def schedule_expiry(self, run_id: str, due: int) -> None:
        """Schedule the deletion of an ended run."""
        self.schedule(run_call_name(run_id), due, "expire", run_id)

    def drop_claims_soon(self, run: RunRow) -> None:
        """Schedule a call that frees the queue slots which a run has requested for its calls of queued workflows.

        The scheduled call is due at once. It does nothing unless the run is still paused or ended when it arrives.
        """
        self.schedule(f"claims of {run.uid}", self.now(), "claims", run.id)
