"""Nodes behind a real PgBouncer in transaction mode, whose few sessions they share with other clients."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing

import pytest

from orbit_lite import OrbitNode
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.actors.store.postgres.database import Database
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.errors import ConfigurationError, StateUnavailable
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import ScanRows, SpaceChange
from orbit_lite.testing.postgres import LocalPostgres
from tests.helpers.pgbouncer import Pooler, pooling
from tests.helpers.waiting import until


@pytest.fixture(params=["keeps prepared statements", "loses them"])
def pooler(request: pytest.FixtureRequest, postgres: LocalPostgres) -> Iterator[Pooler]:
    with pooling(postgres, keeps=request.param != "loses them") as pooler:
        yield pooler


@pytest.mark.slow
async def test_two_nodes_work_while_the_pooler_swaps_and_replaces_sessions(pooler: Pooler) -> None:
    async def bank() -> list[int]:
        async with OrbitNode(port=0, state=pooler.url("several"), actors=[Account]) as node:
            await node.actor(Account, "alice").credit(100)
            for number in range(20):
                await node.transact(transfer, node, "alice", "bob", 1)
                if number % 5 == 0:
                    await asyncio.to_thread(pooler.sql, "pgbouncer", "RECONNECT")
            await until(lambda: not node.readiness().problems, every=0.05)
            return [await node.actor(Account, name).balance() for name in ("alice", "bob")]

    assert await asyncio.gather(bank(), bank()) == [[80, 20]] * 2


async def test_the_schema_is_upgraded_through_the_pooler_whose_sessions_have_old_plans(pooler: Pooler, connect) -> None:
    url, actor = pooler.url("several"), AddressableReference.of("Account", "alice")
    (journal, _), (late, _) = await connect(url), await connect(url)
    for _ in range(3):
        epoch = (await late.claim(actor)).epoch
    await journal.commit(ChangeSet([Change(actor, epoch, 0, 1, b"1", spaces={"map": SpaceChange({b"k": b"v"})})]))
    [page] = await late.read([ScanRows(actor, (await late.claim(actor)).epoch, "map")])
    assert page.rows == [(b"k", b"v")]


async def test_settings_pass_neither_to_other_clients_nor_from_them(pooler: Pooler) -> None:
    theirs = {
        "synchronous_commit": "off",
        "client_min_messages": "error",
        "bytea_output": "escape",
        "array_nulls": "off",
    }
    everything = "SELECT name, setting FROM pg_settings"
    with closing(Connection(Address.parse(pooler.url("one"), {}), "", lambda _: None, 30)) as connection:
        await connection.run("SELECT 1")
        pooler.sql("one", "; ".join(f"SET {name} = {value}" for name, value in theirs.items()))
        before = pooler.sql("one", everything)
        query = (
            "SELECT current_setting('synchronous_commit'), current_setting('client_min_messages'), unnest(:a::BYTEA[])"
        )
        assert await connection.run(query, a=[b"\0a", None]) == [["on", "warning", b"\0a"], ["on", "warning", None]]
    assert pooler.sql("one", everything) == before
    assert {**theirs, "enable_seqscan": "on", "statement_timeout": "0"}.items() <= dict(before).items()


async def test_large_values_and_more_statements_than_a_session_keeps_pass(pooler: Pooler) -> None:
    with closing(Connection(Address.parse(pooler.url("several"), {}), "", lambda _: None, 30)) as connection:
        large = os.urandom(3_000_000)
        assert await connection.run("SELECT unnest(:a::BYTEA[])", a=[large]) == [[large]]
        numbers = [*range(70), *range(70)]
        assert [(await connection.run(f"SELECT {number}"))[0][0] for number in numbers] == numbers
        with pytest.raises(StateUnavailable, match="division by zero"):
            await connection.run("SELECT 1 / :a::INT", a=0)
        assert await connection.run("SELECT 1 / :a::INT", a=1) == [[1]]


@pytest.mark.slow
async def test_a_new_server_behind_the_pooler_is_noticed_and_checked(pooler: Pooler, postgres: LocalPostgres) -> None:
    url = pooler.url("one")
    database = Database(Address.parse(url, {}), "default", timeout=30)
    async with AsyncExitStack() as ends:
        ends.push_async_callback(database.close)
        await database.read_clock()
        assert not database.has_new_server.is_set()
        postgres.kill()
        postgres.start()
        postgres.sql(f"UPDATE {url.rpartition('=')[2]}.store SET uuid = 'of another cluster'")
        await database.read_clock()  # the connection to the pooler has lasted
        assert database.has_new_server.is_set()
        with pytest.raises(ConfigurationError, match="does not hold"):
            await database.read_clock()


async def test_a_refusal_of_the_pooler_stops_the_start(pooler: Pooler) -> None:
    for url, problem in (
        (pooler.url("one", "postgres:wrong"), "authentication failed"),
        (pooler.url("one", "nobody:right"), "authentication failed|no such user"),
        (pooler.url("unlisted"), "no such database"),
        (pooler.url("missing"), "does not exist"),
        (pooler.url("one") + "&options=-c%20work_mem%3D8MB", "unsupported startup parameter"),
    ):
        with pytest.raises(ConfigurationError, match=problem):
            await OrbitNode(port=0, state=url).start()


async def test_a_node_waits_for_the_server_behind_the_pooler(pooler: Pooler) -> None:
    pooler.sql("pgbouncer", "SET client_login_timeout = 1")
    connection = Connection(Address.parse(pooler.url("down"), {}), "", lambda _: None, 30)
    with closing(connection), pytest.raises(StateUnavailable, match="08P01"):
        await connection.run("SELECT 1")
