"""Streams a large state between the event loop and blocking code, piece by piece, so that neither stores all of it."""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing
from queue import SimpleQueue
from typing import Final, TypeVar

from orbit_lite._base.background import create_task
from orbit_lite.errors import ConnectionLost, TimeoutError

T = TypeVar("T")

#: Seconds for which a receiver may take no piece. The sender holds an old version of its state for it meanwhile.
_MAX_STALL = 120.0
#: Pieces that may wait for a thread.
_MAX_WAITING: Final = 4


async def unless_stalled(pieces: AsyncGenerator[T, None]) -> AsyncGenerator[T, None]:
    """Yield the items of `pieces`, as long as the consumer keeps reading.

    If the consumer does not ask for the next item within `_MAX_STALL` seconds, `pieces` is closed. The consumer's next
    read then raises TimeoutError.
    """
    loop = asyncio.get_running_loop()
    closing: list[asyncio.Task[None]] = []

    async def give_up() -> None:
        await pieces.aclose()

    async with aclosing(pieces):
        async for piece in pieces:
            timer = loop.call_later(_MAX_STALL, lambda: closing.append(create_task(give_up())))
            try:
                yield piece
            finally:
                timer.cancel()
                if closing:
                    await asyncio.wait(closing)
            if closing:
                raise TimeoutError(f"the receiver took nothing for {_MAX_STALL:.0f} s, so the copy was given up")


async def consume_in_thread(pieces: AsyncIterator[bytes], consume: Callable[[Iterator[bytes]], T]) -> T:
    """Run the blocking function `consume` in a new thread, feed it the async stream `pieces`, and return its result.

    `consume` gets an ordinary iterator, which yields the same pieces and raises the same errors as `pieces`. Further
    pieces are read ahead while `consume` works.

    If this coroutine is cancelled, that iterator raises an error, and the coroutine waits until `consume` has ended.
    """
    loop = asyncio.get_running_loop()
    thread = concurrent.futures.ThreadPoolExecutor(1, "copy")
    try:
        if await loop.run_in_executor(thread, threading.get_ident) == threading.get_ident():
            pipe = _Pipe(loop, sys.maxsize)  # a loop in virtual time has no threads that could wait for it
            await pipe.fill(pieces)
            return await loop.run_in_executor(thread, consume, pipe.drain())
        pipe = _Pipe(loop, _MAX_WAITING)
        filling = create_task(pipe.fill(pieces))
        job = loop.run_in_executor(thread, consume, pipe.drain())
        try:
            return await asyncio.shield(job)
        finally:
            filling.cancel()
            pipe.end(ConnectionLost("the copy was cancelled"))
            await asyncio.gather(filling, job, return_exceptions=True)
    finally:
        thread.shutdown(wait=False)


class _Pipe:
    """A bounded queue that carries pieces of bytes from the event loop to a thread.

    Args:
        room: how many pieces may wait in the queue.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, room: int) -> None:
        self._loop = loop
        self._items: SimpleQueue[bytes | Exception | None] = SimpleQueue()
        self._room = asyncio.Semaphore(room)

    async def fill(self, pieces: AsyncIterator[bytes]) -> None:
        try:
            async for piece in pieces:
                await self._room.acquire()
                self._items.put(piece)
        except Exception as error:  # noqa: BLE001  # the thread raises it
            self.end(error)
        else:
            self.end(None)

    def end(self, error: Exception | None) -> None:
        """End the stream: after the queued pieces, `drain` raises `error`, or returns if that is None."""
        self._items.put(error)

    def drain(self) -> Iterator[bytes]:
        while (item := self._items.get()) is not None:
            if isinstance(item, Exception):
                raise item
            self._loop.call_soon_threadsafe(self._room.release)
            yield item
