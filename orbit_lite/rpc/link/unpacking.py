"""Unpack compressed messages in turns, so that no call has to wait long for another one's message.

A few bytes can unpack to a megabyte, which takes milliseconds. So an event loop unpacks at most TURN bytes in each
turn, however many calls there are. And each connection unpacks one message at a time: its messages wait for each other
without delaying other connections, and only one of them lies half unpacked in memory.
"""

from __future__ import annotations

import asyncio
from collections import deque
from io import BytesIO
from weakref import WeakValueDictionary

from orbit_lite.rpc.wire.compression import GZIP, STEP, decompress

#: Bytes that are unpacked in one turn of the event loop: about a millisecond of work.
TURN = STEP
#: Cost of each step beside its bytes, in bytes.
_EACH = 1024


class _Turns:
    """Limits decompression to TURN bytes in each iteration of the event loop. Calls are served in order of arrival."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._left = TURN
        self._next: asyncio.Handle | None = None
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def take(self) -> None:
        """Wait until the caller may decompress the next piece of a message.

        Only a limited number of bytes may be decompressed in one iteration of the event loop. If that number is
        used up, this waits for a later iteration.
        """
        if self._left <= 0:
            waiter = self._loop.create_future()
            self._waiting.append(waiter)
            await waiter

    def spend(self, size: int) -> None:
        """Count `size` decompressed bytes against the limit for the event loop's current iteration."""
        self._left -= size
        if self._next is None:
            self._next = self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        self._next = None
        self._left = TURN
        while self._waiting:
            waiter = self._waiting.popleft()
            if not waiter.done():  # else it was cancelled
                waiter.set_result(None)
                self._left = 0  # this waiter has the next turn; newcomers queue behind the others
                self._next = self._loop.call_soon(self._begin)
                return


#: By the id of the loop. A weak key would never die, since its value refers to it.
_turns: WeakValueDictionary[int, _Turns] = WeakValueDictionary()


class Unpacker:
    """Decompresses the messages that one connection receives, one message at a time."""

    __slots__ = ("_lock", "_turns")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._lock = asyncio.Lock()
        turns = _turns.get(id(loop))
        if turns is None:
            turns = _turns[id(loop)] = _Turns(loop)
        self._turns = turns

    async def unpack(self, packed: bytes, max_size: int, encoding: str = GZIP) -> bytes:
        """Decompress a message, and return its bytes.

        Raises ResourceExhausted if the result is larger than `max_size` bytes, and Internal if `packed` is damaged.
        """
        content = BytesIO()  # unlike a join of pieces, it needs no second copy
        async with self._lock:
            steps = decompress(packed, max_size, encoding)
            while True:
                await self._turns.take()
                piece = next(steps, None)
                if piece is None:
                    return content.getvalue()
                self._turns.spend(len(piece) + _EACH)
                content.write(piece)
