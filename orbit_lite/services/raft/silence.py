"""Time limits that count silence, not duration: on a slow link, a large message takes as long as it needs.

A server acknowledges a long request while it arrives. So if a connection receives nothing, no request is moving on it.
A proxy or grpclib's server hides those acknowledgements, so callers add time for a request's size; see `Patience`.
A call that is never silent, such as a snapshot's chunk, still ends after 20 minutes.

A leader sends entries and snapshots again after 3 s of silence, on a new connection. Over a transport that reports no
moving bytes, it does so after `election_timeout_min` plus the time for the request's size.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from typing import TypeVar

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import Executed, OrbitError, TimeoutError
from orbit_lite.rpc.link.connection import Connection

R = TypeVar("R")

#: Seconds between two signs that a long reply is still arriving.
_SIGN = 5.0


async def unless_silent(answer: Awaitable[R], connection: Connection, timeout: float) -> R:
    """Return the answer. Raises TimeoutError once its connection has received nothing for `timeout` seconds."""
    loop = connection.loop
    timer: asyncio.TimerHandle

    def look() -> None:
        nonlocal timer
        due = connection.last_received + timeout
        if due > loop.time():
            timer = loop.call_at(due, look)
        else:
            limit.reschedule(due)

    timer = loop.call_later(timeout, look)
    try:
        async with asyncio.timeout(None) as limit:
            return await answer
    except OrbitError:
        raise
    except asyncio.TimeoutError as error:  # noqa: UP041  # the plain name is that of our own error
        raise TimeoutError(
            f"{connection.peer} did not answer in {round(timeout, 1):g} s", executed=Executed.MAYBE
        ) from error
    finally:
        timer.cancel()


async def with_signs(replies: AsyncIterator[R], connection: Connection, sign: R) -> AsyncGenerator[R, None]:
    """Yield the replies of a streaming call, with signs of progress in between.

    While the bytes of a long reply are still arriving, the placeholder `sign` is yielded every few seconds. Progress is
    measured on the whole connection, so the call must be the only one on its connection.
    """

    async def receive() -> R | None:
        return await anext(replies, None)

    while True:
        moved = connection.backlog.moved
        receiving = future_of(receive())
        try:
            while not receiving.done():
                await asyncio.wait([receiving], timeout=_SIGN)
                if not receiving.done() and connection.backlog.moved > moved:
                    moved = connection.backlog.moved
                    yield sign
        finally:
            receiving.cancel()  # no effect once it is done
            await asyncio.gather(receiving, return_exceptions=True)
        reply = receiving.result()
        if reply is None:
            return
        yield reply
