"""A backup has every acknowledged write and no other, or it raises.

For a stopped member, these are the writes up to its stop. After a clean stop in a quiet cluster, the backup succeeds
unless the member had lost its majority. `describe` foretells the outcome, and the refusal's advice loses no write.
"""

import asyncio
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from itertools import permutations

import pytest

from orbit_lite import ConfigurationError, NodeId, RaftConsensus
from orbit_lite.raft import Configuration, Member, ProposalLost, RaftConfig, TransferFailed
from orbit_lite.rpc import Unavailable
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, describe, export_snapshot, import_snapshot
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Tally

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
async def cluster(new_store, keys="abc", config=None):
    """Yield the network and the members, with the leader first, just after the last write's acknowledgement."""
    network, names = MemoryNetwork(), [NodeId(key) for key in keys]
    async with AsyncExitStack() as cleanup:
        nodes = [
            RaftConsensus(name, names, config, store=new_store(name.key), machines={"tally": Tally()}) for name in names
        ]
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


@pytest.mark.parametrize("check_quorum", [True, False])
@pytest.mark.parametrize("seconds", [0, 10])
@pytest.mark.parametrize("keys", ["abc", "abcde"])
@virtual_time
async def test_a_cut_off_leader_gives_no_backup(new_store, tmp_path, keys, seconds, check_quorum):
    """It may not have stepped down yet, and in a cluster of five it still has a follower."""
    async with cluster(new_store, keys, RaftConfig(check_quorum=check_quorum)) as (network, nodes):
        await asyncio.sleep(1)
        minority = nodes[: len(nodes) // 2]
        network.isolate(*(node.node_id for node in minority))
        await nodes[-1].propose("tally", b"")
        await asyncio.sleep(seconds)
        for node in minority:
            async with asyncio.timeout(0.5):
                await node.stop()

            with pytest.raises(ConfigurationError, match=r"lost its majority.*\(default:a\), \(default:b\)"):
                await writes_in(node.store, tmp_path)


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "successor"])
@pytest.mark.parametrize("delay", [0.0005, 0.0015, 0.0025, 0.0035, 0.0045])
@virtual_time
async def test_a_member_that_is_cut_off_during_a_transfer_loses_no_write(tmp_path, place, delay):
    async with cluster(lambda _: MemoryLogStore()) as (network, nodes):
        await asyncio.sleep(1)
        transfer = asyncio.ensure_future(nodes[0].transfer_leadership(nodes[1].node_id))
        await asyncio.sleep(delay)
        network.isolate(nodes[place].node_id)
        await nodes[2].propose("tally", b"")
        await nodes[place].stop()
        await asyncio.gather(transfer, return_exceptions=True)

        with pytest.raises(ConfigurationError, match="may lack acknowledged writes"):
            await writes_in(nodes[place].store, tmp_path)


@pytest.mark.parametrize("keys", ["ab", "abc"])
@virtual_time
async def test_a_leader_that_has_removed_itself_gives_no_backup(new_store, tmp_path, keys):
    async with cluster(new_store, keys) as (_, [leader, other, *_]):
        await leader.remember_peer(other.node_id, other.store.store_id)  # as a transport with gRPC does
        await leader.remove_node(leader.node_id)
        await other.propose("tally", b"")
        await leader.stop()

        with pytest.raises(ConfigurationError, match="may lack acknowledged writes"):
            await writes_in(leader.store, tmp_path)


@virtual_time
async def test_the_only_voter_gives_a_backup_long_after_its_learner_has_stopped(new_store, tmp_path):
    async with cluster(new_store, "a") as (network, [voter]):
        async with RaftConsensus(NodeId("b"), [], store=new_store("b"), machines={"tally": Tally()}, join=True) as node:
            await network.start(node)
            await voter.add_node(node.node_id, learner=True)
        await asyncio.sleep(10)
        await voter.stop()

        assert await writes_in(voter.store, tmp_path) == WRITES


@virtual_time
async def test_a_leader_whose_transfer_has_failed_gives_a_backup_if_its_majority_answers_at_its_stop(tmp_path):
    async with cluster(lambda _: MemoryLogStore()) as (network, [leader, target, _]):
        await asyncio.sleep(1)
        asyncio.get_running_loop().call_later(2.5 * network.delay, network.isolate, target.node_id)
        with pytest.raises(TransferFailed):
            await leader.transfer_leadership(target.node_id)
        assert not leader.core.leadership.has_lease
        await leader.stop()

        assert await writes_in(leader.store, tmp_path) == WRITES


async def check_stopped_cluster(folder, keys, writes):
    """Check that `describe` foretells each store's backup, and that the advised store has all writes.

    Return the number of stores that give a backup by default.
    """
    reports = {key: describe(folder / key) for key in keys}
    for key, report in reports.items():
        with SqliteLogStore.open(folder / key) as store:
            if report.why_no_backup:
                with pytest.raises(ConfigurationError, match=r"highest \(last_term, last_index\)") as raised:
                    export_snapshot(store, folder / "backup")
                assert report.why_no_backup in raised.value.message
                assert f"has ({report.last_term}, {report.last_index})" in raised.value.message
            else:
                export_snapshot(store, folder / "backup")
    newest = max(reports, key=lambda key: (reports[key].last_term, reports[key].last_index))
    through = reports[newest].last_index if reports[newest].why_no_backup else None
    with SqliteLogStore.open(folder / newest) as store:
        assert await writes_in(store, folder, through=through) == writes
    return sum(not report.why_no_backup for report in reports.values())


@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (1, 2, 0)], ids=str)
@virtual_time
async def test_in_a_slow_teardown_only_the_last_member_gives_no_backup(tmp_path, order):
    with ExitStack() as stores:
        async with cluster(lambda key: stores.enter_context(SqliteLogStore.open(tmp_path / key))) as (_, nodes):
            first, second, last = (nodes[place] for place in order)
            await first.stop()
            await last.propose("tally", b"")
            await asyncio.sleep(10)
            await second.stop()
            await asyncio.sleep(10)

    assert await check_stopped_cluster(tmp_path, "abc", WRITES + 1) == 2
    assert "lost its majority" in describe(tmp_path / last.node_id.key).why_no_backup


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
@virtual_time
async def test_a_cluster_that_stops_at_once_gives_a_backup(tmp_path, order):
    with ExitStack() as stores:
        async with cluster(lambda key: stores.enter_context(SqliteLogStore.open(tmp_path / key))) as (_, nodes):
            await asyncio.gather(*(nodes[place].stop() for place in order))

    assert await check_stopped_cluster(tmp_path, "abc", WRITES) >= 1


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

    assert describe(tmp_path / deposed.node_id.key).last_index > describe(tmp_path / successor.node_id.key).last_index
    assert await check_stopped_cluster(tmp_path, "abc", WRITES + 1) == 0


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
