"""With grpclib's `Configuration`, we ping no more often than grpclib does. Both run in virtual time."""

import asyncio
from contextlib import suppress
from itertools import pairwise
from types import SimpleNamespace

import grpclib.client
import grpclib.protocol
import grpclib.server
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.config import Configuration
from grpclib.const import Cardinality
from grpclib.exceptions import StreamTerminatedError

from orbit_lite import rpc
from orbit_lite.testing.clock import run
from tests.helpers.echo import PATH, Service, echo_once
from tests.rpc.virtual import Pipe, route_to

DURATION = 1490.0
OFTEN = {"_keepalive_time": 20, "_http2_min_sent_ping_interval_without_data": 5}
SETTINGS = {
    "only the time": {"_keepalive_time": 10},
    "a time that does not divide the interval": {"_keepalive_time": 200, "_http2_max_pings_without_data": 0},
    "a long time": {"_keepalive_time": 700},
    "a short interval": OFTEN,
    "any number": OFTEN | {"_http2_max_pings_without_data": 0},
    "five": OFTEN | {"_http2_max_pings_without_data": 5},
    "without calls": OFTEN | {"_keepalive_permit_without_calls": True},
    "off": {"_keepalive_time": None},
}


@pytest.fixture(autouse=True)
def grpclib_on_pipes(monkeypatch):
    """Let grpclib read the virtual clock, and take its bytes from a `Pipe`."""
    buffer = bytearray(1 << 16)
    protocol = grpclib.protocol.H2Protocol
    monkeypatch.setattr(grpclib.protocol, "time", SimpleNamespace(monotonic=lambda: asyncio.get_running_loop().time()))
    monkeypatch.setattr(protocol, "get_buffer", lambda self, size: buffer, raising=False)
    monkeypatch.setattr(protocol, "buffer_updated", lambda self, n: self.data_received(buffer[:n]), raising=False)


@pytest.fixture
def pings(monkeypatch):
    """The times of all PINGs, without their answers."""
    times = []
    write = Pipe.write

    def note(pipe, data):
        times.extend([asyncio.get_running_loop().time()] * bytes(data).count(b"\0\0\x08\x06\0\0\0\0\0"))
        write(pipe, data)

    monkeypatch.setattr(Pipe, "write", note)
    return times


async def chat(stream, is_talking):
    while is_talking:
        await asyncio.sleep(47)
        await stream.send_message(StringValue("x"))
    await asyncio.Event().wait()


async def converse(library, side, config, scene, *, freezes_at=None):
    """Connect one end that has `config` to an end of grpclib that never pings, and play a scene."""
    other = "client" if side == "server" else "server"
    talker = {"it talks": side, "its peer talks": other}.get(scene)
    service = Service(lambda stream: chat(stream, talker == "server"), Cardinality.STREAM_STREAM)
    if side == "client":
        server = grpclib.server.Server([service])
        channel = (rpc if library == "ours" else grpclib.client).Channel("127.0.0.1", 1, config=config)
    else:
        server = (rpc if library == "ours" else grpclib.server).Server([service], config=config)
        channel = grpclib.client.Channel("127.0.0.1", 1)
    ends = route_to(server._maker() if isinstance(server, rpc.Server) else server._protocol_factory)
    await channel.__connect__()
    if freezes_at is not None:
        asyncio.get_running_loop().call_later(freezes_at, ends[0].other.pause_reading)
    try:
        async with asyncio.timeout(DURATION):
            if scene == "no call":
                await asyncio.Event().wait()
            async with channel.request(PATH, Cardinality.STREAM_STREAM, StringValue, StringValue) as stream:
                await stream.send_message(StringValue("x"))
                if talker == "client":
                    await chat(stream, True)
                async for _ in stream:
                    pass
    except TimeoutError:
        return None
    except StreamTerminatedError:
        return asyncio.get_running_loop().time()
    finally:
        channel.close()
        await asyncio.sleep(2)


@pytest.mark.parametrize("scene", ["a quiet call", "it talks", "its peer talks", "no call"])
@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.parametrize("settings", SETTINGS.values(), ids=SETTINGS)
def test_pings_are_no_more_and_no_closer_than_in_grpclib(pings, settings, side, scene):
    times = {}
    for library in ("grpclib", "ours"):
        assert run(converse(library, side, Configuration(**settings), scene)) is None
        times[library] = pings.copy()
        pings.clear()
    theirs, ours = times["grpclib"], times["ours"]
    assert len(ours) <= len(theirs)
    assert shortest_pause(ours) >= shortest_pause(theirs) - 0.1
    if scene != "its peer talks":  # we ping only after a silence
        assert len(ours) >= 0.9 * len(theirs)  # the timer that a server shares may be late by a twentieth


def shortest_pause(times):
    return min((later - earlier for earlier, later in pairwise(times)), default=DURATION)


@pytest.mark.parametrize("library", ["grpclib", "ours"])
def test_a_quiet_call_notices_a_frozen_server_after_the_time_and_the_timeout(library):
    config = Configuration(_keepalive_time=15, _keepalive_timeout=7)

    async def time_to_notice():
        began = asyncio.get_running_loop().time()
        return await converse(library, "client", config, "a quiet call", freezes_at=5) - began

    silent_from = 2 if library == "ours" else 0  # the server acknowledges the SETTINGS that test an unanswered call
    assert run(time_to_notice()) == pytest.approx(silent_from + 15 + 7, abs=0.1)


