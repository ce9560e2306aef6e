"""What a backlog costs three nodes, besides time. Needs Linux, and PostgreSQL for two of the three stores.

A hundred launchers start orders of three steps, two of which call one of four actors. One node is killed and restarted
once a third of the orders is launched. A client reads the four actors until all orders are shipped.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import NamedTuple

from benchmarks.cluster.backlog_side import Order, Stock
from benchmarks.processes import SideFailed, cpu_of
from benchmarks.run import OURS, Run, Step
from benchmarks.served import NODES, Served, serving
from orbit_lite import OrbitClient, OrbitError
from orbit_lite.testing.postgres import LocalPostgres, find_postgres

SCENARIO = "backlog"
RAFT = "Raft"
STATE_IN_POSTGRES = "Raft and PostgreSQL"
ONLY_POSTGRES = "PostgreSQL alone"
STORES = (RAFT, STATE_IN_POSTGRES, ONLY_POSTGRES)

LAUNCHERS = 100
PRODUCTS = 4
QUICK_RUNS = 12
#: Seconds in which a node may use its share of a core, as under a container's CPU limit.
PERIOD = 0.1
#: Seconds after which a trial counts as never ending.
PATIENCE = 1_800.0


class Load(NamedTuple):
    """One trial.

    Attributes:
        share: the part of a core that each node may use; None: no limit.
        piles_up: the four actors are slow, and no node is killed, until all orders are launched.
    """

    name: str
    runs: int
    share: float | None = None
    piles_up: bool = False


FEW = Load("2,000 runs", 2_000)
MANY = Load("20,000 runs", 20_000)
SMALL_NODES = Load("3,000 runs on small nodes", 3_000, share=0.125)
PILED_UP = Load("10,000 runs that all wait", 10_000, piles_up=True)
LOADS = (FEW, MANY, SMALL_NODES, PILED_UP)


def case(store: str, load: Load) -> str:
    return f"{store}, {load.name}"


CASES = tuple(case(store, load) for store in STORES for load in LOADS)


def backlog(run: Run) -> Iterator[Step]:
    def measure(store: str, load: Load) -> None:
        figures = asyncio.run(trial(store, load._replace(runs=QUICK_RUNS) if run.quick else load))
        run.results.add(SCENARIO, case(store, load), OURS, figures)

    is_linux = sys.platform == "linux"
    if not is_linux:
        run.results.note(SCENARIO, OURS, "needs Linux")
        return
    if run.quick:
        run.results.note(SCENARIO, OURS, f"a quick trial has only {QUICK_RUNS} runs")
    elif find_postgres() is None:
        run.results.note(SCENARIO, OURS, "no program postgres on PATH or where Debian has it")
    for store in (RAFT,) if run.quick or find_postgres() is None else STORES:
        for load in (FEW,) if run.quick else LOADS:
            if any(part in case(store, load) for part in run.cases or [""]):
                yield f"backlog: {case(store, load)}", partial(measure, store, load)


async def trial(store: str, load: Load) -> dict[str, float]:
    async with AsyncExitStack() as stack:
        state = "" if store == RAFT else stack.enter_context(LocalPostgres()).url
        directory = state if store == ONLY_POSTGRES else ""
        cluster = await stack.enter_async_context(serving(actors=Order.__module__, state=state, directory=directory))
        if not directory:
            await cluster.leader()
        client = await stack.enter_async_context(await cluster.client())
        if load.share is not None:
            stack.callback(asyncio.create_task(throttle(cluster, load.share)).cancel)
        began = time.perf_counter()
        try:
            async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as tasks:
                cpu_before = cluster.cpu()
                uncounted_cpu = tasks.create_task(launch_and_restart(cluster, client, load))
                unanswered = await read_until_shipped(client, load.runs)
        except TimeoutError:
            raise SideFailed(f"backlog: {case(store, load)} has not ended in {PATIENCE:g} s") from None
        return {
            "s": time.perf_counter() - began,
            "cpu_ms": 1000 * (cluster.cpu() + uncounted_cpu.result() - cpu_before) / load.runs,
            "failed": unanswered,
            "lost": sum(map(cluster.leases_lost, NODES)),
        }


async def launch_and_restart(cluster: Served, client: OrbitClient, load: Load) -> float:
    """Launch all orders, and restart a node. Return the seconds of CPU that its killed process has used."""
    stocks = [client.actor(Stock, product) for product in range(PRODUCTS)]
    first = load.runs if load.piles_up else load.runs // 3
    await asyncio.gather(*(stock.set_slow(load.piles_up) for stock in stocks))
    await launch(client, range(first))
    await asyncio.gather(*(stock.set_slow(False) for stock in stocks))
    victim = NODES[-1]
    used = cpu_of(cluster.processes[victim].pid)
    await cluster.kill(victim)
    await asyncio.gather(cluster.start(victim, patience=PATIENCE), launch(client, range(first, load.runs)))
    return used


async def launch(client: OrbitClient, numbers: range) -> None:
    remaining = iter(numbers)

    async def launcher() -> None:
        for number in remaining:
            while True:
                with suppress(OrbitError):
                    await client.launch(client.actor(Order, number).fulfil, number % PRODUCTS, id="order")
                    break
                await asyncio.sleep(1)

    await asyncio.gather(*(launcher() for _ in range(LAUNCHERS)))


async def read_until_shipped(client: OrbitClient, runs: int) -> int:
    """Return how many reads have got no answer."""
    unanswered = 0
    shipped = 0
    while shipped < runs:
        await asyncio.sleep(1)
        try:
            shipped = sum(await asyncio.gather(*(client.actor(Stock, key).shipped() for key in range(PRODUCTS))))
        except OrbitError as error:
            print(f"backlog: a read failed: {error!r}", file=sys.stderr)
            unanswered += 1
    return unanswered


async def throttle(cluster: Served, share: float) -> None:
    """Suspend each node that has used up its share of a period, until cancelled."""
    allowed: dict[int, float] = {}
    while True:
        for process in cluster.processes.values():
            used = cpu_of(process.pid)
            allowed[process.pid] = min(allowed.get(process.pid, used), used) + share * PERIOD
        period_end = time.monotonic() + PERIOD
        while time.monotonic() < period_end:
            for process in cluster.processes.values():
                has_time = cpu_of(process.pid) < allowed.get(process.pid, 0.0)
                with suppress(ProcessLookupError):
                    process.send_signal(signal.Signals["SIGCONT" if has_time else "SIGSTOP"])
            await asyncio.sleep(PERIOD / 10)
