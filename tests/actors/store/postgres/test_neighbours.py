"""A node spares the database that it shares with other programs, and bears what they and its operators do to it."""

import asyncio
import os
import shutil
import signal
import uuid
from contextlib import asynccontextmanager, closing
from dataclasses import replace

import pytest

from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.authors import WRITES_PER_ROW
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.actors.store.postgres.upkeep import Upkeep
from orbit_lite.errors import ConfigurationError, StateUnavailable
from orbit_lite.model import LaterCall
from orbit_lite.model.records import ChangeSet
from orbit_lite.testing.postgres import LocalPostgres
from orbit_proto.orbit import lite
from tests.actors.store.changes import A_ROW, ALICE, CITY, fateful_change, save, tidy
from tests.helpers.pgbouncer import pooling
from tests.helpers.postgres import role_for
from tests.helpers.waiting import until

WRITE = "SELECT pg_logical_emit_message(true, 'test', '')::TEXT"
WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


def connection_to(url, timeout=30):
    return closing(Connection(Address.parse(url, {}), "", lambda _: None, timeout))


def waiting(postgres):
    return int(postgres.sql(f"SELECT count(*) {WAITING}"))


@asynccontextmanager
async def standby_away(postgres):
    def name_standby(name):
        postgres.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        postgres.sql("SELECT pg_reload_conf()")

    name_standby("away")
    try:
        with connection_to(postgres.url) as probe:
            while probe.failure is None:  # until commits wait
                await cancel_wait(postgres, probe.run(WRITE))
        yield
    finally:
        name_standby("")


async def cancel_wait(postgres, work):
    task = asyncio.ensure_future(work)
    await until(lambda: task.done() or postgres.sql(f"SELECT pg_cancel_backend(pid) {WAITING}"))
    await asyncio.gather(task, return_exceptions=True)


# ---------------------------------------------------------------- connections


@pytest.mark.slow
@pytest.mark.parametrize("end", ["timeout", "close"])
@pytest.mark.parametrize("is_pooled", [False, True])
async def test_a_commit_that_is_given_up_stops_waiting_for_the_standby(postgres, end, is_pooled):
    with pooling(postgres) as pooler:
        url = pooler.url("several") if is_pooled else postgres.url
        async with standby_away(postgres):
            with connection_to(url, 1 if end == "timeout" else 60) as connection:
                commit = asyncio.ensure_future(connection.run(WRITE))
                if end == "close":
                    await until(lambda: waiting(postgres))
                    connection.close()
                with pytest.raises(StateUnavailable):
                    await commit
                await until(lambda: not waiting(postgres))


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
async def test_a_commit_is_cancelled_over_tls(authority):
    issued = authority.issue("orbit://default/database?roles=node")
    with LocalPostgres(fsync="off") as server:
        data = server.folder / "data"
        for source, name in ((issued.certificate, "server.crt"), (issued.key, "server.key")):
            shutil.copyfile(source, data / name).chmod(0o600)
            shutil.chown(data / name, data.stat().st_uid)
        server.sql("ALTER SYSTEM SET ssl = on")
        async with standby_away(server):
            with connection_to(f"{server.url}?sslmode=require", 2) as connection:
                with pytest.raises(StateUnavailable, match="timed out"):
                    await connection.run(WRITE)
                await until(lambda: not waiting(server))


@pytest.mark.slow
async def test_no_second_session_is_used_while_a_hung_one_exists(postgres):
    with connection_to(postgres.url, 1) as connection:
        [[pid]] = await connection.run("SELECT pg_backend_pid()")
        os.kill(pid, signal.SIGSTOP)
        try:
            for problem in ("timed out", "has not ended this node's last session"):
                with pytest.raises(StateUnavailable, match=problem):
                    await connection.run("SELECT 1")
        finally:
            os.kill(pid, signal.SIGCONT)
        while connection.failure:
            await asyncio.gather(connection.run("SELECT 1"), asyncio.sleep(0.05), return_exceptions=True)
        assert await connection.run(f"SELECT 1 FROM pg_stat_activity WHERE pid = {pid}") == []


async def test_upgrading_tidying_and_counting_need_no_third_connection(connect, postgres, database_url):
    journal, store = await connect(role_for(postgres, database_url, 2)[1])
    await save(journal, ALICE, spaces=A_ROW)
    many = "SELECT n::TEXT::BYTEA, 1, n % 2, '', '', 'keys' FROM generate_series(1, 12000) AS n"
    await store.database.writer.run(f"INSERT INTO $schema.records {many}")
    await tidy(store)
    await Upkeep(store).look()
    assert store.counts().records == 6001


