"""Closes the generators of streaming methods when their calls end early; betterproto's service bases do not."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any, Protocol

from betterproto.grpc.grpclib_server import ServiceBase

__all__ = ["ClosingService", "ReplyStream"]


class ReplyStream(Protocol):
    """The part of a server's call object that answers: grpclib's shape, which `orbit_lite.rpc` has too."""

    async def send_message(self, message: Any, /) -> None:
        """Send one reply; wait as long as the client's flow control is full."""
        ...


class ClosingService(ServiceBase):
    """Base of services whose streaming methods hold resources: it closes the method's generator whatever ends the call.

    betterproto's own loop abandons the generator when sending fails or is cancelled. Its `finally` then runs only when
    the garbage collector finds it, which can be much later on PyPy. List this class before the generated one.
    """

    async def _call_rpc_handler_server_stream(
        self, handler: Callable[[Any], AsyncGenerator[Any, None]], stream: ReplyStream, request: Any
    ) -> None:
        async with aclosing(handler(request)) as replies:
            async for reply in replies:
                await stream.send_message(reply)
