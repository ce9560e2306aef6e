"""The client of one case of benchmarks/actors/tasks.py. It starts that case's worker and database."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import works
from benchmarks.actors import tasks
from benchmarks.actors.tasks_work import EFFECTS, LINE_BYTES, celery_task, procrastinate_task, work
from benchmarks.processes import SideFailed
from benchmarks.relays import HOST
from benchmarks.side import serve
from orbit_lite import ActorContext, Job, Jobs, OrbitClient, Queue, actor, workflow
from orbit_lite.testing.ports import reserve
from orbit_lite.testing.postgres import LocalPostgres

#: Enqueues the task of a number, with a text.
Enqueue = Callable[[int, str], Awaitable[object]]

_WORKER = sys.executable, "-m", "benchmarks.actors.tasks_work"
#: Seconds for a server to start, or for a burst to end.
_PATIENCE = 120.0
#: Seconds in which the last tasks save their ends.
_SETTLING = 0.5


@actor("Task")
class Task:
    context: ActorContext

    @workflow(queue=Queue("tasks", concurrency=tasks.CONCURRENCY))
    async def run(self, number: int, text: str) -> int:
        return await self.context.step("work", work, number, text)


jobs = Jobs("bench")
unqueued_job = jobs.job(name="unqueued")(work)
queued_job = jobs.job(queue=Queue("tasks", concurrency=tasks.CONCURRENCY))(work)

#: The module for the start of a node: its beginning, and each of its jobs.
_GROUP = "from orbit_lite import Jobs, Queue\njobs = Jobs('many')\n"
_JOB = """
@jobs.job(queue=Queue("queue {queue}"), retries=3)
def job_{number}(ids: list[int], *, lang: str = "en") -> int: ...
"""


def cpu_of_family(pid: int) -> float:
    """Return the CPU seconds of a process and all its descendants, also of those that have ended."""
    with suppress(OSError):  # it has just ended, and counts for its parent
        ticks = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]
        lists = [file.read_bytes() for file in Path(f"/proc/{pid}/task").glob("*/children")]
        return sum(map(int, ticks)) / 100 + sum(cpu_of_family(int(child)) for child in b" ".join(lists).split())
    return 0.0


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tasks-")))
        self._effects, self._log = self._folder / EFFECTS, self._folder / "log"
        self._effects.touch()
        self._servers: list[subprocess.Popen[Any]] = []
        self._enqueued = 0

    def free_port(self) -> int:
        return self.stack.enter_context(closing(reserve())).port

    async def spawn(self, *command: str, ready: bytes = b"") -> None:
        """Start a server, and wait until it prints `ready`."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("ORBIT_", "XDG_"))}
        variables |= {"HOME": str(self._folder), "C_FORCE_ROOT": "1"}
        with self._log.open("ab") as log:
            start = partial(subprocess.Popen, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
            server = self.stack.enter_context(start(command, cwd=self._folder, env=variables))
        self.stack.callback(os.killpg, server.pid, signal.SIGKILL)  # type: ignore[attr-defined, unused-ignore]
        self._servers.append(server)
        await self._until(lambda: ready in self._log.read_bytes())

    async def _until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + _PATIENCE
        while not is_done():
            if time.monotonic() > deadline or any(server.poll() is not None for server in self._servers):
                raise SideFailed(f"a server has ended, or is late: {self._log.read_text('utf-8')[-1000:]}")
            await asyncio.sleep(0.02)

    async def start(self, case: str) -> None:
        self._enqueue = await SYSTEMS[case](self)

    async def time_start(self, job_count: int) -> dict[str, float]:
        """Start another node with so many jobs, and return the time until it serves."""
        async with AsyncExitStack() as stack:
            side = Side(stack)
            source = _GROUP + "".join(_JOB.format(number=number, queue=number % 10) for number in range(job_count))
            (side._folder / "many.py").write_text(source, encoding="utf-8")
            began = time.perf_counter()
            await start_node(side, module="many" if job_count else "")
            return {"start_ms": (time.perf_counter() - began) * 1e3}

    async def burst(self, count: int) -> dict[str, float]:
        """Run so many tasks, and check that each has run once."""
        numbers = iter(range(self._enqueued, self._enqueued + count))
        self._enqueued += count

        async def enqueue_some() -> None:
            for number in numbers:
                await self._enqueue(number, "x" * 100)

        cpu_before, began = cpu_of_family(os.getpid()), time.perf_counter()
        await asyncio.gather(*(enqueue_some() for _ in range(tasks.CONCURRENCY)))
        await self._until(lambda: self._effects.stat().st_size >= self._enqueued * LINE_BYTES)
        seconds = time.perf_counter() - began
        await asyncio.sleep(_SETTLING)
        cpu = cpu_of_family(os.getpid()) - cpu_before
        works.check(sorted(map(int, self._effects.read_bytes().split())) == list(range(self._enqueued)))
        return {"calls_per_s": count / seconds, "cpu_ms": cpu / count * 1e3}


async def start_node(side: Side, *, on_postgres: bool = False, module: str = "benchmarks.actors.tasks_side") -> str:
    """Start a node with the actors of a module, if any, and return its URL."""
    port = side.free_port()
    flags = f"--no-config --insecure --json --bind {HOST} --grpc-port {port} --http-port off"
    if module:
        flags += f" --actors {module}"
    if on_postgres:
        url = side.stack.enter_context(LocalPostgres()).url
        flags += f" --state {url} --directory {url}"
    else:
        flags += " --data-dir node"
    await side.spawn(sys.executable, "-m", "orbit_lite", "serve", *flags.split(), ready=b'"event": "ready"')
    return f"http://{HOST}:{port}"


async def start_runs(side: Side, *, on_postgres: bool) -> Enqueue:
    client = await side.stack.enter_async_context(OrbitClient(await start_node(side, on_postgres=on_postgres)))
    return lambda number, text: client.launch(client.actor(Task, number).run, number, text)


async def start_jobs(side: Side, *, job: Job[..., int]) -> Enqueue:
    os.environ.pop("ORBIT_CLUSTER_FILE", None)
    os.environ["ORBIT_ENDPOINT"] = await start_node(side)
    return job.launch


async def start_celery(side: Side) -> Enqueue:
    port = side.free_port()
    flags = f"--bind {HOST} --port {port} --appendonly yes --appendfsync always"
    await side.spawn("redis-server", *flags.split(), "--save", "", ready=b"Ready to accept")
    url = f"redis://{HOST}:{port}/0"
    await side.spawn(*_WORKER, "celery", url)
    task = celery_task(url)
    threads = side.stack.enter_context(ThreadPoolExecutor(tasks.CONCURRENCY))
    return lambda number, text: asyncio.wrap_future(threads.submit(lambda: task.delay(number, text).id))


async def start_procrastinate(side: Side) -> Enqueue:
    url = side.stack.enter_context(LocalPostgres()).url
    task = procrastinate_task(url)
    await side.stack.enter_async_context(task.blueprint.open_async())
    await task.blueprint.schema_manager.apply_schema_async()
    await side.spawn(*_WORKER, "procrastinate", url)
    return lambda number, text: task.defer_async(number=number, text=text)


SYSTEMS: dict[str, Callable[[Side], Awaitable[Enqueue]]] = {
    tasks.ONE_NODE: partial(start_runs, on_postgres=False),
    tasks.ON_POSTGRES: partial(start_runs, on_postgres=True),
    tasks.JOB: partial(start_jobs, job=queued_job),
    tasks.UNQUEUED_JOB: partial(start_jobs, job=unqueued_job),
    tasks.CELERY: start_celery,
    tasks.PROCRASTINATE: start_procrastinate,
}


async def main() -> None:
    async with AsyncExitStack() as stack:
        side = Side(stack)
        await serve({"start": side.start, "burst": side.burst, "time_start": side.time_start})


if __name__ == "__main__":
    asyncio.run(main())
