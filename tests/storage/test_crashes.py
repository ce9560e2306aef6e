"""No acknowledged write is lost when the process dies at any moment, or when the disk is full."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import NodeId
from orbit_lite.raft import HardState, Stored, StoreFailed
from orbit_lite.storage import SqliteLogStore
from orbit_lite.storage import mark as mark_module
from orbit_lite.storage.raft_log import create_store
from tests import needs
from tests.helpers.programs import run_python
from tests.storage.entries import entry


class PowerCut(BaseException):
    """Ends the process: no later code runs."""


def test_an_interrupted_creation_starts_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = 0
    steps = [(os, "fsync"), (Path, "replace"), (Path, "unlink"), (mark_module, "sync")]
    originals = [(owner, name, getattr(owner, name)) for owner, name in steps]

    def counting(original: Callable[..., object], *, limit: int, late: bool) -> Callable[..., object]:
        def step(*arguments: object) -> object:
            nonlocal calls
            calls += 1
            if calls == limit and not late:
                raise PowerCut
            result = original(*arguments)
            if calls == limit:
                raise PowerCut
            return result

        return step

    for late in (False, True):
        for limit in range(1, 40):
            folder, calls = tmp_path / f"{late}{limit}", 0
            with monkeypatch.context() as patch:
                for owner, name, original in originals:
                    patch.setattr(owner, name, counting(original, limit=limit, late=late))
                try:
                    create_store(folder, Stored(HardState(1), None, (entry(1),)), ())
                    break
                except PowerCut:
                    pass
            with suppress(ConfigurationError):  # it was complete
                create_store(folder, Stored(HardState(2), None, (entry(1),)), ())
            with SqliteLogStore.open(folder, create=False) as store:
                assert store.load().entries == (entry(1),)
        assert limit > 6


def test_after_a_failed_write_nothing_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = SqliteLogStore.open(tmp_path)
    store.save(entries=[entry(1)])
    store.settle()

    def broken(*_: object) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("orbit_lite.storage.mark.sync", broken)
    store.save(entries=[entry(2)])  # the mark's turn comes behind the answer
    with pytest.raises(StoreFailed, match="Input/output error"):
        store.settle()
    with pytest.raises(StoreFailed):
        store.save(hard_state=HardState(9))
    with pytest.raises(StoreFailed):
        store.remember_peer(NodeId("n"), "x")
    monkeypatch.undo()
    with pytest.raises(StoreFailed, match="restart the node"):
        store.load()
    store.close()
    with SqliteLogStore.open(tmp_path) as again:
        assert len(again.load().entries) == 2


def test_the_mark_of_a_write_is_durable_before_the_next_one_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power failure damages only what is being written, so nobody has to wait for the mark before that."""
    steps: list[str] = []

    def noting(descriptor: int) -> None:
        steps.append("mark")
        os.fsync(descriptor)

    store = SqliteLogStore.open(tmp_path)
    monkeypatch.setattr(mark_module, "sync", noting)
    store._database.connection.set_trace_callback(lambda statement: steps.append(statement.split()[0]))
    store.save(entries=[entry(1)])
    assert steps == ["BEGIN", "INSERT", "UPDATE", "COMMIT"]
    steps.clear()
    store.save(entries=[entry(2)])
    assert steps[:2] == ["mark", "BEGIN"]
    store.settle()
    assert steps[-2:] == ["COMMIT", "mark"]
    steps.clear()
    store.settle()
    store.save(entries=[entry(3)])
    assert "mark" not in steps
    store.close()
    assert steps[-1] == "mark"


def test_a_power_failure_between_a_write_and_its_mark_loses_nothing(tmp_path: Path) -> None:
    """The disk then has the write, and the mark of the previous one."""
    store = SqliteLogStore.open(tmp_path)
    store.save(entries=[entry(1)])
    store.settle()
    before = (tmp_path / "mark").read_bytes()
    store.save(entries=[entry(2)])
    store.close()
    (tmp_path / "mark").write_bytes(before)
    with SqliteLogStore.open(tmp_path) as again:
        assert again.load().entries == (entry(1), entry(2))


