"""The tail keeps the store's promises through power cuts and damage."""

import errno
import itertools
import shutil
from contextlib import suppress

import pytest

from orbit_lite.raft import HardState, StoreCorrupt, StoreFailed
from orbit_lite.storage import SqliteLogStore, describe, mark
from orbit_lite.storage import tail as _tail
from tests.storage.contract import meta_of, put_snapshot
from tests.storage.entries import entry

BLOCK, BLOCKS = 4096, 8


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store with entry 1 in its tail."""
    monkeypatch.setattr(_tail, "_BYTES", BLOCKS * BLOCK)
    with SqliteLogStore.open(tmp_path / "store") as opened:
        opened._database._add_tail()
        opened.save(entries=[entry(1)])
        yield opened


def files_of(store):
    return {path.name: path.read_bytes() for path in store.directory.iterdir()}


def reopened(store, **changed):
    """Return what a copy of the open store holds, with these files changed; None if it is refused."""
    copy = shutil.copytree(store.directory, store.directory.with_name("copy"))
    for name, content in changed.items():
        (copy / name).unlink()
        if content is not None:
            (copy / name).write_bytes(content)
    stored = None
    with suppress(StoreCorrupt):
        report = describe(copy)
        with SqliteLogStore.open(copy, create=False) as again:
            stored = again.load()
        assert (report.last_index, report.hard_state) == (len(stored.entries), stored.hard_state)
    shutil.rmtree(copy)
    return stored


def test_an_append_runs_no_statement_and_waits_for_the_mark_before_it(store, monkeypatch):
    steps = []
    store._database.connection.set_trace_callback(steps.append)
    monkeypatch.setattr(mark, "sync", lambda _: steps.append("mark"))
    monkeypatch.setattr(_tail, "sync", lambda _: steps.append("tail"))
    store.save(entries=[entry(2)])
    store.save(hard_state=HardState(2))
    assert steps == ["mark", "tail", "mark", "tail"]


def test_a_kill_after_any_write_loses_nothing_and_revives_nothing(store):
    log = [entry(1)]
    for term in range(2, 30):
        if term % 11 == 0:
            del log[-2:]
        log.append(entry(len(log) + 1, term, b"\n" * {5: BLOCK, 17: BLOCKS * BLOCK}.get(term, 9)))
        store.save(hard_state=HardState(term), entries=log[-1:])
        stored = reopened(store)
        assert (stored.entries, stored.hard_state) == (tuple(log), HardState(term))


def test_a_power_cut_leaves_all_of_a_write_or_nothing(store):
    before, large = files_of(store), entry(2, text=b"y" * 2 * BLOCK)
    store.save(entries=[large])
    after = files_of(store)["tail"]
    blocks = [(before["tail"][at : at + BLOCK], after[at : at + BLOCK]) for at in range(0, len(after), BLOCK)]
    assert sum(old != new for old, new in blocks) == 3
    for torn in itertools.product(*([old] if old == new else [old, new, b"\xff" * BLOCK] for old, new in blocks)):
        stored = reopened(store, tail=b"".join(torn), mark=before["mark"])
        assert stored.entries == ((entry(1), large) if b"".join(torn) == after else (entry(1),))


def test_damage_to_an_acknowledged_write_is_noticed(store):
    older = files_of(store)["tail"]
    store.save(entries=[entry(2)])
    tail = files_of(store)["tail"]
    places = [start + at for start in (0, BLOCK) for at in (0, 3, 4, *range(12, len(older.rstrip(b"\0")), 29))]
    flipped = [tail[:at] + bytes([tail[at] ^ 1]) + tail[at + 1 :] for at in places]
    for damaged in (None, b"", older, tail[: BLOCK + 99], tail[BLOCK:], bytes(BLOCK) + tail[BLOCK:], *flipped):
        assert reopened(store, tail=damaged) is None


def test_a_closed_store_needs_no_tail(store):
    store.close()
    assert reopened(store, tail=None).entries == (entry(1),)


def test_after_a_failed_sync_nothing_is_written(store, monkeypatch):
    def broken(_):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(_tail, "sync", broken)
        with pytest.raises(StoreFailed, match="Input/output error"):
            store.save(entries=[entry(2)])
    with pytest.raises(StoreFailed, match="restart the node"):
        store.save(entries=[entry(2)])
    assert reopened(store).entries[0] == entry(1)


def test_dropped_entries_are_erased_from_the_tail(store):
    store.save(entries=[entry(2, text=b"a secret")])
    put_snapshot(store, meta_of(2, 1, b"two"), [b"two"], first_index=3)
    assert b"a secret" in files_of(store)["tail"]
    assert store._vacuum() == ""
    assert not any(b"a secret" in content for content in files_of(store).values())


def test_a_copy_without_the_tail_names_the_missing_file(store, tmp_path):
    copy = shutil.copytree(store.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("tail"))
    with pytest.raises(StoreCorrupt, match="copy/tail, which has the newest writes, is missing"):
        describe(copy)
    shutil.copy(store.directory / "tail", copy)
    assert describe(copy).last_index == 1


def test_a_tail_alone_is_not_taken_for_an_empty_folder(store, tmp_path):
    copy = shutil.copytree(store.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("raft.db*", "mark"))
    with pytest.raises(StoreCorrupt, match="it is gone"):
        SqliteLogStore.open(copy).close()


def test_only_a_running_member_gives_its_store_a_tail(tmp_path):
    with SqliteLogStore.open(tmp_path) as store:
        store.save(entries=[entry(1)])
        assert "tail" not in files_of(store)
        store._note_running(True)
        store.save(entries=[entry(2)])
        assert "tail" in files_of(store)
        assert store.load().entries == (entry(1), entry(2))
