"""This version writes the formats of the last release, and tells a newer format from damage."""

import asyncio
import json
import re
import sqlite3
import struct
from contextlib import closing
from hashlib import blake2b

import pytest

from orbit_lite import NodeId, OrbitNode
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.converters.commands import load_command
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.etcd import Etcd
from orbit_lite.model import LiteCommand, LogEntry
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.raft import Configuration, SnapshotMeta
from orbit_lite.raft.machines import Machines
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.storage import SqliteLogStore, read_backup, rows
from orbit_lite.testing.etcd import find_etcd
from orbit_lite.transactions.machine import DecisionMachine
from record_version import record_etcd, record_postgres, run
from releases import EARLIER, RELEASES

LAST = RELEASES[-1]
#: Tags of members that the last release lacks. It keeps any tag, and ignores these.
NEW_TAGS = ()
#: Tags that the last release writes only for its predecessors, and never reads.
DROPPED_TAGS = ()
ADVICE = f"a format differs from that of release {LAST}: see 'Change a stored format' in docs/contributing/releasing.md"

# ---------------------------------------------------------------- what is written


def shape(value):
    """Return a JSON value without its content: the names of fields, and the types."""
    if isinstance(value, dict):
        compared = {name: field for name, field in value.items() if name not in NEW_TAGS + DROPPED_TAGS}
        return {name: field if name == "format" else shape(field) for name, field in compared.items()}
    if isinstance(value, list):
        return sorted({json.dumps(shape(item), sort_keys=True) for item in value})
    return type(value).__name__


def query(file, statement):
    with closing(sqlite3.connect(file, isolation_level=None)) as database:
        return database.execute(statement).fetchall()


def tables(file):
    return [query(file, text) for text in ("PRAGMA user_version", "SELECT sql FROM sqlite_master ORDER BY name")]


def pieces(snapshot):
    """Return the shape of each machine's state in a snapshot, or the first bytes of a state that is no JSON."""
    states, at = {}, 5
    while at < len(snapshot):
        number, size = struct.unpack_from(">BQ", snapshot, at)
        piece, at = snapshot[at + 9 : at + 9 + size], at + 9 + size
        name, piece = (piece[1 : 1 + piece[0]], piece[1 + piece[0] :]) if number > 2 else (b"", piece)
        states[number, name] = states.get((number, name), b"") + piece
    return {owner: shape(json.loads(state)) if state[:1] == b"{" else state[:4] for owner, state in states.items()}


def entry_shape(command):
    data = load_command(command).data
    return command[:1], json.dumps(shape(json.loads(data)), sort_keys=True) if data[:1] == b"{" else ""


def formats(files):
    """Describe all formats in the files of `releases.writing`."""
    log, records = files / "bank/raft/raft.db", files / "bank/actors/actors.db"
    line, _, backup = (files / "bank.backup").read_bytes().partition(b"\n")
    snapshot = b"".join(data for (data,) in query(log, "SELECT data FROM pieces ORDER BY at"))
    head = json.loads(query(records, "SELECT body FROM head")[0][0])
    return {
        "files": sorted(str(path.relative_to(files)) for path in files.rglob("*")),
        "log": tables(log),
        "state of the log": shape(json.loads(query(log, "SELECT body FROM state")[0][0])),
        "entries": {entry_shape(command) for (command,) in query(log, "SELECT command FROM entries")},
        "mark": (files / "bank/raft/mark").read_bytes()[:8],
        "snapshot": (snapshot[:5], pieces(snapshot)),
        "records": tables(records),
        "head of the records": shape(head | {"authors": list(head["authors"].values())}),
        "states": query(records, "SELECT actor, state FROM records ORDER BY actor"),
        "name": json.loads((files / "bank/identity.json").read_bytes()),
        "backup": (line, shape(json.loads(backup[8 : 8 + int.from_bytes(backup[:8])]))),
        **{
            name: re.findall(r"^(\w+:|-----BEGIN .*)", (files / name).read_text(encoding="utf-8"), re.MULTILINE)
            for name in ("client.pem", "bank/cluster.pem", "bank/authority.pem")
        },
    }


