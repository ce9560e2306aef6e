"""Tells whether the running code is a workflow's own code, outside a step, without loading the workflow engine."""

from __future__ import annotations

from orbit_lite._base.runtime.internals import CustomLoop, running_loop
from orbit_lite.actors.turns.declared import Misuse


class WorkflowLoopBase(CustomLoop):
    """Marks the event loop on which a workflow's own code runs. `replay.tasks.loop` implements that loop."""


def running_workflow() -> WorkflowLoopBase | None:
    """Return the loop of the workflow whose own code runs now, if any."""
    loop = running_loop()
    return loop if isinstance(loop, WorkflowLoopBase) else None


def refuse_in_workflow(what: str) -> None:
    """Raise Misuse if the caller is a workflow's own code, outside a step.

    Args:
        what: the forbidden action, in words that follow "a workflow cannot".
    """
    if running_workflow() is not None:
        raise outside_step(what)


def outside_step(what: str) -> Misuse:
    """Return the error for a workflow that does something outside a step that only a step may do."""
    return Misuse(
        f"a workflow cannot {what} outside a step, because its code runs again after each wait and crash: write "
        "`await self.context.step(name, function, *arguments)`"
    )
