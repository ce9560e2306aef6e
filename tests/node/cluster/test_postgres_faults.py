"""Real processes with nothing but PostgreSQL: a bank and a queue stay right, whatever happens to nodes and database."""

import asyncio
import itertools
import os
import random
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.node.security.replicas import create_files
from orbit_lite.testing.postgres import LocalPostgres
from tests.helpers.postgres import make_standby, url_of
from tests.helpers.processes import Node
from tests.helpers.programs import importing_from
from tests.helpers.waiting import until
from tests.node.cluster.postgres_shop import CONCURRENCY, Desk, Job

pytestmark = [pytest.mark.crash, pytest.mark.real_loop, pytest.mark.usefixtures("postgres")]

ACCOUNTS = [f"account-{number}" for number in range(12)]
OPENING = 1_000_000
#: Longer than the lease of 4 s and the time for which the directory keeps a silent node.
LONG_FREEZE = 8
PATIENCE = 180


class Containers:
    """A node at each port. A node that is replaced gets a new name, as a container does.

    All nodes have TLS from the same file.
    """

    def __init__(self, url, folder, ports):
        self.nodes = {}
        self.urls = [f"https://127.0.0.1:{port}" for port in ports]
        self._settings = {"ORBIT_STATE": url, "ORBIT_DIRECTORY": url} | importing_from(Path(__file__).parent)
        create_files(folder / "secrets", None, [], int(time.time()))
        self._settings["ORBIT_CLUSTER_FILE"] = str(folder / "secrets" / "node.pem")
        self.client_file = folder / "secrets" / "client.pem"
        self._folder = folder
        self._ports = ports
        self._numbers = itertools.count()

    async def start(self, place):
        name = f"node-{next(self._numbers)}"
        node = Node(name, self._folder, self._ports[place], "--actors", "postgres_shop", settings=self._settings)
        self.nodes[place] = node
        await node.start()

    async def close(self):
        for node in self.nodes.values():
            await node.kill()


class Customers:
    """Make transfers and launch jobs without a pause. Each is repeated with its id until its outcome is known."""

    def __init__(self, client):
        self.balances = Counter(dict.fromkeys(ACCOUNTS, OPENING))
        self.transfers = 0
        self.runs = []
        self.is_closing = False
        self._client = client

    async def _insist(self, call):
        while True:
            try:
                return await call()
            except InvocationFailed:
                raise
            except OrbitError:
                await asyncio.sleep(0.1)

    async def pay(self, seed):
        dice = random.Random(seed)
        client = self._client
        for number in itertools.takewhile(lambda _: not self.is_closing, itertools.count()):
            source, target = dice.sample(ACCOUNTS, 2)
            cents = dice.randrange(1, 100)
            arguments = transfer, client, source, target, cents
            await self._insist(partial(client.transact, *arguments, id=f"{seed}-{number}"))
            self.balances.update({source: -cents, target: cents})
            self.transfers += 1

    async def launch(self):
        while not self.is_closing:
            number = len(self.runs)
            job = self._client.actor(Job, number).work
            self.runs.append(await self._insist(partial(self._client.launch, job, number, id="only")))
            if number >= 2 * CONCURRENCY:
                await self._insist(self.runs[number - 2 * CONCURRENCY].result)

    async def wait_for_progress(self):
        transfers = self.transfers + 30
        runs = len(self.runs) + 3 * CONCURRENCY
        await until(lambda: self.transfers >= transfers and len(self.runs) >= runs, within=PATIENCE)


@pytest.mark.timeout(1500)
async def test_the_bank_and_a_queue_outlast_kills_freezes_a_restart_and_a_promotion(tmp_path, reserve_port):
    async def kill_a_node():
        await containers.nodes[0].kill()
        await containers.start(0)

    async def stop_a_node():
        await containers.nodes[1].stop()
        await containers.start(1)

    async def freeze_a_node():
        os.kill(containers.nodes[2].pid, signal.SIGSTOP)
        await asyncio.sleep(LONG_FREEZE)
        os.kill(containers.nodes[2].pid, signal.SIGCONT)

    async def freeze_the_database():
        primary.pause()
        await asyncio.sleep(LONG_FREEZE)
        primary.resume()

    async def restart_the_database():
        primary.kill()
        await asyncio.to_thread(primary.start)

    async def promote_the_standby():
        assert await asyncio.to_thread(primary.sql, "SELECT sync_state FROM pg_stat_replication") == "sync"
        primary.kill()
        await asyncio.to_thread(standby.sql, "SELECT pg_promote()")

    async def kill_all_nodes():
        await containers.close()
        await asyncio.gather(*map(containers.start, range(3)))

    async with AsyncExitStack() as stack:
        primary = stack.enter_context(LocalPostgres())
        standby = stack.enter_context(LocalPostgres())
        await asyncio.to_thread(make_standby, standby, primary, is_streaming=True)
        primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.sql("SELECT pg_reload_conf()")
        containers = Containers(url_of(primary, standby), tmp_path, [reserve_port() for _ in range(3)])
        stack.push_async_callback(containers.close)
        await asyncio.gather(*map(containers.start, range(3)))
        client = await stack.enter_async_context(OrbitClient(containers.urls, cluster_file=containers.client_file))
        for name in ACCOUNTS:
            await client.actor(Account, name, timeout=PATIENCE).credit(OPENING)

        customers = Customers(client)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(customers.launch())
            for seed in range(4):
                tasks.create_task(customers.pay(seed))
            await customers.wait_for_progress()
            for fault in (
                kill_a_node,
                freeze_a_node,
                restart_the_database,
                stop_a_node,
                freeze_the_database,
                promote_the_standby,
                kill_all_nodes,
            ):
                began = time.monotonic()
                await fault()
                await customers.wait_for_progress()
                print(f"{fault.__name__}: transfers and jobs went on after {time.monotonic() - began:.0f} s")
            customers.is_closing = True

        jobs = list(range(len(customers.runs)))
        assert [await run.result(PATIENCE) for run in customers.runs] == jobs
        tally = await client.actor(Desk, "desk").tally()
        assert sorted(tally.ended) == jobs
        assert (tally.running, tally.most_running) == (0, CONCURRENCY)
        assert {name: await client.actor(Account, name).balance() for name in ACCOUNTS} == customers.balances
        assert all(node.is_running for node in containers.nodes.values())
