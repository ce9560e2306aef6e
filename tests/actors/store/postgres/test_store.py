"""What only a database can do to a node, and what nodes without a leader must arrange. The server is real."""

from __future__ import annotations

import asyncio
import gc
import re
import sys
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.actors.store.ports import Counts
from orbit_lite.actors.store.postgres.upkeep import Upkeep
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.errors import CommitRefused, ConfigurationError, Executed, StateUnavailable, StateUnknown
from orbit_lite.model import LaterCall
from orbit_lite.model.records import ChangeSet, TransactionEnd
from orbit_lite.testing.postgres import LocalPostgres
from orbit_proto.orbit import lite
from tests.actors.store.changes import ALICE, fateful_change

if TYPE_CHECKING:
    pass

pytestmark = pytest.mark.same_everywhere


class Proxy:
    """Breaks the connection at the first statement that writes the state "fateful", and keeps the statement."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.caught, self.forward, self.ran, self.cut = (asyncio.Event() for _ in range(4))
        self.tasks: list[asyncio.Task[None]] = []

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.tasks.append(asyncio.create_task(self.serve(reader, writer)))

    async def serve(self, from_node: asyncio.StreamReader, to_node: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self.port)

        async def answer() -> None:
            while data := await from_server.read(1 << 16):
                # As a pooler does, hide the pid. Else the node would end the session, and the statement with it.
                to_node.write(re.sub(rb"(?s)(?<=K\0\0\0\x0c).{4}", b"none", data))

        async def cut() -> None:
            await self.cut.wait()
            to_node.close()

        self.tasks.append(answers := asyncio.create_task(answer()))
        with closing(to_node), closing(to_server):
            while data := await from_node.read(1 << 16):
                if b"fateful".hex().encode() in data and not self.caught.is_set():
                    self.caught.set()
                    answers.cancel()
                    self.tasks.append(asyncio.create_task(cut()))
                    await asyncio.wait([answers])
                    await self.forward.wait()
                    to_server.write(data)
                    await from_server.readuntil(b"Z\0\0\0\5I")  # ReadyForQuery
                    self.ran.set()
                    await self.cut.wait()
                    return
                to_server.write(data)


@pytest.mark.parametrize("lost", ["reply", "statement"])
async def test_a_commit_whose_connection_breaks_counts_once(
    connect, postgres: LocalPostgres, database_url: str, lost: str
) -> None:
    proxy = Proxy(postgres.port)
    server = await asyncio.start_server(proxy.accept, "127.0.0.1")
    journal, store = await connect(
        database_url.replace(f":{postgres.port}/", f":{server.sockets[0].getsockname()[1]}/")
    )
    commit = journal.commit(await fateful_change(journal))
    if lost == "reply":
        proxy.forward.set()
        await proxy.ran.wait()
    proxy.cut.set()
    await commit
    proxy.forward.set()
    await proxy.ran.wait()
    assert (await journal.claim(ALICE)).version == 1
    await store.database.close()
    server.close()
    await asyncio.wait(proxy.tasks)


@pytest.mark.slow
async def test_a_frozen_server_leaves_a_commit_unknown_and_a_dead_one_refuses_the_next(
    connect, postgres: LocalPostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal, store = await connect()
    changes = await fateful_change(journal)
    monkeypatch.setattr("orbit_lite.actors.store.journal._PATIENCE", 0.0)
    store.database.writer._driver._usock.settimeout(0.05)
    postgres.pause()
    try:
        with pytest.raises(StateUnknown, match="timed out"):
            await journal.commit(changes)
        assert "timed out" in store.problem
        postgres.kill()
        with pytest.raises(CommitRefused, match=r"nothing has changed.*refused"):
            await journal.commit(changes)
    finally:
        postgres.kill()
        postgres.start()
    monkeypatch.undo()
    await journal.commit(changes)
    assert (await journal.claim(ALICE)).version == 1
    assert not store.problem


async def test_closing_does_not_wait_for_a_frozen_server(connect, postgres: LocalPostgres) -> None:
    journal, store = await connect(timeout=3600)
    postgres.pause()
    try:
        asking = asyncio.create_task(journal.recall("t"))
        await asyncio.wait([asking], timeout=0.02)
        assert not asking.done(), "the server is not frozen"
        await store.database.close()
        asking.cancel()
    finally:
        postgres.resume()


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read", "serializable"])
async def test_nodes_that_start_at_once_and_fight_for_an_actor_lose_no_commit(connect, isolation: str) -> None:
    nodes = await asyncio.gather(*(connect() for _ in range(4)))
    assert len({store.database.identity for _, store in nodes}) == 1
    for _, store in nodes:
        await store.database.writer.run(f"SET default_transaction_isolation = '{isolation}'")
    [first] = (await fateful_change(nodes[0][0])).changes
    for read in range(5):
        commits = [journal.commit(ChangeSet([replace(first, read=read, version=read + 1)])) for journal, _ in nodes]
        ends = await asyncio.gather(*commits, return_exceptions=True)
        assert sorted(type(end).__name__ for end in ends) == [*["CommitRefused"] * 3, "NoneType"]


async def test_a_commit_is_refused_if_a_claim_ends_while_its_statement_runs(connect) -> None:
    (journal, _), (_, other) = await connect(), await connect()
    changes = await fateful_change(journal)
    await other.database.writer.run("BEGIN")
    await other.database.writer.run("UPDATE $schema.records SET epoch = epoch + 1")
    commit = journal.commit(changes)
    while not await other.database.reader.run("SELECT 1 FROM pg_locks WHERE NOT granted"):
        pass
    await other.database.writer.run("COMMIT")
    with pytest.raises(CommitRefused, match="another life"):
        await commit


async def test_clusters_in_one_database_have_their_own_records(connect, postgres: LocalPostgres) -> None:
    (one, _), (other, _) = [await connect(postgres.url, cluster=name) for name in ("Shop-1", "\"; '")]
    await one.commit(await fateful_change(one))
    assert (await other.claim(ALICE)).state is None


@pytest.mark.parametrize(
    ("damage", "problem"),
    [("UPDATE $schema.store SET version = 3", "use a newer one"), ("DROP SCHEMA $schema CASCADE", "does not hold")],
)
async def test_a_node_does_not_reconnect_to_other_tables(connect, damage: str, problem: str) -> None:
    _, store = await connect()
    await store.database.writer.run(damage)
    with closing(store.database.connect(30)) as connection, pytest.raises(ConfigurationError, match=problem):
        await connection.run("SELECT 1")


async def test_one_node_gets_a_due_call_until_it_stops_renewing_its_lease(connect) -> None:
    (journal, one), (_, other) = await connect(), await connect()
    await journal.commit(await fateful_change(journal, later=[LaterCall("x", ALICE, "ring", "[]", 5)]))
    [(_, call)] = await one.take_due(5, 10, ())
    assert not await other.take_due(5, 10, ())
    await one.database.writer.run("UPDATE $schema.calls SET leased_ms = 0")
    assert not await one.take_due(5, 10, [call.number])
    assert not await other.take_due(5, 10, ())
    await one.database.writer.run("UPDATE $schema.calls SET leased_ms = 0")
    assert await other.take_due(5, 10, ()) == [("Account:s:alice", call)]


async def test_any_node_expires_old_results_and_counts(connect) -> None:
    journal, store = await connect()
    run, upkeep = store.database.writer.run, Upkeep(store)
    await journal.commit(await fateful_change(journal, answers={"old": "1"}))
    await run("UPDATE $schema.answers SET span = span - 4")
    await journal.commit(
        await fateful_change(journal, answers={"new": "2"}, later=[LaterCall("x", ALICE, "ring", "[]", 5)])
    )
    await upkeep.tidy()
    await upkeep.probe()
    assert await run("SELECT result FROM $schema.answers") == [[b"2"]]
    assert store.counts() == Counts(records=1, calls=1, parked=0, next_ms=5)


async def test_an_attempt_whose_abort_may_be_forgotten_is_refused_also_by_a_node_that_slept(connect) -> None:
    journal, store = await connect()
    changes = await fateful_change(journal)
    vars(store.database)["_read_ms"] -= 3_600_000
    with pytest.raises(CommitRefused, match="too long ago"):
        await journal.commit(replace(changes, transaction="t", begun=journal.index))


async def test_a_node_learns_of_claims_and_aborts_that_concern_its_locks(connect) -> None:
    (journal, store), (other, _) = await connect(), await connect()
    ends = list[TransactionEnd]()
    journal.on_transaction(ends.append, {"t"})
    life, begun = await journal.claim(ALICE), journal.index
    newer, _ = await other.claim(ALICE), await other.settle("t")
    for expected in ([True, True], [False, True]):
        assert [journal.is_alive(ALICE, one.epoch) for one in (life, newer)] == expected
        await store.poll()
    assert [(end.transaction, end.index > begun, end.changes) for end in ends] == [("t", True, None)]


@pytest.mark.parametrize("hours", [1, -1], ids=["outage or step forward", "step back"])
async def test_results_and_aborts_outlast_a_jump_of_the_servers_clock(connect, hours: int) -> None:
    journal, store = await connect()
    await journal.commit(replace(await fateful_change(journal), transaction="paid", begun=journal.index))
    late = replace(await fateful_change(journal), transaction="late", begun=journal.index)
    await store.database.writer.run(f"UPDATE $schema.store SET ticked_ms = ticked_ms - {hours * 3_600_000}")
    vars(store.database)["_read_at"] -= 3600
    assert await journal.recall("paid") is not None
    await Upkeep(store).probe()
    await Upkeep(store).tidy()
    assert [(await journal.settle(name)).is_committed for name in ("paid", "late")] == [True, False]
    with pytest.raises(CommitRefused, match="aborted"):
        await journal.commit(late)
    assert await store.database.read_clock("abs(ticked_ms - clock_ms) < 600000") == [True]  # it ticks again


@pytest.mark.parametrize("level", ["on", "off", "local", "remote_write"])
async def test_an_entry_is_not_acknowledged_before_a_synchronous_standby_has_it(
    connect, postgres: LocalPostgres, level: str
) -> None:
    async def name_standby(name: str) -> None:
        postgres.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        postgres.sql("SELECT pg_reload_conf()")
        while name:  # until commits wait: another process than the session's own turns that on
            commit = asyncio.create_task(store.database.writer.run("UPDATE $schema.store SET id = id"))
            await cancel_wait(commit)
            if commit.exception():
                break

    async def cancel_wait(task: asyncio.Task[Any]) -> None:
        cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        while not task.done() and not await store.database.reader.run(cancel):
            pass
        await asyncio.wait([task])

    _, store = await connect()
    entry = bytes(lite.RecordsEntry("journal", 1, claims=["Account:s:alice"]))
    try:
        await name_standby("absent")
        for _ in ("it is written", "its reply is found"):
            await store.database.writer.run("SELECT 1")
            store.database.writer._driver.run(f"SET synchronous_commit = {level}; SET client_min_messages = error")
            await cancel_wait(proposal := asyncio.create_task(store.propose(ACTORS, entry)))
            with pytest.raises(StateUnavailable, match="standby") as caught:
                await proposal
            assert caught.value.executed is Executed.MAYBE
    finally:
        await name_standby("")
    assert await store.propose(ACTORS, entry)


async def test_a_commit_takes_one_round_trip_from_the_first_one_on(connect, monkeypatch: pytest.MonkeyPatch) -> None:
    journal, store = await connect()
    changes, waits = await fateful_change(journal), []
    for connection in (store.database.writer, store.database.reader):
        wait = connection._driver.handle_messages
        monkeypatch.setattr(connection._driver, "handle_messages", lambda of, wait=wait: waits.append(wait(of)))
    await journal.commit(changes)
    assert len(waits) == 1


async def test_a_session_that_has_lost_its_prepared_statements_goes_on(connect) -> None:
    journal, store = await connect()
    await journal.commit(await fateful_change(journal))
    await store.database.writer.run("DEALLOCATE ALL")
    await journal.commit(await fateful_change(journal))
    assert (await journal.claim(ALICE)).version == 2


async def test_a_server_without_fsync_is_named_once(connect, caplog: pytest.LogCaptureFixture) -> None:
    journal, _ = await connect()
    await journal.commit(await fateful_change(journal))
    assert caplog.text.count("has fsync=off") == 1


@pytest.mark.parametrize(
    "theirs",
    [
        "TABLE {}.transactions (id serial PRIMARY KEY, cents bigint)",
        "TABLE {}.store (id serial PRIMARY KEY, name text)",
        "VIEW {}.calls AS SELECT 1 AS id",
        "TYPE {}.answers AS ENUM ('yes', 'no')",
    ],
)
async def test_nothing_is_created_where_another_application_has_one_of_the_names(
    connect, postgres: LocalPostgres, database_url: str, theirs: str
) -> None:
    schema = database_url.rpartition("=")[2]
    postgres.sql(f"CREATE SCHEMA {schema}; CREATE {theirs.format(schema)}")
    count = f"SELECT count(*) FROM pg_class WHERE relnamespace = '{schema}'::REGNAMESPACE"
    before = postgres.sql(count)
    with pytest.raises(ConfigurationError, match=f"nodes need: {theirs.split()[1][3:]}"):
        await connect()
    assert postgres.sql(count) == before


async def test_other_tables_in_the_schema_get_a_warning(
    connect, postgres: LocalPostgres, database_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    schema = database_url.rpartition("=")[2]
    postgres.sql(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.customers (id int)")
    await connect()
    assert "another application, such as customers" in caplog.text


async def test_plans_for_almost_empty_tables_read_few_pages_of_full_ones(
    connect, postgres: LocalPostgres, database_url: str
) -> None:
    journal, store = await connect()
    database = store.database
    if not await database.reader.run("SELECT 1 FROM pg_proc WHERE proname = 'pg_stat_force_next_flush'"):
        pytest.skip("needs PostgreSQL 15")

    async def work() -> int:
        """Commit, schedule a call and deliver it. Return how many pages of both tables the server has read so far."""
        await journal.commit(await fateful_change(journal, later=[LaterCall("x", ALICE, "ring", "[]", 5)]))
        (_, call), *_ = await store.take_due(5, 10, ())
        vars(store)["_renewed_ms"] = 0
        await store.take_due(5, 10, [call.number])
        await journal.commit(await fateful_change(journal, cancelled=["x"]))
        return await pages()

    async def pages() -> int:
        for connection in (database.writer, database.reader):
            await connection.run("SELECT pg_stat_force_next_flush()::TEXT")
        [[count]] = await database.reader.run(
            "SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)::BIGINT"
            " FROM pg_statio_user_tables WHERE relid IN ('$schema.records'::REGCLASS, '$schema.calls'::REGCLASS)"
        )
        return int(count)

    await journal.commit(await fateful_change(journal))
    postgres.sql("VACUUM ANALYZE {0}.records, {0}.calls".format(database_url.rpartition("=")[2]))
    await work()
    many = "FROM generate_series(1, 50000) AS n"
    await database.writer.run(f"INSERT INTO $schema.records SELECT n::TEXT::BYTEA, 1, 1 {many}")
    await database.writer.run(f"INSERT INTO $schema.calls SELECT n, 1, n::TEXT::BYTEA, n::TEXT::BYTEA, n + 9 {many}")
    before = await pages()
    assert await work() - before < 150  # one index of either table has more


@pytest.mark.slow
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="it counts no references")
async def test_statements_leave_no_garbage_for_the_collector(connect):
    def count_states():
        return sum(type(each) is RecordsState for each in gc.get_objects())

    journal, _ = await connect()
    gc.disable()
    try:
        before = count_states()
        for _ in range(10):
            await journal.commit(await fateful_change(journal))
        assert count_states() - before <= 2  # upkeep may be under way
    finally:
        gc.enable()