WRITER = """
import sys
from orbit_lite.model import LiteCommand, LiteKind, LogEntry
from orbit_lite.raft import HardState
from orbit_lite.storage.raft_log import create_store
from orbit_lite.storage import SqliteLogStore
sys.path.append(sys.argv[2])
from tests.storage.contract import meta_of, put_snapshot
store = SqliteLogStore.open(sys.argv[1])
number, snapshot = store.load().hard_state.term, bytes(1_500_000)
while True:
    store._is_running = number > 20  # so that it gets a tail
    number += 1
    first = 16 * number - 15
    entries = [LogEntry(1, index, LiteCommand(LiteKind.DATA, "", 0, b"z" * 8000)) for index in range(first, first + 16)]
    store.save(hard_state=HardState(number), entries=entries)
    print("write", number, flush=True)
    store.settle()
    if number % 10 == 0:
        put_snapshot(store, meta_of(first - 1, 1, snapshot), [snapshot], first_index=first - 64)
        print("snapshot", first - 1, flush=True)
"""


@pytest.mark.same_everywhere
@pytest.mark.slow
@needs.signals
@pytest.mark.timeout(180)  # it starts six processes
def test_nothing_acknowledged_is_lost_when_the_process_is_killed(tmp_path: Path) -> None:
    """The process is killed while it appends, moves the write-ahead log into the database, or writes a snapshot."""
    draw = random.Random(7)
    acknowledged = {"write": 0, "snapshot": 0}
    for _ in range(6):
        with subprocess.Popen(
            [sys.executable, "-c", WRITER, str(tmp_path / "store"), str(Path(__file__).parents[2])],
            stdout=subprocess.PIPE,
            text=True,
        ) as writer:
            assert writer.stdout is not None
            said = [writer.stdout.readline() for _ in range(draw.randrange(1, 25))]
            writer.kill()
            said += writer.stdout.read().splitlines(keepends=True)
        for kind, number in (line.split() for line in said if line.endswith("\n")):
            acknowledged[kind] = int(number)
        with SqliteLogStore.open(tmp_path / "store", create=False) as store:
            stored = store.load()
            assert acknowledged["write"] <= stored.hard_state.term <= acknowledged["write"] + 1
            assert stored.entries[-1].index == 16 * stored.hard_state.term
            covered = 0 if stored.snapshot is None else stored.snapshot.index
            assert covered >= acknowledged["snapshot"]
            assert stored.entries[0].index <= covered + 1


FULL_DISK = """
import resource, sys
from orbit_lite.model import LiteCommand, LiteKind, LogEntry
from orbit_lite.raft import HardState, StoreFailed
from orbit_lite.storage.raft_log import create_store
from orbit_lite.storage import SqliteLogStore
store = SqliteLogStore.open(sys.argv[1])
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[2]), int(sys.argv[2])))
index = 0
try:
    while True:
        index += 1
        store.save(entries=[LogEntry(1, index, LiteCommand(LiteKind.DATA, "", 0, b"z" * 2000))])
        print(index, flush=True)
except StoreFailed:
    pass
try:
    store.save(hard_state=HardState(9))
    print("took another write")
except StoreFailed as error:
    print(error.message)
"""


@pytest.mark.slow
@pytest.mark.parametrize("limit", [40_000, 100_000, 300_000])
def test_a_full_disk_ends_the_writing_and_loses_nothing_acknowledged(tmp_path: Path, limit: int) -> None:
    pytest.importorskip("resource", reason="the size of files cannot be limited here")
    result = run_python("-c", FULL_DISK, str(tmp_path / "store"), str(limit), status=None)
    *acknowledged, last = result.stdout.splitlines()
    assert "not used any more since a write failed" in last, result.stderr
    with SqliteLogStore.open(tmp_path / "store", create=False) as store:
        stored = store.load()
        assert len(acknowledged) <= len(stored.entries) <= len(acknowledged) + 1
        assert stored.hard_state == HardState()
        store.save(entries=[entry(len(stored.entries) + 1)])
