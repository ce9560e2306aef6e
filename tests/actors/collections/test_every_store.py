"""One program with collections and indexes runs on every store, and again after its nodes are killed."""

import asyncio
from pathlib import Path

import pytest

from orbit_lite import OrbitNode, UniqueViolation
from orbit_lite.cli.demo.cluster import Cluster
from tests.helpers.processes import client_of
from tests.helpers.programs import importing_from

pytestmark = pytest.mark.real_loop

HERE = Path(__file__).parent
#: Enough for each shard and each node to get some.
ROOMS = [f"room{number}" for number in range(6)]
PATIENCE = 120.0


@pytest.fixture
def chat(monkeypatch):
    monkeypatch.syspath_prepend(HERE)
    import chat

    return chat


@pytest.fixture
def state(request, store):
    return request.getfixturevalue("database_url") if "postgres" in store else None


async def use(chat, access, said):
    """Check what earlier runs have left, and add to it. said: how many messages they have left in each room."""

    async def talk(key):
        room = access.actor(chat.Chat, key)
        if not said:
            await room.open("ann", f"slug of {key}")
        assert [await room.say("bob", str(position)) for position in range(said, said + 3)] == [*range(said, said + 3)]
        assert await room.page(1) == [chat.Message("bob", str(position)) for position in range(1, said + 3)]
        assert await room.posts_of("bob") == said + 3

    await asyncio.gather(*map(talk, ROOMS))
    for key in ROOMS[1:]:
        with pytest.raises(UniqueViolation) as refusal:
            await access.actor(chat.Chat, key).open("eve", "slug of room0")
        assert refusal.value.field == "slug"
    assert sorted(await chat.rooms_of(access, "ann")) == [f"slug of {key}" for key in ROOMS]
    assert await chat.rooms_of(access, "eve") == []


@pytest.mark.parametrize(
    "store",
    [
        "memory",
        "raft",
        *(pytest.param(one, marks=pytest.mark.slow) for one in ("raft shards", "postgres", "postgres shards")),
    ],
)
async def test_the_program_runs(chat, store, state, tmp_path):
    shards = {"shards": 2, "shard_carrier": "thread"} if "shards" in store else {}
    data_dir = tmp_path if "raft" in store else None
    async with OrbitNode(port=0, actors=[chat.Chat], data_dir=data_dir, state=state, **shards) as node:
        await use(chat, node, 0)


def cluster_of(count, folder, store, state):
    settings = importing_from(HERE)
    settings |= {"ORBIT_SHARDS": "2"} if "shards" in store else {}
    return Cluster(count, "chat", folder, settings=settings | ({"ORBIT_STATE": state} if state else {}))


@pytest.mark.crash
@pytest.mark.timeout(300)
@pytest.mark.parametrize("store", ["raft", "raft shards", "postgres", "postgres shards"])
async def test_the_program_runs_again_after_kill_9(chat, store, state, tmp_path):
    async with cluster_of(1, tmp_path, store, state) as cluster:
        for said in (0, 3):
            if said:
                await cluster.nodes[0].kill()
                await cluster.nodes[0].start()
            async with client_of(cluster, PATIENCE) as client:
                await cluster.guard(use(chat, client, said))


@pytest.mark.crash
@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["raft", "postgres"])
async def test_of_100_claims_of_a_slug_one_wins_while_nodes_are_killed(chat, store, state, tmp_path):
    async def claim(slug, key):
        try:
            await client.actor(chat.Chat, key).open(slug, slug)
        except UniqueViolation:
            return None
        return key

    async with cluster_of(3, tmp_path, store, state) as cluster, client_of(cluster, PATIENCE) as client:
        for node in cluster.nodes:
            claims = [asyncio.create_task(claim(node.name, f"{node.name} {number}")) for number in range(100)]
            await asyncio.wait(claims, return_when=asyncio.FIRST_COMPLETED)
            await node.kill()
            winners = list(filter(None, await cluster.guard(asyncio.wait_for(asyncio.gather(*claims), PATIENCE))))
            await node.start()
            await cluster.leader()
            assert len(winners) == 1
            assert [key for key, _ in await client.find(chat.Chat, owner=node.name)] == winners
