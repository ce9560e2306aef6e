"""A connection ends while the client's event loop does not run. The next call dials again, and does not fail."""

import asyncio
import math
import socket
import struct
import threading
import time
from contextlib import ExitStack

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

import orbit_lite.grpcio as grpc
from orbit_lite.fast import FAST
from orbit_lite.rpc import Channel, ConnectionPool, Server
from orbit_lite.rpc.link.connection import BUSY_REST
from orbit_lite.rpc.link.sockets import has_unread
from orbit_lite.rpc.wire.metadata import NOTHING

PATH = "/test.Echo/Call"
SHAPE = Cardinality.STREAM_STREAM


class Peer:
    """An echo server whose loop runs in another thread. calls: how many it has served."""

    def __init__(self, loop):
        self.loop = loop
        self.calls = 0
        self.server = Server([self])

    def __mapping__(self):
        return {PATH: Handler(self.echo, SHAPE, StringValue, StringValue)}

    async def echo(self, call):
        self.calls += 1
        async for message in call:
            await call.send_message(message)

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(30)

    async def end_connection(self, how):
        (connection,) = self.server._connections
        if how == "going away":
            connection.go_away(final=True)
            return
        if how == "closed":
            connection.close()
        elif how == "reset":
            held = connection.outbox.transport.get_extra_info("socket")
            held.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.abort()
        else:
            connection.ping()  # so that the end is not the first thing to read
            connection.abort()
        await connection.wait_closed()


@pytest.fixture
def peer():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    peer = Peer(loop)
    peer.run(peer.server.start("127.0.0.1", 0))
    yield peer
    peer.run(peer.server.__aexit__(None, None, None))
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


async def ask(channel, shape, turns):
    for _ in range(turns):
        await asyncio.sleep(0)
    request = StringValue("hello")
    if isinstance(channel, grpc.aio.Channel):
        if shape == "unary":
            return StringValue().parse(await channel.unary_unary(PATH)(bytes(request)))
        return StringValue().parse(await channel.stream_unary(PATH)(iter([bytes(request)])))
    if shape == "unary":
        return await channel.unary_unary(PATH, request, StringValue)
    async with channel.request(PATH, SHAPE, StringValue, StringValue) as call:
        await call.send_all([request])
        (reply,) = [reply async for reply in call]
    return reply


@pytest.mark.systems
@pytest.mark.parametrize("how", ["closed", "dropped", "reset", "going away"])
@pytest.mark.parametrize("kind", ["channel", "pool", "grpcio"])
def test_a_call_after_a_rest_uses_a_new_connection(peer, kind, how):
    target = f"127.0.0.1:{peer.server.port}"

    async def connect():
        if kind == "pool":
            pool = ConnectionPool()
            stack.callback(lambda: runner.run(pool.close()))
            return pool.channel(target, retry=False)
        return Channel.from_url(target) if kind == "channel" else grpc.aio.insecure_channel(target)

    with asyncio.Runner() as runner, ExitStack() as stack:  # the other connections end with the loop
        channel = runner.run(connect())
        runner.run(ask(channel, "unary", 0))
        rounds = [("unary", 0), ("stream", 0), ("unary", 1), ("stream", 1)]
        for shape, turns in rounds:
            while peer.server.connections > 1:
                runner.run(asyncio.sleep(0.001))
            peer.run(peer.end_connection(how))
            time.sleep(BUSY_REST)
            assert runner.run(ask(channel, shape, turns)) == StringValue("hello")
    assert peer.calls == 1 + len(rounds)


@pytest.mark.no_uvloop
@pytest.mark.skipif(not FAST, reason="without fast paths, no call is sent at once")
@pytest.mark.parametrize(
    ("gaps", "is_rest"),
    [
        pytest.param([0.0004] * 200, False, id="a long burst"),
        pytest.param([0.0004] * 100 + [0.03] + [0.0004] * 100, False, id="a collection in a burst"),
        pytest.param([0.0004] * 100 + [0.06], True, id="a frozen process in a burst"),
        pytest.param([0.02] * 3, True, id="computing between calls"),
        pytest.param([0.0015] * 34, True, id="computing briefly between calls"),
    ],
)
async def test_calls_wait_for_unread_data_after_a_rest_but_not_in_a_burst(peer, monkeypatch, gaps, is_rest):
    loop = asyncio.get_running_loop()
    async with Channel("127.0.0.1", peer.server.port) as channel:
        await ask(channel, "unary", 0)
        transport = channel._connection.outbox.transport
        headers = channel.target.request_headers(PATH, 60.0, NOTHING)

        def is_sent_at_once():
            return channel.open_at_once(headers, bytes(5), time.monotonic(), math.inf) is not None

        now = loop.time() + 1.0
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda: now)
            while not is_sent_at_once():  # noqa: ASYNC110  # the clock stands still
                await asyncio.sleep(0)
            channel._connection.outbox.flush()
            while not has_unread(transport):
                time.sleep(0.001)  # noqa: ASYNC251  # the loop must not read the reply
            sent = []
            for gap in gaps:
                now += gap
                sent.append(is_sent_at_once())
    assert sent == [True] * (len(gaps) - 1) + [not is_rest]
