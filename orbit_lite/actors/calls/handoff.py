"""Turns a function that pushes values into an async generator, with a buffer of one value."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from typing import Any, TypeVar, cast

from orbit_lite._base.runtime.outcomes import future_of

_T = TypeVar("_T")

_END = object()


async def values_of(
    produce: Callable[[Callable[[_T], Awaitable[None]]], Coroutine[Any, Any, None]],
) -> AsyncGenerator[_T, None]:
    """Turn a producer coroutine into an async generator: run `produce(put)` in a task, and yield each value put.

    `put` waits until the consumer has taken the previous value. If `produce` raises, the generator first yields all
    values that were put, and then raises the same exception.

    Always close the generator, because that cancels the task.
    """
    values: asyncio.Queue[object] = asyncio.Queue(1)

    async def run() -> None:
        try:
            await produce(values.put)
        finally:
            if not values.full():  # else the loop below finds the task done
                values.put_nowait(_END)

    task = future_of(run(), expected=Exception)
    try:
        while not (task.done() and values.empty()) and (value := await values.get()) is not _END:
            yield cast(_T, value)
        await task
    finally:
        if not task.done():
            task.cancel()
            await asyncio.wait([task])
