"""A balanced call with `waitForReady` goes on waiting while a server turns it away, and dials with pauses."""

import asyncio
import json
from contextlib import closing, suppress

import pytest
from hyperframe.frame import GoAwayFrame, HeadersFrame, SettingsFrame

from orbit_lite import rpc
from orbit_lite.errors import Executed
from orbit_lite.grpcio import aio
from tests.helpers.frames import PREFACE
from tests.laws.bad_days.stage import HOST, WATCH, WRITE, Stock, call_on, errors_of


async def turn_away(reader, writer):
    """Answer a connection's first call by saying that no call was processed, as a proxy does that drains."""
    with closing(writer), suppress(OSError, EOFError):
        writer.write(SettingsFrame().serialize())
        await reader.readexactly(len(PREFACE))
        frame = None
        while not isinstance(frame, HeadersFrame):
            frame, length = HeadersFrame.parse_frame_header(memoryview(await reader.readexactly(9)))
            await reader.readexactly(length)
        writer.write(GoAwayFrame().serialize())
        await reader.read()


async def connect(stock, way):
    rules = {"name": [{}], "waitForReady": True}
    if way == "hedged":
        rules["hedgingPolicy"] = {"maxAttempts": 2, "hedgingDelay": "100s"}
    config = json.dumps({"methodConfig": [rules]})
    if way == "drop_in":
        options = [("grpc.service_config", config), ("grpc.max_reconnect_backoff_ms", 1000)]
        channel = await stock.enter_async_context(aio.insecure_channel(stock.addresses[0], options))
        return lambda name: channel.unary_unary(WRITE)(name.encode())
    channel = await stock.enter_async_context(rpc.BalancedChannel(stock.addresses, service_config=config))
    return lambda name: call_on(channel, WATCH if way == "stream" else WRITE, name)


@pytest.mark.parametrize("calls", [1, pytest.param(50, marks=pytest.mark.slow)])
@pytest.mark.parametrize("way", ["unary", "stream", "hedged", "drop_in"])
async def test_a_call_that_waits_for_a_ready_server_outlasts_its_refusals(reserve_port, way, calls):
    connections = []

    def accept(reader, writer):
        connections.append(asyncio.create_task(turn_away(reader, writer)))

    async with Stock([reserve_port()]) as stock:
        proxy = await asyncio.start_server(accept, HOST, stock.ports[0])
        errors = asyncio.create_task(errors_of(await connect(stock, way), calls))
        await asyncio.sleep(15)
        proxy.close()
        await stock.start()
        assert await errors == []
    await asyncio.gather(*connections)
    assert list(stock.attempts.values()) == [1] * calls
    assert 10 < len(connections) < 30


async def test_such_a_call_ends_at_its_deadline(reserve_port):
    async with Stock([reserve_port()]) as stock, await asyncio.start_server(turn_away, HOST, stock.ports[0]):
        call = await connect(stock, "unary")
        with pytest.raises(rpc.DeadlineExceeded) as expired, rpc.deadline_scope(rpc.Deadline.after(8)):
            await call("call")
        await stock.aclose()
    assert expired.value.executed is Executed.NO