async def watch_quietly(side, config, *, freezes_at, thaws_at=None, talks_at=None):
    """Keep a quiet call open for an hour. Our `side` has `config`, and its peer, which is grpclib's, stops reading.

    At `talks_at`, the client sends a second message.
    Return the seconds from the freeze until our side has ended the call, or None if the call is still open.
    """
    loop = asyncio.get_running_loop()
    has_ended = asyncio.Event()

    async def handler(stream):
        try:
            await asyncio.Event().wait()
        finally:
            has_ended.set()

    async def subscribe():
        with suppress(StreamTerminatedError):
            async with channel.request(PATH, Cardinality.STREAM_STREAM, StringValue, StringValue) as stream:
                await stream.send_message(StringValue("x"))
                if talks_at is not None:
                    await asyncio.sleep(talks_at)
                    await stream.send_message(StringValue("x"))
                await stream.recv_message()
        has_ended.set()

    service = Service(handler, Cardinality.STREAM_STREAM)
    if side == "client":
        channel = rpc.Channel("127.0.0.1", 1, config=config)
        ends = route_to(grpclib.server.Server([service])._protocol_factory)
    else:
        channel = grpclib.client.Channel("127.0.0.1", 1)
        ends = route_to(rpc.Server([service], config=config)._maker())
    call = asyncio.create_task(subscribe())
    await asyncio.sleep(freezes_at)
    assert not has_ended.is_set()
    frozen_at = loop.time()
    peer = ends[0].other if side == "client" else ends[0]
    peer.pause_reading()
    if thaws_at is not None:
        loop.call_later(thaws_at - freezes_at, peer.resume_reading)
    try:
        async with asyncio.timeout(3600):
            await has_ended.wait()
    except TimeoutError:
        return None
    else:
        return loop.time() - frozen_at
    finally:
        channel.close()
        await call
        await asyncio.sleep(2)


@pytest.mark.parametrize("freezes_at", range(400, 1400, 110))
@pytest.mark.parametrize("side", ["client", "server"])
def test_an_open_call_notices_a_frozen_peer_within_ten_minutes_after_the_last_ping(pings, side, freezes_at):
    noticed_after = run(watch_quietly(side, Configuration(_keepalive_time=10), freezes_at=freezes_at))
    assert noticed_after == pytest.approx(457, abs=155)  # up to 305 s until the test, and 305 s for its answer
    assert len(pings) == 2


@pytest.mark.parametrize("freezes_at", range(400, 1400, 110))
@pytest.mark.parametrize("side", ["client", "server"])
def test_after_the_last_ping_a_call_outlasts_a_peer_that_is_busy_for_five_minutes(side, freezes_at):
    config = Configuration(_keepalive_time=10)
    assert run(watch_quietly(side, config, freezes_at=freezes_at, thaws_at=freezes_at + 300)) is None


def test_a_long_time_delays_the_test_but_not_the_wait_for_its_answer():
    noticed_after = run(watch_quietly("client", Configuration(_keepalive_time=1000), freezes_at=2500))
    assert noticed_after == pytest.approx(500 + 305, abs=5)


@pytest.mark.parametrize("talks_at", [700, 800])
def test_a_message_allows_a_ping_again_even_while_the_test_awaits_its_answer(talks_at):
    noticed_after = run(watch_quietly("client", Configuration(_keepalive_time=10), freezes_at=400, talks_at=talks_at))
    assert 400 + noticed_after == pytest.approx(talks_at + 25, abs=6)  # up to 10 s until the PING, and 20 s for it


@pytest.mark.parametrize("side", ["client", "server"])
def test_without_a_time_a_quiet_call_tests_nothing(side):
    assert run(watch_quietly(side, Configuration(_keepalive_time=None), freezes_at=400)) is None


def test_a_configuration_without_a_time_leaves_a_channel_its_default_keep_alive():
    assert rpc.Channel(config=Configuration(ssl_target_name_override="a"), ssl=True).config == rpc.TransportConfig()


def test_a_server_takes_the_timeout_without_a_time():
    config = rpc.Server([], config=Configuration(_keepalive_timeout=3)).config
    assert (config.keep_alive_interval, config.keep_alive_timeout) == (7200, 3)


@pytest.mark.parametrize("interval", [10, 300, None])
def test_new_calls_soon_leave_a_connection_that_the_network_has_forgotten(pings, interval):
    async def count_failures():
        ends = route_to(grpclib.server.Server([Service(echo_once, Cardinality.UNARY_UNARY)])._protocol_factory)
        async with rpc.Channel("127.0.0.1", 1, config=Configuration(_keepalive_time=interval)) as channel:
            await channel.unary_unary(PATH, StringValue("x"), StringValue)
            await asyncio.sleep(2)
            ends[0].other.pause_reading()
            for failures in range(20):
                with suppress(TimeoutError):
                    await asyncio.wait_for(channel.unary_unary(PATH, StringValue("x"), StringValue), 2.5)
                    return failures
        return None

    assert run(count_failures()) == 2
    assert pings == []
