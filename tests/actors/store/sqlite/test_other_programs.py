"""What an operator or a database browser does to the file of actors, short of changing its rows."""

import asyncio
import sqlite3
import threading
from contextlib import closing, suppress

import pytest

from orbit_lite import OrbitError, OrbitNode
from orbit_lite.actors.store import machine
from orbit_lite.actors.store.sqlite import tables
from orbit_lite.actors.store.sqlite.checking import check_records
from orbit_lite.actors.store.sqlite.opening import ASIDE, FILE, open_tables
from orbit_lite.raft import StoreLocked
from tests.helpers.counter import Counter


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(tables, "_LOCK_WAIT", 0.02)
    monkeypatch.setattr(machine, "_WRITE_BYTES", 1)


def browser(folder):
    return closing(sqlite3.connect(next(folder.rglob(FILE)), isolation_level=None, timeout=30))


def test_the_tables_of_analyze_are_no_damage_and_any_other_is_named(tmp_path):
    open_tables(tmp_path, "owner").close()
    with browser(tmp_path) as database:
        database.execute("ANALYZE")
    assert check_records(tmp_path).problem == ""
    open_tables(tmp_path, "owner").close()
    assert not (tmp_path / ASIDE).exists()
    with browser(tmp_path) as database:
        database.execute("CREATE TABLE sqliteX (a)")
    assert check_records(tmp_path).problem.endswith("that no node has made: sqliteX")


@pytest.mark.slow
@pytest.mark.parametrize("name", [FILE, "raft.db"])
async def test_a_start_that_a_lock_outlasts_names_that_cause(tmp_path, name):
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Counter]):
        pass
    with closing(sqlite3.connect(next(tmp_path.rglob(name)), isolation_level=None)) as database:
        database.executescript("PRAGMA locking_mode=EXCLUSIVE; BEGIN EXCLUSIVE")
        with pytest.raises(StoreLocked, match=f"{name} is open in another program: database is locked$"):
            OrbitNode(port=0, data_dir=tmp_path, actors=[Counter])


def test_a_lock_only_postpones_an_erasure(tmp_path):
    with closing(open_tables(tmp_path, "owner")) as ours, browser(tmp_path) as database:
        database.execute("BEGIN IMMEDIATE")
        assert "another program has locked" in ours.erase(forget_before=0, with_answers=True)
        database.execute("ROLLBACK")
        assert ours.erase(forget_before=0, with_answers=True) == ""


@pytest.mark.parametrize("lets_go", [True, False])
async def test_a_lock_only_delays_a_node_and_does_not_keep_it_from_stopping(tmp_path, caplog, lets_go):
    node = OrbitNode(port=0, data_dir=tmp_path, actors=[Counter])
    await node.start()
    with browser(tmp_path) as database:
        try:
            database.execute("BEGIN IMMEDIATE")
            counter = node.actor(Counter, "home")
            count = await counter.add()
            while "another program has locked" not in caplog.text:
                count = await counter.add()
                await asyncio.sleep(0.01)
            if lets_go:
                database.execute("ROLLBACK")
            assert await counter.add() == count + 1
        finally:
            with suppress(*() if lets_go else [OrbitError]):
                await node.stop()
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Counter]) as node:
        assert await node.actor(Counter, "home").add() == count + 2


async def test_a_full_buffer_under_a_lock_delays_the_calls_and_not_the_event_loop(tmp_path, monkeypatch):
    monkeypatch.setattr(machine, "_BACKLOG_BYTES", 1)
    monkeypatch.setattr(machine, "_BACKLOG_PATIENCE", 0)
    monkeypatch.setattr(machine, "_MOST_BYTES", 20_000)
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Counter]) as node:
        with closing(sqlite3.connect(next(tmp_path.rglob(FILE)), timeout=30, check_same_thread=False)) as database:
            database.execute("BEGIN IMMEDIATE")
            rescue = threading.Timer(20, database.rollback)  # of a blocked loop
            rescue.start()
            for key in range(1000):
                adding = asyncio.ensure_future(node.actor(Counter, key).add())
                await asyncio.wait([adding], timeout=0.5)
                if not (adding.done() and database.in_transaction):
                    break
            rescue.cancel()
            assert database.in_transaction
            assert not adding.done()
        assert await adding == 1
