"""A backup has every acknowledged write and no other, or it raises.

For a stopped member, these are the writes up to its stop. After a clean stop in a quiet cluster, the backup succeeds.
"""

import asyncio
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress

import pytest

from orbit_lite import ConfigurationError, NodeId, RaftConsensus
from orbit_lite.raft import Configuration, Member, ProposalLost
from orbit_lite.rpc import Unavailable
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, describe, export_snapshot, import_snapshot
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.laws.members.cluster import Tally

pytestmark = pytest.mark.pypy

WRITES = 3


@pytest.fixture(params=["sqlite", "memory"])
def new_store(request, tmp_path):
    stores = []

    def new_store(name):
        stores.append(SqliteLogStore.open(tmp_path / name) if request.param == "sqlite" else MemoryLogStore())
        return stores[-1]

    yield new_store
    for store in stores:
        store.close()


@asynccontextmanager
async def cluster(new_store, keys="abc"):
    """Yield the network and the members, with the leader first, just after the last write's acknowledgement."""
    network, names = MemoryNetwork(), [NodeId(key) for key in keys]
    async with AsyncExitStack() as cleanup:
        nodes = [RaftConsensus(name, names, store=new_store(name.key), machines={"tally": Tally()}) for name in names]
        for node in nodes:
            await network.start(await cleanup.enter_async_context(node))
        await nodes[0].read()
        nodes.sort(key=lambda node: not node.is_leader())
        for _ in range(WRITES):
            await nodes[0].propose("tally", b"")
        yield network, nodes


async def writes_in(store, folder, **options):
    """Back a store up, and return the number of writes in a cluster that is restored from the file."""
    name, tally = NodeId("restored"), Tally()
    export_snapshot(store, folder / "backup", **options)
    import_snapshot(folder / "backup", folder / name.key, configuration=Configuration("new", (Member(name),)))
    with SqliteLogStore.open(folder / name.key) as restored:
        async with RaftConsensus(name, [name], store=restored, machines={"tally": tally}, cluster_id="new") as node:
            await MemoryNetwork().start(node)
            await node.read()
    return tally.count


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=["leader first", "leader last"])
@virtual_time
async def test_a_clean_stop_leaves_a_store_whose_backup_has_every_write(new_store, tmp_path, order):
    async with cluster(new_store) as (_, nodes):
        await asyncio.sleep(1)
        for place in order:
            await nodes[place].stop()

        for node in nodes:
            folder = tmp_path / f"backup of {node.node_id.key}"
            folder.mkdir()
            assert await writes_in(node.store, folder) == WRITES


@virtual_time
async def test_followers_that_stop_just_after_a_write_catch_up(new_store, tmp_path):
    async with cluster(new_store) as (_, nodes):
        for node in reversed(nodes):
            await node.stop()
            folder = tmp_path / f"backup of {node.node_id.key}"
            folder.mkdir()
            assert await writes_in(node.store, folder) == WRITES


@pytest.mark.parametrize("seconds", [0, 10])
@pytest.mark.parametrize("end", ["stops", "crashes"])
@virtual_time
async def test_a_follower_that_has_missed_a_write_gives_no_backup(new_store, tmp_path, end, seconds):
    async with cluster(new_store) as (network, [leader, follower, _]):
        await asyncio.sleep(1)
        await follower.take_snapshot()  # so its store knows that its whole log is committed
        network.isolate(follower.node_id)
        await leader.propose("tally", b"")
        await asyncio.sleep(seconds)
        async with asyncio.timeout(0.5):
            await follower.stop(hand_over=end == "stops")

        with pytest.raises(ConfigurationError, match=r"may lack acknowledged writes.*the member that led last"):
            await writes_in(follower.store, tmp_path)

        assert await writes_in(follower.store, tmp_path, through=follower.core.last_index) == WRITES


@virtual_time
async def test_the_member_that_led_last_gives_a_backup_long_after_the_others_have_stopped(new_store, tmp_path):
    async with cluster(new_store) as (_, [leader, *followers]):
        for follower in followers:
            await follower.stop()
        await asyncio.sleep(10)
        await leader.stop()

        assert await writes_in(leader.store, tmp_path) == WRITES


