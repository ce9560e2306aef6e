"""A copy of the records is their file at one moment, whatever is written meanwhile, and needs room only on arrival."""

import errno
import os
import random
import shutil
import sqlite3
from contextlib import ExitStack, closing

import pytest

from orbit_lite.actors.store.dump import Choice
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.actors.store.sqlite import copies, receiving
from orbit_lite.errors import ConnectionLost, StateUnavailable
from orbit_lite.raft import StoreCorrupt, StoreFailed
from orbit_lite.raft.pieces import close, size_of
from orbit_proto.orbit import lite

PAGE = 4096
PIECE = 64 * PAGE


class Records:
    """A machine, and the states that it must have."""

    def __init__(self, folder):
        self.folder = folder
        self.machine = RecordsMachine(folder, owner=folder.name)
        self.states = {}

    def apply(self, **fields):
        index = self.machine.applied_index + 1
        self.machine.apply(index, bytes(lite.RecordsEntry(self.folder.name, index, 1, **fields)))

    def save(self, states):
        """Write states to the file. None deletes one."""
        names = {f"A:s:{key}": state for key, state in states.items()}
        self.apply(claims=list(names))
        changes = []
        for name, state in names.items():
            epoch, version, _ = self.machine.state.record(name)
            changes.append(lite.RecordChange(name, epoch, version, version + 1, state))
        self.apply(commits=[lite.RecordsCommit(changes)])
        self.states = {name: state for name, state in (self.states | names).items() if state is not None}
        self.machine.flush()

    def fill(self, count=200, state=bytes(range(250)) * 40):
        self.save(dict.fromkeys(range(count), state))
        return self

    def stored(self):
        with closing(sqlite3.connect(self.folder / "actors.db")) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return dict(database.execute("SELECT actor, state FROM records WHERE state IS NOT NULL").fetchall())

    def disk_bytes(self):
        return sum(file.stat().st_size for file in self.folder.iterdir())


@pytest.fixture
def records(tmp_path, monkeypatch):
    monkeypatch.setattr(copies, "PIECE_BYTES", PIECE)
    opened = {}

    def records(name):
        if name in opened:
            opened[name].machine.close()
        opened[name] = Records(tmp_path / name)
        return opened[name]

    yield records
    for made in opened.values():
        made.machine.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_copies_keep_their_moments_among_writes_and_readers(records, seed):
    draw = random.Random(seed)
    source, target = records("source"), records("target")
    source.fill(100)
    open_copies = []
    with ExitStack() as export:
        for step in range(120):
            action = draw.choice(["write"] * 3 + ["read"] * 4 + ["begin", "export", "end export", "erase"])
            if action == "write":
                sizes = [0, 30, 900, 5000, 40_000]
                source.save({draw.randrange(300): draw.randbytes(draw.choice(sizes)) or None for _ in range(20)})
            elif action == "begin" or not step:
                open_copies.append((*source.machine.snapshot(), [], source.states))
            elif action == "export":  # its reader keeps pages in the -wal file
                export.enter_context(source.machine._snapshot())
            elif action == "end export":
                export.close()
            elif action == "erase":
                export.close()
                source.machine._erase(with_answers=False)
            elif open_copies:
                _, pieces, taken, _ = draw.choice(open_copies)
                taken.append(next(pieces, b""))
    assert len(open_copies) > 3
    for index, pieces, taken, states in open_copies:
        data = b"".join([*taken, *pieces])
        assert len(data) == size_of(pieces)
        target.machine.restore_pieces(index, iter([data]))
        assert target.stored() == states
    assert source.stored() == source.states


def test_a_slow_copy_costs_each_changed_page_once_and_no_other(records):
    source = records("source").fill()
    _, pieces = source.machine.snapshot()
    [copy] = source.machine._tables._copies._copies
    source.save({0: bytes(10_000)})
    before = source.disk_bytes()
    for number in range(100):
        source.save({0: bytes([number]) * 10_000})
    assert source.disk_bytes() <= before + 4 * PAGE
    assert 0 < copy._saved_pages < 20 < copy.pages / 20
    close(pieces)
    assert copy._saved.closed


def test_a_copy_gives_way_to_the_writes_on_a_full_disk(records, monkeypatch):
    source = records("source").fill()
    _, pieces = source.machine.snapshot()
    monkeypatch.setattr(copies, "free_bytes", lambda _: 500_000)
    source.fill(state=bytes(10_000))
    with pytest.raises(StoreFailed, match="given up: the pages that have changed meanwhile take half of the disk"):
        next(pieces)
    source.save({0: b"later"})
    assert source.stored() == source.states


def test_a_copy_fails_when_its_node_stops(tmp_path):
    source = Records(tmp_path).fill()
    _, pieces = source.machine.snapshot()
    next(pieces)
    source.machine.close()
    with pytest.raises(StoreFailed, match="the node stops"):
        next(pieces)


