"""The channel for asyncio, and its methods."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, Self

from orbit_lite.grpcio._credentials import ChannelCredentials
from orbit_lite.grpcio._interfaces import _of_shape
from orbit_lite.grpcio._link import READY, SHUTDOWN, Link, Links, Settings, settings_of
from orbit_lite.grpcio._rpc import Rpc
from orbit_lite.grpcio._stubs import ManyRequests, OneRequest, Stub, maker
from orbit_lite.grpcio.aio import _interfaces as api
from orbit_lite.grpcio.aio._call import CALLS
from orbit_lite.grpcio.aio._intercept import INTERCEPTED
from orbit_lite.grpcio.aio._interfaces import RequestType, ResponseType
from orbit_lite.grpcio.aio._metadata import Metadata
from orbit_lite.rpc.method import Cardinality

#: The attributes of a channel with its interceptors. Google Cloud's clients append to them.
_LISTS = {shape: f"_{shape.name.lower()}_interceptors" for shape in Cardinality}


class UnaryUnaryMultiCallable(OneRequest, api.UnaryUnaryMultiCallable[RequestType, ResponseType]):
    shape = Cardinality.UNARY_UNARY


class UnaryStreamMultiCallable(OneRequest, api.UnaryStreamMultiCallable[RequestType, ResponseType]):
    shape = Cardinality.UNARY_STREAM


class StreamUnaryMultiCallable(ManyRequests, api.StreamUnaryMultiCallable[RequestType, ResponseType]):
    shape = Cardinality.STREAM_UNARY


class StreamStreamMultiCallable(ManyRequests, api.StreamStreamMultiCallable[RequestType, ResponseType]):
    shape = Cardinality.STREAM_STREAM


class Channel(api.Channel):
    unary_unary = maker(UnaryUnaryMultiCallable)
    unary_stream = maker(UnaryStreamMultiCallable)
    stream_unary = maker(StreamUnaryMultiCallable)
    stream_stream = maker(StreamStreamMultiCallable)

    def __init__(self, settings: Settings, interceptors: Any) -> None:
        self._links, given = Links(settings), list(interceptors or ())
        self._intercepting: set[asyncio.Task[Any]] = set()
        for one in given:
            if not isinstance(one, api.ClientInterceptor):
                raise ValueError(f"{one!r} must derive from aio.UnaryUnaryClientInterceptor or one of its siblings")
        for shape, name in _LISTS.items():
            kind = _of_shape(api, shape, "ClientInterceptor")
            setattr(self, name, [one for one in given if isinstance(one, kind)])

    def _link(self) -> Link:
        if self._links.is_closed:
            raise api.UsageError("Channel is closed.")
        return self._links.on(asyncio.get_event_loop())

    def _call(self, stub: Stub, request: Any, options: tuple[Any, ...], _blocks: bool) -> Any:
        timeout, metadata, credentials, wait_for_ready, compression = options
        link, shape = self._link(), stub.shape
        if credentials is not None and not link.settings.credentials.is_secure:
            raise api.UsageError("Call credentials are only valid on secure channels")
        if not (interceptors := getattr(self, _LISTS[shape])):
            return CALLS[shape](Rpc(stub, link, options), request)
        begin = partial(self._begin, stub, link, compression)
        for interceptor in reversed(interceptors):
            intercept = getattr(interceptor, f"intercept_{shape.name.lower()}")
            begin = partial(INTERCEPTED[shape], intercept, begin, loop=link.loop)
        metadata = Metadata.from_tuple(metadata)
        call = begin(api.ClientCallDetails(stub._method, timeout, metadata, credentials, wait_for_ready), request)
        self._intercepting.add(call._task)
        call._task.add_done_callback(self._intercepting.discard)
        return call

    def _begin(self, stub: Stub, link: Link, compression: Any, details: Any, request: Any) -> Any:
        stub = type(stub)(self, details.method, stub._request_serializer, stub._response_deserializer)
        options = details.timeout, details.metadata, details.credentials, details.wait_for_ready, compression
        return CALLS[stub.shape](Rpc(stub, link, options), request)

    def get_state(self, try_to_connect: bool = False) -> Any:
        if self._links.is_closed:
            return SHUTDOWN
        link = self._link()
        if try_to_connect:
            link.loop.call_soon(link.connect)
        return link.state

    async def wait_for_state_change(self, last_observed_state: Any) -> None:
        link = self._link()
        while link.state is last_observed_state:
            await link.state_changed.wait()

    async def channel_ready(self) -> None:
        while (state := self.get_state(try_to_connect=True)) is not READY:
            await self.wait_for_state_change(state)

    async def close(self, grace: float | None = None) -> None:
        if grace is not None and grace < 0:
            raise ValueError(f"grace must not be negative: {grace}")
        links, link = self._links, self._links.on(asyncio.get_running_loop())
        links.is_closed = True
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(grace):
                    while grace and (link.calls or self._intercepting):
                        await (next(iter(link.calls)).until() if link.calls else asyncio.wait(self._intercepting))
        finally:
            for running in (*self._intercepting, *link.calls):
                running.cancel()
            links.shut()
        await asyncio.wait([link.shut()])

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        await self.close()


def insecure_channel(target: str, options: Any = None, compression: Any = None, interceptors: Any = None) -> Channel:
    return Channel(settings_of(target, ChannelCredentials(), options, compression), interceptors)


def secure_channel(
    target: str, credentials: Any, options: Any = None, compression: Any = None, interceptors: Any = None
) -> Channel:
    return Channel(settings_of(target, credentials, options, compression), interceptors)
