"""The server for asyncio, and the context of its handlers."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from functools import partial
from types import FunctionType
from typing import Any, NoReturn

from orbit_lite.errors import OrbitError, Status
from orbit_lite.grpcio._context import Context
from orbit_lite.grpcio._rpc import END, OK
from orbit_lite.grpcio._server import BaseServer, Details
from orbit_lite.grpcio._threads import call_back, log
from orbit_lite.grpcio.aio import _interfaces as api
from orbit_lite.rpc.server.driven import DrivenServerCall
from orbit_lite.rpc.wire.errors import UnknownError


class _Requests(AsyncIterator[Any]):
    def __init__(self, context: _Context) -> None:
        self._read = context.read

    async def __anext__(self) -> Any:
        if (request := await self._read()) is api.EOF:
            raise StopAsyncIteration
        return request


class _Context(Context, api.ServicerContext[Any, Any]):
    _details, _trailing = "", ()

    async def read(self) -> Any:
        try:
            self._check()
            request = self._deserialize(await self._call.recv_message())
        except OrbitError as error:
            self._break(error)
        return api.EOF if request is END else request

    async def write(self, message: object) -> None:
        try:
            self._check()
            await self._send(self._serialize(message))
        except OrbitError as error:
            self._break(error)

    def _check(self) -> None:
        if self._abortion is not None:
            raise self._abortion

    def _break(self, error: OrbitError) -> NoReturn:
        self._finish(error)
        self._abortion = api.InternalError(error.message)
        raise self._abortion from None

    async def send_initial_metadata(self, initial_metadata: Any) -> None:
        self._check()
        if self._call.has_sent_head:
            raise api.UsageError("initial metadata was sent already")
        await self._send_head(initial_metadata)

    async def abort(self, code: Any, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        if self._abortion is not None:
            raise api.UsageError("the call was aborted already")
        self.set_trailing_metadata(trailing_metadata or self._trailing)
        self._code, self._details = code, details or self._details
        self._finish()
        self._call.stream.connection.outbox.flush()  # the handler may compute before it ends
        self._abortion = api.AbortError("Locally aborted.")
        raise self._abortion

    async def abort_with_status(self, status: Any) -> NoReturn:
        await self.abort(status.code, status.details, status.trailing_metadata)

    def set_compression(self, compression: Any) -> None:
        if self._call.has_sent_head:
            raise RuntimeError("the compression must be set before the first reply")
        super().set_compression(compression)

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        if isinstance(trailing_metadata, dict) or any(len(pair) != 2 for pair in trailing_metadata):
            raise TypeError("trailing metadata must be a sequence of pairs")
        super().set_trailing_metadata(trailing_metadata)

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        self._callbacks.append(partial(callback, self))

    def done(self) -> bool:
        return self._call.is_over

    def cancelled(self) -> bool:
        return self._call.is_abandoned or self._call.status is Status.CANCELLED

    async def _run(self, behavior: Any, data: bytes | None) -> None:
        request, reply = _Requests(self) if data is None else self._deserialize(data), None
        try:
            try:
                work = behavior(request, self)
                if not self._handler.response_streaming:
                    result = await work
                    reply = self._serialize(result) if self._code in (None, OK) else None
                elif inspect.isasyncgen(work):
                    async with aclosing(work):
                        async for result in work:
                            await self.write(result)
                else:
                    await work
            except Exception as error:  # noqa: BLE001
                self._details = self._details if self._abortion else ""
                self._failed(error, f"Unexpected {type(error)}")
            await self._conclude(reply)
        finally:
            while self._callbacks:
                self._call.stream.connection.outbox.flush()  # the callback may compute
                call_back(self._callbacks.pop(0))


class _Server(BaseServer, api.Server):
    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._stopped = asyncio.Event()
        for one in self._interceptors:
            if not isinstance(one, api.ServerInterceptor):
                raise ValueError(f"{one!r} must derive from aio.ServerInterceptor")

    async def start(self) -> None:
        if not self._has_started:
            await self._start()

    async def stop(self, grace: float | None) -> None:
        await self._begin_stop(grace, self._stopped.set)
        await self._stopped.wait()

    async def wait_for_termination(self, timeout: float | None = None) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), timeout)
        return not self._stopped.is_set()

    async def _find(self, details: Details) -> Any:
        async def find(index: int, details: Any) -> Any:
            if index == len(self._interceptors):
                return self._look_up(details)
            return await self._interceptors[index].intercept_service(partial(find, index + 1), details)

        try:
            return await find(0, details)
        except Exception as error:
            log.exception("finding the handler of %s failed", details.method)
            raise UnknownError(f"Unexpected {type(error)}: {error}") from error

    def _answer(self, call: DrivenServerCall, handler: Any, behavior: Any, data: bytes | None) -> Any:
        flags = behavior.__code__.co_flags if type(getattr(behavior, "__func__", behavior)) is FunctionType else 0
        if (
            flags & inspect.CO_COROUTINE
            or inspect.iscoroutinefunction(behavior)
            or inspect.isasyncgenfunction(behavior)
        ):
            return _Context(call, handler, self._packed)._run(behavior, data)
        return super()._answer(call, handler, behavior, data)


def server(
    migration_thread_pool: Any = None,
    handlers: Any = None,
    interceptors: Any = None,
    options: Any = None,
    maximum_concurrent_rpcs: int | None = None,
    compression: Any = None,
) -> api.Server:
    return _Server(migration_thread_pool, handlers, interceptors, options, maximum_concurrent_rpcs, compression)
