"""Waits for what no event tells. On a loop with virtual time, all seconds here are virtual."""

import asyncio
import inspect
import time
from contextlib import suppress


def now():
    """Return the time of the running event loop."""
    return asyncio.get_running_loop().time()


async def until(condition, *, every=0.005, within=60, ignoring=()):
    """Call `condition` until its result is true, and return that result. An awaitable result is awaited first.

    Args:
        every: The seconds between two calls.
        within: The seconds after which `TimeoutError` is raised. With None, only the limit of the test ends the wait.
        ignoring: The exceptions of `condition` that mean "not yet".
    """
    async with asyncio.timeout(within):
        while True:
            with suppress(*ignoring):
                result = condition()
                if inspect.isawaitable(result):
                    result = await result
                if result:
                    return result
            await asyncio.sleep(every)


def block_until(condition, *, every=0.005, within=60, ignoring=()):
    """Do what `until` does, in a thread that runs no event loop."""
    began = time.monotonic()
    while True:
        with suppress(*ignoring):
            if result := condition():
                return result
        if within is not None and time.monotonic() - began > within:
            raise TimeoutError(f"the condition is still false after {within} s")
        time.sleep(every)


async def until_status(run, status, *, every=0.01, within=60):
    """Wait until the run of a workflow or job has this status."""

    async def has_status():
        return await run.status() == status

    await until(has_status, every=every, within=within)


async def settle(turns=20):
    """Let everything run that can run now, without letting time pass."""
    for _ in range(turns):
        await asyncio.sleep(0)


async def seconds_for(work):
    """Await `work`, and return how long that took on the loop's clock. Assert on it only if that clock is not real."""
    clock = asyncio.get_running_loop().time
    began = clock()
    await work
    return clock() - began


async def cancel(tasks):
    """Cancel tasks that must still be waiting, and wait for their end."""
    for task in tasks:
        assert task.cancel(), task.exception()
    await asyncio.wait(tasks)
