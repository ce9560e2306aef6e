"""Kill, suspend and stop the nodes of a bank while its customers work: `scripts/crash.py --bank 300`.

The nodes are processes of `orbit-lite serve`, the accounts are durable actors, and each keeps a book of the operations
that have changed it. Each round has new accounts. At its end, and again at the end of all, the books must show that

- what was answered is there once, and what was refused is not there,
- a transaction changed all its accounts or none, and a scheduled call was made once,
- all answers fit one order of the operations, which fits real time: so nobody ever saw one half of a transaction.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

from orbit_lite.cli.demo.cluster import Cluster, NodeProcess
from orbit_lite.errors import ClusterError, Executed, InvocationFailed, OrbitError
from orbit_lite.node import OrbitClient
from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.postgres import LocalPostgres
from tests.simulators.actors import bank
from tests.simulators.actors.bank import BOOK, Account, Book, Operation, draw_operation, length_in

__all__ = ["Round", "crash_bank"]

#: What happens to a node, and in how many of 100 cases.
STRIKES = {"killed": 50, "killed, its records deleted": 15, "stopped": 10, "suspended": 25}
TOGETHER = 0.15  # share of the strikes that do not wait until the node before serves again
ROUND = 12  # cycles
QUIET = 3.0  # seconds until a node is struck again, at most
DOWN = 1.0  # seconds until a node is started again, at most
SUSPENDED = 6.0  # seconds, at most: twice the nodes' lease
FROZEN = 15.0  # seconds, at most: longer than a node waits for its database
CUSTOMERS = 8
REST = 0.2  # seconds between two operations of a customer, on average
LIMIT = 120.0  # seconds for an operation, on a busy machine
PATIENCE = 240.0  # seconds for all that is left to do when the nodes are left alone
#: The log is cut so often that a node without its records must get them from the others.
SETTINGS = {"ORBIT_RAFT_SNAPSHOT_ENTRIES": "300", "ORBIT_RAFT_SNAPSHOT_TRAILING_ENTRIES": "100"}
KINDS = {**bank.KINDS, "export": 0, "import": 0, "search": 0}  # these need databases, another cluster, indexes


@dataclass
class Round:
    """Some cycles with accounts of their own. operations: number → operation. books: each account's final book."""

    name: str
    operations: dict[int, Operation] = field(default_factory=dict)
    books: Mapping[str, Book] = field(default_factory=dict)

    def draw(self, random: Random) -> Operation:
        """Return the next operation."""
        drawn = draw_operation(len(self.operations) + 1, random, KINDS)
        accounts = tuple(f"{account}-{self.name}" for account in drawn.accounts)
        operation = self.operations[drawn.number] = replace(drawn, accounts=accounts, begin=time.monotonic())
        return operation

    def problems(self) -> Iterator[str]:
        """Yield what is wrong with the books."""
        for name, book in self.books.items():
            if len(set(book.entries)) < len(book.entries):
                yield f"{name} has an operation twice: {book.entries}"
            if book.cents != sum(self.operations[number].effects[name] for number in book.entries):
                yield f"{name} has {book.cents} cents, which do not fit its entries: {book.entries}"
        for operation in self.operations.values():
            there = self.books_with(operation)
            is_half = there and len(there) < len(operation.effects) and operation.kind != "gift"
            is_refused = operation.seen and not operation.is_done
            if is_half or (operation.is_done and len(there) < len(operation.effects)) or (is_refused and there):
                yield f"{operation} is only in the books of {there}, and the answer was {operation.seen}"
        try:
            self._order().prepare()
        except CycleError as error:
            yield f"no order explains these answers: {error.args[1]}"

    def books_with(self, operation: Operation) -> list[str]:
        """Return the accounts that the operation has changed."""
        return [name for name in operation.effects if operation.number in self.books[name].entries]

    def _order(self) -> TopologicalSorter[tuple[Any, ...]]:
        """Return which moment came before which, according to the books, the answers and the clock.

        An operation has one moment, but a gift and a promise have one for each account: they are no transactions.
        """

        def moment(operation: Operation, account: str) -> tuple[Any, ...]:
            return operation.number, operation.kind, account if operation.kind in ("gift", "promise") else ""

        found = TopologicalSorter[tuple[Any, ...]]()
        entries = {
            name: [moment(self.operations[number], name) for number in book.entries]
            for name, book in self.books.items()
        }
        for moments in entries.values():
            for earlier, later in pairwise(moments):
                found.add(later, earlier)
        ends = sorted(operation.end for operation in self.operations.values() if operation.end is not None)
        for number in range(1, len(ends)):
            found.add(("end", number), ("end", number - 1))
        for operation in self.operations.values():
            answers_before = bisect_left(ends, operation.begin)
            for account in operation.accounts if answers_before else ():
                found.add(moment(operation, account), ("end", answers_before - 1))
            if operation.end is None:
                continue
            for account, length in operation.seen.items():
                mine, moments = moment(operation, account), entries[account]
                found.add(("end", bisect_left(ends, operation.end)), mine)
                for before in moments[:length][-1:]:
                    if before != mine:
                        found.add(mine, before)
                for after in moments[length : length + 1]:
                    found.add(after, mine)
        return found


