"""The one echo service: a method, the usual handlers for it, and calls to it."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import Channel, Server

PATH = "/test.Echo/Call"


async def echo_once(stream):
    await stream.send_message(await stream.recv_message())


async def echo_each(stream):
    async for message in stream:
        await stream.send_message(message)


async def hang(stream):
    await asyncio.Event().wait()


class Service:
    """One method, served by any function in grpclib's shape. Its requests and replies are of the class `message`."""

    def __init__(self, func=echo_once, cardinality=Cardinality.UNARY_UNARY, *, message=StringValue, path=PATH):
        self._handlers = {path: Handler(func, cardinality, message, message)}

    def __mapping__(self):
        return self._handlers


async def exchange(channel, request, cardinality=Cardinality.UNARY_UNARY, *, path=PATH, **options):
    """Call as betterproto's own stubs do: send one message, and return one reply of the same class."""
    async with channel.request(path, cardinality, type(request), type(request), **options) as call:
        await call.send_message(request, end=True)
        return await call.recv_message()


async def say(channel, text="q", cardinality=Cardinality.UNARY_UNARY, **options):
    """Send one text, and return the text of the reply."""
    reply = await exchange(channel, StringValue(text), cardinality, **options)
    assert isinstance(reply, StringValue)
    return reply.value


@dataclass
class Served:
    """A server with a handler, and a channel to it."""

    server: Server
    channel: Channel
    cardinality: Cardinality

    def call(self, **options):
        return self.channel.request(PATH, self.cardinality, StringValue, StringValue, **options)

    async def unary(self, text="", **options):
        return await say(self.channel, text, self.cardinality, **options)


#: The fixture `serve` of tests/rpc.
Serve = Callable[..., Awaitable[Served]]
