"""A call that is alone leaves at once, and calls that come together share a write."""

from __future__ import annotations

import asyncio
from math import inf
from typing import Any

from tests import needs
from tests.rpc.pairs import Pair

REQUEST = ((":method", "POST"), (":scheme", "http"), (":path", "/s/M"), (":authority", "host"))


async def leaves_at_once(joined: Pair, calls: int) -> bool:
    """Send some calls in one turn of the loop, and end them. Return whether the first one left before the others."""
    client = joined.client
    exchanges = [client.open_at_once(REQUEST, b"x", inf, 0)]
    has_left = not client.h2.has_output
    exchanges += [client.open_at_once(REQUEST, b"x", inf, 0) for _ in range(calls - 1)]
    await asyncio.sleep(0)
    assert not client.h2.has_output
    for exchange in exchanges:
        assert exchange is not None
        exchange.stream().release()
    await joined.settle()
    return has_left


@needs.fast_paths
async def test_the_first_call_of_a_burst_waits_for_the_others_while_bursts_keep_coming(pair: Any) -> None:
    joined = await pair()
    bursts = [1, 1, 4, 4, 4, 1, 1]
    assert [await leaves_at_once(joined, calls) for calls in bursts] == [True, True, True, False, False, False, True]
