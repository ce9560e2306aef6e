"""An empty store founds nothing on its own word. A cluster begins only when all its founders have answered."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from orbit_lite import NodeId, RaftConsensus
from orbit_lite.raft import NotLeader, WipedNode
from orbit_lite.raft.members.session_limit import saved_limit
from orbit_lite.storage import MemoryLogStore, SqliteLogStore
from tests.helpers.machines import Tally
from tests.helpers.raft import on_a_socket
from tests.helpers.waiting import until
from tests.laws.members.cluster import CONFIG, PATIENCE, known_stores

pytestmark = [pytest.mark.pypy, pytest.mark.usefixtures("idle_time")]


class Founders:
    """Members with gRPC, whose programs never pass `join`. Each is named by a letter."""

    def __init__(self, new_store, reserve_port):
        self.nodes = {}
        self.stores = {}
        self.addresses = {NodeId(key): f"127.0.0.1:{reserve_port()}" for key in "abcde"}
        self._new_store = new_store
        self._running = {}

    async def start(self, keys, founders="abc", config=CONFIG):
        for key in keys:
            name = NodeId(key)
            if key not in self.stores:
                self.stores[key] = self._new_store()
            node = self.nodes[key] = RaftConsensus(
                name, list(map(NodeId, founders)), config, store=self.stores[key], machines={"tally": Tally()}
            )
            cleanup = self._running[key] = AsyncExitStack()
            await cleanup.enter_async_context(on_a_socket(node, self.addresses))

    async def stop(self, keys):
        for key in keys:
            await self.nodes.pop(key).stop(hand_over=False)
            await self._running.pop(key).aclose()

    async def wipe(self, keys):
        """Restart members with empty stores."""
        await self.stop(keys)
        for key in keys:
            del self.stores[key]
        await self.start(keys)

    async def write(self, key):
        return int(await self.nodes[key].propose("tally", b"", timeout=PATIENCE))

    async def check_that_nothing_begins(self, keys, reason):
        await asyncio.sleep(2 * CONFIG.election_timeout_max)
        for key in keys:
            with pytest.raises(NotLeader, match=reason):
                await self.nodes[key].read(timeout=0.1)
            assert self.nodes[key].status().last_index == 0
            assert reason in self.nodes[key].waits


@pytest.fixture(params=["memory", pytest.param("sqlite", marks=pytest.mark.slow)])
async def founders(request, tmp_path, reserve_port):
    stores = []

    def new_store():
        stores.append(
            SqliteLogStore.open(tmp_path / str(len(stores))) if request.param == "sqlite" else MemoryLogStore()
        )
        return stores[-1]

    founders = Founders(new_store, reserve_port)
    yield founders
    await founders.stop(list(founders.nodes))
    for store in stores:
        store.close()


@pytest.mark.parametrize("order", [pytest.param("abc", marks=pytest.mark.slow), "cba"])
async def test_a_majority_of_founders_waits_for_the_last_and_names_it(founders, order):
    *early, last = order
    await founders.start(early)
    await founders.check_that_nothing_begins(early, "does not answer; start it")
    assert all(str(NodeId(last)) in node.waits for node in founders.nodes.values())

    await founders.start(last)

    assert [await founders.write(key) for key in order] == [1, 2, 3]
    assert not any(node.waits for node in founders.nodes.values())


async def test_a_founder_that_accepts_connections_but_is_silent_is_named(founders):
    host, port = founders.addresses[NodeId("c")].split(":")
    writers = []
    async with await asyncio.start_server(lambda _, writer: writers.append(writer), host, port):
        try:
            await founders.start("ba")
            await founders.check_that_nothing_begins("a", "has not answered yet")
            assert str(NodeId("c")) in founders.nodes["a"].waits
        finally:
            for writer in writers:
                writer.close()


@pytest.mark.slow
async def test_founders_begin_without_one_that_never_comes_if_they_restart_without_its_name(founders):
    await founders.start("ab")
    await founders.check_that_nothing_begins("a", "without its name")
    await founders.stop("ab")

    await founders.start("ab", founders="ab")

    assert await founders.write("b") == 1


async def test_a_founder_that_dies_after_it_has_answered_holds_up_nobody(founders):
    await founders.start("bca")
    await until(lambda: founders.nodes["a"].founding)

    await founders.stop("c")

    await founders.nodes["b"].read(timeout=PATIENCE)


@pytest.mark.parametrize(("keeper", "wiped"), [pytest.param("a", "bc", marks=pytest.mark.slow), ("c", "ab")])
async def test_a_majority_with_empty_stores_answers_nothing_and_is_refused(founders, keeper, wiped):
    await founders.start("abc")
    await founders.write(keeper)
    await until(lambda: len(known_stores(founders.stores[keeper])) == 2)
    await founders.stop(keeper)

    await founders.wipe(wiped)

    await founders.check_that_nothing_begins(wiped, "does not answer")
    await founders.start(keeper)
    await until(lambda: all(founders.nodes[key].failure for key in wiped))
    assert all(isinstance(founders.nodes[key].failure, WipedNode) for key in wiped)
    assert founders.nodes[keeper].failure is None


@pytest.mark.slow
async def test_new_members_without_join_found_no_second_cluster_and_take_the_clusters_limit(founders):
    await founders.start("abc", config=replace(CONFIG, max_sessions=7))
    await founders.write("a")

    await founders.start("de", founders="cde")

    await founders.check_that_nothing_begins("d", "whose leader must add this node")
    leader = next(node for node in founders.nodes.values() if node.is_leader())
    await leader.add_node(NodeId("d"), founders.addresses[NodeId("d")], timeout=PATIENCE)
    assert await founders.write("d") == 2
    assert saved_limit(founders.stores["d"]) == 7


async def test_founders_with_different_limits_take_that_of_the_first(founders):
    for key, limit in zip("cba", (5, 6, 7), strict=True):
        await founders.start(key, config=replace(CONFIG, max_sessions=limit))

    for key in "abc":
        await founders.write(key)

    assert [saved_limit(store) for store in founders.stores.values()] == [7, 7, 7]
