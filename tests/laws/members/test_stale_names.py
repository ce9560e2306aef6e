"""While names point to old addresses, a write waits. Once they are right, it succeeds, and nobody has to restart."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_lite import NodeId, RaftConfig, RaftConsensus
from orbit_lite.storage import SqliteLogStore
from tests.helpers.machines import Ledger
from tests.helpers.name_server import HOSTS, MOVED, NEEDS_NAMES, names
from tests.helpers.raft import on_a_socket
from tests.helpers.waiting import until

__all__ = ["names"]  # fixtures


pytestmark = NEEDS_NAMES

QUICK = RaftConfig(heartbeat_interval=0.05, election_timeout_min=0.3, election_timeout_max=0.6)


@pytest.fixture
def member(tmp_path, reserve_port):
    port = reserve_port()
    addresses = {NodeId(name): f"{name}:{port}" for name in HOSTS}

    @asynccontextmanager
    async def run(name, host, *, disk="ours", founders=addresses, **options):
        with SqliteLogStore.open(tmp_path / f"{disk}-{name}.raft") as store:
            node = RaftConsensus(
                NodeId(name), list(founders), QUICK, store=store, machines={"data": Ledger()}, **options
            )
            async with on_a_socket(node, {one: addresses[one] for one in founders}, f"{host}:{port}"):
                yield node

    return run


def refusals(caplog):
    return caplog.text.count("does not count in consensus")


@pytest.mark.slow
async def test_members_that_restart_at_each_others_addresses_find_each_other(names, member, caplog):
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(member(*place)) for place in HOSTS.items()]
        await nodes[0].propose("data", b"before")
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(member(*place)) for place in MOVED.items()]
        writes = asyncio.gather(*(node.propose("data", b"meanwhile", timeout=20) for node in nodes))
        await until(lambda: refusals(caplog) >= 6)
        names.update(MOVED)
        assert sorted(await writes) == [b"2", b"3", b"4"]


@pytest.mark.slow
@pytest.mark.parametrize("stranger", ["of another cluster", "of a cluster of the same name", "another member"])
async def test_a_member_whose_old_address_a_stranger_has_taken_is_found(names, member, caplog, stranger):
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(member("a.test", HOSTS["a.test"]))
        async with member("b.test", HOSTS["b.test"]) as b, member("c.test", HOSTS["c.test"]) as c:
            await a.propose("data", b"before")
            await until(lambda: b.node_id in a.store.peers() and a.node_id in b.store.peers())
            await b.read()  # b can win later only if its log is as long as a's, which a hand-over would lengthen
            await asyncio.gather(b.stop(hand_over=False), c.stop(hand_over=False))
        name = "c.test" if stranger == "another member" else "b.test"
        cluster_id = "another" if stranger == "of another cluster" else "default"
        alone = member(name, HOSTS["b.test"], disk="theirs", founders=[NodeId(name)], cluster_id=cluster_id)
        await stack.enter_async_context(alone)
        b = await stack.enter_async_context(member("b.test", "127.0.0.5"))
        await until(b.is_leader)  # b reaches a, but a does not reach b
        write = asyncio.create_task(a.propose("data", b"meanwhile", timeout=20))
        await until(lambda: refusals(caplog))  # a follower may ask nothing of b before this write
        await asyncio.wait([write], timeout=0.5)
        names["b.test"] = "127.0.0.5"
        assert await write == b"2"