async def test_exports_take_turns(connect, monkeypatch):
    _, store = await connect()
    with store._snapshot(), store._snapshot(), monkeypatch.context() as patch:
        patch.setattr("orbit_lite.actors.store.postgres.database._SNAPSHOT_PATIENCE", 0)
        with pytest.raises(StateUnavailable, match="other exports"), store._snapshot():
            pass
    with store._snapshot() as snapshot:
        assert list(snapshot.outcomes()) == []


@pytest.mark.slow
@pytest.mark.parametrize("question", ["recall", "begin", "answer"])
async def test_no_node_reports_a_visible_commit_that_the_standby_lacks(connect, postgres, monkeypatch, question):
    (journal, _), (other, store) = await connect(), await connect()
    changes = replace(await fateful_change(journal, answers={"pay": "1"}), transaction="pay", begun=journal.index)
    monkeypatch.setattr("orbit_lite.actors.store.journal._PATIENCE", 0.0)
    async with standby_away(postgres):
        await cancel_wait(postgres, journal.commit(changes))
        assert await store.database.reader.run("SELECT version FROM $schema.records") == [[1]]
        arguments = (ALICE, "pay") if question == "answer" else ("pay",)
        asking = asyncio.ensure_future(getattr(other, question)(*arguments))
        await until(lambda: asking.done() or waiting(postgres))
        assert not asking.done()
    answer = await asking
    assert answer == "1" if question == "answer" else answer.is_committed


# ---------------------------------------------------------------- the database's ordinary life


async def test_the_upgrade_by_another_node_is_no_failure(connect):
    (journal, _), (_, late) = await connect(), await connect()
    await save(journal, ALICE, spaces=A_ROW)
    with pytest.raises(StateUnavailable, match="42703"):
        await late._read(lambda state: state.record("Account:s:alice"))
    assert (late.problem, late.database.version) == ("", 2)


async def test_no_row_of_the_journals_gets_many_versions(connect):
    journal, store = await connect()
    [first] = (await fateful_change(journal)).changes
    for read in range(2 * WRITES_PER_ROW):
        await journal.commit(ChangeSet([replace(first, read=read, version=read + 1)]))
    assert await store.database.reader.run("SELECT count(*) FROM $schema.journals") == [[3]]


@pytest.mark.parametrize("late", range(WRITES_PER_ROW - 2, WRITES_PER_ROW + 2))
async def test_an_entry_that_was_given_up_has_no_effect_after_the_next_one(connect, monkeypatch, late):
    async def hold_back(statement, **values):
        held.append((statement, values))
        raise StateUnavailable("the network has it")

    def propose(number):
        return store.propose(ACTORS, bytes(lite.RecordsEntry("journal", number, claims=[f"Account:s:{number}"])))

    _, store = await connect()
    held = []
    await propose(late - 1)
    with monkeypatch.context() as patch:
        patch.setattr(store.database.writer, "run", hold_back)
        with pytest.raises(StateUnavailable):
            await propose(late)
    await propose(late + 1)
    [(statement, values)] = held
    assert await store.database.writer.run(statement, **values) == []


async def test_a_sequence_that_a_move_has_left_behind_is_advanced(connect, postgres, database_url):
    async def schedule(journal, name):
        await journal.commit(await fateful_change(journal, later=[LaterCall(name, ALICE, "ring", "[]", 5)]))

    for name in "abc":
        await schedule((await connect())[0], name)
    schema = database_url.rpartition("=")[2]
    role = f"role_{uuid.uuid4().hex}"
    postgres.sql(
        f"ALTER SEQUENCE {schema}.call_numbers RESTART; CREATE ROLE {role} LOGIN;"
        f"GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT ALL ON ALL TABLES IN SCHEMA {schema} TO {role};"
        f"GRANT USAGE ON {schema}.call_numbers TO {role}"
    )
    limited_url = database_url.replace("postgres@", f"{role}@")
    with pytest.raises(ConfigurationError, match="let its owner run SELECT setval"):
        await connect(limited_url)
    await connect()
    journal, store = await connect(limited_url)
    await schedule(journal, "d")
    numbers = await store.database.reader.run("SELECT id FROM $schema.calls ORDER BY name_id")
    assert (len(numbers), sorted(numbers), store._conflicts) == (4, numbers, 0)


async def test_old_settings_for_strings_and_the_parameters_of_hosts_change_nothing(connect, database_url):
    options = "options=-c%20standard_conforming_strings%3Doff%20-c%20backslash_quote%3Don"
    journal, store = await connect(f"{database_url}&{options}&supa=base-pooler.x&pgbouncer=true")
    await save(journal, ALICE, index_keys=CITY, later=[LaterCall("x", ALICE, "ring", "[]", 5)])
    await Upkeep(store).look()
    assert [actor for actor, _ in await store.take_due(5, 10, ())] == ["Account:s:alice"]
