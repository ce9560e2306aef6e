"""`actors export`, `import` and `audit` as people run them."""

from __future__ import annotations

import asyncio
import codecs
import io
import json
import os
import shutil
import signal
import sys
import threading
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from orbit_lite import BlockingClient, DurableDict, OrbitError, OrbitNode, actor
from orbit_lite.actors.runs.layout import RUNS
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.store.keys import untyped_key
from orbit_lite.cli.asking import remote
from orbit_lite.cli.data import transfer as _transfer
from orbit_lite.cli.demo.bank import Account
from orbit_lite.testing.postgres import LocalPostgres
from tests.helpers.counter import Count
from tests.helpers.nodes import in_thread

LINES = (
    '{"type":"Note","key":"é 🦊","version":3,"state":{"text":"a\u2028b"}}\n'
    '{"type":"Note","key":7,"version":1,"state":{}}\n'
)


@contextmanager
def running(**options):
    """Run a node in a thread, and yield the option that names it."""
    with in_thread(lambda: OrbitNode(port=0, **options)) as node:
        yield f"--endpoint={node.url}"


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "in.jsonl").write_text(LINES, encoding="utf-8")
    return path


def actors_in(text):
    return sorted((json.loads(line) for line in text.split("\n") if '"type"' in line), key=str)


@pytest.mark.parametrize(
    "data",
    [
        codecs.BOM_UTF8 + LINES.replace("\n", "\r\n").encode() + b"\r\n",
        LINES.replace("\n", "\r").encode(),
        LINES.rstrip().encode(),
    ],
    ids=["BOM, CRLF, blank line", "CR", "no last line end"],
)
def test_a_file_as_people_save_it_reads_like_a_clean_one(orbit, file, data, monkeypatch):
    monkeypatch.setattr("orbit_lite.node.admin.data.client._PIECE", 7)
    file.write_bytes(data)
    with running() as endpoint:
        told = orbit("actors", "import", file, endpoint)
        assert (told.status, told.out) == (0, "imported 2 actors\n")
        assert "no durable type Note" in told.err
        out = orbit("actors", "export", endpoint).out
    assert out.isascii()
    assert actors_in(out) == actors_in(LINES)


