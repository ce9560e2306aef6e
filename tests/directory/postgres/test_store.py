"""What only the `Store` on PostgreSQL must get right. Its contract is in ../etcd/test_store.py."""

from __future__ import annotations

import asyncio
import re
import uuid
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path

import pytest

from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError
from orbit_lite.node import NodeConfig
from orbit_lite.node.cluster import directory_server
from orbit_lite.testing.postgres import LocalPostgres

REFERENCE = Path(__file__).parents[3] / "docs/reference/etcd-keys.md"


@pytest.fixture
async def connect(database_url):
    async with AsyncExitStack() as stack:

        async def connect(url=database_url, lease=60):
            server = directory_server.connect(url, NodeConfig(failover_timeout=lease))
            stack.push_async_callback(server.close)
            return server.store

        yield connect


@pytest.fixture
def schema(database_url):
    return database_url.rpartition("=")[2]


async def assert_ends(store, stream):
    """No read may succeed beside a stream that has missed something. Afterwards the store works again."""
    for _ in range(2):
        with pytest.raises(ClusterError, match="may have lost changes"):
            await store.read("k")
    with pytest.raises(ClusterError, match="may have lost changes"):
        await anext(stream)
    await store.read("k")


@pytest.mark.parametrize("later_writes", [0, 1, 3])
async def test_a_stream_ends_when_the_log_is_set_back_however_it_goes_on(connect, postgres, schema, later_writes):
    follower, writer = await connect(), await connect()
    await writer.swap("kept", 0, b"")
    await writer.swap("lost", 0, b"")
    async with aclosing(follower.follow()) as stream:
        await anext(stream)
        postgres.sql(f"DELETE FROM {schema}.orbit_directory_log WHERE revision = 2")
        for number in range(later_writes):
            await writer.swap(f"later-{number}", 0, b"")
        await assert_ends(follower, stream)
    assert (await follower.read("lost"))[0] is None


@pytest.mark.slow
async def test_a_stream_ends_with_its_server_even_if_it_has_seen_nothing_that_is_lost(connect):
    with LocalPostgres(fsync="off") as server:
        follower = await connect(server.url)
        await follower.swap("k", 0, b"")
        async with aclosing(follower.follow()) as stream:
            await anext(stream)
            server.kill()
            await asyncio.to_thread(server.start)
            with suppress(OrbitError):  # it finds its connection broken
                await follower.renew(1)
            await assert_ends(follower, stream)


async def test_the_log_stays_short_and_a_node_that_is_too_far_behind_lists_again(
    connect, postgres, schema, monkeypatch
):
    monkeypatch.setattr("orbit_lite.directory.postgres.tables.KEPT_CHANGES", 10)
    follower, writer = await connect(), await connect()
    lease = await writer.grant(600)
    await writer.swap("deleted", 0, b"", lease)
    await writer.delete("deleted", lease)
    await writer.swap("old", 0, b"old")
    async with aclosing(follower.follow()) as stream:
        await anext(stream)
        revision = 0
        while revision < 100:
            revision = await writer.swap("k", revision, b"new")
        await assert_ends(follower, stream)
    assert postgres.sql(f"SELECT count(*) FROM {schema}.orbit_directory_log") == "12"
    async with aclosing(follower.follow()) as stream:
        listed, _ = await anext(stream)
    assert {entry.key: entry.value for entry in listed} == {"old": b"old", "k": b"new"}


@pytest.mark.slow
@pytest.mark.parametrize("hours", [-8, 8])
async def test_a_lease_goes_by_the_databases_clock_also_after_that_was_set(connect, postgres, schema, hours):
    holder, follower = await connect(), await connect(lease=4)
    await holder.swap("k", 0, b"", await holder.grant(3600))
    postgres.sql(f"UPDATE {schema}.orbit_directory_leases SET renewed_ms = renewed_ms + {hours * 3_600_000}")
    listed = True
    while listed:
        with suppress(OrbitError):  # its calls have a short time limit
            async with aclosing(follower.follow()) as stream:
                listed, _ = await anext(stream)
                if listed:
                    await anext(stream)
    assert (await holder.read("k"))[0] is None


async def test_a_user_who_may_not_create_tables_works_with_those_of_the_reference(connect, postgres, schema):
    user = f"user_{uuid.uuid4().hex}"
    postgres.sql(f"CREATE USER {user}; CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO {user}")
    url = f"postgresql://{user}@127.0.0.1:{postgres.port}/postgres?schema={schema}"
    with pytest.raises(ConfigurationError, match="permission denied"):
        await (await connect(url)).read("k")
    [script] = re.findall(r"```text\n(CREATE TABLE.*?)```", REFERENCE.read_text(encoding="utf-8"), re.DOTALL)
    postgres.sql(script.replace("orbit_default", schema).replace("TO orbit;", f"TO {user};"))
    store = await connect(url)
    assert await store.swap("k", 0, b"", await store.grant(60)) == 1
