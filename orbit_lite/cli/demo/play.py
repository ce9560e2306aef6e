"""The demo from beginning to end: open accounts, run the transfers, kill nodes meanwhile, and count the money."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from orbit_lite._base.background import create_task
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.cli.demo.cluster import Cluster, NodeProcess
from orbit_lite.cli.demo.progress import Progress
from orbit_lite.cli.demo.rows import Sheet, Transfer
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.node import OrbitClient

_Result = TypeVar("_Result")

_CALLS = 64  # at the same time, to open accounts and to read balances
_LIMIT = 60.0  # seconds for a transfer, and for the count: a killed node costs some


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits under which the demo runs its transfers.

    Attributes:
        balance: the most cents that the receiving account may have after a transfer. None sets no limit.
        in_flight: the most transfers that are running, or are waiting for an earlier transfer of the same account.
        timeout: the seconds that each call may take.
    """

    balance: int | None = None
    in_flight: int = 256
    timeout: float = _LIMIT


@dataclass(frozen=True, slots=True)
class Kill:
    """The record of a node that the demo killed while transfers ran.

    Attributes:
        ended: how many transfers had ended before the kill.
        seconds: how long it took until the transfers that were running at the kill had ended.
    """

    node: str
    was_leader: bool
    ended: int
    seconds: float


@dataclass
class Result:
    """The outcome of the demo.

    Attributes:
        ended: how many transfers have ended.
        refused: the transfers that the bank refused, each with the reason.
        failed: the transfers whose outcome is unknown, each with the error.
        balances: the cents in each account at the end.
        rates: the transfers per second before the first kill, and after the recovery from the last kill.
        slowest: the duration of the slowest transfer, in seconds.
        seconds: the duration of all transfers together.
    """

    ended: int = 0
    refused: dict[Transfer, str] = field(default_factory=dict)
    failed: dict[Transfer, str] = field(default_factory=dict)
    kills: list[Kill] = field(default_factory=list)
    balances: Mapping[str, int] = field(default_factory=dict)
    rates: tuple[float, float] | None = None
    slowest: float = 0.0
    seconds: float = 0.0


async def play(
    sheet: Sheet, cluster: Cluster, progress: Progress, *, opening: int, kill: bool, limits: Limits
) -> Result:
    """Run the demo's bank transfers on the cluster, and return the outcome. Raises OrbitError.

    Args:
        sheet: the accounts and transfers from the demo's input file.
        opening: the cents that are paid into each account first.
        kill: kill two nodes while the transfers run.
    """
    urls, file = [node.url for node in cluster.nodes], cluster.cluster_file
    async with OrbitClient(urls, cluster_file=file, request_timeout=limits.timeout) as client:
        progress.say(f"{len(sheet.accounts)} accounts are opened")
        await _each(sheet.accounts, lambda name: client.actor(Account, name).credit(opening))
        traffic = Traffic(client, cluster, progress, limits)
        killing = create_task(traffic.kill_nodes(len(sheet.transfers))) if kill else None
        try:
            await traffic.run(sheet.transfers)
            if killing is not None:
                await killing
        finally:
            if killing is not None:
                killing.cancel()
        traffic.result.balances = await _count(client, sheet.accounts)
        return traffic.result


async def _count(client: OrbitClient, accounts: Sequence[str]) -> dict[str, int]:
    """Return the balances of all accounts, read in one transaction, so that they are consistent while transfers run."""

    async def read() -> list[int]:
        return await _each(accounts, lambda name: client.actor(Account, name).balance())

    return dict(zip(accounts, await client.transact(read, timeout=_LIMIT), strict=True))


async def _each(names: Iterable[str], call: Callable[[str], Awaitable[_Result]]) -> list[_Result]:
    """Await `call(name)` for each name, with limited concurrency, and return the results in the order of the names."""
    places = asyncio.Semaphore(_CALLS)

    async def one(name: str) -> _Result:
        async with places:
            return await call(name)

    return await asyncio.gather(*map(one, names))


