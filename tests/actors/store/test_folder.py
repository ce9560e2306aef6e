"""With a damaged folder, a lone node serves all that it has acknowledged or refuses, and an export is honest."""

from __future__ import annotations

import asyncio
import json
import shutil
import sqlite3
import tempfile
from contextlib import aclosing, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, NamedTuple

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite import ActorContext, DurableDict, DurableList, OrbitError, OrbitNode, Unique, actor
from orbit_lite.actors.admin.exporting import exported_chunks, salvaged_chunks
from orbit_lite.actors.store.data_dir import KeptName, keep_name
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.admin.data.offline import in_data_dir
from orbit_lite.raft import RaftConfig, StoreCorrupt

PAGE = 4096
ACCOUNTS = 60
RECORDS = "actors/actors.db"
LOG_FILES = ("raft/raft.db", "raft/raft.db-wal", "raft/tail", "raft/mark")
FILES = (RECORDS, f"{RECORDS}-wal", *LOG_FILES, "identity.json")


@dataclass
class Balance:
    cents: int = 0
    note: str = ""
    mail: Annotated[str | None, Unique] = None


@actor("Account")
class Account:
    state: Balance
    context: ActorContext
    history: DurableList[str]
    limits: DurableDict[str, int]

    async def write(self, cents: int, note: str = "", mail: str | None = None) -> None:
        self.state.cents += cents
        self.state.note = note or self.state.note
        self.state.mail = mail or self.state.mail

    async def keep(self, rows: int) -> None:
        for number in range(rows):
            self.history.append(f"booking {number:03} of {self.context.key}")
            self.limits[f"card {number}"] = number
        self.context.later("write", 7, after="30d", name="interest")

    async def close(self) -> None:
        del self.state


def node_in(folder, **settings):
    consensus = RaftConfig(snapshot_trailing_entries=2)
    return OrbitNode(port=0, node_id="one", data_dir=folder, actors=[Account], consensus=consensus, **settings)


def files_in(folder):
    """Return the content of a folder, without the lock and SQLite's index of a -wal file, which hold no data."""
    paths = [path for path in folder.rglob("*") if path.is_file() and not path.name.endswith(("lock", "-shm"))]
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


