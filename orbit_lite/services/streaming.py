"""Closes the generators of streaming methods when their calls end early; betterproto's service bases do not."""

from __future__ import annotations

from typing import Any, Protocol

from orbit_lite.codec.generated import ServiceBase

__all__ = ["ClosingService", "ReplyStream"]


class ReplyStream(Protocol):
    """The part of a server's call object that answers: grpclib's shape, which `orbit_lite.rpc` has too."""

    async def send_message(self, message: Any, /) -> None:
        """Send one reply; wait as long as the client's flow control is full."""
        ...


class ClosingService(ServiceBase):
    """Base of services whose streaming methods hold resources: it closes the method's generator whatever ends the call.

    betterproto's own loop abandons the generator when sending fails or is cancelled. Its `finally` then runs only when
    the garbage collector finds it, which can be much later on PyPy. List this class before a base of betterproto's
    generator; those of `orbit-lite generate` do the same by themselves.
    """
