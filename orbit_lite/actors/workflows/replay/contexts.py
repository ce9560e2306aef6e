"""Sets up context variables so that a workflow's own code cannot call actors, while its steps can."""

from __future__ import annotations

from collections.abc import Awaitable
from contextvars import Context
from typing import Any, NoReturn, cast

from orbit_lite.actors.turns.scope import Scope, current_scope
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.workflows.declaring import workflow_caller
from orbit_lite.actors.workflows.guards import current_run_id, current_workflow
from orbit_lite.actors.workflows.own_code import outside_step
from orbit_lite.actors.workflows.replay.queued_calls import Body
from orbit_lite.actors.workflows.replay.replay import current_replay


class _NoCalls:
    """A fake transaction scope that raises Misuse on any use, so that a workflow's own code cannot call actors.

    Nodes and clients look at the current transaction scope before each call.
    """

    def __getattr__(self, name: str) -> NoReturn:
        raise outside_step("call actors")


def _call_workflow(declaration: object, body: Body) -> Awaitable[Any]:
    replay = current_replay()
    if replay is None:  # a thread or another event loop has got a copy of the code's context
        raise outside_step("use threads or other event loops")
    return replay.calls.call(declaration, body)


def workflow_context(turns: Turns, run_id: str) -> Context:
    """Return the `contextvars` context for a run's workflow code, in which calls of actors raise Misuse."""
    context = Context()
    context.run(workflow_caller.set, _call_workflow)
    context.run(current_workflow.set, turns)
    context.run(current_run_id.set, run_id)
    context.run(current_scope.set, cast(Scope, _NoCalls()))
    return context


def step_context(variables: Context) -> Context:
    """Return the `contextvars` context for one attempt at a step, in which calls of actors are allowed again.

    Args:
        variables: the context of the workflow code that awaits the step. It is copied.
    """
    context = variables.copy()
    context.run(workflow_caller.set, None)
    context.run(current_scope.set, None)
    return context