class Customers:
    """They work until `is_closing`. failed: errors after which nobody knows whether the operation took effect."""

    def __init__(self, client: OrbitClient, random: Random, round: Round) -> None:
        self.is_closing = False
        self.failed: Counter[str] = Counter()
        self._client = client
        self._random = random
        self._round = round

    async def work(self) -> None:
        while not self.is_closing:
            await self._perform(self._round.draw(self._random))
            await asyncio.sleep(self._random.expovariate(1 / REST))

    async def _perform(self, operation: Operation) -> None:
        """Ask until the outcome is known, if it can be known."""
        while operation.end is None:
            try:
                operation.answered(await self._ask(operation))
            except InvocationFailed as error:
                if length_in(error.message) is None:
                    self.failed[f"{operation.kind}: {error.message}"] += 1
                    return
                operation.refused(error.message)
            except OrbitError as error:
                if error.executed is not Executed.NO and operation.kind not in ("transfer", "audit", "look"):
                    self.failed[f"{operation.kind}: {type(error).__name__}"] += 1
                    return
                await asyncio.sleep(self._random.random())
                continue
            operation.end = time.monotonic()

    async def _ask(self, operation: Operation) -> Any:
        first, *others = operation.accounts
        if operation.kind == "audit":
            return await self._client.transact(self._look, operation)
        if operation.kind == "transfer":
            return await self._client.transact(self._move, operation, id=f"{self._round.name}-{operation.number}")
        account, cents = self._client.actor(BOOK, first), operation.cents
        if operation.kind == "look":
            return await account.invoke("look")
        if operation.kind in ("credit", "debit"):
            return await account.invoke("move", operation.number, operation.effects[first])
        return await account.invoke(operation.kind, operation.number, *others, cents)

    async def _look(self, operation: Operation) -> list[Any]:
        return [await self._client.actor(BOOK, name).invoke("look") for name in operation.accounts]

    async def _move(self, operation: Operation) -> list[Any]:
        effects, lengths = operation.effects, {}
        for name in self._random.sample(list(effects), len(effects)):  # so that transactions wait for each other
            lengths[name] = await self._client.actor(BOOK, name).invoke("move", operation.number, effects[name])
        return [lengths[name] for name in effects]


class Strikes:
    """Strikes nodes of a cluster. kinds: how often each happened."""

    def __init__(
        self, cluster: Cluster, folder: Path, random: Random, database: LocalPostgres | None, etcd: LocalEtcd | None
    ) -> None:
        self.kinds: Counter[str] = Counter()
        self._cluster = cluster
        self._folder = folder
        self._database = database
        self._etcd = etcd
        self._random = random
        #: Only this one loses its records: a cluster whose nodes all lose them has nowhere to get them from.
        self._unlucky = random.choice(cluster.nodes)
        self._turn = asyncio.Lock()
        self._left = 0

    async def run(self, cycles: int) -> None:
        """Strike so many times, and return when all nodes serve again."""
        self._left = cycles
        async with asyncio.TaskGroup() as tasks:
            for node in self._cluster.nodes:
                tasks.create_task(self._haunt(node))
            if self._database is not None:
                tasks.create_task(self._haunt_database(self._database))
            if self._etcd is not None:
                tasks.create_task(self._haunt_etcd(self._etcd))

    async def _haunt_etcd(self, etcd: LocalEtcd) -> None:
        while self._left > 0:
            self._left -= 1
            await asyncio.sleep(self._random.random() * 3 * QUIET)
            kind = self._random.choice(["etcd killed", "etcd wiped"])
            self.kinds[kind] += 1
            print(f"{time.strftime('%H:%M:%S')} {kind}", flush=True)
            await etcd.kill(0)
            if kind == "etcd wiped":
                shutil.rmtree(self._folder / "etcd")
            await asyncio.sleep(self._random.random() * DOWN)
            await etcd.start(0)

    async def _haunt_database(self, database: LocalPostgres) -> None:
        while self._left > 0:
            self._left -= 1
            await asyncio.sleep(self._random.random() * 3 * QUIET)
            kind, strike, longest, mend = self._random.choice(
                [("killed", database.kill, DOWN, database.start), ("frozen", database.pause, FROZEN, database.resume)]
            )
            self.kinds[f"database {kind}"] += 1
            print(f"{time.strftime('%H:%M:%S')} database {kind}", flush=True)
            await asyncio.to_thread(strike)
            await asyncio.sleep(self._random.random() * longest)
            await asyncio.to_thread(mend)

    async def _haunt(self, node: NodeProcess) -> None:
        while self._left > 0:
            self._left -= 1
            await asyncio.sleep(self._random.random() * QUIET)
            (kind,) = self._random.choices(list(STRIKES), list(STRIKES.values()))
            is_alone = kind != "suspended" and self._random.random() > TOGETHER
            async with self._turn if is_alone else nullcontext():
                await self._strike(node, kind)

    async def _strike(self, node: NodeProcess, kind: str) -> None:
        if not node.is_running:
            raise ClusterError(node.ending)
        if kind == "killed, its records deleted" and node is not self._unlucky:
            kind = "killed"
        self.kinds[kind] += 1
        print(f"{time.strftime('%H:%M:%S')} {node.name} {kind}", flush=True)
        if kind == "suspended":
            os.kill(node.pid, signal.SIGSTOP)  # type: ignore[attr-defined, unused-ignore]
            await asyncio.sleep(self._random.random() * SUSPENDED)
            os.kill(node.pid, signal.SIGCONT)  # type: ignore[attr-defined, unused-ignore]
            return
        os.kill(node.pid, signal.SIGTERM if kind == "stopped" else signal.SIGKILL)  # type: ignore[attr-defined, unused-ignore]
        await node.wait()
        if kind == "killed, its records deleted":
            shutil.rmtree(self._folder / node.name / "actors")
        await asyncio.sleep(self._random.random() * DOWN)
        await node.start()