def test_a_mistake_early_in_a_long_file_is_named(orbit, file, monkeypatch):
    with running() as endpoint:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\r\n{oops\r\n" + LINES.encode() * 50_000)))
        told = orbit("actors", "import", "-", endpoint)
        assert (told.status, told.err.count("\n")) == (1, 1)
        assert "stdin, line 2: is not one whole JSON value" in told.err
        for encoding in ("utf-16", "utf-16-le"):
            file.write_bytes(LINES.encode(encoding))
            assert "in.jsonl, line 1: is not UTF-8: save" in orbit("actors", "import", file, endpoint).err
        assert orbit("actors", "audit", endpoint).out == "no operator has changed anything\n"


@pytest.mark.slow
def test_an_import_ends_on_ctrl_c_while_its_pipe_is_silent(start):
    with running() as endpoint:
        process = start("actors", "import", "-", endpoint)
        process.stdin.write(" " * 200_000)  # more than a pipe holds, and less than a piece: the command waits for more
        process.stdin.flush()
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
        assert "Traceback" not in process.stderr.read()


async def test_the_late_read_of_an_import_that_has_ended_takes_nothing_from_another_file(file, monkeypatch):
    is_reading, may_read, is_closed = threading.Event(), threading.Event(), threading.Event()

    class Paused(io.FileIO):
        def read(self, size):
            descriptor = self.fileno()
            is_reading.set()
            may_read.wait(30)  # as when the system pauses the thread just before its call
            return os.read(descriptor, size)

        def close(self):
            super().close()
            is_closed.set()

    monkeypatch.setattr(_transfer, "opened", Paused)
    async with OrbitNode(port=0) as node:
        importing = asyncio.ensure_future(_transfer.import_file(file, remote(node.url, 10), is_quiet=True))
        await asyncio.to_thread(is_reading.wait, 30)
        importing.cancel()
        await asyncio.wait([importing])
        was_closed = is_closed.is_set()  # then the next file or socket gets its descriptor
        may_read.set()
        assert not was_closed
        assert await asyncio.to_thread(is_closed.wait, 30)


def test_an_actor_that_is_named_wrongly_does_not_count_as_restored_or_exported(orbit, file, tmp_path):
    with running(data_dir=tmp_path / "node") as endpoint:
        orbit("actors", "import", file, endpoint)
        orbit("backup", backup := tmp_path / "backup", endpoint)
        file.write_text('{"type":"Note","key":"new","state":{}}')
        orbit("actors", "import", file, endpoint)
        text = ("--key-kind=string", endpoint)
        for name in ("Note:7", "Noet:new"):
            told = orbit("restore", backup, "--actor", name, "--actor", "Note:new", "--yes", *text)
            assert told.status == 1
            assert f"neither the backup nor the cluster has {name}" in told.err
            assert "--key-kind" in told.err
            assert f"warning: nothing is saved of {name}" in orbit("actors", "export", "--actor", name, *text).err
        for words in ("actors show Note 7", "actors delete Note 7", "workflows show Note 7 run"):
            assert "--key-kind" in orbit(*words.split(), *text).err
        assert "hint" not in orbit("actors", "cancel", "Note", "7", "call", *text).err
        both = ("--type", "Note", "--actor", "Note:é 🦊")
        told = orbit("restore", backup, *both, "--actor", "Note:new", "--yes", endpoint)
        assert "deletes   Note:new, which did not exist then\n\nrestored 3 of 3" in told.out
        assert "no durable type Note" in told.err
        assert actors_in(orbit("actors", "export", "--actor", "Note:new", endpoint).out)[0]["state"] is None


@pytest.mark.parametrize(
    "command",
    [
        "backup out --data-dir node",
        "actors export out --data-dir node",
        "restore backup --data-dir out",
        "restore backup --type Note",
    ],
)
def test_sigterm_leaves_no_half_file_behind(orbit, file, tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with running(data_dir=tmp_path / "node") as endpoint:
        orbit("actors", "import", file, endpoint)
        orbit("raft", "snapshot", endpoint)  # so that a restore has records to copy
    orbit("backup", "backup", "--data-dir", "node")
    before = {*tmp_path.iterdir()}

    def terminate(*_):
        if {*tmp_path.iterdir()} != before:
            assert callable(signal.getsignal(signal.SIGTERM)), "it would end the process at once"
            signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr("orbit_lite.cli.telling.Meter.__call__", terminate)
    with pytest.raises(SystemExit, match="143"):
        orbit(*command.split())
    assert {*tmp_path.iterdir()} == before


def test_a_stopped_node_exports_what_it_did_while_it_ran(orbit, file, tmp_path):
    folder, out = tmp_path / "node", tmp_path / "out.jsonl"
    with running(data_dir=folder) as endpoint:
        orbit("actors", "import", file, endpoint)
        assert "replace 2 of them (that needs --replace)" in orbit("actors", "import", file, "--dry-run", endpoint).out
        refusal = orbit("actors", "import", file, endpoint).err
        assert "--replace replaces them" in refusal
        assert "hint" not in refusal
        [record] = orbit("actors", "audit", "--json", endpoint).document["records"]
        assert (record["action"], record["count"], record["is_complete"]) == (f"import {file}", 2, True)
        assert orbit("actors", "export", out, "--data-dir", folder).status == 1
        assert not list(tmp_path.glob("out*"))
    for path in (folder / "actors").iterdir():  # so the log must give all records
        path.unlink()
    assert orbit("actors", "export", out, "--data-dir", folder, "--json").document["actors"] == 2
    assert actors_in(out.read_text(encoding="utf-8")) == actors_in(LINES)
    assert os.name == "nt" or out.stat().st_mode & 0o777 == 0o600
    chosen = orbit("actors", "export", "--data-dir", folder, "--actor", "Note:7", "--key-kind", "int64").out
    assert [one["key"] for one in actors_in(chosen)] == [7]


def test_a_partial_export_says_so_everywhere_and_is_imported_only_knowingly(orbit, file, tmp_path):
    folder, out = tmp_path / "node", tmp_path / "out.jsonl"
    with running(data_dir=folder) as endpoint:
        orbit("actors", "import", file, endpoint)
        orbit("raft", "snapshot", endpoint)
    records = folder / "actors/actors.db"
    records.write_bytes(records.read_bytes().replace(b'{"text":"a', b'{"text":"b'))
    shutil.rmtree(folder / "raft")
    told = orbit("actors", "export", out, "--data-dir", folder)
    assert told.status == 1
    assert "warning: Note:é 🦊: its state is not what was written" in told.err
    assert "the export is partial: it has 1 intact actor" in told.err
    assert orbit("actors", "export", "--data-dir", folder, "--actor", "Note:lost").out.count('"state"') == 0
    first, *losses, intact, last = out.read_text(encoding="utf-8").splitlines(keepends=True)
    with running() as endpoint:
        for lines in ([first, intact, last], [*losses, intact]):
            file.write_text("".join(lines), encoding="utf-8")
            assert "the export is partial" in orbit("actors", "import", file, "--force", endpoint).err
        file.write_text("".join([first, *losses, intact]), encoding="utf-8")
        assert "cut off" in orbit("actors", "import", file, "--partial", endpoint).err
        assert orbit("actors", "import", out, "--partial", endpoint).out == "imported 1 actor\n"
        assert actors_in(orbit("actors", "export", endpoint).out) == actors_in(intact)


@pytest.mark.slow
def test_an_export_that_is_cut_anywhere_is_not_imported(orbit, file):
    with running() as endpoint:
        orbit("actors", "import", file, endpoint)
        whole = orbit("actors", "export", endpoint).out
        line_ends = [at for at, letter in enumerate(whole) if letter == "\n"][:-1]
        for end in {0, 9, len(whole) - 2, *(at + offset for at in line_ends for offset in (-1, 0, 1, 2))}:
            file.write_text(whole[:end], encoding="utf-8")
            assert "Nothing was imported" in orbit("actors", "import", file, "--replace", "--partial", endpoint).err


@pytest.mark.slow
def test_a_database_exports_without_a_node(orbit, file, database_url):
    assert "has no records of actors" in orbit("actors", "export", "--state", database_url).err
    with running(state=database_url) as endpoint:
        orbit("actors", "import", file, endpoint)
    assert actors_in(orbit("actors", "export", "--state", database_url).out) == actors_in(LINES)


@actor("Counter")
class Counter:
    state: Count
    parts: DurableDict[str, Count]

    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


@pytest.mark.parametrize("store", ["log", pytest.param("database", marks=pytest.mark.slow)])
def test_no_kept_answer_confirms_what_a_replacement_has_undone(orbit, tmp_path, request, store):
    options = {"data_dir": tmp_path} if store == "log" else {"state": request.getfixturevalue("database_url")}
    with running(actors=[Counter], **options) as endpoint, BlockingClient(endpoint.partition("=")[2]) as client:

        def add(name, key=None):
            return client.actor(Counter, name, idempotency_key=key).add()

        add("a")
        orbit("actors", "export", tmp_path / "out.jsonl", endpoint)
        assert [add("a", "1"), add("b", "1"), client.transact(add, "a", id="1")] == [2, 1, 3]
        assert client.transact(add, "c", id="elsewhere") == 1
        orbit("actors", "import", tmp_path / "out.jsonl", "--replace", endpoint)
        assert client.transact(add, "c", id="elsewhere") == 1
        for repeat in (lambda: add("a", "1"), lambda: client.transact(add, "a", id="1"), lambda: client.outcome("1")):
            with pytest.raises(OrbitError, match="may have undone it"):
                repeat()
        for _ in range(2):
            assert [add("a", "2"), add("b", "1"), client.transact(add, "a", id="2")] == [2, 1, 3]


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
def test_a_reader_exports_a_standby_whole_or_not_at_all(orbit, file):
    with LocalPostgres(fsync="off") as server:
        with running(state=server.url) as endpoint:
            orbit("actors", "import", file, endpoint)
        server.sql("CREATE USER reader IN ROLE pg_read_all_data")
        url = server.url.replace("postgres@", "reader@")
        for statement, on, off, problem in (
            ("UPDATE orbit_default.store SET is_open = {}", "false", "true", "have not finished moving"),
            ("ALTER TABLE orbit_default.records {} ROW LEVEL SECURITY", "ENABLE", "DISABLE", "row-level security"),
        ):
            server.sql(statement.format(on))
            assert problem in orbit("actors", "export", file, "--state", url).err
            assert file.read_text(encoding="utf-8") == LINES
            server.sql(statement.format(off))
        assert "is no standby" in orbit("actors", "export", "--state", f"{url}?target_session_attrs=standby").err
        conninfo = f"host=127.0.0.1 port = {urlsplit(url).port} user='reader' dbname=postgres"
        assert actors_in(orbit("actors", "export", "--state", conninfo).out) == actors_in(LINES)
        server.sql("CHECKPOINT")
        server.kill()
        (server.folder / "data" / "standby.signal").touch()
        server.start()
        for query in ("", "?target_session_attrs=standby"):
            assert actors_in(orbit("actors", "export", "--state", url + query).out) == actors_in(LINES)
        assert "is read-only" in orbit("actors", "export", "--state", f"{url}?target_session_attrs=primary").err


def test_a_misspelt_type_is_named_and_replaces_nothing(orbit, file):
    with running(actors=[Account]) as endpoint:
        orbit("actors", "import", file, endpoint)
        for status, *words in (
            (1, "export", file, "--type", "Note", "--type"),
            (1, "rename", "--yes", "Note"),
            (0, "list", "--type"),
            (0, "list", "--saved", "--type"),
            (0, "largest", "--type"),
        ):
            told = orbit("actors", *words, "Acount", endpoint)
            assert (told.status, "type Acount (did you mean Account?)" in told.err) == (status, True)
        assert file.read_text(encoding="utf-8") == LINES
        told = orbit("actors", "export", "--type", "Account", "--type", "Note", endpoint)
        assert (told.status, actors_in(told.out)) == (0, actors_in(LINES))


def test_the_parked_objection_of_a_retry_is_no_call_of_a_missing_method(orbit, file, tmp_path):
    call = {
        "name": "n",
        "target": {"type": "Counter", "key": "a"},
        "method": "$check",
        "arguments": ["look"],
        "due_ms": 0,
    }
    file.write_text(json.dumps({"type": "Counter", "key": "a", "state": {"value": 5}, "calls": [call]}))
    with running(actors=[Counter], data_dir=tmp_path / "node") as endpoint:
        told = orbit("actors", "import", str(file), endpoint)
        assert (told.status, "would fail" in told.err) == (0, False)
        told = orbit("actors", "check", f"--actors={Counter.__module__}", endpoint)
        assert (told.status, "$check" in told.out + told.err) == (0, False), told


def test_a_slip_is_refused_and_a_leftover_of_earlier_code_is_named(orbit, file, tmp_path):
    line = {"type": "Counter", "key": "a", "state": {"value": 5}}
    call = {"name": "n", "target": {"type": "Counter", "key": "a"}, "method": "add", "arguments": [], "due_ms": 10**13}
    rows = {"header": ["dict", "str", untyped_key("").hex()], "rows": [{"key": "k", "value": {"vaule": 1}}]}
    slips = {
        "did you mean parts?": {"collections": {"part": rows}},
        "Count has no field 'vaule'": {"collections": {"parts": rows}},
        "addd": {"calls": [call | {"method": "addd"}]},
        "write milliseconds": {"calls": [call | {"due_ms": 1_800_000_000}]},
        "did you mean value?": {"state": {"Value": 1}},
        "did you mean Counter?": {"type": "counter"},
        "'Countre'": {"calls": [call | {"target": {"type": "Countre", "key": "a"}}]},
    }
    run = {"key": "r", "data_text": RunRow("r", "ship", "0" * 16, "[]").to_bytes().decode()}
    leftovers = {
        "has no workflow 'ship'": {"collections": {RUNS: {"header_text": "1", "rows": [run]}}},
        "no field 'total'": {"state": {"total": 1}},
        "would fail": {"calls": [call | {"arguments": [1]}]},
    }
    with running(actors=[Counter], data_dir=tmp_path / "node") as endpoint:

        def send(change, *options, is_exported=False):
            lines = [{"orbit_lite_export": 1}, line | change, {"end_of_export": True}]
            file.write_text("\n".join(map(json.dumps, lines if is_exported else lines[1:2])))
            return orbit("actors", "import", file, "--replace", *options, endpoint)

        for problem, change in (slips | leftovers).items():
            told = send(change, is_exported=problem in slips)
            assert (told.status, problem in told.err) == (1, True), told.err
        assert actors_in(orbit("actors", "export", endpoint).out) == []
        for problem, change in leftovers.items():
            told = send(change, is_exported=True)
            assert (told.status, problem in told.err) == (0, True), told.err
        assert send({"calls": [call]}).err == ""
        assert send({"state": {"Value": 1}}, "--force").status == 0
        orbit("backup", tmp_path / "backup", endpoint)
        told = orbit("restore", tmp_path / "backup", "--type", "Counter", "--yes", endpoint)
        assert (told.status, "warning: Count has no field 'Value'" in told.err) == (0, True)


def test_only_an_export_may_violate_a_constraint(orbit, file):
    pydantic = pytest.importorskip("pydantic")

    drawer = pydantic.create_model("Drawer", cents=(pydantic.NonNegativeInt, 0))
    till = actor("Till")(type("Till", (), {"__annotations__": {"state": drawer}}))
    line = {"type": "Till", "key": "a", "state": {"cents": -5}}
    with running(actors=[till]) as endpoint:
        for lines, status in [([line], 1), ([{"orbit_lite_export": 1}, line, {"end_of_export": True}], 0)]:
            file.write_text("\n".join(map(json.dumps, lines)))
            told = orbit("actors", "import", file, endpoint)
            assert (told.status, "Drawer.cents violates a constraint" in told.err) == (status, True), told.err
