"""A network in memory, so that real channels and servers run in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque

#: Bytes that the system takes from a writer before the writer has to pause.
CAPACITY = 256 * 1024


class Pipe(asyncio.Transport):
    """One end of a connection. Bytes arrive after `delay` seconds. Closing drops those under way, as a reset does."""

    def __init__(self, protocol, delay):
        super().__init__({"peername": ("192.0.2.1", 7)})
        self.protocol = protocol
        self.other = None
        self._loop = asyncio.get_running_loop()
        self._delay = delay
        self._under_way = deque()
        self._arrived = bytearray()
        self._unread = 0
        self._is_full = self._is_closed = False
        self._is_reading = True

    def write(self, data):
        self._under_way.append(bytes(data))
        self._loop.call_later(self._delay, self._arrive)
        self._unread += len(data)
        if self._unread > CAPACITY and not self._is_full:
            self._is_full = True
            self.protocol.pause_writing()

    def _arrive(self):
        self._arrived += self._under_way.popleft()
        self._deliver()

    def _deliver(self):
        reader = self.other
        while self._arrived and reader._is_reading and not (reader._is_closed or self._is_closed):
            buffer = reader.protocol.get_buffer(-1)
            size = min(len(buffer), len(self._arrived))
            buffer[:size] = self._arrived[:size]
            del self._arrived[:size]
            self._unread -= size
            reader.protocol.buffer_updated(size)
        if self._is_full and self._unread <= CAPACITY and not self._is_closed:
            self._is_full = False
            self.protocol.resume_writing()

    def pause_reading(self):
        self._is_reading = False

    def resume_reading(self):
        self._is_reading = True
        self._loop.call_soon(self.other._deliver)

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def is_closing(self):
        return self._is_closed

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self.protocol.connection_lost, None)
            self._loop.call_later(self._delay, self.other.close)

    abort = close


def route_to(make_server, delay=0.001):
    """Let every dial of the running loop reach a new protocol of `make_server`. Return a list of the clients' ends."""
    ends = []

    async def connect(make_client, *_, **__):
        near, far = Pipe(make_client(), delay), Pipe(make_server(), delay)
        near.other, far.other = far, near
        for end in (near, far):
            end.protocol.connection_made(end)
        ends.append(near)
        return near, near.protocol

    asyncio.get_running_loop().create_connection = connect
    return ends
