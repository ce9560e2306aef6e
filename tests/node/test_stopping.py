"""A node stops without waiting for streams, and its only client waits for the next start."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite.actors import system as driver
from orbit_lite.errors import ConfigurationError, ConnectError, DrainingError, OrbitError
from orbit_lite.node import hosting
from orbit_lite.rpc import Cardinality, Channel

REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
LIST_SERVICES = b"\x3a\x00"


@actor("Ticker")
class Ticker:
    async def ticks(self) -> AsyncIterator[int]:
        yield 1
        await asyncio.Event().wait()

    async def tick(self) -> AsyncIterator[int]:
        yield 1

    async def pause(self, seconds: float) -> int:
        await asyncio.sleep(seconds)
        return 1


@pytest.fixture(autouse=True)
def _short_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (driver, hosting):
        monkeypatch.setattr(module, "STREAM_GRACE", 0.05, raising=False)


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_drain_cuts_streams_off_and_lets_calls_finish(shards: int) -> None:
    node = OrbitNode(port=0, actors=[Ticker], shards=shards, shard_carrier="thread")
    async with node, OrbitClient(node.url) as client:
        call = asyncio.create_task(node.actor(Ticker, "busy").pause(0.5))
        streams = [
            caller.actor("Ticker", f"{key}{number}").stream("ticks", timeout=3600.0)
            for number, caller in enumerate((client, node))
            for key in "abc"
        ]
        assert [await anext(stream) for stream in streams] == [1] * 6
        await node.drain(3600.0)
        assert await call == 1
        for stream in streams:
            with pytest.raises(DrainingError):
                await anext(stream)


async def test_a_drain_does_not_wait_for_a_tool_that_keeps_its_reflection_stream() -> None:
    async with OrbitNode(port=0) as node, Channel.from_url(node.url) as channel:
        with pytest.raises(OrbitError, match="shutting down"):  # noqa: PT012  # the block ends the call
            async with channel.request(REFLECTION, Cardinality.STREAM_STREAM, bytes, bytes, timeout=3600.0) as call:
                await call.send_message(LIST_SERVICES)
                assert await call.recv_message()
                await node.drain(3600.0)
                await call.recv_message()


async def every_kind(client: OrbitClient) -> list[Any]:
    ticker = client.actor(Ticker, "a")

    async def stream() -> int:
        return sum([tick async for tick in ticker.tick()])

    async def nothing() -> int:
        return 1

    work = ticker.pause(0), stream(), client.transact(nothing), client.transact(nothing, id=str(object()))
    return await asyncio.gather(*work, return_exceptions=True)


@pytest.mark.parametrize("first_loop", ["the same", "another"])
async def test_a_client_waits_through_the_restart_of_a_node_that_it_has_reached(
    reserve_port: Callable[[], int], tmp_path: Path, first_loop: str
) -> None:
    settings = {"port": reserve_port(), "actors": [Ticker], "data_dir": tmp_path}
    async with OrbitClient(f"http://127.0.0.1:{settings['port']}") as client:
        assert all(isinstance(result, ConnectError) for result in await every_kind(client))
        async with OrbitNode(**settings) as node:
            await asyncio.sleep(1.0)  # the client's next dial is due
            work = every_kind(client)
            assert await (work if first_loop == "the same" else asyncio.to_thread(asyncio.run, work)) == [1] * 4
            await node.drain()
        with pytest.raises(OrbitError):
            await client.actor("Ticker", "a").invoke("pause", 0, timeout=0.3)
        waiting = asyncio.create_task(every_kind(client))
        await asyncio.sleep(0.3)
        assert not waiting.done()
        async with OrbitNode(**settings):
            assert await waiting == [1] * 4


@actor("Tally")
class Tally:
    @dataclass
    class State:
        count: int = 0

    state: State

    async def count(self) -> int:
        return self.state.count


@pytest.mark.parametrize("loop", ["the same", "another"])
@pytest.mark.parametrize("has_folder", [False, True])
async def test_a_stopped_node_says_that_it_starts_only_once(tmp_path, has_folder, loop):
    node = OrbitNode(port=0, actors=[Ticker, Tally], data_dir=tmp_path if has_folder else None)
    tally = node.actor(Tally, "a")

    async def first_life():
        async with node:
            assert await tally.count() == 0

    await (first_life() if loop == "the same" else asyncio.to_thread(asyncio.run, first_life()))
    with pytest.raises(ConfigurationError, match="a node starts only once"):
        await node.__aenter__()
    for call in (
        tally.count,
        lambda: node.transact(tally.count),
        lambda: node.outcome("order 7"),
        lambda: node.find(Tally),
        lambda: anext(node.actor(Ticker, "a").tick()),
        lambda: node.watch(tally.count).__aenter__(),
    ):
        with pytest.raises(DrainingError, match="has stopped, and a node starts only once"):
            await call()