def write_files(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


class Export(NamedTuple):
    """actors: their lines by key. losses: the lines that say what is missing."""

    actors: dict
    losses: list

    @classmethod
    def of(cls, chunks):
        first, *lines, last = map(json.loads, b"".join(chunk.data for chunk in chunks).splitlines())
        losses = [line for line in lines if "unreadable" in line]
        assert ("partial" in first) == ("end_of_export" not in last) == bool(losses)
        return cls({line["key"]: line for line in lines if "type" in line}, losses)

    @property
    def named(self):
        texts = [line["unreadable"] for line in self.losses]
        return {text.split(":")[1] for text in texts if text.startswith("Account:")}

    @property
    def names_all_losses(self):
        return all(line["unreadable"].startswith("Account:") for line in self.losses)


async def served_by(node):
    editor = node._data.editor
    async with aclosing(exported_chunks(editor.journal, editor.store)) as chunks:
        return Export.of([chunk async for chunk in chunks]).actors


def salvaged_from(folder):
    before = files_in(folder)
    with in_data_dir(folder) as salvaged:
        export = Export.of(salvaged_chunks(salvaged, (), ()))
    assert files_in(folder) == before
    return export


class Moment(NamedTuple):
    files: dict
    actors: dict


@pytest.fixture(scope="module")
def moments(tmp_path_factory):
    """The folder of one node: after a kill at three times, and after a stop. Only the first has its whole log."""
    folder = tmp_path_factory.mktemp("node")

    async def work():
        taken = {}
        async with node_in(folder) as node:

            def account(number):
                return node.actor(Account, f"a{number}")

            async def transfer(source, target):
                await account(source).write(-5)
                await account(target).write(5)

            async def take(name):
                actors = await served_by(node)
                await account(0).write(1)  # an export writes the file, and this is only in the log
                actors["a0"]["state"]["cents"] += 1
                actors["a0"]["version"] += 1
                node.consensus.store.settle()
                taken[name] = Moment(files_in(folder), actors)

            keep_name(folder, KeptName(node.node_id, is_member=True))
            for number in range(ACCOUNTS):
                await account(number).write(100, f"note-{number:03} " * (600 if number == 9 else 20), f"{number}@x")
            for number in range(0, ACCOUNTS, 10):
                await account(number).keep(40)
            await take("young")
            await node.consensus.take_snapshot()
            for number in range(1, 9):
                await node.transact(transfer, number, number + 20)
            await take("old")
            await account(10).keep(3)
            await account(30).close()
            await served_by(node)
            await node.consensus.take_snapshot()
            await node.transact(transfer, 1, 2)
            await account(ACCOUNTS).write(1, "new")
            await take("killed")
        taken["stopped"] = Moment(files_in(folder), taken["killed"].actors)
        return taken

    return asyncio.run(work())


def start(folder, **settings):
    """Return the actors that a node serves from a folder, or its refusal."""

    async def serve():
        async with node_in(folder, **settings) as node:
            return await served_by(node)

    before = files_in(folder)
    try:
        return asyncio.run(serve())
    except OrbitError as error:
        refusal = error
    assert files_in(folder) == before
    return refusal


# ---------------------------------------------------------------- the law


def damaged(content, older, kind, place):
    at = int(place * len(content))
    page = at - at % PAGE
    return {
        "removed": None,
        "emptied": b"",
        "cut": content[:at],
        "older": older,
        "byte": content[:at] + bytes([content[at] ^ 0x15]) + content[at + 1 :] if content else b"",
        "page": content[:page] + bytes(len(content[page : page + PAGE])) + content[page + PAGE :],
    }[kind]


KINDS = st.sampled_from(["removed", "emptied", "cut", "older", "byte", "page"])
PLACES = st.integers(0, 999_999).map(lambda number: number / 1e6)


@pytest.mark.slow
@given(
    moment=st.sampled_from(["young", "killed", "stopped"]),
    damages=st.dictionaries(st.sampled_from(FILES), st.tuples(KINDS, PLACES), min_size=1, max_size=5),
)
@example("stopped", dict.fromkeys(LOG_FILES, ("removed", 0)))
@example("stopped", dict.fromkeys(LOG_FILES, ("older", 0)))
@example("killed", {RECORDS: ("older", 0)})
@example("killed", {f"{RECORDS}-wal": ("older", 0)})
@example("young", {RECORDS: ("byte", 0.5)})
def test_a_damaged_folder_is_served_whole_or_refused_and_its_export_says_what_it_lacks(moments, moment, damages):
    files, acknowledged = moments[moment]
    old = moments["young" if moment == "young" else "old"]
    files = files | {name: damaged(files.get(name, b""), old.files.get(name), *how) for name, how in damages.items()}
    files = {name: content for name, content in files.items() if content is not None}
    # With an old mark, a folder may be nothing but an old copy.
    truths = [acknowledged, old.actors] if files.get("raft/mark") == old.files["raft/mark"] else [acknowledged]
    with tempfile.TemporaryDirectory() as name:
        folder = write_files(Path(name), files)
        try:
            export = salvaged_from(folder)
        except ConfigurationError:
            assert RECORDS in damages or "raft/raft.db" in damages
        else:
            if export.names_all_losses:
                rest = [{key: line for key, line in truth.items() if key not in export.named} for truth in truths]
                assert export.actors in rest
        served = start(folder)
    if isinstance(served, StoreCorrupt):
        assert "actors export" in served.message
    elif isinstance(served, OrbitError):
        assert isinstance(served, ConfigurationError), served
    else:
        assert served in truths


@pytest.mark.slow
def test_a_lost_page_costs_only_its_own_actors(moments, tmp_path):
    files, acknowledged = moments["stopped"]
    content = files[RECORDS]
    roots = 20 * PAGE  # the schema, and the first page of each table and index
    for page in [*range(0, roots, PAGE), *range(roots, len(content), 7 * PAGE)]:
        write_files(tmp_path, files | {RECORDS: content[:page] + bytes(PAGE) + content[page + PAGE :]})
        export = salvaged_from(tmp_path)
        assert export.actors.items() <= acknowledged.items(), page
        assert export.losses or export.actors == acknowledged
        remains = [line for line in export.losses if line.get("remains", {}).get("state")]
        assert len(export.actors) + len(remains) >= ACCOUNTS * 2 // 3, page


# ---------------------------------------------------------------- the node


@pytest.mark.parametrize("settings", [{}, {"new_cluster": True}, {"seed_nodes": "two@http://127.0.0.1:1"}])
@pytest.mark.parametrize("lost", [("raft",), ("raft", "actors"), ("raft", "identity")])
def test_a_node_without_its_log_founds_no_new_cluster(moments, tmp_path, lost, settings):
    files = {name: content for name, content in moments["stopped"].files.items() if not name.startswith(lost)}
    refusal = start(write_files(tmp_path, files), **settings)
    assert isinstance(refusal, StoreCorrupt)
    assert "raft is gone" in refusal.message


def test_the_records_of_another_log_are_not_set_aside(moments, tmp_path):
    assert start(tmp_path) == {}
    shutil.rmtree(tmp_path / "actors")
    write_files(tmp_path, {RECORDS: moments["stopped"].files[RECORDS]})
    assert "belongs to another log" in start(tmp_path).message
    export = salvaged_from(tmp_path)
    assert export.actors == moments["stopped"].actors
    assert export.losses


@pytest.mark.parametrize("text", [b"note-007", b"Account:s:a17", b"booking 033 of a20", b'[{"value":7'])
def test_a_changed_byte_is_found_at_the_start(moments, tmp_path, text):
    files = moments["stopped"].files
    changed = files[RECORDS].replace(text, text[:-1] + b"w", 1 if text.startswith(b"Account") else -1)
    write_files(tmp_path, files | {RECORDS: changed})
    assert "actors.db is damaged" in start(tmp_path).message


# ---------------------------------------------------------------- the export


def test_an_actor_that_lacks_a_row_is_listed_with_what_remains(moments, tmp_path):
    files, acknowledged = moments["stopped"]
    changed = files[RECORDS].replace(b"booking 033 of a20", b"booking 034 of a20")
    export = salvaged_from(write_files(tmp_path, files | {RECORDS: changed}))
    assert export.actors == {key: line for key, line in acknowledged.items() if key != "a20"}
    [loss] = export.losses
    assert loss["unreadable"] == "Account:a20: some rows of its collection 'history' cannot be read"
    assert loss["remains"]["state"] == acknowledged["a20"]["state"]
    assert len(loss["remains"]["collections"]["history"]["rows"]) == 39


def test_a_later_state_in_the_log_replaces_a_damaged_one(moments, tmp_path):
    files, acknowledged = moments["killed"]
    with closing(sqlite3.connect(write_files(tmp_path, files) / RECORDS)) as connection, connection:
        connection.execute("UPDATE records SET state = x'00' WHERE actor = 'Account:s:a0'")
    assert salvaged_from(tmp_path) == (acknowledged, [])


def test_without_records_the_log_gives_what_it_has(moments, tmp_path):
    files, acknowledged = moments["stopped"]
    export = salvaged_from(write_files(tmp_path, {name: files[name] for name in files if name != RECORDS}))
    assert export.actors == {f"a{ACCOUNTS}": acknowledged[f"a{ACCOUNTS}"]}
    remains = {line["remains"]["key"]: line["remains"]["state"] for line in export.losses if "remains" in line}
    assert remains == {key: acknowledged[key]["state"] for key in ("a0", "a1", "a2", "a10") if key in remains}
    assert {"a0", "a1", "a2"} <= remains.keys()
    assert not export.names_all_losses


def test_records_that_an_earlier_release_has_set_aside_are_found(moments, tmp_path):
    files, acknowledged = moments["stopped"]
    write_files(tmp_path, files)
    (tmp_path / RECORDS).rename(tmp_path / f"{RECORDS}.damaged")
    assert salvaged_from(tmp_path) == (acknowledged, [])
