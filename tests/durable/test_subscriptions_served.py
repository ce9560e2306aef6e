"""Subscriptions over gRPC: on every store, through restarts, and for clients of other libraries."""

import asyncio
from pathlib import Path

import pytest

from orbit_lite import CursorExpired, InvocationFailed, OrbitClient, OrbitNode

HERE = Path(__file__).parent


@pytest.fixture
def auction(monkeypatch):
    monkeypatch.syspath_prepend(HERE)
    import auction

    return auction


async def amounts(events, count):
    return [(await anext(events))[1].amount for _ in range(count)]


@pytest.mark.parametrize(
    "store",
    [
        "memory",
        "raft",
        *(pytest.param(one, marks=pytest.mark.slow) for one in ("raft shards", "postgres", "postgres shards")),
    ],
)
async def test_nodes_and_clients_subscribe_on_every_store(auction, store, request, tmp_path):
    async def use(access, key):
        lot = access.actor(auction.Auction, key)
        await lot.bid()
        async with access.events(lot, drafts=True) as events, access.watch(lot.highest) as highest:
            assert await anext(highest) == 1
            await lot.whisper("psst")
            await access.transact(lot.bid)
            assert [await anext(events) for _ in range(3)] == [
                (highest.cursor, auction.Bid(1)),
                (None, "psst"),
                (events.cursor, auction.Bid(2)),
            ]
            assert await anext(highest) == 2
            await lot.bid(150, "x" * 10_000)  # more than an inbox holds
            assert await amounts(events, 150) == [*range(3, 153)]
        with pytest.raises(CursorExpired, match="another history"):
            await anext(access.events(lot, after="1-abc"))
        with pytest.raises(InvocationFailed, match="read_only"):
            await anext(access.watch(lot.bid))

    options = {"shards": 2, "shard_carrier": "thread"} if "shards" in store else {}
    options["data_dir"] = tmp_path if "raft" in store else None
    options["state"] = request.getfixturevalue("database_url") if "postgres" in store else None
    async with OrbitNode(port=0, actors=[auction.Auction], **options) as node, OrbitClient(node.url) as client:
        await asyncio.gather(use(node, "a"), use(node, "d"), use(client, "b"), use(client, "e"))
