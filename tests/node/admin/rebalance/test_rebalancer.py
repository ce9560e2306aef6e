"""Actors spread over a node that joins, and no caller notices."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.actors import ActorContext, actor
from orbit_lite.cli.main import main
from orbit_lite.directory import Placement, cold_start
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node.admin import rebalance as rebalancing
from tests.helpers.counter import Count
from tests.helpers.nodes import Cluster, until_all_host
from tests.helpers.waiting import until

NODES = [NodeId("old"), NodeId("new")]
KEYS = [f"k{number}" for number in range(12)]
#: The keys of the tallies that are active on any node.
ACTIVE: set[object] = set()


def preferred(kind: str) -> dict[str, str]:
    return {key: getattr(Placement().place(AddressableReference.of(kind, key), NODES), "key", "") for key in KEYS}


LEAVING = [key for key, node in preferred("Tally").items() if node == "new"]


class Located:
    context: ActorContext

    async def where(self) -> str:
        return self.context.node_id.key


@actor("Session")
class Session(Located):
    pass


@actor("Cache", movable=True)
class Cache(Located):
    pass


@actor("Poller", idle_timeout=None)
class Poller(Located):
    state: Count


@actor("Tally")
class Tally(Located):
    state: Count

    async def on_activate(self) -> None:
        assert self.context.key not in ACTIVE
        ACTIVE.add(self.context.key)

    async def on_deactivate(self) -> None:
        await asyncio.sleep(0)
        ACTIVE.remove(self.context.key)

    async def add(self, amount: int) -> int:
        await asyncio.sleep(0)
        self.state.value += amount
        return self.state.value

    async def places(self) -> AsyncIterator[str]:
        yield self.context.node_id.key


async def add(cluster: Cluster, **settings: Any) -> OrbitNode:
    """Start the node "old", or else the node "new"."""
    node = await cluster.add(NODES[len(cluster.nodes)].key, **settings)
    await until_all_host("Tally", *cluster.nodes.values())
    return node


async def homes_of(cluster: Cluster, kind: str) -> dict[str, Any]:
    found = await asyncio.gather(*(cluster.nodes["old"].actor(kind, key).invoke("where") for key in KEYS))
    return dict(zip(KEYS, found, strict=True))


async def rebalance(cluster: Cluster, *options: str) -> int:
    return await asyncio.to_thread(main, ["rebalance", "--timeout", "50", "-e", cluster.nodes["old"].url, *options])


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    monkeypatch.setattr("orbit_lite.actors.system._MOVE_TIMEOUT", 60.0)  # slow moves count, too
    ACTIVE.clear()
    actors = [Session, Cache, Poller, Tally]
    async with Cluster(tmp_path, actors=actors, rebalance_rate=None, lease_duration=60) as cluster:
        yield cluster


@pytest.mark.slow
async def test_the_command_moves_only_actors_that_lose_nothing_unless_told(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    kinds, unmoved = ("Tally", "Cache", "Session", "Poller"), dict.fromkeys(KEYS, "old")
    strays = {kind: Counter(preferred(kind).values())["new"] for kind in kinds}
    planned = strays["Tally"] + strays["Cache"]
    await add(cluster)
    assert [await homes_of(cluster, kind) for kind in kinds] == [unmoved] * 4
    new = await add(cluster)

    assert await rebalance(cluster, "--dry-run", "--json") == 0
    plan = json.loads(capsys.readouterr().out)
    assert plan["kept"] == {"Session": strays["Session"], "Poller": strays["Poller"]}
    assert [(row["actors"], row["after"]) for row in plan["nodes"]] == [(0, planned), (48, 48 - planned)]
    assert await homes_of(cluster, "Tally") == unmoved

    assert await rebalance(cluster) == 0
    assert f"Moved {planned} actors" in capsys.readouterr().out
    assert [await homes_of(cluster, kind) for kind in kinds] == [
        preferred("Tally"),
        preferred("Cache"),
        unmoved,
        unmoved,
    ]

    assert await rebalance(cluster, "--include", "Sesion") == 2
    assert await rebalance(cluster, "--include", "Session") == 0
    assert await homes_of(cluster, "Session") == preferred("Session")

    assert new.server is not None
    new.server.close()
    assert await rebalance(cluster, "--include", "Poller") == 1
    assert await homes_of(cluster, "Poller") == unmoved


async def test_a_move_waits_for_a_transaction_and_waiting_calls_follow_the_actor(cluster: Cluster) -> None:
    old, key = await add(cluster), LEAVING[0]
    tally, reference = old.actor(Tally, key), AddressableReference.of("Tally", key)
    await tally.add(1)
    new = await add(cluster)
    is_locked, may_end = asyncio.Event(), asyncio.Event()

    async def holder() -> str:
        assert not is_locked.is_set()  # it runs once
        await tally.add(10)
        is_locked.set()
        await may_end.wait()
        return await tally.where()

    async def streamed(way: OrbitNode | OrbitClient) -> str:
        return "".join([place async for place in way.actor(Tally, key).places()])

    async with OrbitClient(old.url) as client:
        transaction = asyncio.create_task(old.transact(holder))
        await is_locked.wait()
        calls = [way.actor(Tally, key).where() for way in (old, new, client)]
        waiting = asyncio.gather(*calls, streamed(old), streamed(client), old.transact(tally.where))
        await until(lambda: getattr(old.actors.view(reference), "mailbox_depth", 0) >= 6, every=0)
        move = asyncio.create_task(old.actors.move([reference]))
        may_end.set()
        assert (await transaction, await waiting) == ("old", ["new"] * 6)
        await move
    assert await tally.add(0) == 11
    assert not [sample for sample in old.actors.samples() if "error_type" in sample.labels]


async def test_a_draining_node_leaves_its_actors_to_the_drain(cluster: Cluster) -> None:
    old = await add(cluster)
    await old.actor(Tally, LEAVING[0]).add(1)
    directory: Any = SimpleNamespace(permit=int, hosts_of=lambda _: NODES[1:])
    steps = rebalancing.Rebalancer(old.actors, directory, old.config).rebalance(0)
    assert [step.planned async for step in steps] == [{}]


async def test_busy_actors_move_by_themselves_and_every_call_counts_once(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebalancing, "SETTLING", 0.01)
    old, added, is_over = await add(cluster, rebalance_rate=100), Counter[str](), False

    async def transfer(source: str, target: str) -> None:
        await old.actor(Tally, source).add(-1)
        await old.actor(Tally, target).add(1)

    async def work(key: str) -> None:
        while not is_over:
            await old.actor(Tally, key).add(1)
            await old.transact(transfer, key, LEAVING[0])
            added[LEAVING[0]] += 1

    await homes_of(cluster, "Tally")
    async with asyncio.TaskGroup() as group:
        for key in {*KEYS[:2], *LEAVING[:2]}:
            group.create_task(work(key))
        await add(cluster)
        while not is_over:
            is_over = await homes_of(cluster, "Tally") == preferred("Tally")
    assert Counter({key: await old.actor(Tally, key).add(0) for key in KEYS}) == added


async def test_the_first_calls_wait_for_the_expected_nodes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cold_start, "EXPECTED_PATIENCE", 600.0)
    await add(cluster, expected_nodes=2)
    homes, _ = await asyncio.gather(homes_of(cluster, "Session"), add(cluster))
    assert homes == preferred("Session")
