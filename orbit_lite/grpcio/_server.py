"""The synchronous server, and the base class that it shares with the server for asyncio."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from collections import namedtuple
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite._base.system import PATIENCE
from orbit_lite._base.system.sockets import take_over
from orbit_lite._base.system.unix_sockets import SocketFile
from orbit_lite.errors import OrbitError
from orbit_lite.grpcio import _interfaces as api
from orbit_lite.grpcio._addresses import bind, is_allowed
from orbit_lite.grpcio._context import ThreadContext
from orbit_lite.grpcio._credentials import ServerCredentials
from orbit_lite.grpcio._failures import details_of
from orbit_lite.grpcio._handlers import _check_handlers, _Service
from orbit_lite.grpcio._install import missing
from orbit_lite.grpcio._metadata import pairs_of, text_of
from orbit_lite.grpcio._options import UNLIMITED, Options, encoding_of
from orbit_lite.grpcio._threads import Worker, can_wait_for, fulfil, log, shared_loop
from orbit_lite.rpc.endpoint import _shown
from orbit_lite.rpc.method import Cardinality, method_of
from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.driven import DrivenServer, DrivenServerCall
from orbit_lite.rpc.wire.compression import ZSTD
from orbit_lite.rpc.wire.errors import ResourceExhausted, StatusReply, Unimplemented, UnknownError

_SHAPES = {tuple(shape): (shape, shape.name.lower()) for shape in Cardinality}


class Details(namedtuple("Fields", "method invocation_metadata"), api.HandlerCallDetails):
    pass


class _BindError(RuntimeError, OSError):
    """grpcio's error for an unavailable address. As from our other servers, it is also an OSError with its `errno`."""

    __str__ = RuntimeError.__str__


_BindError.__name__ = RuntimeError.__name__  # for logs, and for programs that compare it


def _config_of(options: Options) -> ServerConfig:
    interval = options.seconds("http2.min_ping_interval_without_data_ms", 300_000, 0.0, 7200.0)
    streams = options.number("max_concurrent_streams", 10_000)
    http2 = options.http2(
        ping_interval=interval if options.number("keepalive_permit_without_calls", 0) else 7200.0,
        ping_interval_with_streams=interval,
        ping_strikes=options.number("http2.max_ping_strikes", 2) or UNLIMITED,
        reset_burst=max(10_000, streams),
    )
    return ServerConfig(
        **options.transport(7_200_000),
        http2=http2,
        max_concurrent_streams=streams,
        handshake_timeout=options.seconds("server_handshake_timeout_ms", 120_000),
        max_connection_idle=options.limit("max_connection_idle_ms"),
        max_connection_age=options.limit("max_connection_age_ms"),
        max_connection_age_grace=options.limit("max_connection_age_grace_ms"),
        max_queue_time=None,
    )


