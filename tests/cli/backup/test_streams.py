"""Backups, restores and the copies for new members take no room but that of their result, and show their progress."""

# ruff: noqa: ASYNC230, ASYNC240  # the tests look at files and states, for which there are no events

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from contextlib import aclosing
from pathlib import Path

import pytest

from orbit_lite import DurableDict, OrbitNode, actor
from orbit_lite.actors.store.sqlite import receiving
from orbit_lite.node.backup import online, take
from orbit_lite.raft import RaftConfig, StoreCorrupt, streams
from orbit_lite.storage import read_backup
from tests import needs
from tests.helpers.waiting import block_until, until

pytestmark = pytest.mark.quick

#: Bytes of the rows in the tests' store.
SIZE = 4_000_000
COMMAND = (sys.executable, "-m", "orbit_lite")


@actor("Shelf")
class Shelf:
    rows: DurableDict[int, str]

    async def fill(self, letter: str) -> None:
        for number in range(5):
            self.rows[number] = letter * 100_000

    async def letters(self) -> str:
        return "".join([(await self.rows.get(number))[0] for number in range(5)])


def node_in(folder, **settings):
    short_log = RaftConfig(snapshot_trailing_entries=0)
    return OrbitNode(port=0, data_dir=Path(folder).absolute(), actors=[Shelf], consensus=short_log, **settings)


async def fill(node, letter):
    for key in range(SIZE // 500_000):
        await node.actor(Shelf, str(key)).fill(letter)
    filled = node.consensus.applied_index
    while node.consensus.core.first_index <= filled:  # a snapshot that was under way leaves the later entries
        await node.consensus.take_snapshot()


async def letters_in(folder):
    async with node_in(folder) as node:
        return {letter for key in range(SIZE // 500_000) for letter in await node.actor(Shelf, str(key)).letters()}


def bytes_in(folder):
    return sum(file.stat().st_size for file in Path(folder).rglob("*") if file.is_file())


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with node_in("data", node_id="one") as node:
        await fill(node, "a")
        yield node


@pytest.fixture
def command(orbit):
    return lambda *arguments: asyncio.to_thread(orbit, *arguments)


@pytest.mark.slow
async def test_no_copy_needs_a_temporary_folder_and_a_restore_writes_one_copy(node, command, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", "missing")
    assert (await command("backup", "backup", "-e", node.url)).status == 0
    assert (await command("restore", "backup", "--data-dir", "restored")).status == 0
    assert SIZE < bytes_in("restored/actors") <= bytes_in("restored") < 1.2 * SIZE
    assert await letters_in("restored") == {"a"}
    two, three = (node_in(name, node_id=name, join=[node.url]) for name in ("two", "three"))
    async with two, three:
        for member in (two, three):
            await member.consensus.read()
            assert bytes_in(member.config.data_dir / "actors") > SIZE


async def test_a_slow_backup_has_its_moment_holds_no_log_and_shows_in_the_status(node, command):
    async with aclosing(online.backup(node.consensus, node.consensus._machines.large)) as chunks:
        first = await anext(chunks)
        before = node.consensus.core.first_index
        await fill(node, "b")
        assert node.consensus.core.first_index > before
        assert "sends a backup: 0.3 MB of 4." in (await command("status", "-e", node.url)).out
        [transfer] = json.loads((await command("status", "--json", "-e", node.url)).out)["transfers"]
        assert (transfer["done_bytes"], transfer["size_bytes"]) == (len(first.data), first.size)
        Path("backup").write_bytes(b"".join([first.data, *[chunk.data async for chunk in chunks]]))
    assert "transfer" not in (await command("status", "-e", node.url)).out
    assert (await command("restore", "backup", "--data-dir", "restored")).status == 0
    assert await letters_in("restored") == {"a"}


async def test_a_stalled_backup_lets_go_of_the_log_that_a_large_snapshot_holds(node, monkeypatch):
    monkeypatch.setattr(online, "_MAX_BUFFERED_SNAPSHOT", 0)
    replica = node.consensus._driver.replica
    async with aclosing(online.backup(node.consensus, node.consensus._machines.large)) as chunks:
        monkeypatch.setattr(streams, "_MAX_STALL", 0.01)
        await anext(chunks)
        assert replica.holders == 1
        await until(lambda: not replica.holders)
        with pytest.raises(TimeoutError, match="the receiver took nothing"):
            await anext(chunks)


async def test_a_disk_that_is_too_small_gets_a_clear_error_and_no_file(node, command, monkeypatch):
    await command("backup", "backup", "-e", node.url)
    for module in (take, receiving):
        monkeypatch.setattr(module, "free_bytes", lambda _: 1_000_000)
    for words in (("backup", "second", "-e", node.url), ("restore", "backup", "--data-dir", "restored")):
        told = await command(*words)
        assert told.status == 1
        assert "has room for 1." in told.err
    assert sorted(os.listdir()) == ["backup", "data"]


async def test_a_backup_that_fails_its_check_is_no_backup_in_a_pipe(node):
    whole = b"".join([chunk.data async for chunk in online.backup(node.consensus, node.consensus._machines.large)])
    with Path("piped").open("wb") as pipe:
        passage = take.Passage(pipe.write)
        with pytest.raises(StoreCorrupt, match="not what was written"):
            passage.check(map(passage.add, [whole[:-1000], b"?", whole[-999:]]))
    with pytest.raises(StoreCorrupt):
        read_backup("piped")


async def test_a_backup_deletes_what_a_killed_one_has_left_but_not_the_file_of_a_running_one(node, command):
    Path("backup.0123abcd.new").write_bytes(b"left")
    Path("backup.mine.new").write_bytes(b"kept")
    with take.backup_file(Path("backup")) as running:
        Path("backup.4567abcd.new").write_bytes(b"left")
        assert (await command("backup", "backup", "-e", node.url)).status == 0
        assert {*os.listdir()} == {"data", "backup", "backup.mine.new", Path(running.name).name}


@pytest.mark.slow
@needs.posix_files
async def test_pipes_store_no_state_and_a_killed_restore_can_be_repeated(node, command):
    Path("tmp").mkdir()
    variables = os.environ | {"TMPDIR": str(Path("tmp").absolute())}

    def restore_twice():
        backup = subprocess.check_output([*COMMAND, "backup", "-", "-e", node.url], env=variables)
        subprocess.run([*COMMAND, "backup", "--verify", "-"], input=backup, env=variables, check=True)
        restore = [*COMMAND, "restore", "-", "--data-dir", "restored"]
        with subprocess.Popen(restore, stdin=subprocess.PIPE, env=variables) as killed:
            killed.stdin.write(backup[:-100_000])
            killed.stdin.flush()
            block_until(lambda: killed.poll() is not None or bytes_in("restored") >= SIZE / 2)
            killed.kill()
        assert bytes_in("tmp") < SIZE / 100 < bytes_in("restored")
        assert not Path("restored/raft").exists()
        cut = subprocess.run([*restore[:-1], "cut"], input=backup[:-1], env=variables, capture_output=True, check=False)
        assert b"error: stdin" in cut.stderr
        assert not Path("cut").exists()
        subprocess.run(restore, input=backup, env=variables, check=True)

    await asyncio.to_thread(restore_twice)
    assert os.listdir("restored/actors") == ["actors.db"]
    assert await letters_in("restored") == {"a"}
