"""Three nodes are restarted one after the other, under load, and no call fails."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from orbit_lite.actors import ActorContext, actor
from orbit_lite.model import Json
from orbit_lite.node import OrbitClient, OrbitNode
from tests.helpers.counter import Counter
from tests.helpers.nodes import Cluster, until_all_host

KEYS = [f"k{number}" for number in range(8)]


@actor("Teller")
class Teller:
    """Says where it is, after a moment."""

    context: ActorContext

    async def where(self) -> str:
        await asyncio.sleep(0.002)
        return self.context.node_id.key

    async def ask(self, other: str) -> Json:
        return await self.context.actor("Teller", other).invoke("where")


@pytest.fixture
async def cluster(shards: int) -> AsyncIterator[Cluster]:
    async with Cluster(actors=[Teller], announce_interval=0.1, shards=shards, shard_carrier="thread") as cluster:
        yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 2])
async def test_a_rolling_restart_under_load_loses_no_call(cluster: Cluster, reserve_port: Callable[[], int]) -> None:
    ports = {f"n{number}": reserve_port() for number in range(3)}
    nodes = {name: await cluster.start_among(name, ports) for name in ports}
    await until_all_host("Teller", *nodes.values())
    calls, is_over = 0, False
    seen: set[object] = set()

    async def load(client: OrbitClient, key: str) -> None:
        nonlocal calls
        while not is_over:
            seen.add(await client.actor("Teller", key).invoke("where", timeout=10.0))
            await client.actor("Teller", key).invoke("ask", f"{key}'s", timeout=10.0)
            calls += 1

    async with (
        OrbitClient([f"http://127.0.0.1:{port}" for port in ports.values()]) as client,
        asyncio.TaskGroup() as group,
    ):
        for key in KEYS:
            group.create_task(load(client, key))
        for name in ports:
            await nodes[name].drain(5.0)
            await nodes[name].stop()
            nodes[name] = await cluster.start_among(name, ports)
            await until_all_host("Teller", *nodes.values())
        is_over = True
    assert calls > 50
    assert seen == {"n0", "n1", "n2"}


async def test_a_node_that_drains_stays_in_consensus_until_its_clients_transactions_have_ended(tmp_path: Path) -> None:
    async with (
        OrbitNode(port=0, data_dir=tmp_path / "home", actors=[Counter]) as home,
        OrbitNode(port=0, data_dir=tmp_path / "coordinator", join=[home.url]) as coordinator,
        OrbitClient(coordinator.url) as client,
    ):
        drains = []

        async def add_to_both() -> int:
            await client.actor(Counter, "a").add()
            drains.append(asyncio.create_task(coordinator.drain()))
            await asyncio.wait(drains, timeout=0.5)  # as far as it gets
            return await client.actor(Counter, "b").add()

        assert await client.transact(add_to_both, timeout=20) == 1
        assert [(await drain).completed for drain in drains] == [True]