class BaseServer:
    """Base class of both servers: keeps the ports and handlers, and dispatches calls.

    Subclasses decide how interceptors run, and which handlers need a thread.
    """

    #: What `time_remaining` returns without a deadline.
    _no_deadline: float | None = None
    #: The context of a handler that runs in a thread.
    _thread_context = ThreadContext
    #: Returns the handler that the interceptors choose, or None.
    _find: Any

    def __init__(self, pool: Any, handlers: Any, interceptors: Any, given: Any, most: Any, compression: Any) -> None:
        self._pool, self._interceptors, self._most = pool, tuple(interceptors or ()), most
        self._generic: list[Any] = []
        self._registered: dict[str, Any] = {}
        self._ports: list[tuple[socket.socket, SocketFile | None, Any]] = []
        self._running: set[object] = set()
        self._has_started = False
        self._worker, self._stops = Worker(), Tasks()
        options = Options(given, compression)
        self._packed, self._reuse_port = options.packed, bool(options.number("so_reuseport", 1))
        self._engine = DrivenServer(
            self._serve, _config_of(options), max_receive=options.max_receive, max_send=options.max_send
        )
        enabled = options.number("compression_enabled_algorithms_bitset", 7)
        self._disabled = {encoding_of(one) for one in api.Compression if not enabled >> one & 1}
        if self._disabled:  # the program has listed what it allows, and zstd has no bit
            self._disabled.add(ZSTD)
        options.check_rest()
        self.add_generic_rpc_handlers(handlers or ())

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Any) -> None:
        handlers = list(generic_rpc_handlers)
        _check_handlers(handlers)
        for handler in handlers:
            if type(handler) is _Service and not self._generic:  # nobody needs to be asked first
                self._registered = handler._method_handlers | self._registered
            else:
                self._generic.append(handler.service)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        handlers = _Service(service_name, method_handlers)._method_handlers
        if not self._has_started:
            self._registered |= handlers
        elif not handlers.items() <= self._registered.items():  # generated code adds them in both ways
            log.warning("%s is registered too late: a running server takes only generic handlers", service_name)

    def add_insecure_port(self, address: str) -> int:
        return self.add_secure_port(address, ServerCredentials())

    def add_secure_port(self, address: str, server_credentials: ServerCredentials) -> int:
        bound: list[socket.socket] = []
        try:
            if self._has_started:
                raise ValueError("the server has started")
            tls = server_credentials.tls() if server_credentials.tls else None
            bound, file = bind(text_of(address), reuse_port=self._reuse_port)
            names = [name if isinstance(name := one.getsockname(), tuple) else (None, 1) for one in bound]
            if not all(is_allowed(name[0], server_credentials.local) for name in names):
                raise ValueError("local credentials need a loopback address, or a Unix socket with UDS")
        except (OSError, ValueError, OverflowError) as error:
            for one in bound:
                one.close()
            shown = address if isinstance(error, OSError) else _shown(text_of(address))
            problem = f"Failed to bind to address {shown}: {error}"
            if not isinstance(error, OSError):
                raise RuntimeError(problem) from error
            failure = _BindError(problem)
            failure.errno = error.errno
            raise failure from error
        self._ports += [(one, file, tls) for one in bound]
        return int(names[0][1])

    async def _start(self) -> None:
        if self._has_started:
            raise ValueError("a server can be started only once")
        self._has_started = True
        while self._ports:
            bound, file, tls = self._ports.pop()
            await self._engine.adopt(take_over(bound), file, tls)

    async def _begin_stop(self, grace: float | None, done: Callable[[], object]) -> None:
        """Begin to stop the server, and return once new calls are refused. `done` is called when it has stopped."""

        async def stop() -> None:
            if grace:
                await self._engine.drain(min(grace, UNLIMITED))
            self._engine.close()
            await self._engine.wait_closed()
            await asyncio.sleep(0)  # the listeners close in the next turn
            done()

        while self._ports:
            self._ports.pop()[0].close()
        self._stops.spawn(stop(), "stop the server")
        await asyncio.sleep(0)

    def _look_up(self, details: Any) -> Any:
        found = (service(details) for service in self._generic)
        return self._registered.get(details.method) or next((one for one in found if one is not None), None)

    async def _serve(self, call: DrivenServerCall) -> None:
        path = call.request_head.path
        if call.request_head.encoding in self._disabled:
            raise Unimplemented(f"compression by {call.request_head.encoding} is disabled")
        if self._interceptors or (handler := self._registered.get(path)) is None:
            handler = await self._find(Details(path, pairs_of(call.stream.head)))
        if handler is None:
            raise Unimplemented("Method not found!")
        if self._most is not None and len(self._running) >= self._most:
            raise ResourceExhausted("Concurrent RPC limit exceeded!")
        shape, name = _SHAPES[bool(handler.request_streaming), bool(handler.response_streaming)]
        call.method = method_of(path, shape, bytes, bytes)
        self._running.add(call)
        try:
            if (data := call.take_request()) is None and not handler.request_streaming:
                data = await call.recv_message()
            await self._answer(call, handler, getattr(handler, name), data)
        except ResourceExhausted as error:
            call.finish(StatusReply(error.code, details_of(error)))
        finally:
            self._running.discard(call)

    async def _answer(self, call: DrivenServerCall, handler: Any, behavior: Any, data: bytes | None) -> None:
        """Run a handler in a thread, and send its replies.

        Args:
            behavior: the handler's function.
            data: the only request. None if the requests are a stream.
        """
        loop = call.stream.loop
        context = self._thread_context(call, handler, self._packed, self._no_deadline)
        pool = getattr(behavior, "experimental_thread_pool", None) or self._pool
        submit = partial(loop.run_in_executor, None) if pool is None else pool.submit
        job = submit(copy_context().run, context._run, behavior, data)
        try:
            await context._relay()
        except OrbitError as error:
            context._finish(error)
        finally:
            if not context._has_returned and job is not None:  # the handler counts until it returns
                self._running.add(job)
                job.add_done_callback(self._running.discard)
            while context._callbacks:
                with suppress(IndexError):  # see `add_callback`
                    self._worker.run(context._callbacks.pop(0))


class _Server(BaseServer, api.Server):
    _no_deadline = 2.0**63  # as in grpcio, though it documents None

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._stopped = threading.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    def start(self) -> None:
        self._loop = shared_loop()
        run_from_thread(self._start(), self._loop).result()

    def stop(self, grace: float | None) -> threading.Event:
        if sys.is_finalizing() or self._loop not in (None, shared_loop()):  # it has ended, or runs in the parent
            self._stopped.set()
        if not self._stopped.is_set():
            begun = run_from_thread(self._begin_stop(grace, self._stopped.set), shared_loop())
            if can_wait_for(shared_loop()):
                begun.result()
                self._stopped.wait(None if grace is None else 0)
        return self._stopped

    def wait_for_termination(self, timeout: float | None = None) -> bool:
        while timeout is None and not self._stopped.wait(PATIENCE):
            pass
        return not self._stopped.wait(timeout)

    async def _find(self, details: Details) -> Any:
        if not self._interceptors and not self._generic:
            return self._look_up(details)
        find: Callable[[Any], Any] = self._look_up
        for interceptor in reversed(self._interceptors):
            find = partial(interceptor.intercept_service, find)
        found: Future[Any] = Future()
        variables = copy_context()
        self._worker.run(fulfil, found, partial(variables.run, find, details))
        try:
            handler = await asyncio.wrap_future(found)
        except Exception as error:
            log.exception("finding the handler of %s failed", details.method)
            raise UnknownError("Error in service handler!") from error
        for variable, value in variables.items():  # the handler sees what interceptors have set
            variable.set(value)
        return handler


def server(
    thread_pool: Any,
    handlers: Any = None,
    interceptors: Any = None,
    options: Any = None,
    maximum_concurrent_rpcs: int | None = None,
    compression: Any = None,
    xds: bool = False,
) -> api.Server:
    if xds:
        missing("xDS")()
    return _Server(thread_pool, handlers, interceptors, options, maximum_concurrent_rpcs, compression)