@pytest.mark.slow
@pytest.mark.gate
def test_files_have_the_formats_of_the_last_release(files_of, tmp_path):
    (today := tmp_path / "today").mkdir()
    run(None, today, "writing", "bank")
    found, wanted = formats(today), formats(files_of(LAST))
    wanted["files"] = [name for name in wanted["files"] if not name.startswith("ledger")]
    assert found == wanted, ADVICE


def test_the_postgresql_schema_is_that_of_the_last_release(postgres, tmp_path):
    def definitions(folder):
        dump = (folder / "postgres.sql").read_text(encoding="utf-8")
        dump = re.sub(r"\nWITH \(fillfactor='\d+'\)", "", dump)  # only the server sees it
        version = re.findall(r"\.store VALUES \(1, (\d+)", dump)
        return version, [line for line in dump.splitlines() if not line.startswith(("INSERT", "SELECT"))]

    record_postgres(None, tmp_path, postgres, "test_formats")
    assert definitions(tmp_path) == definitions(EARLIER / LAST), ADVICE


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.skipif(find_etcd() is None, reason="etcd is not installed")
async def test_the_keys_in_etcd_are_those_of_the_last_release(tmp_path):
    def keys(folder):
        values = json.loads((folder / "etcd.json").read_text(encoding="utf-8"))
        return {key: shape(json.loads(value)) for key, value in values.items()}

    await record_etcd(None, tmp_path)
    assert keys(tmp_path) == keys(EARLIER / LAST), ADVICE


# ---------------------------------------------------------------- what a newer release has written


def too_new(kind=OrbitError):
    return pytest.raises(kind, match="use a newer one")


@pytest.mark.parametrize("name", ["raft/raft.db", "actors/actors.db", "identity.json"])
def test_a_node_refuses_a_newer_file_in_its_data_directory_and_keeps_it(name, files_of):
    folder = files_of(LAST) / "ledger"
    if name.endswith(".db"):
        query(folder / name, "PRAGMA user_version=9")
    else:
        (folder / name).write_text('{"format": 9}')
    before = (folder / name).read_bytes()
    with too_new(ConfigurationError):
        OrbitNode(port=0, data_dir=folder)
    assert (folder / name).read_bytes() == before


def test_a_newer_backup_is_no_damaged_one(files_of):
    file = files_of(LAST) / "bank.backup"
    content = file.read_bytes()[:-32].replace(b"backup 1\n", b"backup 10\n", 1)
    file.write_bytes(content + blake2b(content, digest_size=32).digest())
    with too_new(ConfigurationError):
        read_backup(file)


def test_a_newer_cluster_file_is_named_as_such():
    with too_new(ConfigurationError):
        ClusterFile.parse("identity: orbit://default/client?roles=client\nformat: 2\n")


def test_a_newer_form_of_command_is_no_damaged_log(tmp_path, monkeypatch):
    with SqliteLogStore.open(tmp_path) as store:
        monkeypatch.setattr(rows, "dump_command", lambda _: b"Z")
        store.save(entries=[LogEntry(1, 1, LiteCommand("data", "", 0, b""))])
        with too_new(ConfigurationError):
            store.load()


def test_a_newer_snapshot_and_a_newer_version_of_commands_are_named_as_such():
    machines = Machines({"actors": RecordsMachine()}, max_sessions=1)
    with too_new():
        machines.load(SnapshotMeta(1, 1, Configuration("default", ()), 5, ""), [b"ORBS\x02"])
    with too_new():
        machines.apply(LogEntry(1, 1, LiteCommand("actors.v99", "", 0, b"")))


@pytest.mark.parametrize("machine", [DirectoryMachine, DecisionMachine, SecurityRecord])
def test_a_newer_state_of_a_machine_is_named_as_such(machine):
    with too_new():
        machine().restore(b'{"format": 2}')


@pytest.mark.slow
@pytest.mark.gate
async def test_a_node_does_not_register_beside_a_member_with_a_newer_format_in_etcd(etcd_url):
    async with Etcd(etcd_url) as etcd:
        await etcd.put("/orbit-lite/default/members/default:newer", '{"format": 2}', lease=await etcd.grant(600))
        node = OrbitNode(node_id=NodeId("one"), port=0, directory=etcd_url, lease_duration=2.0, announce_interval=1.0)
        with too_new(ConfigurationError):
            await asyncio.wait_for(node.serve_forever(), 50)
        assert await etcd.count("/orbit-lite/default/") == 1
