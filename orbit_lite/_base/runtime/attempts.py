"""The loop of attempts for a request that a node serves anew each time, from the lookup of its actor on."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from orbit_lite.errors import OrbitError

_Result = TypeVar("_Result")


class RetryRule(Protocol):
    def after(self, error: OrbitError, now: float, draw: float) -> float | None:
        """Record a failed attempt, and return the seconds until the next attempt, or None to give up."""


async def retry(error: OrbitError, retries: RetryRule, attempt: Callable[[float], Awaitable[_Result]]) -> _Result:
    """Repeat a failed call for as long as `retries` allows. Return its result, or raise its last error.

    Args:
        error: how the first attempt has failed.
        attempt: takes the seconds to pause, and makes the next attempt after that pause.
    """
    loop = asyncio.get_running_loop()
    while True:
        pause = retries.after(error, loop.time(), random.random())
        if pause is None:
            try:
                raise error
            finally:
                del error  # its traceback holds this frame, which would make a reference cycle
        try:
            return await attempt(pause)
        except OrbitError as next_error:
            error = next_error
