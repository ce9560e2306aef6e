"""A message of a stream has left when its sender goes on, even if that never lets the event loop run again.

The sender stands for a computation by blocking its loop until the receiver, in another thread, has the message.
"""

import asyncio
import socket
import threading
from contextlib import asynccontextmanager
from queue import SimpleQueue

import pytest
from betterproto.lib.google.protobuf import BytesValue
from grpclib.const import Cardinality

from orbit_lite.rpc import Channel, Server
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening

pytestmark = pytest.mark.repeated(by="variants")

SHAPE = Cardinality.STREAM_STREAM
#: Rows of messages between two computations, by their sizes. The large ones do not fit into the system's buffer.
ROWS = [[1], [1], [1, 1, 1], [1] * 100, [200_000], [1], [3_000_000], [1, 70_000, 1]]


@asynccontextmanager
async def call_to(server):
    async with (
        Channel("127.0.0.1", server.port) as channel,
        channel.request(PATH, SHAPE, BytesValue, BytesValue) as call,
    ):
        yield call


class Arrivals:
    def __init__(self):
        self.sizes = SimpleQueue()
        self.rows = []

    async def receive(self, call):
        async for message in call:
            self.sizes.put(len(message.value))

    def messages(self, call):
        """Yield the rows, and block after each until it has arrived."""
        for row in ROWS:
            for size in row:
                yield BytesValue(bytes(size))
                stream = getattr(call, "stream", None) or call._stream.link
                held = stream.connection.outbox.transport.get_extra_info("socket")
                held.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
            self.rows.append([self.sizes.get(timeout=20) for _ in row])


async def test_a_reply_leaves_before_its_handler_computes():
    arrivals = Arrivals()

    async def handler(call):
        for message in arrivals.messages(call):
            await call.send_message(message)

    async def client():
        async with call_to(server) as call:
            await call.end()
            await arrivals.receive(call)

    async with listening(Server([Service(handler, SHAPE, message=BytesValue)])) as server:
        await asyncio.to_thread(asyncio.run, client())
    assert arrivals.rows == ROWS


async def test_initial_metadata_leaves_before_its_handler_computes():
    has_arrived = threading.Event()

    async def handler(call):
        await call.send_initial_metadata(metadata={"stage": "loading"})
        await call.send_message(BytesValue(b"in time" if has_arrived.wait(20) else b"late"))

    async def client():
        async with call_to(server) as call:
            await call.end()
            await call.recv_initial_metadata()
            has_arrived.set()
            return [reply.value async for reply in call]

    async with listening(Server([Service(handler, SHAPE, message=BytesValue)])) as server:
        assert await asyncio.to_thread(asyncio.run, client()) == [b"in time"]


@pytest.mark.parametrize("method", ["send_message", "send_all"])
async def test_a_request_and_the_end_of_requests_leave_before_their_caller_computes(method):
    arrivals = Arrivals()
    has_ended = threading.Event()

    async def handler(call):
        await arrivals.receive(call)
        has_ended.set()

    async def client():
        async with call_to(server) as call:
            if method == "send_all":
                await call.send_all(arrivals.messages(call))
            else:
                for message in arrivals.messages(call):
                    await call.send_message(message)
                await call.end()
            assert has_ended.wait(20)

    async with listening(Server([Service(handler, SHAPE, message=BytesValue)])) as server:
        await asyncio.to_thread(asyncio.run, client())
    assert arrivals.rows == ROWS
