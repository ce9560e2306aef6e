"""On an ordinary bad day, no task of ours ends with an exception, and nothing of ours joins a thread on the event loop.

Error trackers see the first through a task factory, and report it as a crash.
"""

import asyncio
import gc
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, nullcontext

import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import OrbitError, rpc
from tests import needs
from tests.laws.members.cluster import Cluster
from tests.laws.members.steps import perform
from tests.laws.neighbours.scene import CLIENTS, KINDS, STUBS, WORD, connect, kinds_of

pytestmark = pytest.mark.usefixtures("watched")


async def fail_each_kind(call, client, timeout=0.1):
    async def fail(kind):
        with pytest.raises((OrbitError, grpc.RpcError)):
            await call(kind, [WORD] * 100, timeout)

    await asyncio.gather(*map(fail, kinds_of(client)))


CELLS = [*((client, "ours") for client in CLIENTS), ("hedged", "request"), ("hedged", "grpclib")]


@pytest.mark.parametrize(("client", "stub"), CELLS)
async def test_statuses_deadlines_and_a_server_that_goes(echo, client, stub):
    call = await connect(echo, client, stub)
    echo.stalls = 1000
    await fail_each_kind(call, client)
    echo.refusals = 1000
    await fail_each_kind(call, client)
    await echo.stop()
    await fail_each_kind(call, client)


@needs.asyncio_loop
@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("host", ["localhost", "unknown.invalid"])
async def test_a_name_that_leads_to_no_server(echo, client, host, monkeypatch):
    def look_up(name, *arguments, plain_look_up=socket.getaddrinfo, **options):
        if name == "unknown.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return plain_look_up(name, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        scheme = {"web": "grpc-web+http://", "balanced": "dns:///"}.get(client, "")
        echo.address = f"{scheme}{host}:{closed_port.getsockname()[1]}"
        await fail_each_kind(await CLIENTS[client](echo, STUBS["ours"]), client)


@pytest.mark.parametrize("client", ["channel", "pool", "balanced", "blocking"])
async def test_a_handshake_that_fails(echo, client):
    await echo.start()
    echo.address = f"https://{echo.address}"
    call = await CLIENTS[client](echo, STUBS["ours"], ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    await fail_each_kind(call, client)


@pytest.mark.parametrize("refuses", [False, True])
async def test_a_server_that_ends_a_two_way_call_while_the_stub_sends(echo, refuses):
    async def end_at_once(call):
        if refuses:
            raise rpc.NotFound("no such room")

    async def requests():
        try:
            while True:
                yield WORD
        finally:
            is_closed.set()

    is_closed = asyncio.Event()
    echo.answer = end_at_once
    call = await connect(echo, "channel")
    with pytest.raises(rpc.NotFound) if refuses else nullcontext():
        await call("stream_stream", requests(), None)
    while not is_closed.is_set():
        if sys.implementation.name == "pypy":
            gc.collect()  # only that closes a generator that the sender has dropped
        await asyncio.sleep(0.01)


@pytest.mark.parametrize("serves", ["in_thread", "grpcio"])
async def test_a_handler_in_a_thread_whose_requests_break(echo, serves):
    def count(requests, context=None):
        return b"%d" % len(list(requests))

    path = "/law.Echo/stream_unary"
    if serves == "grpcio":
        server = grpc.server(ThreadPoolExecutor(1), options=[("grpc.max_receive_message_length", 100)])
        methods = {"stream_unary": grpc.stream_unary_rpc_method_handler(count)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("law.Echo", methods)])
        echo.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        await asyncio.to_thread(server.start)
        echo.push_async_callback(asyncio.to_thread, lambda: server.stop(None).wait())
    else:
        echo.answer = rpc.in_thread(count)
        await echo.start(config=rpc.ServerConfig(max_message_size=100))
    async with rpc.Channel.from_url(echo.address) as channel:
        with pytest.raises(rpc.ResourceExhausted):
            async with channel.request(path, KINDS["stream_unary"], bytes, bytes) as call:
                await call.send_all([b"", b"x" * 1000])


@pytest.mark.slow
@pytest.mark.usefixtures("idle_time")
async def test_members_of_raft_that_stop_return_and_are_replaced(tmp_path, reserve_port):
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        await perform(cluster, "stop c, rest, snapshot, restart c, rest, replace_elsewhere b, lead a, stop a, rest")
