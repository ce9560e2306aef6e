"""A node that refuses a class is not ready, and leaves that type to the members that serve it."""

import asyncio
import itertools
import sys
from dataclasses import dataclass

import pytest

from orbit_lite import ActorContext, OrbitNode, actor
from orbit_lite.actors.wire.calls import write_call
from orbit_lite.errors import ClusterError
from orbit_lite.model import AddressableReference
from orbit_lite.node.local import served_by
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.rpc import Channel
from tests.actors.store.postgres.faults import hurry
from tests.helpers.nodes import Cluster, database_settings
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow

ACCOUNT = AddressableReference.of("Account", 0)


@dataclass
class Before:
    cents: int = 0
    fax: str = ""


@dataclass
class After:
    cents: int = 0
    is_verified: bool = False


class Credits:
    context: ActorContext

    async def credit(self) -> int:
        self.state.cents += 1
        return self.state.cents

    async def promise(self, seconds: float) -> None:
        self.context.later("credit", after=seconds)


def version(name, state):
    return actor(name)(type(name, (Credits,), {"__annotations__": {"state": state}}))


@pytest.fixture(params=["raft", "postgres", "etcd"])
def places(request):
    return database_settings(request, request.param)


@pytest.fixture
async def start(places, tmp_path):
    def start(placement=(), **states):
        actors = [version(name, state) for name, state in states.items()]
        return cluster.start(
            f"n{len(cluster.nodes)}", actors=actors, placement=dict(placement), **places or cluster.place()
        )

    async with Cluster(None if places else tmp_path) as cluster:
        yield start


def left_to_others(node):
    return node._wiring.deploys.left_to_others


async def credit_all(node, name, first=0):
    return {*await asyncio.gather(*(node.actor(name, key).invoke("credit") for key in range(first, first + 12)))}


def problems(node):
    return "; ".join(node.readiness().problems)


async def test_the_type_stays_with_the_old_member_until_an_operator_allows_the_class(start):
    old = await start(Account=Before, Page=Before)
    assert await credit_all(old, "Account") == {1}
    new = await start(Account=After, Page=Before)
    while problems(new) != "a class does not fit its saved actors: Account. `doctor` says what to do":
        assert not new.readiness().is_ready  # not even for a moment
        await asyncio.sleep(0.001)
    await until(lambda: all(len(node.directory.hosts_of("Page")) == 2 for node in (old, new)))
    await until(lambda: all([*node.directory.hosts_of("Account")] == [old.node_id] for node in (old, new)))
    assert [await credit_all(old, "Account", 12), await credit_all(new, "Account", 24)] == [{1}, {1}]
    assert await credit_all(new, "Page") == {1}
    assert (old.readiness().is_ready, new.readiness().is_live) == (True, True)

    advice = ["-m", "orbit_lite", "actors", "delete", "$layouts", "Account", "--yes", "--endpoint", new.url]
    assert await (await asyncio.create_subprocess_exec(sys.executable, *advice)).wait() == 0
    await until(lambda: new.readiness().is_ready)
    await until(lambda: len(old.directory.hosts_of("Account")) == 2)
    assert await credit_all(new, "Account") == {2}


async def test_no_call_fails_while_such_a_node_joins(start):
    async def load():
        for first in itertools.count(12, 12):
            assert await credit_all(old, "Account", first) == {1}
            if is_done.is_set():
                return

    is_done = asyncio.Event()
    old = await start(Account=Before)
    await credit_all(old, "Account")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(load())
        new = await start(Account=After, Page=Before)
        assert await credit_all(new, "Account", -12) == {1}
        await until(lambda: left_to_others(new) and old.directory.hosts_of("Page"))
        await until(lambda: len(old.directory.hosts_of("Account")) == 1)
        is_done.set()


async def test_an_actor_that_is_pinned_to_such_a_node_gives_the_reason(start):
    pins = {"Account:pinned": "n1"}
    old = await start(pins, Account=Before)
    await credit_all(old, "Account")
    new = await start(pins, Account=After, Page=Before)
    await until(lambda: new.directory.hosts_of("Page") and [*new.directory.hosts_of("Account")] == [old.node_id])
    with pytest.raises(ClusterError, match=r"removes `state\.fax`"):
        await new.actor("Account", "pinned").invoke("credit", timeout=5)


async def test_callers_get_the_reason_once_no_member_serves_the_type(start):
    old = await start(Account=Before)
    await credit_all(old, "Account")
    new = [await start(Account=After) for _ in range(2)]
    await until(lambda: all(map(left_to_others, new)))
    await until(lambda: len(old.directory.members()) == 3)
    if old.config.raft:
        await until(lambda: len(old.consensus.core.configuration.voters) == 3)
    await old.drain()
    await until(lambda: all(len(node.directory.hosts_of("Account")) == 2 for node in new))
    with pytest.raises(ClusterError, match=r"removes `state\.fax`"):  # a usual call would retry until its timeout
        async with Channel.from_url(new[0].url) as channel:
            await ActorPeer(channel).invoke(write_call(ACCOUNT, "credit", "[]"), timeout=60)


async def test_a_member_that_refuses_one_type_still_serves_another_for_its_refuser(start):
    first = await start(Account=Before)
    await credit_all(first, "Account")
    second = await start(Account=After, Page=After)
    await credit_all(second, "Page")
    first.register(version("Page", Before))
    # Only its first activation refuses the class, so some of the node's own calls are placed on it.
    await until(lambda: all(len(node.directory.hosts_of("Page")) == 2 for node in (first, second)))
    assert [await credit_all(first, name, 12) for name in ("Page", "Account")] == [{1}, {1}]
    assert [left_to_others(first), left_to_others(second)] == [["Page"], ["Account"]]


async def test_a_node_of_another_cluster_takes_the_scheduled_calls_of_the_type(database_url, monkeypatch):
    hurry(monkeypatch)

    def node_with(state):
        return OrbitNode(port=0, state=database_url, actors=[version("Account", state)])

    async with node_with(Before) as node:
        await node.actor("Account", 0).invoke("promise", 0.5)
    async with node_with(After) as refuser:
        assert "does not fit" in problems(refuser)
        async with node_with(Before) as node, asyncio.timeout(60):
            while await node._wiring.records.recorded(ACCOUNT):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            assert await node.actor("Account", 0).invoke("credit") == 2


def test_too_many_refused_types_for_a_tag_count_as_all():
    node = OrbitNode(port=0, actors=[version("Account", Before), version("Page", Before)])
    node._refused_types = ["Page", "Account2"]
    assert served_by(node.info) == ["Account"]
    node._refused_types = [f"Type{number}" for number in range(200)]
    assert (served_by(node.info), max(map(len, node.info.capabilities.tags.values())) <= 1000) == ([], True)
