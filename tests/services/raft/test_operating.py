"""Raft without a node: starts that are cancelled, members that move, backups, and the commands."""

import asyncio
import json
import threading
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConsensus, start_raft_server
from orbit_lite.raft import ChangeRefused
from orbit_lite.services import RaftAdminService
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, contents, export_snapshot, kept, read_backup
from orbit_lite.storage.rows import load_entry
from tests.helpers.machines import Ledger
from tests.helpers.raft import on_a_socket
from tests.storage.contract import entries_of

A, B, C = map(NodeId, "abc")


@pytest.fixture
def member(tmp_path):
    @asynccontextmanager
    async def running(name, addresses, founders=(A,), *, admin=False, **options):
        with SqliteLogStore.open(tmp_path / name.key) as store:
            machines = {"data": Ledger()}
            node = RaftConsensus(name, founders, store=store, machines=machines, join=name not in founders, **options)
            async with on_a_socket(node, addresses, services=[RaftAdminService(node)] if admin else []):
                yield node

    return running


@pytest.fixture
def table(reserve_port):
    return {name: f"127.0.0.1:{reserve_port()}" for name in (A, B, C)}


@pytest.fixture
def command(capsys):
    from orbit_lite.cli.main import main

    async def run(*words):
        status = await asyncio.to_thread(main, ["raft", *map(str, words)])
        return status, "".join(capsys.readouterr())

    return run


async def test_a_cancelled_start_returns_only_once_the_store_is_no_longer_read():
    reads, may_end = threading.Event(), threading.Event()

    class SlowStore(MemoryLogStore):
        def load(self):
            reads.set()
            may_end.wait()
            return super().load()

    transport = GrpcRaftTransport(A, {})
    start = asyncio.create_task(RaftConsensus(A, [A], store=SlowStore()).start(transport))
    await asyncio.to_thread(reads.wait)
    start.cancel()
    ended, _ = await asyncio.wait([start], timeout=0.05)
    may_end.set()
    await asyncio.wait([start])
    await transport.close()
    assert not ended
    assert start.cancelled()


async def test_a_start_that_is_cancelled_in_the_transport_leaves_no_running_node():
    class Transport(GrpcRaftTransport):
        async def update_node_address(self, node_id, address):
            asyncio.current_task().cancel()
            await asyncio.sleep(0)

    node, transport = RaftConsensus(A, {B: "127.0.0.1:1"}, store=MemoryLogStore()), Transport(A, {})
    await asyncio.wait([asyncio.create_task(node.start(transport))])
    await transport.close()
    assert not node.is_running


def test_a_store_closes_only_after_another_thread_has_loaded_it(tmp_path, monkeypatch):
    store, load = SqliteLogStore.open(tmp_path), contents.load
    closing = threading.Thread(target=store.close)

    def load_while_closing(*arguments):
        closing.start()
        closing.join(0.1)
        return load(*arguments)

    monkeypatch.setattr(contents, "load", load_while_closing)
    assert not store.load().entries
    closing.join()


@pytest.mark.parametrize("recorded_in", ["log", "table"])
async def test_a_moved_member_is_reached_after_a_restart_and_one_warning_says_so(member, table, caplog, recorded_in):
    old, new = {A: table[A], B: table[B]}, {A: table[A], B: table[C]}
    async with member(A, old) as a, member(B, old) as b:
        await a.propose("data", b"")
        await a.add_node(B, f"http://{old[B]}", learner=True)
        await b.read()  # until it has answered, it is still being added
        assert "move_node" not in caplog.text
        if recorded_in == "log":
            await a.move_node(B, new[B])
    caplog.clear()
    async with member(A, old if recorded_in == "log" else new), member(B, new) as b:
        assert await b.propose("data", b"") == b"2"
    assert caplog.text.count("move_node") == 1


async def test_a_member_that_is_being_added_is_not_dialled_at_the_address_of_the_table(member, table):
    async with member(A, table) as a, member(B, table) as b:
        await a.propose("data", b"")
        with pytest.raises(ChangeRefused):
            await a.add_node(B, table[C], timeout=1)
        assert b.get_cluster_nodes() == []


async def test_a_member_that_moves_after_move_node_is_reached_at_both_addresses_in_turn(member, table):
    async with member(A, table) as a:
        async with member(B, table) as b:
            await a.propose("data", b"")
            await a.add_node(B, table[B], learner=True)
            await a.move_node(B, table[C])
            assert await b.propose("data", b"") == b"2"
        async with member(B, {**table, B: table[C]}) as b:
            assert await b.propose("data", b"") == b"3"


