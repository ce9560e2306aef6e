"""A protobuf message keeps its unknown fields and extensions wherever it is sent or saved.

`releases.newer_clients` has the message and the places.
"""

import asyncio
import sys

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.testing import MemoryCluster, virtual_time
from releases.keepers import run
from releases.newer_clients import STYLES, depot_of, fetch, generate, newer_parcel, schema, store

pytest.importorskip("grpc_tools")

pytestmark = pytest.mark.slow

PLACES = 13


@pytest.fixture(scope="module", autouse=True)
def _generated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("parcels")
    generate(folder)
    sys.path.insert(0, str(folder))
    yield
    sys.path.remove(str(folder))


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def place(request, tmp_path):
    return {"data_dir": tmp_path} if request.param == "Raft" else {"state": request.getfixturevalue("database_url")}


@pytest.fixture
def cluster():
    return MemoryCluster()


def depot(style, age="older", size=6):
    """Return the actors of one schema, and a newer client's message as a service with that schema has it."""
    kind = schema(style, age).Parcel
    return depot_of(kind), kind.FromString(newer_parcel(style, size))


def assert_whole(found, value):
    assert len(found) >= PLACES - 1
    assert {place: bytes(other) for place, other in found.items()} == dict.fromkeys(found, bytes(value))


@pytest.mark.parametrize(
    ("style", "is_client", "size"), [("default", True, 6), ("none", False, 6), ("none", True, 200_000)]
)
async def test_each_place_keeps_them_through_a_restart(style, is_client, size, place):
    actors, value = depot(style, size=size)
    async with OrbitNode(port=0, actors=actors, **place) as node, OrbitClient(node.url) as client:
        await store(client if is_client else node, actors, "a", value)
    async with OrbitNode(port=0, actors=actors, **place) as node, OrbitClient(node.url) as client:
        assert_whole(await fetch(client if is_client else node, actors, "a", value), value)


@pytest.mark.parametrize("style", STYLES)
@virtual_time
async def test_they_cross_the_nodes_of_a_cluster(style, cluster):
    actors, value = depot(style)
    for cls in actors:
        cluster.register(cls)
    for key in "abc":
        await store(cluster, actors, key, value)
        assert_whole(await fetch(cluster, actors, key, value, has_streams=False), value)


@pytest.mark.parametrize("style", STYLES)
async def test_a_deploy_that_knows_the_fields_gets_their_values_and_its_runs_go_on(style, place, caplog):
    actors, value = depot(style)
    async with OrbitNode(port=0, actors=actors, **place) as node:
        await store(node, actors, "a", value)
    actors, value = depot(style, "newer")
    async with OrbitNode(port=0, actors=actors, **place) as node:
        found = await fetch(node, actors, "a", value, repeats=False)
    assert_whole(found, value)
    assert {(other.checksum, other.label.weight, other.locker) for other in found.values()} == {("cccccc", 2**40, 0)}
    assert "other data" not in caplog.text


async def test_an_export_and_an_import_keep_them(tmp_path):
    actors, value = depot("none")
    async with OrbitNode(port=0, actors=actors, data_dir=tmp_path / "first") as node:
        await store(node, actors, "a", value)
    run(tmp_path, "orbit_lite", "actors", "export", "--data-dir=first", "all.jsonl")
    async with OrbitNode(port=0, actors=actors, data_dir=tmp_path / "second") as node:
        await asyncio.to_thread(run, tmp_path, "orbit_lite", "actors", "import", "all.jsonl", f"--endpoint={node.url}")
        assert_whole(await fetch(node, actors, "a", value, repeats=False), value)


@pytest.mark.parametrize("style", STYLES)
async def test_a_transaction_and_a_query_give_them_back(style, place):
    actors, value = depot(style)

    async def swap(whole, new: type(value)) -> type(value):
        await whole.put(new)
        return await whole.get()

    async with OrbitNode(port=0, actors=actors, **place) as node, OrbitClient(node.url) as client:
        await node.actor(actors[1], "a").put(value)
        for caller in node, client:
            for _ in range(2):
                result = await caller.transact(swap, caller.actor(actors[0], "a"), value, id=type(caller).__name__)
                assert bytes(result) == bytes(value)
            assert [bytes(state) async for _, state in caller.find(actors[0]).scan()] == [bytes(value)]
            assert [bytes(state.field) async for _, state in caller.find(actors[1]).scan()] == [bytes(value)]
