"""A service that records what it gets, and each client and stub that calls it.

A further client or stub is one more entry of `CLIENTS`.
"""

import asyncio
from contextlib import asynccontextmanager
from functools import partial, partialmethod

import betterproto
from betterproto.lib.google.protobuf import BytesValue
from grpclib.const import Handler

import orbit_lite.grpcio as grpc
from orbit_lite import rpc
from orbit_lite.codec import ServiceStub, encode
from orbit_lite.rpc._stubs import BlockingServiceStub
from tests.laws.neighbours.scene import HEDGING, KINDS, PATHS, RETRY, Echo

QUICK = rpc.TransportConfig(retry_backoff_initial=0.001)


class Recorder(Echo):
    """A server whose handlers read all requests, and then send the last of them back.

    Attributes:
        seen: for each attempt, the values of its requests and of its metadata `key-bin`.
    """

    def __init__(self):
        super().__init__()
        self.seen = []

    async def answer(self, call):
        self.attempts += 1
        attempt = self.attempts
        values = [request.value async for request in call]
        self.seen.append((values, call.metadata.get("key-bin")))
        await self.refuse_or_stall(attempt)
        await call.send_message(BytesValue(values[-1]))

    def __mapping__(self):
        return {PATHS[kind]: Handler(self.answer, KINDS[kind], BytesValue, BytesValue) for kind in KINDS}


def generated(base):
    """Return a stub class as a generator writes it. Each method has the name of its kind."""

    class Stub(base):
        async def unary_unary(self, request, **options):
            return await self._unary_unary(PATHS["unary_unary"], request, BytesValue, **options)

        async def unary_stream(self, request, **options):
            async for reply in self._unary_stream(PATHS["unary_stream"], request, BytesValue, **options):
                yield reply

        async def stream_unary(self, requests, **options):
            return await self._stream_unary(PATHS["stream_unary"], requests, BytesValue, BytesValue, **options)

        async def stream_stream(self, requests, **options):
            async for reply in self._stream_stream(PATHS["stream_stream"], requests, BytesValue, BytesValue, **options):
                yield reply

    return Stub


class Checking(generated(ServiceStub)):
    """A user's subclass, which looks at each request of a stream."""

    async def _checked(self, requests):
        async for request in requests:
            assert type(request) is BytesValue
            await asyncio.sleep(0)
            yield request

    async def stream_unary(self, requests, **options):
        return await super().stream_unary(self._checked(requests), **options)

    async def stream_stream(self, requests, **options):
        async for reply in super().stream_stream(self._checked(requests), **options):
            yield reply


class Plain(generated(ServiceStub)):
    """A user's subclass whose plain methods return what the inherited ones make."""

    def unary_unary(self, request, **options):
        return self._unary_unary(PATHS["unary_unary"], request, BytesValue, **options)

    def unary_stream(self, request, **options):
        return super().unary_stream(request, **options)

    def stream_unary(self, requests, **options):
        return super().stream_unary(requests, **options)

    def stream_stream(self, requests, **options):
        return super().stream_stream(requests, **options)


class Typed(BlockingServiceStub):
    """A blocking stub as the generator writes it."""

    _async_stub = generated(ServiceStub)

    def _make(self, kind, request, *, timeout=None, deadline=None, metadata=None):
        return getattr(self, f"_{kind}")(getattr(self._async_stub, kind), request, timeout, deadline, metadata)

    unary_unary, unary_stream, stream_unary, stream_stream = map(
        partialmethod, [_make] * 4, ["unary_unary", "unary_stream", "stream_unary", "stream_stream"]
    )


STUBS = {"ours": generated(ServiceStub), "betterproto": generated(betterproto.ServiceStub), "subclass": Checking}

# ---------------------------------------------------------------- ways to call
# Each takes the kind, the request or the requests, the metadata, and `then`. It calls `then` as soon as the program has
# control again after a single request, and returns the replies.


async def by_stub(channel, kind, request, metadata, then, *, stub):
    async def call():
        answer = getattr(stub(channel), kind)(request, metadata=metadata)
        return [reply async for reply in answer] if KINDS[kind].server_streaming else [await answer]

    asyncio.get_running_loop().call_soon(then)  # as another task that runs while this one waits
    return await call()