async def test_a_backup_in_a_thread_has_every_acknowledged_write_while_writes_go_on(member, table, tmp_path):
    async with member(A, table) as a:
        for _ in range(5):
            await a.propose("data", b"")
            acknowledged = a.applied_index
            writes = asyncio.gather(a.take_snapshot(), *(a.propose("data", b"") for _ in range(20)))
            await a.read()
            async with a.hold_log():
                await asyncio.to_thread(export_snapshot, a.store, tmp_path / "backup", through=a.applied_index)
            await writes
            assert read_backup(tmp_path / "backup").through >= acknowledged


@pytest.mark.parametrize("written_index", [1002, 900], ids=["appends", "replaces uncommitted entries"])
def test_a_store_takes_a_write_while_a_backup_checks_its_entries(tmp_path, monkeypatch, written_index):
    with SqliteLogStore.open(tmp_path / "store") as store:
        store.save(entries=entries_of(1, *[1] * 1001))
        writer = threading.Thread(target=store.save, kwargs={"entries": entries_of(written_index, 2)})

        def load_beside_a_write(row, before):
            if writer.ident is None:
                writer.start()
                writer.join(10)
                assert not writer.is_alive()
            return load_entry(row, before)

        for module in (contents, kept):
            monkeypatch.setattr(module, "load_entry", load_beside_a_write)
        export_snapshot(store, tmp_path / "backup", through=written_index - 1)
        assert store.load().entries[-1].term == 2
    assert read_backup(tmp_path / "backup").entries == written_index - 1


async def test_a_plain_server_shows_its_status_and_names_the_calls_for_changes(member, table, command, tmp_path):
    async with member(A, table) as a:
        await a.read()
        status, text = await command("status", "--json", "-e", table[A])
        assert (status, json.loads(text)["role"]) == (0, "leader")
        status, text = await command("add", "b", table[B], "-e", table[A])
        assert (status, "`add_node`" in text, a.get_cluster_nodes()) == (1, True, [A])
        status, text = await command("snapshot", "--out", tmp_path / "backup", "-e", table[A])
        assert (status, "export_snapshot" in text) == (1, True)


async def test_services_may_come_from_a_generator(member, table, command):
    async with member(A, table) as a:
        await a.propose("data", b"")
        async with await start_raft_server(a, table[B], services=(make(a) for make in [RaftAdminService])):
            status, text = await command("snapshot", "-e", table[B])
        assert status == 0, text
        assert a.status().snapshot is not None


@pytest.mark.slow
async def test_with_the_admin_service_commands_find_the_leader_through_a_follower(member, table, command):
    async with AsyncExitStack() as cleanup:
        nodes = [await cleanup.enter_async_context(member(name, table, (A, B, C), admin=True)) for name in table]
        for node in nodes:
            await node.propose("data", b"")
        asked, removed = (node for node in nodes if not node.is_leader())
        for words in (["snapshot"], ["remove", removed.node_id.key], ["transfer", asked.node_id.key]):
            status, text = await command(*words, "-e", table[asked.node_id])
            assert status == 0, text
        assert asked.is_leader()
        assert removed.node_id not in asked.get_cluster_nodes()


async def test_commands_take_the_folder_of_a_store(member, table, command, tmp_path):
    async with member(A, table) as a:
        await a.propose("data", b"")
    folder, file = ("--data-dir", tmp_path / "a"), tmp_path / "backup"
    anew = (*folder, "--node-id", "a", "--cluster-id", "next")
    assert (await command("inspect", *folder))[0] == 0
    assert (await command("snapshot", "--out", file, *folder))[0] == 0
    assert read_backup(file).through == a.applied_index
    assert "is in order" in (await command("lower-term", *folder))[1]
    assert "there is a store already" in (await command("restore", file, *anew))[1]
    status, text = await command("recover", *anew, "--unsafe", "--yes")
    assert (status, "cluster_id='next'" in text, "orbit-lite serve" in text) == (0, True, False)
    async with member(A, table, cluster_id="next") as a:
        assert await a.propose("data", b"") == b"2"


async def test_the_log_of_a_node_is_not_backed_up_without_its_data_folder(command, tmp_path):
    from orbit_lite.actors.store.data_dir import KeptName, keep_name  # the network wheel lacks it

    SqliteLogStore.open(tmp_path / "raft").close()
    keep_name(tmp_path, KeptName(A))
    status, text = await command("snapshot", "--out", tmp_path / "backup", "--data-dir", tmp_path / "raft")
    assert (status, "name the node's data folder" in text) == (1, True)
