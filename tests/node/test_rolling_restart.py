"""Three nodes are restarted one after the other, under load, and no call fails."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from orbit_lite.actors import ActorContext, actor
from orbit_lite.model import Json, NodeId
from orbit_lite.node import NodeConfig, OrbitClient, OrbitNode
from tests.helpers.counter import Counter
from tests.helpers.waiting import until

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


async def started(number: int, ports: list[int], shards: int) -> OrbitNode:
    seeds = {NodeId(f"n{other}"): f"http://127.0.0.1:{port}" for other, port in enumerate(ports) if other != number}
    config = NodeConfig(node_id=NodeId(f"n{number}"), port=ports[number], announce_interval=0.1, seed_nodes=seeds)
    node = OrbitNode(config, shards=shards, shard_carrier="thread")
    node.register(Teller)
    await node.start()
    return node


async def settled(nodes: list[OrbitNode]) -> None:
    await until(
        lambda: (
            not any(  # what a node has heard is no event of it
                len(node.directory.hosts_of("Teller")) != len(nodes) for node in nodes
            )
        )
    )


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 2])
async def test_a_rolling_restart_under_load_loses_no_call(reserve_port: Callable[[], int], shards: int) -> None:
    ports = [reserve_port() for _ in range(3)]
    nodes = [await started(number, ports, shards) for number in range(3)]
    await settled(nodes)
    calls, is_over = 0, False
    seen: set[object] = set()

    async def load(client: OrbitClient, key: str) -> None:
        nonlocal calls
        while not is_over:
            seen.add(await client.actor("Teller", key).invoke("where", timeout=10.0))
            await client.actor("Teller", key).invoke("ask", f"{key}'s", timeout=10.0)
            calls += 1

    async with (
        OrbitClient([f"http://127.0.0.1:{port}" for port in ports]) as client,
        asyncio.TaskGroup() as group,
    ):
        for key in KEYS:
            group.create_task(load(client, key))
        for number in range(3):
            await nodes[number].drain(5.0)
            await nodes[number].stop()
            nodes[number] = await started(number, ports, shards)
            await settled(nodes)
        is_over = True
    assert calls > 50
    assert seen == {"n0", "n1", "n2"}
    for node in nodes:
        await node.stop()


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
