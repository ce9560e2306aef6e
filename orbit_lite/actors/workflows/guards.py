"""Stops a workflow's own code from using its actor's state, and stops an actor from deleting its open runs."""

from __future__ import annotations

from contextvars import ContextVar

from orbit_lite.actors.runs.layout import RUNS, open_in
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.writers import Guards, Turns

#: The actor whose workflow the running code belongs to: its own code, or that of a step.
current_workflow: ContextVar[Turns | None] = ContextVar("orbit_lite.workflow", default=None)
#: The id of that workflow's run.
current_run_id: ContextVar[str] = ContextVar("orbit_lite.run_id")


def _refuse_workflow(turns: Turns) -> None:
    if current_workflow.get() is turns:
        raise Misuse(
            "a workflow can use its actor's state, collections, signals, events and scheduled calls only in a step "
            "that is a method of the actor: write `await self.context.step(name, self.method, *arguments)`"
        )


def _refuse_open_runs(turns: Turns) -> None:
    count = open_in(turns.activation.buffer.header(RUNS))
    if count:
        raise Misuse(f"`del self.state` would delete the actor's open runs of workflows ({count}): end them first")


GUARDS = Guards(outside_turn=_refuse_workflow, before_deletion=_refuse_open_runs)
