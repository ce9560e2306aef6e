"""Serves methods for attacks on memory, in a process of its own: prints the port, ends when its input ends."""

from __future__ import annotations

import asyncio
import sys

from orbit_lite.rpc import Server
from tests.faults.scene import Target


async def main() -> None:
    """Serve until standard input ends."""
    async with Server([Target()]) as server:
        await server.start("127.0.0.1", 0)
        print(server.port, flush=True)
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)


asyncio.run(main())
