"""The loop of attempts for a request that a node serves anew each time, from the lookup of its actor on."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

from orbit_lite.errors import OrbitError
from orbit_lite.model import JsonText
from orbit_lite.model._retries import Retries


async def retry(error: OrbitError, retries: Retries, attempt: Callable[[float], Awaitable[JsonText]]) -> JsonText:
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
