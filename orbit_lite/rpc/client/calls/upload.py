"""Limit the wait for a user's asynchronous iterator of requests by the call's deadline.

The task that sends an upload waits for the iterator, and not for the call, so the call's own timer cannot wake it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from functools import partial
from math import inf
from typing import TypeVar

from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.link.timers import Timers

Q = TypeVar("Q")


async def send_before(
    deadline: Deadline,
    timers: Timers,
    send: Callable[[AsyncIterable[Q]], Awaitable[None]],
    messages: AsyncIterable[Q],
) -> bool:
    """Await `send(messages)`, and return True. At the deadline, cancel that and return False.

    The result is also False if the iterator swallows its cancellation, and ends. After the deadline, a generator is
    closed, so that its `finally` runs even if it has stopped at a `yield`.
    """
    limit = asyncio.timeout(None)
    timer = timers.start(deadline.at, partial(limit.reschedule, -inf))
    try:
        async with limit:
            await send(messages)
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        timer.cancel()
        if deadline.is_over() and isinstance(messages, AsyncGenerator):
            await messages.aclose()
    return not limit.expired()
