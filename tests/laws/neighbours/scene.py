"""A service with each kind of method, and each client and stub that calls it.

A further client is one more entry of `CLIENTS`, and a further stub one more entry of `STUBS`.
"""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import betterproto
import grpclib.client
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

import orbit_lite.grpcio as grpc
from orbit_lite import rpc
from orbit_lite.codec import ServiceStub

HOST = "127.0.0.1"
KINDS = {kind.name.lower(): kind for kind in Cardinality}
PATHS = {kind: f"/law.Echo/{kind}" for kind in KINDS}
RETRY = rpc.RetryConfig(idempotent_methods=set(PATHS.values()))
QUICK = rpc.TransportConfig(retry_backoff_initial=0.001, max_message_size=100_000)
HEDGING = {"maxAttempts": 3, "hedgingDelay": "20s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
WORD = StringValue("word")


class Echo(AsyncExitStack):
    """A server whose handlers read all requests, and then send one reply.

    Attributes:
        attempts: how many calls have reached a handler.
        refusals: how many of the first attempts get UNAVAILABLE.
        stalls: how many of the first attempts never get an answer.
        whole_uploads: the requests of each attempt that has seen their end.
    """

    def __init__(self):
        super().__init__()
        self.attempts = 0
        self.refusals = 0
        self.stalls = 0
        self.whole_uploads = []
        self.has_stalled = asyncio.Event()
        self.port = 0

    async def answer(self, call):
        self.attempts += 1
        attempt = self.attempts
        requests = [request.value async for request in call]
        self.whole_uploads.append(requests)
        await self.refuse_or_stall(attempt)
        await call.send_message(WORD)

    async def refuse_or_stall(self, attempt):
        if attempt <= self.refusals:
            raise rpc.Unavailable("try again")
        if attempt <= self.stalls:
            self.has_stalled.set()
            await asyncio.Event().wait()

    def __mapping__(self):
        return {PATHS[kind]: Handler(self.answer, KINDS[kind], StringValue, StringValue) for kind in KINDS}

    async def start(self, **options):
        self.server = await self.enter_async_context(rpc.Server([self], **options))
        await self.server.start(HOST, self.port)
        self.port = self.server.port
        self.address = f"{HOST}:{self.port}"

    async def start_web(self, **options):
        uvicorn = pytest.importorskip("uvicorn")
        config = uvicorn.Config(rpc.AsgiServer([self], **options), HOST, 0, log_config=None, ws="none")
        config.load()
        self.server = web = uvicorn.Server(config)
        web.lifespan = config.lifespan_class(config)
        await web.startup()
        self.push_async_callback(self.stop)
        self.port = web.servers[0].sockets[0].getsockname()[1]
        self.address = f"grpc-web+http://{HOST}:{self.port}"

    async def stop(self):
        server, self.server = self.server, None
        if isinstance(server, rpc.Server):
            server.close()
            await server.wait_closed()
        elif server is not None:
            await server.shutdown()


# ---------------------------------------------------------------- stubs


async def by_service_stub(base, channel, kind, requests, timeout):
    """Call as the methods of a generated subclass of `base` do."""
    begin = partial(getattr(base(channel), f"_{kind}"), PATHS[kind], timeout=timeout)
    answer = begin(requests, StringValue, StringValue) if KINDS[kind].client_streaming else begin(WORD, StringValue)
    return [reply async for reply in answer] if KINDS[kind].server_streaming else [await answer]


async def by_grpclib(channel, kind, requests, timeout):
    method_class = getattr(grpclib.client, kind.title().replace("_", "") + "Method")
    method = method_class(channel, PATHS[kind], StringValue, StringValue)
    answer = await method(requests if KINDS[kind].client_streaming else WORD, timeout=timeout)
    return answer if KINDS[kind].server_streaming else [answer]


async def converse(opened, requests):
    async with opened as call:
        if call.method.client_streaming:
            await call.send_all(requests)
        else:
            await call.send_message(WORD, end=True)
        return [reply async for reply in call]


def by_request(channel, kind, requests, timeout):
    return converse(channel.request(PATHS[kind], KINDS[kind], StringValue, StringValue, timeout=timeout), requests)


def by_open_call(channel, kind, requests, timeout):
    class EchoStub(ServiceStub):
        def echo(self):
            raise NotImplementedError

        def __methods__(self):
            return {"echo": (PATHS[kind], KINDS[kind], StringValue, StringValue)}

    return converse(rpc.open_call(EchoStub(channel).echo, timeout=timeout), requests)


STUBS = {
    "ours": partial(by_service_stub, ServiceStub),
    "betterproto": partial(by_service_stub, betterproto.ServiceStub),
    "grpclib": by_grpclib,
    "request": by_request,
    "open_call": by_open_call,
}


def method_of(channel, kind):
    return getattr(channel, kind)(PATHS[kind], bytes, StringValue.FromString)


def by_blocking_stub(channel, kind, requests, timeout):
    def call():
        answer = method_of(channel, kind)(iter(requests) if KINDS[kind].client_streaming else WORD, timeout=timeout)
        return list(answer) if KINDS[kind].server_streaming else [answer]

    return asyncio.to_thread(call)


async def by_aio_stub(channel, kind, requests, timeout):
    answer = method_of(channel, kind)(requests if KINDS[kind].client_streaming else WORD, timeout=timeout)
    return [reply async for reply in answer] if KINDS[kind].server_streaming else [await answer]


# ---------------------------------------------------------------- clients


async def channel(echo, stub, **options):
    return partial(stub, await echo.enter_async_context(rpc.Channel.from_url(echo.address, config=QUICK, **options)))


async def open_pool(echo, **options):
    return await echo.enter_async_context(rpc.ConnectionPool(QUICK, retry=RETRY, **options))


async def pool_channel(echo, stub, **options):
    return partial(stub, (await open_pool(echo, **options)).channel(echo.address))


async def pool_call(echo, stub, **options):
    pool = await open_pool(echo, **options)

    def call(kind, requests, timeout):
        attempt = partial(stub, kind=kind, requests=requests, timeout=None)
        return pool.call(echo.address, attempt, method=PATHS[kind], timeout=timeout)

    return call


async def balanced(echo, stub, service_config=None, **options):
    pool = await open_pool(echo, **options)
    return partial(stub, rpc.BalancedChannel(echo.address, pool=pool, service_config=service_config))


def hedged(echo, stub, delay="20s", **options):
    policy = {**HEDGING, "hedgingDelay": delay}
    return balanced(echo, stub, {"methodConfig": [{"name": [{}], "hedgingPolicy": policy}]}, **options)


async def blocking(echo, _, **options):
    opened = await echo.enter_async_context(rpc.BlockingChannel.from_url(echo.address, **options))
    return partial(by_blocking_stub, opened)


async def grpcio(echo, _):
    opened = grpc.insecure_channel(echo.address)
    echo.push_async_callback(asyncio.to_thread, opened.close)
    return partial(by_blocking_stub, opened)


class Awaiting(grpc.aio.UnaryUnaryClientInterceptor):
    """Awaits each call, as the interceptors of tracers do."""

    async def intercept_unary_unary(self, continuation, details, request):
        return await (await continuation(details, request))


async def aio(echo, _):
    opened = await echo.enter_async_context(grpc.aio.insecure_channel(echo.address, interceptors=[Awaiting()]))
    return partial(by_aio_stub, opened)


CLIENTS = {
    "channel": channel,
    "web": channel,
    "pool": pool_channel,
    "pool_call": pool_call,
    "balanced": balanced,
    "hedged": hedged,
    "blocking": blocking,
    "grpcio": grpcio,
    "aio": aio,
}
RETRYING = ["pool", "pool_call", "balanced", "hedged"]
#: These clients take the stubs of grpcio's plugin, and no others.
WITH_OWN_STUBS = ["blocking", "grpcio", "aio"]


async def connect(echo, client, stub="ours", **options):
    """Start the server, and return a function that makes a call. It takes the kind, the requests and the timeout."""
    server_options = {"tracing": type(options["tracing"])(0.0)} if "tracing" in options else {}
    await (echo.start_web if client == "web" else echo.start)(**server_options)
    return await CLIENTS[client](echo, STUBS[stub], **options)


def kinds_of(client):
    """Return the kinds of call that a client can make: gRPC-Web carries no stream of requests."""
    return [kind for kind in KINDS if client != "web" or not KINDS[kind].client_streaming]


def cells(clients):
    """Return each pair of a client and a stub that it takes. Most stubs use `request` alike, so they are `slow`."""
    return [
        pytest.param(client, stub, marks=[] if stub in ("ours", "betterproto") else [pytest.mark.slow])
        for client in clients
        for stub in (["ours"] if client in WITH_OWN_STUBS else STUBS)
    ]
