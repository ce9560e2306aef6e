"""Nodes without disks on PostgreSQL alone, beside the same nodes with their directory on etcd. Needs Linux.

Both clusters run during the whole scenario, each with a schema of its own on one server, and take turns under load.

In a replacement, each old node gets SIGTERM once a new node is ready, while 24 actors are called. A query is one round
trip.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import re
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.cluster.failover import Caller
from benchmarks.load import closed_loop
from benchmarks.processes import SideFailed, environment
from benchmarks.results import Results, Spread
from benchmarks.run import OURS, Run, Step
from benchmarks.served import PATIENCE
from orbit_lite import Channel, OrbitClient
from orbit_lite.cli.demo.cluster import NodeProcess
from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.ports import reserve
from orbit_lite.testing.postgres import LocalPostgres, find_postgres
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus, HealthStub

SCENARIO = "containers"
ON_ETCD = "with etcd"
CALLS = "durable calls/s, 64 in flight"
KILL = "longest wait after kill -9 of a node, s"
DEPLOY = "longest wait while all nodes are replaced, s"
IDLE = "queries/s of an idle node"

NODES = 3
IN_FLIGHT = 64
#: Actors that are called during a fault, and seconds between the calls to each.
WATCHED_ACTORS = 24
PAUSE = 0.05
#: Seconds for which the idle node's queries are counted. They cover the work that nodes do every 10 s.
IDLE_SECONDS = 20.0


def containers(run: Run) -> Iterator[Step]:
    if sys.platform != "linux" or run.etcd is None or find_postgres() is None or find_spec("pg8000") is None:
        run.results.note(SCENARIO, OURS, "needs Linux, pg8000, and the programs etcd and postgres")
        return
    yield f"{SCENARIO}: calls, kills and deploys", lambda: asyncio.run(compare(run))  # type: ignore[unreachable, unused-ignore]
    yield f"{SCENARIO}: {IDLE}", lambda: asyncio.run(count_idle_queries(run))


class Fleet:
    """Nodes that each get a new name and another address, as containers do. The client knows all addresses."""

    def __init__(self, folder: Path, ports: list[int], state: str, directory: str) -> None:
        self.nodes: list[NodeProcess] = []
        self.client = OrbitClient([f"http://127.0.0.1:{port}" for port in ports])
        self._folder = folder
        self._ports = itertools.cycle(ports)
        self._numbers = itertools.count()
        self._settings = {"ORBIT_STATE": state, "ORBIT_DIRECTORY": directory, "PYTHONPATH": environment()["PYTHONPATH"]}

    async def add(self) -> None:
        """Start a node, and return when it is ready. Raises SideFailed."""
        options = "--actors", "benchmarks.cluster.failover_side", "--grpc-port", str(next(self._ports))
        node = NodeProcess(f"n{next(self._numbers)}", self._folder, *options, settings=self._settings)
        self.nodes.append(node)
        await node.start()
        deadline = time.monotonic() + PATIENCE
        while not await _is_ready(node):
            if time.monotonic() > deadline:
                raise SideFailed(f"{SCENARIO}: {node.ending}")
            await asyncio.sleep(0.05)

    async def kill_oldest(self) -> None:
        await self.nodes.pop(0).kill()

    async def replace_all(self) -> None:
        """Deploy as a platform does: an old node gets SIGTERM once a new node is ready."""
        for _ in range(NODES):
            await self.add()
            old = self.nodes.pop(0)
            os.kill(old.pid, signal.SIGTERM)
            await old.wait()


async def _is_ready(node: NodeProcess) -> bool:
    async with Channel.from_url(node.url) as channel:
        reply = await HealthStub(channel).check(HealthCheckRequest(), timeout=PATIENCE)
    return reply.status == HealthCheckResponseServingStatus.SERVING


@contextlib.asynccontextmanager
async def running(state: str, directory: str, count: int = NODES) -> AsyncIterator[Fleet]:
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-containers-")))
        ports = [stack.enter_context(reserve()).port for _ in range(count + 1)]
        fleet = Fleet(folder, ports, state, directory)
        try:
            await asyncio.gather(*(fleet.add() for _ in range(count)))
            async with fleet.client:
                yield fleet
        finally:
            for node in fleet.nodes:
                await node.kill()


async def compare(run: Run) -> None:
    async with contextlib.AsyncExitStack() as stack:
        database = stack.enter_context(LocalPostgres())
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-etcd-")))
        etcd = await stack.enter_async_context(LocalEtcd(folder, program=str(run.etcd), election_timeout=1))
        alone = f"{database.url}?schema=alone"
        fleets = {
            OURS: await stack.enter_async_context(running(alone, alone)),
            ON_ETCD: await stack.enter_async_context(running(f"{database.url}?schema=beside_etcd", etcd.url)),
        }
        turns = [name for repeat in range(run.repeats) for name in sorted(fleets, reverse=repeat % 2 == 1)]
        calls = {name: _calls(fleet) for name, fleet in fleets.items()}
        for name in fleets:
            await closed_loop(calls[name], IN_FLIGHT, run.seconds)  # activates the actors
        for name in turns:
            figures = await closed_loop(calls[name], IN_FLIGHT, run.seconds)
            run.results.add(SCENARIO, CALLS, name, {"figure": figures["calls_per_s"]})
        for name in turns:
            fleet = fleets[name]
            run.results.add(SCENARIO, KILL, name, await _watch(fleet, fleet.kill_oldest))
            await fleet.add()
        for name in turns:
            fleet = fleets[name]
            run.results.add(SCENARIO, DEPLOY, name, await _watch(fleet, fleet.replace_all))


def _calls(fleet: Fleet) -> list[Callable[[], Awaitable[object]]]:
    return [partial(fleet.client.actor("Counter", key).invoke, "count") for key in range(IN_FLIGHT)]


async def _watch(fleet: Fleet, event: Callable[[], Awaitable[None]]) -> dict[str, float]:
    """Call new actors before, during and after an event. Return the longest wait, and the calls that failed."""
    callers = [Caller(fleet.client) for _ in range(WATCHED_ACTORS)]
    is_over = False

    async def keep_calling(caller: Caller) -> None:
        while not is_over:
            await caller.call()
            await asyncio.sleep(PAUSE)

    async with asyncio.TaskGroup() as tasks:
        for caller in callers:
            tasks.create_task(keep_calling(caller))
        await asyncio.sleep(random.uniform(1.0, 2.0))  # so that the event meets each phase of the renewals
        await event()
        await asyncio.sleep(1.0)
        is_over = True
    return {"figure": max(caller.longest for caller in callers), "failed": sum(caller.failed for caller in callers)}


def failed_in_deploys(results: Results) -> Spread | None:
    """Return the sum over all repeats, since a median would hide a loss."""
    failed = results.get(SCENARIO, DEPLOY, OURS, "failed")
    return Spread.of([sum(failed)]) if failed else None


async def count_idle_queries(run: Run) -> None:
    """Count in the server's log. A query is one round trip: a statement that makes its settings, and then its own."""
    seconds = 1.0 if run.quick else IDLE_SECONDS
    with LocalPostgres(log_statement="all") as database:
        async with running(database.url, database.url, count=1):
            log = database.folder / "log"
            start = log.stat().st_size
            await asyncio.sleep(seconds)
            text = log.read_bytes()[start:]
    statements = len(re.findall(rb"LOG:  (?:execute|statement)", text))
    queries = text.count(b"set_config('synchronous_commit'")
    run.results.add(SCENARIO, IDLE, OURS, {"figure": queries / seconds, "statements": statements / seconds})