async def crash_bank(
    folder: Path, cycles: int, random: Random, database: LocalPostgres | None = None, etcd: LocalEtcd | None = None
) -> bool:
    """Run all cycles. Return whether everything was right. database, etcd: are used, and struck, too."""
    settings = SETTINGS if database is None else {**SETTINGS, "ORBIT_STATE": database.url}
    settings = settings if etcd is None else {**settings, "ORBIT_DIRECTORY": etcd.url}
    paths = [str(Path(bank.__file__).parents[3]), *filter(None, [os.environ.get("PYTHONPATH")])]
    settings = {**settings, "PYTHONPATH": os.pathsep.join(paths)}  # the nodes import the bank from tests/
    began, rounds, failed = time.monotonic(), list[Round](), Counter[str]()
    async with Cluster(3, bank.__name__, folder, log_level="info", settings=settings) as cluster:
        strikes = Strikes(cluster, folder, random, database, etcd)
        urls, file = [node.url for node in cluster.nodes], cluster.cluster_file
        async with OrbitClient(urls, cluster_file=file, request_timeout=LIMIT) as client:
            for first in range(0, cycles, ROUND):
                round = Round(str(len(rounds) + 1))
                rounds.append(round)
                customers = Customers(client, random, round)
                async with asyncio.TaskGroup() as tasks:
                    for _ in range(CUSTOMERS):
                        tasks.create_task(customers.work())
                    await strikes.run(min(ROUND, cycles - first))
                    customers.is_closing = True
                failed += customers.failed
                await settle(client, round)
                if is_wrong(round):
                    return False
                times = [one.end - one.begin for one in round.operations.values() if one.end is not None]
                slowest = max(times, default=0.0)
                print(
                    f"{strikes.kinds.total()} cycles: {len(times)} answers, the slowest after {slowest:.0f} s",
                    flush=True,
                )
            for round in rounds:
                await settle(client, round)
    kinds = ", ".join(f"{count} × {kind}" for kind, count in strikes.kinds.most_common())
    operations = Counter(each.kind for round in rounds for each in round.operations.values() if each.end is not None)
    print(f"3 nodes, {time.monotonic() - began:.0f} s: {kinds}")
    print(f"answered: {', '.join(f'{count} × {kind}' for kind, count in operations.most_common())}")
    print(f"without a known outcome: {dict(failed)}")
    return not sum(map(is_wrong, rounds))


async def settle(client: OrbitClient, round: Round) -> None:
    """Read the books, once all scheduled calls have been made."""
    accounts = sorted({name for operation in round.operations.values() for name in operation.accounts})
    end = time.monotonic() + PATIENCE
    while True:
        round.books = {name: await client.actor(Account, name, timeout=PATIENCE).read() for name in accounts}
        promises = [operation for operation in round.operations.values() if operation.kind == "promise"]
        if all(len(round.books_with(promise)) != 1 for promise in promises) or time.monotonic() > end:
            return
        await asyncio.sleep(0.5)


def is_wrong(round: Round) -> bool:
    """Print what is wrong with a round."""
    problems = list(round.problems())
    for problem in problems:
        print(f"FAILED: round {round.name}: {problem}")
    return bool(problems)
