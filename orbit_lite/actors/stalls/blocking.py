"""`@blocking`, which turns a plain function into a coroutine function whose body runs on a thread.

To all other code it is an `async def` method, so it has an ordinary turn. The one difference is that nothing can cancel
a thread. So a call knows its jobs. If the call ends before them, its caller gets the error at once, but its actor stays
busy, and is rolled back only after the jobs have ended; see `calls.serving`.

A transaction's function still runs in the event loop, and must not block.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar

from orbit_lite._base.runtime.django import close_stale_connections
from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.idempotency import origin_of
from orbit_lite.actors.system import threads_of
from orbit_lite.actors.threads import Lane, Threads
from orbit_lite.actors.turns.writers import current_turn
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.records import is_scheduled

_P = ParamSpec("_P")
_Result = TypeVar("_Result")


def blocking(function: Callable[_P, _Result]) -> Callable[_P, Coroutine[Any, Any, _Result]]:
    """Run a plain `def` method on a thread instead of the event loop. Callers await it like any other method.

    Inside the method, call other actors and transactions through `asyncio.run(…)`. If the method exceeds its timeout,
    its changes are undone, and the actor takes its next call only when the thread has ended.

    Raises ConfigurationError for an `async def` or a generator.
    """
    kinds = (inspect.iscoroutinefunction, inspect.isasyncgenfunction, inspect.isgeneratorfunction)
    if not inspect.isfunction(function) or any(is_kind(function) for is_kind in kinds):
        name = getattr(function, "__qualname__", repr(function))
        raise ConfigurationError(f"@blocking takes a plain `def` without `yield`, and {name} is none")

    @wraps(function)
    async def on_thread(*args: _P.args, **named: _P.kwargs) -> _Result:
        work = partial(function, *args, **named)
        call = current_call.get()
        threads = None if call is None else threads_of(call)
        if call is None or threads is None:  # no node hosts the instance, or a blocking method waits for this one
            return await asyncio.to_thread(_run_outside_pool, work)
        result: _Result = await _run(threads, call, work)
        return result

    return on_thread


def _run_outside_pool(work: Callable[[], _Result]) -> _Result:
    close_stale_connections()
    try:
        return work()
    finally:
        close_stale_connections()


async def _run(threads: Threads, call: ActorCall, work: Callable[[], Any]) -> Any:
    turn = current_turn.get()
    if turn is not None and turn.call is not call:  # the turn is that of a durable caller
        turn = None
    if turn is not None:
        turn.turns.background.catch_up()
    id = call.identify()
    job = threads.submit(call, work, Lane.BACKGROUND if is_scheduled(id) or origin_of(id) else Lane.CALLER)
    is_in_turn = not call.is_over and (turn is None or turn.instance is not None)  # else a task has outlived it
    if is_in_turn:
        call.add_job(job)
    try:
        await asyncio.shield(job.done)
    except asyncio.CancelledError:
        job.abandon()
        if turn is not None and is_in_turn:
            turn.failure = "it stopped waiting for a blocking method, which may have changed the state"
        raise
    return job.result()
