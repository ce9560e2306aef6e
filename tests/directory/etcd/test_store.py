"""The contract of the port `Store`, on a real etcd and on a real PostgreSQL, directly and behind PgBouncer."""

from __future__ import annotations

import asyncio
import random
import uuid
from contextlib import AsyncExitStack, aclosing

import pytest

from orbit_lite.directory.etcd.keys import Entry
from orbit_lite.errors import LeaseExpired
from orbit_lite.node import NodeConfig
from orbit_lite.node.cluster import directory_server
from tests.helpers.pgbouncer import pooling

pytestmark = pytest.mark.server


@pytest.fixture(params=["etcd", "PostgreSQL", "PgBouncer"])
def url(request):
    if request.param == "PgBouncer":
        with pooling(request.getfixturevalue("postgres")) as pooler:
            yield pooler.url("several")
    else:
        yield request.getfixturevalue("etcd_url" if request.param == "etcd" else "database_url")


@pytest.fixture
async def connect(url):
    """Return a function that opens the keys of one new cluster, as another node each time."""
    usual_id = uuid.uuid4().hex
    async with AsyncExitStack() as stack:

        async def connect(cluster_id=usual_id, lease=60):
            config = NodeConfig(cluster_id=cluster_id, failover_timeout=lease)
            server = directory_server.connect(url, config)
            stack.push_async_callback(server.close)
            return server.store

        yield connect


async def test_a_key_is_written_only_at_the_revision_that_the_writer_names(connect):
    a, b = await connect(), await connect()
    assert (await a.read("k"))[0] is None
    first = await a.swap("k", 0, b"one")
    assert await b.swap("k", 0, b"lost") is None
    assert await b.swap("k", first + 1, b"lost") is None
    second = await b.swap("k", first, b"two")
    assert second > first
    assert await a.swap("k", first, b"lost") is None
    entry, revision = await a.read("k")
    assert entry == Entry("k", b"two", second)
    assert revision >= second
    assert await a.newest(0) == second
    assert await a.newest(second + 5) == second + 5


@pytest.mark.parametrize(
    ("key", "value"), [("members/a:é 😀\0';--", b"\0\xff"), ("k", b""), ("k", bytes(65_536))], ids=len
)
async def test_keys_and_values_come_back_as_they_were_written(connect, key, value):
    revision = await (await connect()).swap(key, 0, value)
    assert (await (await connect()).read(key))[0] == Entry(key, value, revision)


async def test_clusters_do_not_see_each_other(connect):
    ours, theirs = await connect(), await connect(uuid.uuid4().hex)
    await ours.swap("k", 0, b"ours")
    assert await theirs.swap("k", 0, b"theirs")
    assert (await ours.read("k"))[0].value == b"ours"


async def test_a_key_is_deleted_only_by_its_lease(connect):
    a, b = await connect(), await connect()
    lease, other_lease = await a.grant(60), await b.grant(60)
    revision = await a.swap("k", 0, b"", lease)
    await b.delete("k", other_lease)
    assert (await a.read("k"))[0] == Entry("k", b"", revision, lease)
    await b.delete("k", lease)
    await b.delete("k", lease)
    assert (await a.read("k"))[0] is None
    assert await b.renew(lease)  # as the thread does that stands by
    assert await a.swap("k", 0, b"again", lease)


@pytest.mark.slow
async def test_no_update_is_lost_and_a_follower_sees_each_in_order(connect):
    """Four nodes count to 40, and each also writes a key and deletes it at once, as a node that leaves does."""
    written = []

    async def count(name):
        store = await connect()
        lease = await store.grant(60)
        for _ in range(10):
            revision = None
            while revision is None:
                entry, _ = await store.read("count")
                value = b"%d" % (int(entry.value) + 1)
                revision = await store.swap("count", entry.revision, value)
            written.append(Entry("count", value, revision))
            await asyncio.sleep(random.Random(revision).random() / 100)
        written.append(Entry(name, b"goodbye", await store.swap(name, 0, b"goodbye", lease), lease))
        await store.delete(name, lease)

    follower = await connect()
    start = await follower.swap("count", 0, b"0")
    async with aclosing(follower.follow()) as stream:
        listed, revision = await anext(stream)
        assert list(listed) == [Entry("count", b"0", start)]
        await asyncio.gather(*map(count, "abcd"))
        seen = []
        while len(seen) < 48:
            changes, later_revision = await anext(stream)
            assert revision < changes[0].revision
            assert later_revision == changes[-1].revision
            seen += changes
            revision = later_revision
    assert [entry for entry in seen if entry.value is not None] == sorted(written, key=lambda entry: entry.revision)
    assert sorted(entry.key for entry in seen if entry.value is None) == list("abcd")
    async with aclosing(follower.follow()) as stream:
        listed, _ = await anext(stream)
        assert [(entry.key, entry.value) for entry in listed] == [("count", b"40")]


@pytest.mark.slow
async def test_a_lease_that_is_not_renewed_takes_its_keys_with_it(connect):
    holder, follower = await connect(), await connect(lease=8)
    short, long = await holder.grant(3), await holder.grant(600)
    await holder.swap("long", 0, b"", long)
    async with aclosing(follower.follow()) as stream:
        await anext(stream)
        await holder.swap("short", 0, b"", short)
        seen = []
        while len(seen) < 2:
            seen += (await anext(stream))[0]
        assert [(entry.key, entry.value) for entry in seen] == [("short", b""), ("short", None)]
    assert not await holder.renew(short)
    assert await holder.renew(long)
    assert (await holder.read("long"))[0] is not None
    with pytest.raises(LeaseExpired):
        await holder.swap("short", 0, b"", short)
