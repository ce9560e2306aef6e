"""This version opens what each release left on disks, in databases and on the wire: see scripts/record_version.py."""

import asyncio
import importlib
import json
import re
import shutil
import sqlite3
import subprocess
import sys
import uuid
from contextlib import closing
from decimal import Decimal

import pytest

from orbit_lite import NodeId, OrbitClient, OrbitNode
from orbit_lite.actors.admin.exporting import salvaged_chunks
from orbit_lite.codec import decode, encode
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.directory.etcd.keys import OWNERS, Entry
from orbit_lite.etcd import Etcd
from orbit_lite.model.rows import ScanActors
from orbit_lite.node import NodeConfig
from orbit_lite.node.admin.data.offline import in_data_dir
from orbit_lite.raft import Configuration, Member
from orbit_lite.storage import import_snapshot
from record_version import SCHEMA
from releases import EARLIER, RELEASES, environment, ledger
from releases.bank import Account
from releases.diary import Diary
from releases.kinds import Collector
from releases.writing import CLIENTS, SESSIONS, Database
from tests.release.bank_checks import check_accounts

#: The releases with durable actors, certificates, PostgreSQL and etcd.
LATER = RELEASES[1:]
#: Deleted messages of statistics and of Raft's streams.
NEVER_STORED = {"TransportStats", "EndpointStats", "MethodStats", "RaftSample"}
NEVER_STORED |= {"StreamRequest", "StreamEntry", "StreamAnswer"}


def restored(backup):
    """Return a data directory that was made from a backup, for the cluster `restored`."""
    folder = backup.with_name("restored")
    import_snapshot(backup, folder / "raft", configuration=Configuration("restored", (Member(NodeId("one")),)))
    return folder


# ---------------------------------------------------------------- state machines


async def check_ledger(folder, cluster_id):
    """Start twice, so that the second start reads what the first has added."""
    for start in (1, 2):
        machine = ledger.Ledger()
        config = NodeConfig(node_id="one", port=0, data_dir=folder, cluster_id=cluster_id, consensus=SESSIONS)
        async with ledger.node_with(machine, config) as node:
            await node.consensus.read()
            assert {name: machine.counts.get(name) for name in CLIENTS} == dict.fromkeys(CLIENTS, 1)
            assert await ledger.propose(node, CLIENTS[-1], CLIENTS[-1], 1) == 1  # a retry counts nothing
            assert await node.actor("Teller", "a").invoke("count", "new", "new", start) == start
            await node.consensus.take_snapshot()


@pytest.mark.parametrize("commit", RELEASES)
async def test_a_state_machine_goes_on_in_the_data_directory_of_a_release(commit, files_of):
    await check_ledger(files_of(commit) / "ledger", "default")


@pytest.mark.parametrize("commit", RELEASES)
async def test_a_state_machine_goes_on_from_the_backup_of_a_release(commit, files_of):
    await check_ledger(restored(files_of(commit) / "ledger.backup"), "restored")


# ---------------------------------------------------------------- durable actors


def bank_node(folder, **settings):
    node = OrbitNode(node_id="one", port=0, data_dir=folder, actors=[Account, Collector, Diary], **settings)
    node.two_phase.add("database", Database())
    return node


@pytest.mark.parametrize("commit", LATER)
async def test_actors_go_on_in_the_data_directory_of_a_release_and_its_cluster_file_reaches_them(commit, files_of):
    files = files_of(commit)
    async with bank_node(files / "bank") as node:
        async with OrbitClient(node.url, cluster_file=files / "client.pem") as client:
            await check_accounts(client)
            assert await client.actor(Account, "dave").book(Decimal(1)) == 7  # after two two-phase commits
        assert node.certificates.record.is_taken("client", 0)
        assert node.url.startswith("https://")


@pytest.mark.parametrize("commit", LATER)
def test_the_data_directory_of_a_release_is_exported_whole(commit, files_of):
    with in_data_dir(files_of(commit) / "bank") as salvaged:
        *lines, last = map(json.loads, b"".join(chunk.data for chunk in salvaged_chunks(salvaged, (), ())).splitlines())
    assert last["end_of_export"]
    assert {"alice", "bob", "all"} <= {line.get("key") for line in lines}


@pytest.mark.parametrize("commit", LATER)
async def test_actors_go_on_from_the_backup_and_the_keys_of_a_release(commit, files_of):
    files = files_of(commit)
    folder = restored(files / "bank.backup")
    for name in ("cluster.pem", "authority.pem"):
        shutil.copy(files / "bank" / name, folder)
    async with bank_node(folder, cluster_id="restored") as node:
        await check_accounts(node)
        assert await node.actor(Account, "dave").book(Decimal(1)) == 7


