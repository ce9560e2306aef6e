"""A service for blocking clients, whose server has its event loop in another thread."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import betterproto
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import NotFound, Server, ServerConfig, current_call
from tests.helpers.loopback import listening

PATIENCE = 20.0  # seconds that a test waits for what must happen; never reached


class EchoStub(betterproto.ServiceStub):
    """As betterproto generates it."""

    async def say(
        self, request: StringValue, *, timeout: float | None = None, deadline: Any = None, metadata: Any = None
    ) -> StringValue:
        return await self._unary_unary(
            "/test.Echo/Say", request, StringValue, timeout=timeout, deadline=deadline, metadata=metadata
        )

    async def count(
        self, request: StringValue, *, timeout: float | None = None, deadline: Any = None, metadata: Any = None
    ) -> AsyncIterator[StringValue]:
        async for reply in self._unary_stream(
            "/test.Echo/Count", request, StringValue, timeout=timeout, deadline=deadline, metadata=metadata
        ):
            yield reply

    async def join(
        self, requests: Any, *, timeout: float | None = None, deadline: Any = None, metadata: Any = None
    ) -> StringValue:
        return await self._stream_unary(
            "/test.Echo/Join", requests, StringValue, StringValue, timeout=timeout, deadline=deadline, metadata=metadata
        )

    async def chat(
        self, requests: Any, *, timeout: float | None = None, deadline: Any = None, metadata: Any = None
    ) -> AsyncIterator[StringValue]:
        async for reply in self._stream_stream(
            "/test.Echo/Chat", requests, StringValue, StringValue, timeout=timeout, deadline=deadline, metadata=metadata
        ):
            yield reply


class Echo:
    """Records what its callers do. It never answers the request "wait", and answers "fail" with NOT_FOUND."""

    def __init__(self) -> None:
        self.waiting = threading.Event()
        self.cancelled = threading.Event()
        self.sent = 0
        self.received = 0

    def __mapping__(self) -> dict[str, Handler]:
        return {
            "/test.Echo/Say": Handler(self.say, Cardinality.UNARY_UNARY, StringValue, StringValue),
            "/test.Echo/Count": Handler(self.count, Cardinality.UNARY_STREAM, StringValue, StringValue),
            "/test.Echo/Join": Handler(self.join, Cardinality.STREAM_UNARY, StringValue, StringValue),
            "/test.Echo/Chat": Handler(self.chat, Cardinality.STREAM_STREAM, StringValue, StringValue),
        }

    async def _look_at(self, text: str) -> None:
        if text == "fail":
            raise NotFound("nothing there")
        if text == "wait":
            self.waiting.set()
            try:
                await asyncio.Event().wait()
            finally:
                self.cancelled.set()

    async def say(self, call: Any) -> None:
        text = (await call.recv_message()).value
        await self._look_at(text)
        context = current_call()
        assert context is not None
        said = context.metadata.get("said", "")
        await call.send_message(StringValue(text + str(said)))

    async def count(self, call: Any) -> None:
        """Sends 0, 1, … up to the number asked for; "all": until it is cancelled; "1 fail": then fails."""
        limit, _, then = (await call.recv_message()).value.partition(" ")
        try:
            while limit == "all" or self.sent < int(limit):
                await call.send_message(StringValue(str(self.sent) + "." * (1000 if limit == "all" else 0)))
                self.sent += 1
            await self._look_at(then)
        except asyncio.CancelledError:
            self.cancelled.set()
            raise

    async def join(self, call: Any) -> None:
        words = []
        async for request in call:
            self.received += 1
            await self._look_at(request.value)
            words.append(request.value)
        await call.send_message(StringValue(" ".join(words)))

    async def chat(self, call: Any) -> None:
        try:
            async for request in call:
                await self._look_at(request.value)
                await call.send_message(StringValue(request.value.upper()))
        except asyncio.CancelledError:
            self.cancelled.set()
            raise


@pytest.fixture
def echo() -> Echo:
    return Echo()


@pytest.fixture
def port(echo: Echo) -> Iterator[int]:
    """The port of a server that runs in its own thread."""
    started = threading.Event()
    ports: list[int] = []
    stops: list[Callable[[], object]] = []

    async def main() -> None:
        async with listening(Server([echo], config=ServerConfig(cancel_grace=1.0))) as server:
            assert server.port is not None
            loop, stop = asyncio.get_running_loop(), asyncio.Event()
            ports.append(server.port)
            stops.append(lambda: loop.call_soon_threadsafe(stop.set))
            started.set()
            await stop.wait()

    thread = threading.Thread(target=lambda: asyncio.run(main()))
    thread.start()
    assert started.wait(PATIENCE)
    yield ports[0]
    stops[0]()
    thread.join(PATIENCE)
    assert not thread.is_alive()


def words(*texts: str) -> Iterator[StringValue]:
    return (StringValue(text) for text in texts)