async def by_request(channel, kind, request, metadata, then):
    async with channel.request(PATHS[kind], KINDS[kind], BytesValue, BytesValue, metadata=metadata) as call:
        if KINDS[kind].client_streaming:
            for message in request:
                await call.send_message(message)
            await call.end()
        else:
            await call.send_message(request, end=True)
        then()
        return [reply async for reply in call]


def grpcio_method(channel, kind):
    return getattr(channel, kind)(PATHS[kind], encode, BytesValue.FromString)


async def in_a_thread(method_of, kind, request, metadata, then):
    def call():
        method = method_of(kind)
        answer = getattr(method, "future", method)(request, metadata=metadata)
        then()
        if KINDS[kind].server_streaming:
            return list(answer)
        return [answer.result() if hasattr(method, "future") else answer]

    return await asyncio.to_thread(call)


async def by_aio(channel, kind, request, metadata, then):
    answer = grpcio_method(channel, kind)(request, metadata=metadata)
    then()
    return [reply async for reply in answer] if KINDS[kind].server_streaming else [await answer]


WAYS = {name: partial(by_stub, stub=stub) for name, stub in STUBS.items()} | {"request": by_request}

# ---------------------------------------------------------------- clients


@asynccontextmanager
async def fetch_a_token(call):
    await asyncio.sleep(0.001)
    yield


async def channel(service, stub, **options):
    return partial(WAYS[stub], await service.enter_async_context(rpc.Channel.from_url(service.address, **options)))


async def pool(service, stub):
    opened = await service.enter_async_context(rpc.ConnectionPool(QUICK, retry=RETRY))
    return partial(WAYS[stub], opened.channel(service.address))


async def balanced(service, stub, service_config=None):
    opened = await service.enter_async_context(rpc.ConnectionPool(QUICK, retry=RETRY))
    return partial(WAYS[stub], rpc.BalancedChannel(service.address, pool=opened, service_config=service_config))


async def blocking(service, stub):
    opened = await service.enter_async_context(rpc.BlockingChannel.from_url(service.address))
    if stub == "grpcio":
        return partial(in_a_thread, partial(grpcio_method, opened))
    if stub == "typed":
        return partial(in_a_thread, partial(getattr, Typed(opened)))
    return partial(in_a_thread, partial(getattr, opened.stub({**STUBS, "plain": Plain}[stub])))


async def grpcio(service, _):
    opened = grpc.insecure_channel(service.address)
    service.push_async_callback(asyncio.to_thread, opened.close)
    return partial(in_a_thread, partial(grpcio_method, opened))


async def aio(service, _):
    return partial(by_aio, await service.enter_async_context(grpc.aio.insecure_channel(service.address)))


#: Each client, with the stubs that it takes.
CLIENTS = {
    "channel": (channel, WAYS),
    "intercepted": (partial(channel, interceptors=[fetch_a_token]), WAYS),
    "web": (channel, WAYS),
    "pool": (pool, WAYS),
    "balanced": (balanced, WAYS),
    "hedged": (partial(balanced, service_config={"methodConfig": [{"name": [{}], "hedgingPolicy": HEDGING}]}), WAYS),
    "blocking": (blocking, [*STUBS, "typed", "plain", "grpcio"]),
    "grpcio": (grpcio, ["grpcio"]),
    "aio": (aio, ["grpcio"]),
}
RETRYING = ["pool", "balanced", "hedged"]


def cells(kinds, stubs=(*WAYS, "typed", "plain", "grpcio")):
    """Return each client, stub and kind that go together: gRPC-Web carries no stream of requests."""
    return [
        (client, stub, kind)
        for client, (_, its_stubs) in CLIENTS.items()
        for stub in its_stubs
        for kind in kinds
        if stub in stubs and not (client == "web" and KINDS[kind].client_streaming)
    ]


async def connect(service, client, stub):
    """Start the server, and return a way to call it."""
    await (service.start_web if client == "web" else service.start)()
    return await CLIENTS[client][0](service, stub)
