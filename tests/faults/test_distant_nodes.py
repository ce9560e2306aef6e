"""The demo's bank on three processes with TLS, which are 80 ms and 10 Mbit apart."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.bank import Account
from orbit_lite.cli.demo.cluster import Cluster
from orbit_lite.cli.demo.play import Limits, Traffic, _count, _each
from orbit_lite.cli.demo.progress import Progress
from orbit_lite.cli.demo.rows import read_sheet
from orbit_lite.cli.demo.sample import make_sample
from relay import Relay

ROUND_TRIP = 0.08
RATE = 10_000_000 / 8
OPENING = 100_000


class UntilStopped(list):
    """The transfers, which end early after `stop`. begun: the transfers that were handed out."""

    def __init__(self, transfers):
        super().__init__(transfers)
        self.begun = []
        self._is_stopped = False

    def __iter__(self):
        for row in super().__iter__():
            if self._is_stopped:
                return
            self.begun.append(row)
            yield row

    def stop(self):
        self._is_stopped = True


async def deposit_steadily(client, until):
    """Leave the log no pause: transfers alone have gaps in which a learner gets the very latest entry."""
    async with asyncio.TaskGroup() as deposits:
        while not until.is_set():
            deposits.create_task(client.actor(Account, "deposits").credit(1))
            await asyncio.sleep(ROUND_TRIP / 4)


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_they_form_under_transfers_lose_their_first_node_and_conserve_the_money(tmp_path, reserve_port):
    sheet = read_sheet(make_sample())
    transfers = UntilStopped(sheet.transfers)
    cluster = Cluster(3, "orbit_lite.cli.demo.bank", tmp_path, log_level="info")
    async with AsyncExitStack() as stack:
        relays = [Relay(reserve_port(), round_trip=ROUND_TRIP, rate=RATE) for _ in range(3)]
        for relay in relays:
            await stack.enter_async_context(relay)
        stack.push_async_exit(cluster)

        async def start(relay, *options, **settings):
            node = cluster._add(
                "--grpc-port", str(relay.target), "--advertise", relay.address, *options, settings=settings
            )
            await node.start()
            assert node.url == f"https://{relay.address}"
            return node

        first = await start(relays[0], "--new-cluster")
        urls = [f"https://{relay.address}" for relay in relays]
        invitation = await cluster._invitation(first)
        client = OrbitClient(urls, cluster_file=cluster.cluster_file, request_timeout=60)
        await stack.enter_async_context(client)
        await _each(sheet.accounts, lambda name: client.actor(Account, name).credit(OPENING))

        traffic = Traffic(client, cluster, Progress(quiet=True), Limits(in_flight=32))
        result = traffic.result
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(traffic.run(transfers))
            formed = asyncio.Event()
            deposits = tasks.create_task(deposit_steadily(client, formed))
            await traffic._reach(50)
            await asyncio.gather(*(start(relay, ORBIT_RAFT_JOIN=invitation) for relay in relays[1:]))
            await cluster.guard(cluster.leader())  # which waits for three voters
            formed.set()
            await deposits
            assert len(transfers.begun) < len(transfers) - 300, "the votes came only when the transfers ran out"
            await traffic._reach(result.ended + 50)
            await first.kill()
            await cluster.guard(traffic._reach(result.ended + 100))
            transfers.stop()
        balances = await _count(client, sheet.accounts)

    assert not result.failed
    assert len(result.refused) < result.ended / 2
    expected = Counter(dict.fromkeys(sheet.accounts, OPENING))
    for row in transfers.begun:
        if row not in result.refused:
            expected[row.sender] -= row.amount
            expected[row.receiver] += row.amount
    assert balances == dict(expected)
