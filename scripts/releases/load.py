"""What the clients of an upgrade have in common: they call until their stdin closes, and tell each success."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from itertools import count

#: Seconds for a call: a busy machine may take long to elect a leader.
PATIENCE = 120.0


async def repeat(*steps: Callable[[int], Awaitable[None]], pause: float = 0.1) -> None:
    """Call each function with 1, 2, 3 … until stdin closes, and print its name after each call. An error ends all."""
    closed = asyncio.create_task(asyncio.to_thread(sys.stdin.read))

    async def run(step: Callable[[int], Awaitable[None]]) -> None:
        for number in count(1):
            await step(number)
            print(step.__name__, flush=True)
            await asyncio.sleep(pause)
            if closed.done():
                return

    try:
        await asyncio.gather(*map(run, steps))
    finally:
        print("end", flush=True)


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"{found!r} instead of {wanted!r}")
