"""Waits until the cancellation or termination of a run has reached all its descendants.

They hear of it only once it is saved. So a method, step or transaction that stops a run waits after its own commit.
"""

from __future__ import annotations

import asyncio
import builtins
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from orbit_lite._actors.call import current_call
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.turns.writers import current_turn
from orbit_lite.errors import Executed, OrbitError, RunNotFound, TimeoutError, quote
from orbit_lite.model import ChangeSet
from orbit_lite.model.messages import WORKFLOW

#: With an operation and a run's id, it names a scheduled call that never exists. An actor that stops a run in a
#: transaction cancels that call: so the coordinator learns of it, on any node, and only if it is not rolled back.
STOPPED: Final = "workflow stopped "
#: Seconds for a stop to reach all descendants, by default, and before a failed question is repeated.
_SPREADING, _PAUSE = 300.0, 0.5


async def stop_run(ask: Callable[..., Awaitable[Any]], timeout: float | None) -> None:
    """Make a call that may stop a run, and repeat it with True until that has reached all descendants."""
    deadline = asyncio.get_running_loop().time() + (timeout or _SPREADING)
    if (view := await ask()).get("is_spreading"):
        await _wait(partial(ask, True), view["id"], deadline)


def waits_for(system: ActorCaller, committed: ChangeSet) -> list[Callable[[float], Awaitable[None]]]:
    """Return `Run.afterwards` for a transaction."""
    waits: list[Callable[[float], Awaitable[None]]] = []
    for change in committed.changes:
        for name in change.cancelled:
            if name.startswith(STOPPED):
                operation, id = name.removeprefix(STOPPED).split(" ", 1)
                waits.append(partial(_wait, partial(system.invoke, change.actor, WORKFLOW, [operation, id, True]), id))
    return waits


async def _wait(ask: Callable[[], Awaitable[Any]], id: str, deadline: float) -> None:
    """Raises TimeoutError, early enough for a caller to hear that the stop is saved."""
    call, turn = current_call.get(), current_turn.get()
    if call is not None and not call.is_over and (call.holds_actors or (turn and turn.instance is not None)):
        call.afterwards += (partial(_wait, ask, id),)
        return
    failure, seconds = None, 0.9 * (deadline - asyncio.get_running_loop().time())
    try:
        async with asyncio.timeout(seconds if seconds < math.inf else None):
            while True:
                try:
                    if not (await ask()).get("is_spreading"):
                        return
                except RunNotFound:  # it has ended and expired
                    return
                except OrbitError as error:
                    failure = error
                    await asyncio.sleep(_PAUSE)
    except builtins.TimeoutError:
        problem = f"all is saved and run {quote(id)!r} is being stopped, but that has not reached all its children yet"
        raise TimeoutError(problem, executed=Executed.YES, retryable=False) from failure
