"""The server and the clients of the scenario `failed-calls`, as one process; see `side`."""

from __future__ import annotations

import asyncio
import importlib
import json
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from random import Random
from typing import Any, NamedTuple

from grpclib.const import Cardinality, Handler

from benchmarks.network.failed_calls import BALANCED, GRPCIO, POOL, Fault
from benchmarks.side import serve
from orbit_lite import BalancedChannel, ConnectionPool, OrbitError, RetryConfig, Server, TransportConfig
from orbit_lite.rpc import Unavailable

HOST = "127.0.0.1"
PATH = "/bench.Faulty/Get"
#: The request that opens the connection. The server neither counts nor refuses it.
GREETING = b"hello"
IDEMPOTENT = RetryConfig(idempotent_methods=frozenset({PATH}))


class FaultyServer:
    """A server that goes through one fault, and counts the attempts that reach its handler."""

    def __init__(self, fault: Fault, seed: int) -> None:
        self.port: int | None = 0
        self.attempts = 0
        self._fault = fault
        self._random = Random(seed)
        self._refused = 0.0
        self._fault_is_due = asyncio.Event()

    def __mapping__(self) -> dict[str, Handler]:
        return {PATH: Handler(self._get, Cardinality.UNARY_UNARY, bytes, bytes)}

    async def start(self) -> None:
        self._server = Server([self])
        await self._server.start(HOST, self.port)
        self.port = self._server.port

    async def stop(self) -> None:
        self._server.close()
        await self._server.wait_closed()

    async def run_fault(self) -> None:
        fault = self._fault
        if fault.after:
            await self._fault_is_due.wait()
        if fault.down is not None:
            await self.stop()
            await asyncio.sleep(fault.down)
            await self.start()
        self._refused = fault.refused
        if fault.refused_for is not None:
            await asyncio.sleep(fault.refused_for)
            self._refused = 0.0

    async def _get(self, call: Any) -> None:
        if await call.recv_message() != GREETING:
            await self._handle_attempt()
        await call.send_message(b"")

    async def _handle_attempt(self) -> None:
        self.attempts += 1
        if self.attempts == self._fault.after:
            self._fault_is_due.set()
        if self._fault.holds_calls and self.attempts <= self._fault.after:
            await asyncio.Event().wait()  # until `stop` cancels the handler
        if self._random.random() < self._refused:
            raise Unavailable("the benchmark refuses this attempt")


class Client(NamedTuple):
    """A library's function that makes a call, and the error of a failed call."""

    call: Callable[[bytes], Awaitable[bytes]]
    error: type[Exception]

    async def fails(self, delay: float) -> bool:
        """Make a call after `delay` seconds, and return whether it has failed."""
        await asyncio.sleep(delay)
        try:
            await self.call(b"")
        except self.error:
            return True
        return False


async def open_pool(stack: AsyncExitStack, address: str) -> Client:
    pool = await stack.enter_async_context(ConnectionPool(retry=IDEMPOTENT))
    channel = pool.channel(address)
    return Client(lambda request: channel.unary_unary(PATH, request, bytes), OrbitError)


async def open_balanced(stack: AsyncExitStack, address: str) -> Client:
    channel = await stack.enter_async_context(BalancedChannel([address], retry=IDEMPOTENT))
    return Client(lambda request: channel.unary_unary(PATH, request, bytes), OrbitError)


async def open_grpcio(stack: AsyncExitStack, address: str) -> Client:
    grpc = importlib.import_module("grpc")  # PyPy measures our clients, and has no grpcio

    ours = TransportConfig()
    policy = {
        "maxAttempts": 1 + ours.retry_attempts,
        "initialBackoff": f"{ours.retry_backoff_initial}s",
        "backoffMultiplier": ours.retry_backoff_multiplier,
        "maxBackoff": "5s",
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    options = {
        "grpc.service_config": json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": policy}]}),
        # These are our pool's delays. grpcio's own first delay is a second, which outlasts all retries.
        "grpc.initial_reconnect_backoff_ms": 100,
        "grpc.max_reconnect_backoff_ms": 1000,
        "grpc.enable_http_proxy": 0,
    }
    channel = await stack.enter_async_context(grpc.aio.insecure_channel(address, list(options.items())))
    return Client(partial(channel.unary_unary(PATH), timeout=ours.request_timeout), grpc.RpcError)


OPENERS = {POOL: open_pool, BALANCED: open_balanced, GRPCIO: open_grpcio}


async def measure(client: str, seed: int, **fields: Any) -> dict[str, float]:
    """Return the number of calls, of failed calls, and of attempts for each call. `fields` describe a `Fault`."""
    fault = Fault(**fields)
    server = FaultyServer(fault, seed)
    await server.start()
    async with AsyncExitStack() as stack:
        stack.push_async_callback(server.stop)
        opened = await OPENERS[client](stack, f"{HOST}:{server.port}")
        await opened.call(GREETING)
        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            tasks.create_task(server.run_fault())
            calls = [tasks.create_task(opened.fails(index * fault.interval)) for index in range(fault.calls)]
    failed = sum(call.result() for call in calls)
    return {"calls": fault.calls, "failed": failed, "attempts": server.attempts / fault.calls}


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # hides the warnings about retries
    asyncio.run(serve({"measure": measure}))
