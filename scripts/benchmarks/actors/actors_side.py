"""Processes of the scenario `actors`: a node, and a client for each way to call actors.

    python -m benchmarks.actors.actors_side node|client|ray

They take commands as benchmarks.side does. The work is the same for all: an async method that adds a number.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from benchmarks import load, works
from benchmarks.contender import HOST
from benchmarks.side import Command, serve, usage
from orbit_lite import NodeId, OrbitClient, OrbitNode, actor
from orbit_lite.node.services.actors import peer
from orbit_lite.node.services.actors.peer import INVOKE
from orbit_lite.rpc import Channel
from orbit_proto.orbit import lite

HOME = NodeId("home")
KEYS = ("a", "b", "c", "d")


@actor("Counter")
class Counter:
    def __init__(self) -> None:
        self.count = 0

    async def add(self, number: int) -> int:
        self.count += number
        return self.count

    async def wait_and_add(self, number: int) -> int:
        await asyncio.sleep(0)
        return await self.add(number)


class Node:
    """A node; all actors live on the one that is called HOME."""

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "usage": usage}

    async def start(self, name: str, seed: int | None) -> int:
        seeds = {} if seed is None else {HOME: f"http://{HOST}:{seed}"}
        self.node = OrbitNode(node_id=NodeId(name), port=0, placement={"Counter": HOME}, seed_nodes=seeds)
        if name == HOME.key:
            self.node.register(Counter)
        await self.node.start()
        return self.node.port


class Client:
    """Calls in turn the actors KEYS, through the node at `port`."""

    def commands(self) -> dict[str, Command]:
        return {"connect": self.connect, "run": self.run, "close": self.close, "usage": usage}

    async def connect(self, port: int, follows: bool, method: str = "add", on_stream: bool = False) -> None:
        """Connect to a node.

        Args:
            follows: the client calls the actors' home directly once it knows it.
            on_stream: the client finds no `orbit.lite.Actors`, as at Orbit-RS, and so falls back to the stream.
        """
        peer.INVOKE = "/orbit.lite.Absent/Invoke" if on_stream else INVOKE
        self.owner: OrbitClient | Channel
        if follows:
            client = self.owner = OrbitClient(f"http://{HOST}:{port}")
            self.callers = [self.adder(client.actor("Counter", key), method) for key in KEYS]
        else:
            channel = self.owner = Channel(HOST, port)
            self.callers = [self.plain(lite.ActorsStub(channel), key, method) for key in KEYS]
        for caller in self.callers * 2:
            await caller()
            await asyncio.sleep(0.05)

    def adder(self, counter: Any, method: str) -> Callable[[], Awaitable[object]]:
        async def add() -> None:
            works.check(await counter.invoke(method, 1))

        return add

    def plain(self, stub: lite.ActorsStub, key: str, method: str) -> Callable[[], Awaitable[object]]:
        async def add() -> None:
            request = lite.InvokeRequest(type="Counter", key=key, method=method, arguments="[1]")
            works.check(int((await stub.invoke(request)).value))

        return add

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        return await load.closed_loop(self.callers, in_flight, seconds)

    async def close(self) -> None:
        await self.owner.__aexit__(None, None, None)


class RayCounter:
    """The same as Counter. Ray's actors are processes of their own."""

    def __init__(self) -> None:
        self.count = 0

    async def add(self, number: int) -> int:
        self.count += number
        return self.count

    async def wait_and_add(self, number: int) -> int:
        await asyncio.sleep(0)
        return await self.add(number)


class RayClient:
    """Calls one actor of Ray."""

    def commands(self) -> dict[str, Command]:
        return {"connect": self.connect, "choose": self.choose, "run": self.run, "close": self.close, "usage": usage}

    async def connect(self) -> None:
        self.ray = importlib.import_module("ray")
        self.ray.init(num_cpus=os.cpu_count(), include_dashboard=False, log_to_driver=False, logging_level="ERROR")
        self.counter = self.ray.remote(RayCounter).remote()

    async def choose(self, method: str) -> None:
        self.method = getattr(self.counter, method)

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        return await load.closed_loop([self.add], in_flight, seconds)

    async def add(self) -> None:
        works.check(await self.method.remote(1))

    async def close(self) -> None:
        self.ray.shutdown()


async def main() -> None:
    sides: dict[str, type[Node | Client | RayClient]] = {"node": Node, "client": Client, "ray": RayClient}
    await serve(sides[sys.argv[1]]().commands())
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
