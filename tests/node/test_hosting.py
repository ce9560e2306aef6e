"""A node's pool keeps a bound on the memory of waiting calls."""

import asyncio
import socket

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import OverloadedError


async def test_a_call_that_finds_a_long_line_is_refused_at_once(monkeypatch, tmp_path):
    monkeypatch.setattr("orbit_lite.rpc.client.pool_endpoint.MAX_WAITING", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with OrbitNode(data_dir=tmp_path) as node:
            channel = node.pool.channel(f"127.0.0.1:{silent.getsockname()[1]}")
            first = asyncio.create_task(channel.connect())
            await asyncio.sleep(0)
            with pytest.raises(OverloadedError, match="1 calls wait"):
                await channel.connect()
            first.cancel()
