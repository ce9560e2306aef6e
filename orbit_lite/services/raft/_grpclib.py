"""Lets grpclib's `Server` run handlers that were written for ours.

grpclib calls no guard, sets no current call, and hides the class of every error. Raft's checks of identity need all
three: a node learns from an error's class and metadata that it has lost its store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from grpclib.const import Handler
from grpclib.const import Status as GrpclibStatus

from orbit_lite.errors import OrbitError
from orbit_lite.model import Identity
from orbit_lite.rpc import CallContext, Metadata, Peer, ServerCall
from orbit_lite.rpc.context import call_scope
from orbit_lite.rpc.server.failures import status_of

_Serve = Callable[[Any], Awaitable[None]]
_Guard = Callable[[CallContext], None]


def for_both_servers(handlers: Mapping[str, Handler], guard: _Guard) -> dict[str, Handler]:
    """Return handlers that run unchanged on our server, and behind `guard` on grpclib's."""
    return {
        path: handler._replace(func=partial(_dispatch, path, handler.func, guard)) for path, handler in handlers.items()
    }


def _dispatch(path: str, serve: _Serve, guard: _Guard, call: Any) -> Awaitable[None]:
    return serve(call) if isinstance(call, ServerCall) else _serve_on_grpclib(path, serve, guard, call)


async def _serve_on_grpclib(path: str, serve: _Serve, guard: _Guard, stream: Any) -> None:
    try:
        context = CallContext(path, _peer_of(stream), Metadata(stream.metadata))
        with call_scope(context):
            guard(context)
            await serve(stream)
    except OrbitError as error:
        reply = status_of(error)
        await stream.send_trailing_metadata(
            status=GrpclibStatus(reply.status.value), status_message=reply.message, metadata=reply.metadata
        )


def _peer_of(stream: Any) -> Peer:
    """Return the caller. Raises ParseError if its certificate has a malformed identity."""
    address = stream.peer.addr()
    host, port = address[:2] if isinstance(address, tuple) else (None, None)
    certificate = stream.peer.cert() or None
    return Peer(host, port, certificate, Identity.of_certificate(certificate))
