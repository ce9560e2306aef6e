"""Restate's side of benchmarks/actors/workflows.py: a client that starts the server, and a process for the handler.

Two settings favour it over its defaults: one partition, and Granian in place of Hypercorn. It listens only on loopback,
and its telemetry is off. At its start it still asks GitHub for its latest release.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import aiohttp
import restate

from benchmarks import load, works
from benchmarks.actors import STEPS
from benchmarks.relays import HOST
from benchmarks.served import PATIENCE
from benchmarks.side import serve
from orbit_lite.testing.ports import reserve

job = restate.Workflow("Job")


async def add_one(value: int) -> int:
    return value + 1


async def count(context: restate.WorkflowContext) -> int:
    value = 0
    for number in range(STEPS):
        value = await context.run_typed(f"add {number}", add_one, value=value)
    return value


job.main()(count)
application = restate.app([job])


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()

    def _spawn(self, folder: Path, *command: str) -> None:
        """Start a program, which ends with its children when this side does.

        It stays in our session: Linux may give each session an equal share of the CPU.
        """
        process = subprocess.Popen(
            command, cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, process_group=0
        )
        self._stack.callback(process.wait)
        self._stack.callback(os.killpg, process.pid, signal.SIGKILL)  # type: ignore[attr-defined, unused-ignore]

    async def start(self, server: str) -> None:
        stack = self._stack
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-restate-")))
        own, admin, self._ingress, handler = (stack.enter_context(reserve()).port for _ in range(4))
        settings = {
            "disable-telemetry": "true",
            "listen-mode": '"tcp"',
            "bind-ip": f'"{HOST}"',
            "advertised-host": f'"{HOST}"',
            "bind-port": own,
            "admin.bind-port": admin,
            "ingress.bind-port": self._ingress,
            "default-num-partitions": 1,
            "log-filter": '"error"',
        }
        (folder / "settings.toml").write_text("".join(f"{name} = {value}\n" for name, value in settings.items()))
        self._spawn(folder, server, "--config-file", "settings.toml")
        application = "benchmarks.actors.restate_side:application"
        flags = f"--interface asginl --http 2 --no-ws --host {HOST} --port {handler} {application}"
        self._spawn(folder, sys.executable, "-m", "granian", *flags.split())
        self._http = await stack.enter_async_context(aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)))
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(aiohttp.ClientError):
                    await self._post(admin, "deployments", json={"uri": f"http://{HOST}:{handler}"})
                    return await self._once()
                await asyncio.sleep(0.2)

    async def _post(self, port: int, path: str, **options: Any) -> Any:
        async with self._http.post(f"http://{HOST}:{port}/{path}", raise_for_status=True, **options) as answer:
            return await answer.json()

    async def _once(self) -> None:
        result = await self._post(self._ingress, f"Job/{next(self._keys)}/count", skip_auto_headers=["content-type"])
        works.check(result == STEPS)

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        return await load.closed_loop([self._once], in_flight, seconds)


async def main() -> None:
    async with AsyncExitStack() as stack:
        side = Side(stack)
        await serve({"start": side.start, "run": side.run})


if __name__ == "__main__":
    asyncio.run(main())
