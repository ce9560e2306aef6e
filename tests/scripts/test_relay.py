"""The relay is at least as slow as it is told to be, and changes no byte."""

import asyncio
import random
import time
from contextlib import asynccontextmanager, closing, suppress

import pytest

from relay import Relay


@pytest.fixture
async def echo_port():
    handlers = []

    async def echo(reader, writer):
        handlers.append(asyncio.current_task())
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    with closing(await asyncio.start_server(echo, "127.0.0.1")) as server:
        yield server.sockets[0].getsockname()[1]
        await asyncio.gather(*handlers)


@asynccontextmanager
async def connected(relay):
    reader, writer = await asyncio.open_connection("127.0.0.1", relay.port)

    async def echo(data):
        writer.write(data)
        return await reader.readexactly(len(data))

    with closing(writer):
        yield echo


async def test_a_first_answer_takes_a_handshake_and_a_round_trip(echo_port):
    data, began = random.randbytes(3_000_000), time.monotonic()
    async with Relay(echo_port, round_trip=0.1) as relay, connected(relay) as echo:
        assert await echo(data) == data
    assert time.monotonic() - began > 0.15
    assert (relay.to_server.carried, relay.to_client.carried) == (len(data), len(data))


async def test_connections_share_the_rate(echo_port):
    data, began = random.randbytes(50_000), time.monotonic()
    async with Relay(echo_port, rate=250_000) as relay, connected(relay) as first, connected(relay) as second:
        assert await asyncio.gather(first(data), second(data)) == [data, data]
    assert time.monotonic() - began > 0.3


async def test_a_stall_of_the_open_connections_spares_a_new_connection_and_loses_nothing(echo_port):
    async with Relay(echo_port) as relay, connected(relay) as old:
        await old(b"before")
        relay.stall(only_open=True)
        held = asyncio.create_task(old(b"held"))
        async with connected(relay) as new:
            assert await new(b"new") == b"new"
        assert not held.done()
        relay.mend()
        assert await held == b"held"


async def test_a_cut_breaks_connections_until_it_is_mended(echo_port):
    async with Relay(echo_port) as relay, connected(relay) as old:
        await old(b"before")
        relay.cut()
        with pytest.raises((EOFError, OSError)):
            await old(b"lost")
        relay.mend()
        async with connected(relay) as new:
            assert await new(b"new") == b"new"
