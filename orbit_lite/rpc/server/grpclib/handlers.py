"""Lets grpclib's `Server` run guards and handlers that were written for ours.

grpclib calls no guard, sets no current call, and hides the class of every error. Services that check their callers need
all three.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from grpclib.const import Handler
from grpclib.const import Status as GrpclibStatus

from orbit_lite._base.system import peer_credentials
from orbit_lite.errors import Executed, OrbitError
from orbit_lite.rpc.context import CallContext, Peer, call_scope
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.decisions import Decider
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.failures import status_of
from orbit_lite.rpc.server.guards import run_guards
from orbit_lite.rpc.server.routes import Guard
from orbit_lite.rpc.tls import CallerIdentity
from orbit_lite.rpc.wire.errors import StatusReply
from orbit_lite.rpc.wire.executed import concluded, refusing, without_yes
from orbit_lite.rpc.wire.metadata import Metadata

_Recognise = Callable[[Mapping[str, Any] | None], CallerIdentity | None]


class GuardedService:
    """A service with a `__guard__`, as grpclib's server gets it: the guard runs before each handler."""

    def __init__(self, service: Any) -> None:
        self._service = service
        self._guard = Decider(service.__guard__, "guard")

    def __mapping__(self) -> dict[str, Handler]:
        return {path: self._guarded(path, handler) for path, handler in self._service.__mapping__().items()}

    def _guarded(self, path: str, handler: Handler) -> Handler:
        own_guard = handler.func.guard if isinstance(handler.func, _Adapter) else None
        if own_guard is not None and own_guard.function == self._guard.function:
            return handler
        return handler._replace(func=_GuardedHandler(_method_of(path, handler), handler.func, self._guard))


class _GuardedHandler:
    """Runs a guard, and then a handler. It has the handler's attributes, which grpclib's listeners may read."""

    __slots__ = ("_guard", "_handle", "_method")

    def __init__(self, method: Method, handle: Callable[[Any], Awaitable[None]], guard: Decider) -> None:
        self._method = method
        self._handle = handle
        self._guard = guard

    def __getattr__(self, name: str) -> Any:
        return getattr(self._handle, name)

    async def __call__(self, stream: Any) -> None:
        if await _admit(self._guard, _Call(self._method, stream, None), stream):
            await self._handle(stream)


def for_both_servers(handlers: Mapping[str, Handler], guard: Guard | None, recognise: _Recognise) -> dict[str, Handler]:
    """Wrap the handlers of one of our own services, so that they work on grpclib's server as they do on ours.

    Args:
        guard: the service's `__guard__`, if it has one.
        recognise: returns the identity in a certificate that grpclib's server has verified.
    """
    decider = None if guard is None else Decider(guard, "guard")
    return {
        path: handler._replace(func=_Adapter(_method_of(path, handler), handler.func, decider, recognise))
        for path, handler in handlers.items()
    }


@dataclass(frozen=True, slots=True)
class _Adapter:
    """Wraps the handler of one method, so that it also works on grpclib's server.

    On orbit-lite's own server, it just calls the handler. On grpclib's server, it adds what that server lacks: it
    recognises the caller, runs `guard`, sets `current_call`, and converts an OrbitError into the call's status.
    """

    method: Method
    handle: Callable[[Any], Awaitable[None]]
    guard: Decider | None
    recognise: _Recognise

    def __call__(self, call: Any) -> Awaitable[None]:
        return self.handle(call) if isinstance(call, ServerCall) else self._serve_on_grpclib(call)

    async def _serve_on_grpclib(self, stream: Any) -> None:
        try:
            call = _Call(self.method, stream, self.recognise(stream.peer.cert() or None))
            if self.guard is None or await _admit(self.guard, call, stream):
                await self._handle_in_scope(call, stream)
        except OrbitError as error:
            await _send_status(stream, without_yes(status_of(error)))

    async def _handle_in_scope(self, call: _Call, stream: Any) -> None:
        with call_scope(call.context):
            try:
                await self.handle(stream)
            except OrbitError as error:
                await _send_status(stream, status_of(error))  # which reads the current call


class _Call:
    """A call on grpclib's server, with the attributes of a `ServerCall` that a guard reads."""

    asgi_scope = None

    def __init__(self, method: Method, stream: Any, identity: CallerIdentity | None) -> None:
        self.method = method
        self.peer = _peer_of(stream, identity)
        self.identity = identity
        self.metadata = Metadata(stream.metadata)
        self.deadline = None if stream.deadline is None else Deadline.of(stream.deadline)
        self.user_agent = stream.user_agent
        self.context = CallContext(method.path, self.peer, self.metadata, user_agent=self.user_agent)


def _peer_of(stream: Any, identity: CallerIdentity | None) -> Peer:
    address = stream.peer.addr()
    certificate = stream.peer.cert() or None
    if isinstance(address, tuple):
        return Peer(address[0], address[1], certificate, identity)
    uid, gid, pid = peer_credentials(stream.peer._transport.get_extra_info("socket"))
    return Peer(certificate=certificate, identity=identity, uid=uid, gid=gid, pid=pid)


async def _admit(guard: Decider, call: _Call, stream: Any) -> bool:
    """Run a guard, and return whether it admits the call. If it refuses by an OrbitError, send that status."""
    with call_scope(call.context):
        try:
            if (pending := run_guards([guard], call)) is not None:
                await pending.wait()
        except OrbitError as error:
            reply = status_of(error)
            if Executed.NO in (error.executed, concluded(reply)):
                reply = refusing(reply, call.method.path)
            await _send_status(stream, without_yes(reply))
            return False
    task = asyncio.current_task()
    if task is not None and task.cancelling():  # the call is over, and the guard has caught its cancellation
        raise asyncio.CancelledError
    return True


def _method_of(path: str, handler: Handler) -> Method:
    return Method.of(path, handler.cardinality, handler.request_type, handler.reply_type)


async def _send_status(stream: Any, reply: StatusReply) -> None:
    await stream.send_trailing_metadata(
        status=GrpclibStatus(reply.status.value), status_message=reply.message, metadata=reply.metadata
    )