def test_the_file_is_not_rewritten_while_it_is_copied(records):
    source = records("source").fill()
    _, pieces = source.machine.snapshot()
    assert "a backup or another member is reading" in source.machine._erase(with_answers=False)
    close(pieces)
    assert source.machine._erase(with_answers=False) == ""


def test_a_copy_has_no_deleted_state_although_the_file_does(records):
    source = records("source")
    source.machine._tables._writer.execute("PRAGMA secure_delete=OFF")  # as earlier releases have it on some systems
    source.save({key: b"secret" * (1000 if key % 50 == 0 else 10) if key % 2 == 0 else b"kept" for key in range(400)})
    source.save(dict.fromkeys(range(0, 400, 2)))
    data = b"".join(source.machine.snapshot()[1])
    assert b"secret" in (source.folder / "actors.db").read_bytes()
    assert b"secret" not in data
    assert data.count(b"kept") == 200


def damage(path):
    with path.open("r+b") as file:
        file.seek(2 * PAGE)
        file.write(b"\x07" * PAGE)


def test_damaged_pages_reach_neither_a_backup_nor_a_member(records):
    source, target = records("source").fill(), records("target").fill(3)
    damage(source.folder / "actors.db")
    with pytest.raises(StoreCorrupt, match="the copy of the records"):
        target.machine.restore_pieces(*source.machine.snapshot())
    assert target.stored() == target.states
    with pytest.raises(StoreCorrupt, match="Restart the node"):
        source.machine._check_records()


def broken(pieces):
    yield next(pieces)
    close(pieces)
    raise ConnectionLost("gone")


def test_old_records_stay_until_the_new_ones_are_whole_if_there_is_room(records):
    source, target = records("source").fill(), records("target").fill(3, b"old")
    index, pieces = source.machine.snapshot()
    with pytest.raises(ConnectionLost):
        target.machine.restore_pieces(index, broken(pieces))
    assert target.stored() == target.states
    assert not [*target.folder.glob("draft-*")]
    with target.machine._snapshot() as export:
        target.machine.restore_pieces(*source.machine.snapshot())
        assert [actor.state for actor in export.actors(Choice(""))] == [b"old"] * 3
    target.save({"new": b"1"})
    assert records("target").stored() == source.states | {"A:s:new": b"1"}


async def test_old_records_make_room_on_a_disk_for_one_copy(records, monkeypatch):
    source, target = records("source").fill(), records("target").fill(state=bytes(9000))
    index, pieces = source.machine.snapshot()
    disk = size_of(pieces) * 1.2
    target = records("target")
    monkeypatch.setattr(receiving, "free_bytes", lambda _: disk - target.disk_bytes())

    def watched(pieces):
        for piece in pieces:
            assert target.disk_bytes() < disk
            yield piece

    with pytest.raises(ConnectionLost):
        target.machine.restore_pieces(index, broken(pieces))
    assert target.machine.applied_index == 0
    with pytest.raises(StateUnavailable, match="has none until then"):
        await target.machine.read(lambda state: state.record("A:s:0"))
    with pytest.raises(StateUnavailable), target.machine._snapshot():
        pass
    target.machine.restore_pieces(index, watched(source.machine.snapshot()[1]))
    assert target.stored() == source.states
    assert await target.machine.read(lambda state: state.record("A:s:0"))


def test_a_disk_that_is_too_small_is_refused_before_anything_changes(records, monkeypatch):
    source, target = records("source").fill(), records("target").fill(3)
    monkeypatch.setattr(receiving, "free_bytes", lambda _: 1_000_000)
    with pytest.raises(OSError, match=r"need 2\.\d MB in .*target, and its disk has room for 1\.\d MB") as raised:
        target.machine.restore_pieces(*source.machine.snapshot())
    assert raised.value.errno == errno.ENOSPC
    assert target.stored() == target.states


def test_a_receiver_that_is_killed_at_any_step_has_whole_records_or_none(records, tmp_path, monkeypatch):
    source, target = records("source").fill(40), records("target").fill(3, b"old")
    images = []

    def keep_image():
        images.append(shutil.copytree(target.folder, tmp_path / f"killed {len(images)}" / "target"))

    def before(function):
        return lambda *arguments, **options: (keep_image(), function(*arguments, **options))[1]

    with monkeypatch.context() as patches, target.machine._snapshot():  # an export keeps the old -wal file
        for name in ("unlink", "replace"):
            patches.setattr(os, name, before(getattr(os, name)))
        index, pieces = source.machine.snapshot()
        target.machine.restore_pieces(index, map(before(bytes), pieces))
    outcomes = []
    for image in images:
        restarted = Records(image)
        outcomes.append([target.states, {}, source.states].index(restarted.stored()))
        restarted.machine.close()
        assert os.listdir(image) == ["actors.db"]
    assert outcomes == sorted(outcomes)
    assert {*outcomes} == {0, 1, 2}
