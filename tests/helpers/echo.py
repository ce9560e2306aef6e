"""The echo service, and calls to it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import Channel, Server

PATH = "/test.Echo/Call"


class Service:
    """One method, /test.Echo/Call, of StringValue messages, served by any function in grpclib's shape."""

    def __init__(self, func: Callable[[Any], Awaitable[None]], cardinality: Cardinality) -> None:
        self._handler = Handler(func, cardinality, StringValue, StringValue)

    def __mapping__(self) -> dict[str, Handler]:
        return {PATH: self._handler}


@dataclass
class Served:
    """A server with a handler, and a channel to it."""

    server: Server
    channel: Channel
    cardinality: Cardinality

    def call(self, **options: Any) -> Any:
        return self.channel.request(PATH, self.cardinality, StringValue, StringValue, **options)

    async def unary(self, text: str = "", **options: Any) -> str:
        """Send one message, take one reply."""
        async with self.call(**options) as call:
            await call.send_message(StringValue(text), end=True)
            reply = await call.recv_message()
        assert isinstance(reply, StringValue)
        return reply.value


async def echo_once(stream):
    await stream.send_message(await stream.recv_message())
