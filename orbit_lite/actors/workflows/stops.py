"""Waits until the *stop* of a run, its cancellation or termination, has reached all its descendants.

The descendants hear of a stop only once it is saved. So a method, step or transaction that stops a run waits after its
own commit.

A run whose result is being saved completes despite a termination. If a cancelled step that changes actors fails, the
workflow gets CancelledError instead. The descendants are reached later if `cancel` raises TimeoutError, or if a crash
repeats the calling code after its commit.
"""

from __future__ import annotations

import asyncio
import builtins
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.turns.writers import current_turn
from orbit_lite.actors.workflows.actions import Action, RunRequest, operator_arguments
from orbit_lite.errors import Executed, OrbitError, RunNotFound, TimeoutError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import ChangeSet

#: The prefix of the name of a scheduled call that never exists; an action and a run's id follow. An actor that stops a
#: run in a transaction cancels that call. So the coordinator learns of the stop, on any node, unless it is rolled back.
STOPPED: Final = "workflow stopped "
#: Seconds for a stop to reach all descendants, by default.
_DEFAULT_TIMEOUT: Final = 300.0
#: Seconds before a failed request is repeated.
_RETRY_PAUSE: Final = 0.5

#: Makes the request that stops a run, and returns the run's view. It takes `is_repeat`.
Ask = Callable[..., Awaitable[Any]]


def stopped_name(action: Action, run_id: str) -> str:
    """Return a marker by which a transaction's coordinator learns that the transaction has stopped a workflow run.

    The marker has the form of a scheduled call's name. When a transaction cancels or terminates a run, the run's actor
    cancels a scheduled call of this name, although no such call exists. The name thus appears in the transaction's
    changes, which go to the coordinator. There, `waits_for` looks for it.
    """
    return f"{STOPPED}{action} {run_id}"


def ask_by_node(system: ActorCaller, actor: AddressableReference, action: Action, run_id: str) -> Ask:
    """Return a function that asks a workflow run to carry out `action`, such as to cancel itself.

    The node itself counts as the caller. The request identifies the run only by `actor` and `run_id`, so the workflow's
    name is not needed.
    """

    def ask(*, is_repeat: bool = False) -> Awaitable[Any]:
        return system.invoke(actor, WORKFLOW, operator_arguments(RunRequest(action, run_id, is_repeat=is_repeat)))

    return ask


@contextmanager
def without_positions() -> Iterator[None]:
    """Give the calls in this block no ids by position; see `ActorCall.identify`.

    That is for requests which the library repeats by itself. Their number differs when a method runs again, so they
    would take the positions of its later calls.
    """
    call = current_call.get()
    if call is not None and not call.is_over:
        call = ActorCall(call.owner, call.reference, call.method)  # it has no id, and a drain still serves its calls
    token = current_call.set(call)
    try:
        yield
    finally:
        current_call.reset(token)


async def stop_run(ask: Ask, timeout: float | None) -> None:
    """Send a request to a workflow run. If it cancels or terminates the run, wait until the child runs are told, too.

    The wait also covers the children of those child runs, at any depth.

    Args:
        ask: sends the request, and returns the run's state.
        timeout: the most seconds to wait, or None for the default.
    """
    deadline = asyncio.get_running_loop().time() + (timeout or _DEFAULT_TIMEOUT)
    view = await ask()
    if view.get("is_spreading"):
        await _wait(ask, view["id"], deadline)


def waits_for(system: ActorCaller, committed: ChangeSet) -> list[Callable[[float], Awaitable[None]]]:
    """Return one waiting function for each workflow run that a committed transaction has cancelled or terminated.

    Each function takes a deadline. It waits until the run's child runs, and their children in turn, have been told to
    stop too. The transaction keeps the functions in `Run.afterwards`, and calls them after its commit.
    """
    waits: list[Callable[[float], Awaitable[None]]] = []
    for change in committed.changes:
        for name in change.cancelled:
            if name.startswith(STOPPED):
                action, run_id = name.removeprefix(STOPPED).split(" ", 1)
                waits.append(partial(_wait, ask_by_node(system, change.actor, Action(action), run_id), run_id))
    return waits


async def _wait(ask: Ask, run_id: str, deadline: float) -> None:
    """Wait until a run's cancellation or termination has reached its child runs, and their children in turn.

    This polls by repeating the request to stop the run.

    Children learn of the stop only after it is committed. An actor call that is still running its method, or that has
    locked actors, has not committed yet. Inside such a call, this function therefore returns at once, and arranges for
    the wait to take place after the call's commit.

    Raises:
        TimeoutError: not all children were reached in time. The message says that the stop is saved nevertheless. The
            error is raised shortly before the deadline, so that it reaches the caller before the caller times out.
    """
    call = current_call.get()
    turn = current_turn.get()
    is_in_turn = turn is not None and turn.instance is not None
    if call is not None and not call.is_over and (call.holds_actors or is_in_turn):
        call.afterwards += (partial(_wait, ask, run_id),)
        return
    failure = None
    seconds = 0.9 * (deadline - asyncio.get_running_loop().time())
    try:
        async with asyncio.timeout(seconds if seconds < math.inf else None):
            while True:
                try:
                    with without_positions():
                        view = await ask(is_repeat=True)
                except RunNotFound:  # it has ended and expired
                    return
                except OrbitError as error:
                    failure = error
                    await asyncio.sleep(_RETRY_PAUSE)
                else:
                    if not view.get("is_spreading"):
                        return
    except builtins.TimeoutError:
        problem = (
            f"all is saved and run {quote(run_id)!r} is being stopped, but that has not reached all its children yet"
        )
        raise TimeoutError(problem, executed=Executed.YES, retryable=False) from failure