#: Writes a row, and dies once the file has the new tables and the row, before their transaction commits.
KILLED = """
import asyncio, os, sys
from orbit_lite import OrbitNode
from orbit_lite.actors.store.sqlite.tables import SqliteTables
from releases.diary import Diary

def write_head(tables, head, write=SqliteTables._write_head):
    if tables._writer.execute("PRAGMA user_version").fetchall() == [(2,)]:
        os._exit(9)
    write(tables, head)

async def main():
    SqliteTables._write_head = write_head
    async with OrbitNode(node_id="one", port=0, data_dir=sys.argv[1], actors=[Diary]) as node:
        await node.actor(Diary, 1).write("first")

asyncio.run(main())
"""


def format_of(folder):
    with closing(sqlite3.connect(folder / "actors/actors.db")) as database:
        return database.execute("PRAGMA user_version").fetchall()[0][0]


@pytest.mark.parametrize("is_killed", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("commit", LATER)
async def test_the_file_of_a_release_gains_rows_and_loses_nothing(commit, is_killed, files_of):
    folder = files_of(commit) / "bank"
    if is_killed:
        command = [sys.executable, "-c", KILLED, str(folder)]
        assert (await asyncio.to_thread(subprocess.run, command, env=environment(None))).returncode == 9
        assert format_of(folder) == 1
    async with bank_node(folder) as node:
        assert await node.actor(Diary, 1).write(*["first"] * (not is_killed)) == ["first"]
    assert format_of(folder) == 2
    async with bank_node(folder) as node:
        assert await node.actor(Diary, 1).write("second") == ["first", "second"]
        await check_accounts(node)
        [page] = await node._wiring.records.read([ScanActors("Account", lacking=["any"])])
        assert {"alice", "bob"} <= {one.actor.key.value for one in page.actors}


@pytest.mark.parametrize("commit", LATER)
async def test_actors_go_on_in_the_postgresql_schema_of_a_release(commit, postgres):
    schema = f"test_{uuid.uuid4().hex}"
    postgres.sql((EARLIER / commit / "postgres.sql").read_text(encoding="utf-8").replace(SCHEMA, schema))
    async with OrbitNode(port=0, state=f"{postgres.url}?schema={schema}", actors=[Account, Collector]) as node:
        await check_accounts(node)


# ---------------------------------------------------------------- etcd, and the wire


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("commit", LATER)
async def test_a_node_finds_the_member_and_the_owners_that_a_release_wrote_into_etcd(commit, etcd_url):
    keys = json.loads((EARLIER / commit / "etcd.json").read_text(encoding="utf-8"))
    member, owners = (keys[f"/orbit-lite/default/{name}"] for name in ("members/default:one", OWNERS))
    async with Etcd(etcd_url) as etcd:
        lease = await etcd.grant(600)
        await etcd.put("/orbit-lite/default/members/default:one", member, lease=lease)
        await etcd.put("/orbit-lite/default/owners", owners)
    async with OrbitNode(port=0, directory=etcd_url) as node:
        assert json.loads(member)["url"] in await node.directory.resolve_node(NodeId("one"))
    wanted = tuple((int(owner["life"], 16), owner["term"]) for owner in json.loads(owners)["partitions"])
    assert Entry(OWNERS, owners.encode(), 1).content == wanted


@pytest.mark.parametrize("commit", RELEASES)
def test_messages_of_a_release_mean_the_same(commit):
    examples = json.loads((EARLIER / commit / "messages.json").read_text(encoding="utf-8"))
    assert len(examples) > 50
    for example in examples:
        package, _, name = example["message"].rpartition(".")
        if name in NEVER_STORED:
            continue
        cls = getattr(importlib.import_module(f"orbit_proto.{package}"), name)
        says = json.dumps(to_json(decode(cls, bytes.fromhex(example["bytes"]))))
        if commit in ("c440b405", "dac528ec"):  # their JSON lacks the prefixes of enum values
            says = re.sub('"(ATTEMPT)_', '"', says)
        if name == "GetStatusResponse":  # its fields for those messages are reserved
            assert json.loads(says) == {k: v for k, v in example["says"].items() if k not in ("transport", "calls")}
            continue
        assert json.loads(says) == example["says"], name
        assert encode(from_json(cls, example["says"])).hex() == example["bytes"], name
