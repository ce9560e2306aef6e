"""A lasting overload by 4 or by 60 connections starves neither Raft nor health checks."""

import asyncio
import statistics
from functools import partial

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConsensus, rpc
from orbit_lite.raft import store_thread
from orbit_lite.security import ClusterCredentials
from orbit_lite.services import OrbitHealthService, raft_services
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit.shared import HealthCheckRequest, HealthServiceStub
from tests import needs
from tests.helpers.mutual_tls import files
from tests.helpers.waiting import seconds_for
from tests.laws.bad_days.stage import HOST, WRITE, Stock

pytestmark = needs.fast_paths  # without them, no handler begins within its connection's turn

#: Calls that the clients keep open. Each holds the loop for 50 ms, so all take 6 s.
CALLS = 120


class Stateless:
    apply = snapshot = restore = lambda *_: b""


@pytest.fixture
async def stock(reserve_port, block_loop):
    async with Stock([reserve_port() for _ in range(3)]) as stock:
        stock.compute = partial(block_loop, 0.05)
        yield stock


@pytest.fixture(params=["plain", pytest.param("tls", marks=pytest.mark.slow)])
def ssl(request):
    if request.param == "plain":
        return None
    issued = request.getfixturevalue("authority").issue(dns=HOST)
    return ClusterCredentials(files(issued), "shop")


async def serve(stock, port, services, ssl=None):
    server = await stock.enter_async_context(rpc.Server([stock, *services]))
    await server.start(HOST, port, ssl=ssl)


async def overload(stock, connections, ssl=None):
    """Overload the first server until the test ends, and return after 25 s with the tasks that do so."""

    async def call_for_ever(channel):
        while True:
            await channel.unary_unary(WRITE, b"load", bytes, timeout=60)

    channels = [await stock.enter_async_context(rpc.Channel(HOST, stock.ports[0], ssl=ssl)) for _ in range(connections)]
    await asyncio.gather(*(channel.connect() for channel in channels))
    tasks = [asyncio.create_task(call_for_ever(channel)) for channel in channels * (CALLS // connections)]
    for task in tasks:
        stock.callback(task.cancel)
    await asyncio.sleep(25)
    return tasks


@pytest.mark.parametrize("connections", [4, 60])
async def test_health_checks_on_new_connections_take_less_than_a_second(stock, connections, ssl):
    async def check():
        async with rpc.Channel(HOST, stock.ports[0], ssl=ssl) as channel:
            await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=60)

    await serve(stock, stock.ports[0], [OrbitHealthService()], ssl)
    load = await overload(stock, connections, ssl)
    assert statistics.median([await seconds_for(check()) for _ in range(9)]) < 1
    assert not any(task.done() for task in load)


@pytest.mark.slow
@pytest.mark.parametrize("connections", [4, 60])
async def test_raft_commits_within_two_seconds(stock, connections, monkeypatch):
    monkeypatch.setattr(store_thread, "_PATIENCE", 60.0)  # else this clock runs while a busy machine delays that thread
    addresses = {NodeId(name): address for name, address in zip("abc", stock.addresses, strict=True)}
    members = []
    for name, port in zip(addresses, stock.ports, strict=True):
        transport = await stock.enter_async_context(GrpcRaftTransport(name, addresses))
        member = RaftConsensus(name, list(addresses), store=MemoryLogStore(), machines={"stock": Stateless()})
        members.append(await stock.enter_async_context(member))
        await member.start(transport)
        await serve(stock, port, raft_services(member))
    await members[0].propose("stock", b"", timeout=30)
    load = await overload(stock, connections)
    for member in members * 3:
        assert await seconds_for(member.propose("stock", b"", timeout=30)) < 2
    assert not any(task.done() for task in load)