class Traffic:
    """Runs transfers, and kills nodes meanwhile."""

    def __init__(self, client: OrbitClient, cluster: Cluster, progress: Progress, limits: Limits) -> None:
        self.result = Result()
        self._limits = limits
        self._client = client
        self._cluster = cluster
        self._progress = progress
        self._prefix = secrets.token_hex(4)  # a cluster commits each transaction id only once
        self._running: set[asyncio.Task[None]] = set()
        self._milestones: dict[int, asyncio.Event] = {}

    async def run(self, transfers: Sequence[Transfer]) -> None:
        """Run the transfers concurrently, but keep the order of the transfers that share an account."""
        latest: dict[str, asyncio.Task[None]] = {}
        places = asyncio.Semaphore(self._limits.in_flight)
        began = time.perf_counter()
        with self._progress.count("transfers", len(transfers)) as count:

            async def run(row: Transfer, earlier: list[asyncio.Task[None]]) -> None:
                if earlier:
                    await asyncio.wait(earlier)
                if (task := asyncio.current_task()) is not None:
                    self._running.add(task)
                    task.add_done_callback(self._running.discard)
                await self._transfer(row)
                places.release()
                count(self.result.ended)

            async with asyncio.TaskGroup() as tasks:
                for row in transfers:
                    await places.acquire()
                    accounts = row.sender, row.receiver
                    task = tasks.create_task(run(row, [latest[name] for name in accounts if name in latest]))
                    latest.update(dict.fromkeys(accounts, task))
        self.result.seconds = time.perf_counter() - began

    async def _move(self, row: Transfer) -> None:
        await transfer(self._client, row.sender, row.receiver, row.amount)
        most = self._limits.balance
        if most is not None and await self._client.actor(Account, row.receiver).balance() > most:
            raise InvocationFailed.because("the account would exceed the limit")

    async def _transfer(self, row: Transfer) -> None:
        result, began = self.result, time.perf_counter()
        try:
            await self._client.transact(self._move, row, id=f"{self._prefix}-{row.line}", timeout=_LIMIT)
        except InvocationFailed as error:
            result.refused[row] = error.reason
        except OrbitError as error:
            result.failed[row] = str(error)
        result.slowest = max(result.slowest, time.perf_counter() - began)
        result.ended += 1
        if (milestone := self._milestones.pop(result.ended, None)) is not None:
            milestone.set()

    async def kill_nodes(self, total: int) -> None:
        """Kill the leader after a third of the transfers and start it again, and kill another node after two thirds."""
        began = time.perf_counter()
        await self._reach(total // 3)
        leader = await self._cluster.leader()
        before = self.result.ended / (time.perf_counter() - began)
        await self._kill(leader, is_leader=True)
        await self._reach(2 * total // 3)
        await self._cluster.leader()  # else the second kill may leave no majority
        await self._kill(next(node for node in self._cluster.running if node is not leader), is_leader=False)
        began, ended = time.perf_counter(), self.result.ended
        await self._reach(total)
        if ended < total:
            self.result.rates = before, (total - ended) / (time.perf_counter() - began)

    async def _kill(self, node: NodeProcess, *, is_leader: bool) -> None:
        """Kill a node, start it again if it was the leader, and wait for the transfers that were running."""
        running, ended, began = set(self._running), self.result.ended, time.perf_counter()

        async def recover() -> float:
            if running:
                await asyncio.wait(running)
            return time.perf_counter() - began

        await node.kill()
        what = ", the leader, was killed and starts again" if is_leader else " was killed"
        self._progress.say(f"{node.name}{what} after {ended:,} transfers")
        recovery = create_task(recover())
        if is_leader:
            await node.start()
        self.result.kills.append(Kill(node.name, is_leader, ended, await recovery))

    async def _reach(self, count: int) -> None:
        """Wait until this many transfers have ended."""
        if self.result.ended < count:
            await self._milestones.setdefault(count, asyncio.Event()).wait()
