"""Rows and index entries in SQLite: what they cost, how the file changes, and what damage is noticed."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.store import machine as _machine
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.layers import SortedKeys
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.model import AddressableReference, StringKey
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import GetRows, IndexKey, ScanActors, ScanIndex, ScanRows, SpaceChange
from orbit_lite.raft import StoreCorrupt

pytestmark = [pytest.mark.same_everywhere, pytest.mark.quick]


def chat(key):
    return AddressableReference("Chat", StringKey(str(key)))


def key(number):
    return number.to_bytes(4)


class Store:
    """A machine on disk, and one activation."""

    def __init__(self, folder):
        self.file = folder / "actors.db"
        self.machine = RecordsMachine(folder)
        name = f"after {self.machine.applied_index}"
        self.journal = Journal(LoneLog(self.machine), self.machine, name=name, clock=lambda: 0)

    async def claim(self, actor=chat("a")):  # noqa: B008
        life = await self.journal.claim(actor)
        self.actor, self.epoch, self.version = actor, life.epoch, life.version
        return life

    def change(self, state=b"1", keys=(), **spaces):
        self.version += 1
        change = Change(self.actor, self.epoch, self.version - 1, self.version, state, spaces=spaces, index_keys=keys)
        return self.journal.commit(ChangeSet([change]))

    async def read(self, question):
        return (await self.journal.read([question]))[0]

    async def scan(self, space, **options):
        return await self.read(ScanRows(self.actor, self.epoch, space, **options))

    async def save_actors(self, count, keys_of):
        lives = await asyncio.gather(*(self.journal.claim(chat(number)) for number in range(count)))
        changes = [
            Change(chat(number), life.epoch, life.version, life.version + 1, b"1", index_keys=keys_of(number))
            for number, life in enumerate(lives)
        ]
        await self.journal.commit(ChangeSet(changes))

    def write_out(self):
        """Leave nothing in memory."""
        self.machine.flush()
        self.machine.flush()

    def sql(self, statement):
        with closing(sqlite3.connect(self.file, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    async def steps(self, work):
        """Return how many instructions SQLite runs for this work, outside of the thread that writes."""
        steps, reader = [], self.machine._tables._reader
        reader.set_progress_handler(lambda: steps.append(1), 1)
        await work()
        reader.set_progress_handler(None, 1)
        return len(steps)


@pytest.fixture
def open_store(tmp_path):
    stores = {}

    def open_store(name="store"):
        if name in stores:
            stores[name].machine.close()
        stores[name] = Store(tmp_path / name)
        return stores[name]

    yield open_store
    for store in stores.values():
        store.machine.close()


@given(st.lists(st.dictionaries(st.integers(0, 200).map(key), st.sampled_from([b"", None]), max_size=5)))
def test_recent_keys_stay_sorted_whether_few_or_many_change(steps):
    keys, plain = SortedKeys(), {}
    for changes in [{key(number): b"" for number in range(0, 200, 2)}, *steps]:
        keys.update(changes)
        plain |= changes
        assert list(keys.scan(b"", None, False)) == sorted(one for one in plain if plain[one] is not None)


# ---------------------------------------------------------------- costs


async def costs_of_rows(store, count):
    await store.claim()
    rows = {key(number): b"v" for number in range(count)}
    await store.change(list=SpaceChange(rows, floor=key(0)), map=SpaceChange(rows))
    store.write_out()
    return {
        "claim": await store.steps(store.claim),
        "append": await store.steps(lambda: store.change(list=SpaceChange({key(count): b"v"}))),
        "set": await store.steps(lambda: store.change(map=SpaceChange({key(7): b"w", key(count): b"v"}))),
        "get": await store.steps(lambda: store.read(GetRows(store.actor, store.epoch, "map", [key(50)]))),
        "newest": await store.steps(lambda: store.scan("list", limit=5, is_reversed=True)),
        "drop": await store.steps(lambda: store.change(list=SpaceChange(floor=key(count - 20)))),
        "oldest": await store.steps(lambda: store.scan("list", limit=5)),
        "clear": await store.steps(lambda: store.change(map=SpaceChange(is_cleared=True))),
        "nothing": await store.steps(lambda: store.scan("map")),
        "delete": await store.steps(lambda: store.change(None)),
    }


async def costs_of_indexes(store, count):
    def keys_of(number):
        return [IndexKey("slug", key(number)), IndexKey("city", b"same")]

    await store.save_actors(count, keys_of)
    store.write_out()
    await store.save_actors(count // 2, keys_of)  # these are in memory, too
    await store.claim(chat(1))
    taken = [IndexKey("slug", b"new", is_unique=True), IndexKey("city", b"same")]
    return {
        "range": await store.steps(lambda: store.read(ScanIndex("Chat", "slug", key(60), key(70), with_records=False))),
        "cursor": await store.steps(
            lambda: store.read(ScanIndex("Chat", "city", after=(b"same", chat(5)), limit=5, with_records=False))
        ),
        "first": await store.steps(lambda: store.read(ScanIndex("Chat", "slug", limit=5))),
        "ready": await store.steps(lambda: store.read(ScanActors("Chat", ["slug"], limit=1))),
        "unique": await store.steps(lambda: store.change(keys=taken)),
    }


@pytest.mark.parametrize("costs", [costs_of_rows, costs_of_indexes])
async def test_work_follows_what_is_touched_and_not_what_is_stored(open_store, costs):
    few, many = await costs(open_store("few"), 100), await costs(open_store("many"), 2_000)
    assert any(few.values())
    assert {name: steps for name, steps in many.items() if steps > few[name] + 20} == {}


async def test_scans_stop_passing_deleted_rows_even_if_nothing_else_is_written(open_store, monkeypatch):
    monkeypatch.setattr(_machine, "_MOST_SKIPPED", 100)
    store = open_store()
    await store.claim()
    await store.change(map=SpaceChange({key(number): b"v" for number in range(300)}))
    store.write_out()
    await store.change(map=SpaceChange({key(number): None for number in range(299)}))
    assert await store.steps(lambda: store.scan("map")) > 1_000
    assert (await store.scan("map")).rows == [(key(299), b"v")]
    store.machine._writing.result()
    assert await store.steps(lambda: store.scan("map")) < 100


@pytest.mark.parametrize(
    "drop", [{"state": None}, {"list": SpaceChange(is_cleared=True)}, {"list": SpaceChange(floor=key(1 << 20))}]
)
async def test_dropped_rows_leave_the_file_in_pieces_and_never_reach_a_copy(open_store, drop):
    store, copy = open_store(), open_store("copy")
    await store.claim()
    await store.change(list=SpaceChange({key(number): bytes(100_000) for number in range(50)}))
    store.write_out()
    await store.change(**drop)
    assert not any(batch.rows for batch in store.machine.export())
    store = open_store()
    assert 0 < store.sql("SELECT count(*) FROM rows")[0][0] < 50
    copy.machine.restore_pieces(*store.machine.snapshot())
    assert copy.sql("SELECT count(*) FROM rows") == [(0,)]
    assert store.sql("SELECT count(*) FROM rows UNION ALL SELECT count(*) FROM garbage") == [(0,), (0,)]


async def test_the_journal_waits_while_the_file_is_far_behind(open_store, monkeypatch):
    for name, value in (("_WRITE_BYTES", 1_000), ("_BACKLOG_BYTES", 10_000), ("_BACKLOG_PATIENCE", 600)):
        monkeypatch.setattr(_machine, name, value)
    store, disk = open_store(), threading.Event()
    await store.claim()
    store.machine._thread.submit(disk.wait)
    try:
        for number in range(2):
            await store.change(list=SpaceChange({key(number): bytes(20_000)}))
        third = store.change(list=SpaceChange({key(2): b""}))
        await asyncio.wait([third], timeout=0.05)
        assert not third.done()
    finally:
        disk.set()
    await third


# ---------------------------------------------------------------- formats and damage


async def test_a_file_and_its_copies_keep_format_1_until_there_is_a_row_or_an_index(open_store):
    store, older, newer = open_store(), open_store("older"), open_store("newer")
    await store.save_actors(40, lambda _: ())
    await newer.claim()
    await newer.change(map=SpaceChange({b"k": b"v"}))
    for copy in (older, newer):
        copy.machine.restore_pieces(*store.machine.snapshot())
    assert [one.sql("PRAGMA user_version") for one in (store, older, newer)] == [[(1,)]] * 3

    async def lacking(store):
        page = await store.read(ScanActors("Chat", ["city"], is_reversed=True))
        return [one.actor for one in page.actors]

    everyone = [chat(name) for name in sorted(map(str, range(40)), reverse=True)]
    assert await lacking(older) == await lacking(newer) == everyone
    await store.claim(everyone[0])
    await store.change(keys=[IndexKey("city", b"x")])
    older.machine.restore_pieces(*store.machine.snapshot())
    assert [one.sql("PRAGMA user_version") for one in (store, older)] == [[(2,)], [(2,)]]
    assert await lacking(older) == await lacking(open_store()) == everyone[1:]


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE rows SET value = x'00'",
        "UPDATE rows SET key = x'00'",
        "UPDATE spaces SET packed = 'text'",
        "UPDATE index_keys SET packed = x''",
    ],
)
async def test_a_changed_row_is_noticed_and_the_next_start_begins_anew(open_store, damage):
    store = open_store()
    await store.claim()
    await store.change(keys=[IndexKey("city", b"x")], map=SpaceChange({b"k": b"v"}))
    store.write_out()
    store.sql(damage)

    async def read():
        await store.claim()
        await store.scan("map")

    with pytest.raises(StoreCorrupt, match="Restart the node"):
        await read()
    assert open_store().machine.applied_index == 0
