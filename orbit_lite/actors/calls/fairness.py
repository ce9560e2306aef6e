"""Lets other tasks run between local calls.

A call of a local actor that saves nothing ends without waiting. So a loop of them would stop the event loop, and with
it the node's heartbeats. The caller yields after its call: before it, calls would overtake each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextvars import Context
from typing import TypeVar

_Result = TypeVar("_Result")

#: Seconds and calls in one round of the event loop after which callers yield. Virtual time only has the latter.
_SECONDS, _CALLS = 0.002, 256


class Fairness:
    """Keeps a series of calls of local actors from blocking the event loop.

    Such calls may finish without ever suspending. So this class makes a caller yield when one iteration of the loop
    has run too many calls, or has lasted too long.
    """

    __slots__ = ("_calls", "_context", "_since")

    def __init__(self) -> None:
        self._calls = 0
        self._since = 0.0
        self._context = Context()

    def is_due(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Count a finished actor call, and return whether its caller must now yield to the event loop.

        The caller must yield if the loop's current iteration has run too many calls, or has lasted too long.
        """
        self._calls += 1
        if self._calls == 1:
            self._since = loop.time()
            loop.call_soon(self._next_round, context=self._context)
            return False
        return self._calls > _CALLS or loop.time() - self._since > _SECONDS

    def _next_round(self) -> None:
        self._calls = 0

    async def after(self, call: Awaitable[_Result], loop: asyncio.AbstractEventLoop) -> _Result:
        """Await a call, and return its result.

        Afterwards, yield to the event loop if its current iteration has run too many calls, or has lasted too long.
        """
        try:
            result = await call
        except Exception:
            if self.is_due(loop):
                await asyncio.sleep(0)
            raise
        if self.is_due(loop):
            await asyncio.sleep(0)
        return result
