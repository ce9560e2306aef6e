"""One program on every store, and while its nodes are killed: in a simulation, and for real."""

import asyncio
import random
from pathlib import Path

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.cli.demo.cluster import Cluster
from orbit_lite.testing import MemoryCluster
from tests.helpers.processes import client_of
from tests.helpers.programs import importing_from
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

HERE = Path(__file__).parent
KEYS = ["a", "b", "c"]
PATIENCE = 120.0


@pytest.fixture
def shop(monkeypatch):
    monkeypatch.syspath_prepend(HERE)
    import shop

    return shop


@pytest.fixture
def state(request, store):
    return request.getfixturevalue("database_url") if "postgres" in store else None


async def launch(shop, access, charges):
    for key in KEYS:
        await access.launch(access.actor(shop.Order, key).fulfil, str(charges), id="run")


async def check(shop, access, charges):
    keys = []
    for key in KEYS:
        order = access.actor(shop.Order, key)
        await order.approve()
        keys += await access.get_run(order.fulfil, "run").result(PATIENCE * 5)
        assert (await order.count(), await access.actor(shop.Till, key).count()) == (3 * shop.ROUNDS, 2 * shop.ROUNDS)
    assert sorted(keys) == sorted({*charges.read_text(encoding="utf-8").split()})
    assert len(keys) == len(KEYS) * shop.ROUNDS


@pytest.mark.parametrize(
    "store", ["memory", *(pytest.param(one, marks=pytest.mark.slow) for one in ("raft shards", "postgres"))]
)
async def test_the_program_runs(shop, store, state, tmp_path):
    shards = {"shards": 2, "shard_carrier": "thread"} if "shards" in store else {}
    data_dir = tmp_path / "data" if "raft" in store else None
    async with (
        OrbitNode(port=0, actors=[shop.Order, shop.Till], data_dir=data_dir, state=state, **shards) as node,
        OrbitClient(node.url) as client,
    ):
        await launch(shop, node, tmp_path / "charges")
        await check(shop, client, tmp_path / "charges")


async def test_a_node_that_forwards_the_wait_for_a_run_drains_without_it(shop, tmp_path):
    async with (
        OrbitNode(port=0, data_dir=tmp_path / "1", new_cluster=True, secure=False, actors=[shop.Order]) as home,
        OrbitNode(port=0, data_dir=tmp_path / "2", join=[home.url]) as front,
        OrbitClient(front.url) as client,
    ):
        home.register(shop.Till)
        await front.wait_for_members(2, PATIENCE)
        await home.launch(home.actor(shop.Order, "a").fulfil, str(tmp_path / "charges"), id="run")
        result = asyncio.create_task(client.get_run(client.actor(shop.Order, "a").fulfil, "run").result())
        while not home.actors._workflows.engine.late_answers:
            assert not result.done(), result
            await asyncio.sleep(0.005)
        assert (await front.drain(10)).cancelled_calls == 0
        result.cancel()
        await asyncio.wait([result])


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_each_step_takes_effect_once_while_simulated_nodes_fail(shop, seed, tmp_path):
    cluster, dice = MemoryCluster(actors=[shop.Order, shop.Till], seed=seed), random.Random(seed)

    async def scene():
        await launch(shop, cluster, tmp_path / "charges")
        for _ in range(4):
            await asyncio.sleep(dice.choice([0.05, 0.5, 3]) * dice.random())
            name = dice.choice(["n1", "n2", "n3"])
            if is_killed := dice.random() < 0.7:
                cluster.kill(name)
            else:
                cluster.isolate(name)
            await asyncio.sleep(dice.choice([0.1, 5]))
            cluster.restart(name) if is_killed else cluster.heal()
        await check(shop, cluster, tmp_path / "charges")

    cluster.play(scene())


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["raft", "postgres shards"])
async def test_each_step_takes_effect_once_after_kill_9(shop, store, state, tmp_path):
    settings = importing_from(HERE)
    settings |= {"ORBIT_SHARDS": "2", "ORBIT_STATE": state} if state else {}
    charges = tmp_path / "charges"
    charges.touch()

    async def charged(count):
        await until(lambda: len({*charges.read_text(encoding="utf-8").split()}) >= count)  # another process writes it

    async with Cluster(1, "shop", tmp_path, settings=settings) as cluster:
        [node] = cluster.nodes
        async with client_of(cluster, PATIENCE) as client:
            await launch(shop, client, charges)
            for count in (3, 8):
                await cluster.guard(asyncio.wait_for(charged(count), PATIENCE))
                await node.kill()
                await node.start()
            await cluster.guard(check(shop, client, charges))
