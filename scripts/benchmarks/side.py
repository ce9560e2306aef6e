"""One side of a contender as a process: reads commands as JSON lines on stdin, and answers each with a line on stdout.

    python -m benchmarks.side orbit-lite server

Its CPU time is `time.process_time()`, which includes all threads. It ends when stdin ends.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import json
import os
import resource
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

from benchmarks import load
from benchmarks.contender import BenchClient, BenchServer

#: The module and the two classes of each contender.
CONTENDERS = {
    "orbit-lite": ("benchmarks.network.orbit_side", "OrbitServer", "OrbitClient"),
    "grpclib": ("benchmarks.network.grpclib_side", "GrpclibServer", "GrpclibClient"),
    "grpc.aio": ("benchmarks.network.grpcio_side", "AioServer", "AioClient"),
    "grpcio": ("benchmarks.network.grpcio_side", "SyncServer", "SyncClient"),
    "orbit-lite table": ("benchmarks.network.table_side", "OrbitServer", "OrbitClient"),
    "grpc.aio table": ("benchmarks.network.table_side", "AioServer", "AioClient"),
    "orbit-lite ladder": ("benchmarks.network.ladder_side", "OrbitServer", "OrbitClient"),
    "grpc.aio ladder": ("benchmarks.network.ladder_side", "AioServer", "AioClient"),
    "orbit-lite streams": ("benchmarks.network.streams_side", "OrbitServer", "OrbitClient"),
    "grpc.aio streams": ("benchmarks.network.streams_side", "AioServer", "AioClient"),
    "orbit-lite threaded streams": ("benchmarks.network.streams_side", "ThreadedOrbitServer", "ThreadedOrbitClient"),
    "grpcio threaded streams": ("benchmarks.network.streams_side", "SyncServer", "SyncClient"),
    "orbit-lite large": ("benchmarks.network.large_side", "OrbitServer", "OrbitClient"),
    "grpc.aio large": ("benchmarks.network.large_side", "AioServer", "AioClient"),
    "orbit-lite threaded large": ("benchmarks.network.large_side", "ThreadedOrbitServer", "ThreadedOrbitClient"),
    "grpcio threaded large": ("benchmarks.network.large_side", "SyncServer", "SyncClient"),
    "in_thread": ("benchmarks.network.threads_side", "ThreadServer", "SyncClient"),
    "put": ("benchmarks.cluster.raft_side", "", "PutClient"),
    "asyncio echo": ("benchmarks.network.echo_side", "EchoServer", "EchoClient"),
}
Command = Callable[..., Awaitable[Any]]


def resident(pid: int | str = "self") -> int:
    """Return the resident bytes of a process; if there is no /proc, the most that this one ever had."""
    try:
        with open(f"/proc/{pid}/statm", "rb") as file:
            return int(file.read().split()[1]) * resource.getpagesize()  # type: ignore[attr-defined, no-any-return, unused-ignore]
    except OSError:
        if pid != "self":
            raise
        unit = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit  # type: ignore[attr-defined, no-any-return, unused-ignore]


async def usage(collect: bool = False) -> dict[str, float]:
    if collect:
        gc.collect()
        gc.collect()
    return {"cpu": time.process_time(), "rss": resident()}


async def sockets() -> int | None:
    """Return the number of this process's open sockets; None if there is no /proc."""
    try:
        descriptors = list(os.scandir("/proc/self/fd"))
    except OSError:
        return None
    count = 0
    for descriptor in descriptors:
        try:
            count += os.readlink(descriptor.path).startswith("socket:")
        except OSError:  # the one that listed the others
            continue
    return count


class ServerSide:
    def __init__(self, server: BenchServer) -> None:
        self.server = server

    def commands(self) -> dict[str, Command]:
        return {"start": self.server.start, "usage": usage, "sockets": sockets}


class ClientSide:
    """One set of connections at a time."""

    def __init__(self, make: Callable[[], BenchClient]) -> None:
        self.make = make
        self.client = make()

    def commands(self) -> dict[str, Command]:
        return {
            "connect": self.connect,
            "dial": self.dial,
            "run": self.run,
            "pace": self.pace,
            "chat": self.chat,
            "close": self.close,
            "usage": usage,
        }

    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        """Connect, and make a call on every connection, so that none is still unused."""
        await self.client.connect(port, connections, pool)
        await self.client.once()

    async def run(self, work: str, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        return await self.client.run(work, in_flight, seconds, size)

    async def pace(self, rate: float, seconds: float) -> dict[str, float]:
        """Make `rate` tiny calls a second on the first connection."""
        return await load.open_loop(self.client.callers("tiny", 0)[0], rate, seconds)

    async def dial(self, port: int, in_flight: int, seconds: float, resume: bool) -> dict[str, float]:
        """Connect, make one call and disconnect, again and again."""

        async def once() -> None:
            client = self.make()
            client.resumes = resume
            await client.connect(port, 1, None)
            await client.once()
            await client.close()

        return await load.closed_loop([once], in_flight, seconds)

    async def chat(self, seconds: float) -> dict[str, float]:
        return await self.client.chat(seconds)

    async def close(self) -> None:
        await self.client.close()
        self.client = self.make()


async def serve(commands: dict[str, Command]) -> None:
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        request = json.loads(line)
        result = await commands[request.pop("do")](**request)
        print(json.dumps(result), flush=True)


async def main() -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)  # type: ignore[attr-defined, unused-ignore]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # type: ignore[attr-defined, unused-ignore]
    contender, role = sys.argv[1:]
    module, server, client = CONTENDERS[contender]
    found = importlib.import_module(module)
    side = ServerSide(getattr(found, server)()) if role == "server" else ClientSide(getattr(found, client))
    await serve(side.commands())
    sys.stdout.flush()
    os._exit(0)  # nothing to save, and a thousand connections to abandon


if __name__ == "__main__":
    asyncio.run(main())
