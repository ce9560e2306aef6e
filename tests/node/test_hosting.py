"""A node's pool keeps a bound on the memory of waiting calls, and its server has gauges."""

import asyncio
import socket

import pytest

from orbit_lite import Channel, OrbitNode
from orbit_lite.errors import OverloadedError
from orbit_lite.rpc import Cardinality


async def test_a_call_that_finds_a_long_queue_is_refused_at_once(monkeypatch, tmp_path):
    monkeypatch.setattr("orbit_lite.rpc.client.pool_endpoint.MAX_WAITING", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with OrbitNode(data_dir=tmp_path) as node:
            channel = node.pool.channel(f"127.0.0.1:{silent.getsockname()[1]}")
            first = asyncio.create_task(channel.connect())
            await asyncio.sleep(0)
            with pytest.raises(OverloadedError, match="1 calls wait"):
                await channel.connect()
            first.cancel()


async def test_a_node_counts_its_connections_and_running_calls():
    def gauges():
        found = {sample.name: sample.value for sample in node.samples()}
        return found["orbit_server_connections"], found["orbit_server_running_calls"]

    async with OrbitNode(port=0) as node, Channel.from_url(node.url) as channel:
        assert gauges() == (0, 0)
        async with channel.request("/grpc.health.v1.Health/Watch", Cardinality.UNARY_STREAM, bytes, bytes) as call:
            await call.send_message(b"", end=True)
            await call.recv_message()
            assert gauges() == (1, 1)
