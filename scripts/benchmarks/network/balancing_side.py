"""The servers or the client of the scenario `balancing`, as a process; see `side`."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from typing import Any

from grpclib.const import Cardinality, Handler

from benchmarks import load
from benchmarks.side import serve
from orbit_lite import BalancedChannel, OrbitError, RetryConfig, Server

PATH = "/bench.Waiting/Get"


class Waiting:
    def __init__(self, delay: float) -> None:
        self.delay = delay

    async def get(self, call: Any) -> None:
        await asyncio.sleep(self.delay)
        await call.send_message(b"")

    def __mapping__(self) -> dict[str, Handler]:
        return {PATH: Handler(self.get, Cardinality.UNARY_UNARY, bytes, bytes)}


async def start(delay: float) -> dict[str, object]:
    server = Server([Waiting(delay)])
    await server.start("127.0.0.1", 0)
    return {"url": server.addresses[0], "pid": os.getpid()}


async def run(
    urls: list[str],
    in_flight: int,
    seconds: float,
    *,
    policy: str | None = None,
    hedging_delay: float | None = None,
    kill: int | None = None,
) -> dict[str, float]:
    """Measure a new channel, which knows nothing of its endpoints yet. kill: the process that gets SIGKILL halfway."""
    lost = 0

    async def call() -> None:
        nonlocal lost
        try:
            await channel.unary_unary(PATH, b"", bytes)
        except OrbitError:
            lost += 1

    retry = RetryConfig(idempotent_methods=frozenset({PATH}), hedging_delay=hedging_delay)
    async with BalancedChannel(urls, policy=policy, retry=retry) as channel:
        if kill is not None:
            asyncio.get_running_loop().call_later(seconds / 2, os.kill, kill, signal.SIGKILL)  # type: ignore[attr-defined, unused-ignore]
        found = await load.closed_loop([call], in_flight, seconds)
        return {**found, "lost": lost, "failed_attempts": channel.pool.stats.total_errors}


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # hides the warnings about the killed endpoint
    asyncio.run(serve({"start": start, "run": run}))
