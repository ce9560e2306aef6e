"""A server that records its calls, and each client that takes the options of a channel.

A further client is one more entry of `CLIENTS`.
"""

import asyncio
from contextlib import AsyncExitStack

from grpclib.const import Cardinality, Handler

from orbit_lite import rpc

KINDS = {kind.name.lower(): kind for kind in Cardinality}


class Recorder(AsyncExitStack):
    """A server that answers each call with its last request.

    Attributes:
        seen: the metadata of each call that has reached a handler.
        authorities: the `:authority` of each such call.
        peers: the client's port for each such call.
        failures: how many of the first calls get UNAVAILABLE, after their handler has begun.
    """

    def __init__(self, service="law.Recorder"):
        super().__init__()
        self.paths = {kind: f"/{service}/{kind}" for kind in KINDS}
        self.seen = []
        self.authorities = []
        self.peers = []
        self.failures = 0

    async def answer(self, call):
        self.seen.append(call.metadata)
        self.authorities.append(dict(call.stream.head.fields)[":authority"])
        self.peers.append(rpc.current_call().peer.port)
        requests = [request async for request in call]
        if len(self.seen) <= self.failures:
            raise rpc.Unavailable("try again")
        await call.send_message(requests[-1])

    def __mapping__(self):
        return {path: Handler(self.answer, KINDS[kind], bytes, bytes) for kind, path in self.paths.items()}

    async def start(self, *, config=None, ssl=None, sock=None):
        self.server = await self.enter_async_context(rpc.Server([self], config=config))
        await (self.server.start("127.0.0.1", 0, ssl=ssl) if sock is None else self.server.start(sock=sock))
        self.port = self.server.port
        self.address = f"127.0.0.1:{self.port}"

    async def call(self, channel, kind="unary_unary", request=b"word", **options):
        """Make one call as a generated stub would, and return its reply."""
        path, shape = self.paths[kind], KINDS[kind]
        if isinstance(channel, rpc.BlockingChannel):
            return await asyncio.to_thread(_call_blocking, getattr(channel, kind)(path), shape, request, options)
        if shape is Cardinality.UNARY_UNARY:
            return await channel.unary_unary(path, request, bytes, **options)
        async with channel.request(path, shape, bytes, bytes, **options) as call:
            await call.send_message(request, end=True)
            return await call.recv_message()


def _call_blocking(method, shape, request, options):
    answer = method([request] if shape.client_streaming else request, **options)
    if shape.server_streaming:
        (answer,) = answer
    return answer


# Each function takes the stack that closes the client, the server's address, and the options.


async def channel(stack, address, **options):
    return await stack.enter_async_context(rpc.Channel(address, **options))


async def channel_from_url(stack, address, **options):
    return await stack.enter_async_context(rpc.Channel.from_url(address, **options))


async def pool(stack, address, **options):
    return (await stack.enter_async_context(rpc.ConnectionPool(**options))).channel(address)


async def reserved(stack, address, **options):
    return (await stack.enter_async_context(rpc.ConnectionPool(**options))).reserve(address, is_traced=True)


async def balanced(stack, address, **options):
    return await stack.enter_async_context(rpc.BalancedChannel([address], **options))


async def balanced_on_a_pool(stack, address, **options):
    return rpc.BalancedChannel([address], pool=await stack.enter_async_context(rpc.ConnectionPool(**options)))


async def blocking(stack, address, **options):
    return await stack.enter_async_context(rpc.BlockingChannel(address, **options))


async def blocking_from_url(stack, address, **options):
    return await stack.enter_async_context(rpc.BlockingChannel.from_url(address, **options))


def blocking_pool(stack, address, **options):
    return blocking(stack, address, **{"retry": rpc.RetryConfig(), **options})


def blocking_balanced(stack, address, **options):
    return blocking(stack, [address], **options)


BALANCING = [balanced, blocking_balanced]
RETRYING = [pool, balanced, balanced_on_a_pool, blocking_pool, blocking_balanced]
CLIENTS = [channel, channel_from_url, reserved, blocking, blocking_from_url, *RETRYING]