@pytest.mark.parametrize("end", ["runs", "stops", "crashes"])
@virtual_time
async def test_a_lone_members_backup_has_every_write(new_store, tmp_path, end):
    async with cluster(new_store, "a") as (_, [node]):
        if end != "runs":
            await node.stop(hand_over=end == "stops")

        assert await writes_in(node.store, tmp_path) == WRITES


@virtual_time
async def test_after_a_leaders_crash_a_backup_raises_and_its_advice_works(new_store, tmp_path):
    async with cluster(new_store) as (network, [crashed, *_]):
        await network.stop(crashed)

        with pytest.raises(ConfigurationError, match=r"through=consensus\.applied_index"):
            await writes_in(crashed.store, tmp_path)

        assert not (tmp_path / "backup").exists()
        async with RaftConsensus(crashed.node_id, [], store=crashed.store, machines={"tally": Tally()}) as node:
            await network.start(node)
            await node.read()
            assert await writes_in(node.store, tmp_path, through=node.applied_index) == WRITES


@virtual_time
async def test_after_a_whole_clusters_crash_the_advised_store_has_every_write_and_no_other(tmp_path):
    with ExitStack() as stores:
        async with cluster(lambda key: stores.enter_context(SqliteLogStore.open(tmp_path / key))) as (network, nodes):
            deposed, successor, _ = nodes
            network.isolate(deposed.node_id)
            for _ in range(5):  # so its log is the longest
                with pytest.raises(ProposalLost):
                    await deposed.propose("tally", b"", timeout=0.05)
            await successor.propose("tally", b"", timeout=30)
            for node in nodes:
                await network.stop(node)
                with pytest.raises(ConfigurationError, match=r"highest \(last_term, last_index\)"):
                    export_snapshot(node.store, tmp_path / "backup")

    reports = {key: describe(tmp_path / key) for key in "abc"}
    newest = max(reports, key=lambda key: (reports[key].last_term, reports[key].last_index))

    assert reports[deposed.node_id.key].last_index > reports[newest].last_index
    with SqliteLogStore.open(tmp_path / newest) as store:
        assert await writes_in(store, tmp_path, through=reports[newest].last_index) == WRITES + 1


@pytest.mark.parametrize("follower", [1, 2])
@virtual_time
async def test_a_crashed_followers_backup_has_every_write_or_raises(new_store, tmp_path, follower):
    async with cluster(new_store) as (network, nodes):
        await asyncio.sleep(1)
        await network.stop(nodes[follower])

        with suppress(ConfigurationError):
            assert await writes_in(nodes[follower].store, tmp_path) == WRITES


@pytest.mark.parametrize("end", ["runs", "stops"])
@virtual_time
async def test_a_deposed_leaders_backup_invents_no_write(new_store, tmp_path, end):
    async with cluster(new_store) as (network, [leader, *_]):
        network.isolate(leader.node_id)
        with pytest.raises(ProposalLost):
            await leader.propose("tally", b"", timeout=0.3)
        if end == "stops":
            await leader.stop()

        with pytest.raises(ConfigurationError):
            await writes_in(leader.store, tmp_path)

        assert await writes_in(leader.store, tmp_path, through=leader.applied_index) == WRITES


@virtual_time
async def test_a_running_member_that_has_missed_a_write_gives_no_backup(new_store, tmp_path):
    async with cluster(new_store) as (network, [leader, stopped, _]):
        await asyncio.sleep(1)
        await stopped.stop()  # so its store knows that its whole log is committed
        network.isolate(stopped.node_id)
        await leader.propose("tally", b"")
        async with RaftConsensus(stopped.node_id, [], store=stopped.store, machines={"tally": Tally()}) as node:
            await network.start(node)

            with pytest.raises(ConfigurationError, match="may lack acknowledged writes"):
                await writes_in(node.store, tmp_path)

            from orbit_lite.node.backup.online import backup as stream_backup  # the network wheel lacks it

            with pytest.raises(Unavailable, match="may lack acknowledged writes"):
                await anext(stream_backup(node, {}))
