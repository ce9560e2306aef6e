"""Peers that take their time: connections and frames that are begun and not completed, readers that do not read
(CVE-2019-9511, CVE-2019-9517)."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable

import pytest

from orbit_lite.http2 import Http2Config
from tests.faults.scene import CALM, CANCEL, PROTOCOL, REFUSED, SETTINGS_TIMEOUT, Alone, Attacked, Peer, Serve
from tests.helpers.frames import CONTINUATION, DATA, END_STREAM, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS
from tests.helpers.tls import server_context
from tests.helpers.waiting import settle, until

CONNECTIONS = 500
HANDSHAKES = 50
ANSWERS = 200
#: Growth that is allowed while 200 answers of a mebibyte wait.
LARGEST_GROWTH = 64 << 20
SHORT = 0.2
UNKNOWN = 0xEE
SHORT_TIMES = {
    "preface_timeout": 5 * SHORT,  # the well-behaved peer beside the attacker has to keep these two, too
    "settings_timeout": 7 * SHORT,
    "header_timeout": SHORT,
    "frame_timeout": SHORT,
}


async def open_connections(attacked: Attacked, count: int) -> None:
    """Check that the server comes down to so many."""
    for _ in range(2000):
        if attacked.server.connections <= count:
            break
        await asyncio.sleep(0.01)
    assert attacked.server.connections <= count


# ---------------------------------------------------------------- begun and not completed


@pytest.mark.slow
async def test_many_connections_that_say_nothing_are_closed_in_time(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    for _ in range(CONNECTIONS):
        await attacked.connect(preface=False)
    await open_connections(attacked, 1)


@pytest.mark.parametrize("count", range(1, 24, 7))
async def test_half_a_preface_is_not_waited_for(serve: Serve, count: int) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect(preface=False)
    await peer.send(PREFACE[:count])
    assert (await peer.goaway()).code == PROTOCOL


async def test_a_preface_without_settings_is_not_waited_for(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect(preface=False)
    await peer.send(PREFACE)
    assert (await peer.goaway()).code in {PROTOCOL, SETTINGS_TIMEOUT}


async def test_settings_that_are_not_acknowledged_end_the_connection(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect(preface=False)
    await peer.send(PREFACE + peer.settings())
    assert (await peer.goaway()).code == SETTINGS_TIMEOUT


async def test_a_header_block_that_stays_open_ends_the_connection(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect()
    await peer.send(peer.frame(HEADERS, 0, 1, b"\x83"))
    assert (await peer.goaway()).code in {CALM, PROTOCOL}


async def test_a_header_block_gains_no_time_by_its_continuations(serve: Serve) -> None:
    attacked = await serve(http2={**SHORT_TIMES, "max_continuations": 1000})
    peer = await attacked.connect()
    await peer.send(peer.frame(HEADERS, 0, 1, b"\x83"))
    for _ in range(900):
        if not await peer.send(peer.frame(CONTINUATION, 0, 1, b"\x86")):
            break
        await asyncio.sleep(SHORT / 20)
    assert (await peer.goaway()).code in {CALM, PROTOCOL}
    assert attacked.target.started == 0


@pytest.mark.parametrize("count", [1, 8, 9, 12])
async def test_half_a_frame_is_not_waited_for(serve: Serve, count: int) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect()
    await peer.send(peer.frame(PING, 0, 0, b"12345678")[:count])
    assert (await peer.goaway()).code == CALM


async def test_a_preface_may_come_byte_by_byte(attacked: Attacked) -> None:
    peer = await attacked.connect(preface=False)
    for byte in PREFACE + peer.settings():
        await peer.send(bytes((byte,)))
        await settle(3)
    await peer.send(peer.settings(ack=True) + peer.headers(1, peer.request()) + peer.data(1, peer.message(), end=True))
    assert (await peer.end_of(1))["grpc-status"] == "0"


async def test_a_frame_gains_no_time_by_its_bytes(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect()
    for byte in peer.frame(UNKNOWN, 0, 0, bytes(50)):
        if not await peer.send(bytes((byte,))):
            break
        await asyncio.sleep(SHORT / 5)
    assert (await peer.goaway()).code == CALM


async def test_a_slow_frame_is_read_if_it_comes_in_time(serve: Serve) -> None:
    attacked = await serve(http2={**SHORT_TIMES, "frame_timeout": 2.0})
    peer = await attacked.connect()
    for byte in peer.frame(PING, 0, 0, b"12345678"):
        await peer.send(bytes((byte,)))
        await asyncio.sleep(0.005)
    assert (await peer.next(PING)).payload == b"12345678"


@pytest.mark.slow
async def test_half_open_connections_of_all_kinds_at_once(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    begun: list[Callable[[Peer], bytes]] = [
        lambda peer: PREFACE[:10],
        lambda peer: PREFACE,
        lambda peer: PREFACE + peer.settings(),
        lambda peer: PREFACE + peer.settings() + peer.settings(ack=True) + peer.frame(HEADERS, 0, 1, b"\x83"),
        lambda peer: PREFACE + peer.settings() + peer.settings(ack=True) + peer.frame(PING, 0, 0, bytes(8))[:9],
    ]
    for number in range(CONNECTIONS // 5):
        peer = await attacked.connect(preface=False)
        await peer.send(begun[number % len(begun)](peer))
    await open_connections(attacked, 1)


@pytest.mark.slow
async def test_an_idle_connection_is_none_of_these(serve: Serve) -> None:
    attacked = await serve(http2=SHORT_TIMES)
    peer = await attacked.connect()
    await peer.next(SETTINGS)
    await asyncio.sleep(8 * SHORT)
    await peer.send(peer.headers(1, peer.request()) + peer.data(1, peer.message(), end=True))
    assert (await peer.end_of(1))["grpc-status"] == "0"


@pytest.mark.slow
async def test_tls_handshakes_that_stay_open_are_ended(serve: Serve) -> None:
    attacked = await serve(handshake_timeout=SHORT)
    await attacked.server.start("127.0.0.1", 0, ssl=server_context())
    port = int(attacked.server.addresses[-1].rpartition(":")[2])
    outgoing = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    hello = outgoing.read()
    ends = [await asyncio.open_connection("127.0.0.1", port) for _ in range(HANDSHAKES)]
    for _, writer in ends:
        writer.write(hello[:50])
    for reader, writer in ends:
        async with asyncio.timeout(10):
            with contextlib.suppress(ConnectionError):
                await reader.read()
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


# ---------------------------------------------------------------- no room to send


async def test_a_window_that_stays_shut_ends_the_streams(serve: Serve) -> None:
    attacked = await serve(stall_timeout=SHORT)
    peer = await attacked.connect(settings=[(0x4, 0)])
    for number in range(20):
        stream_id = 2 * number + 1
        fields = peer.request("/test.Target/Pour")
        await peer.send(peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True))
    for _ in range(20):
        assert (await peer.next(RST_STREAM)).code == CANCEL
    await attacked.settle()
    assert attacked.target.started == 20


async def test_no_handler_starts_while_too_many_answers_wait_and_all_calls_end_together(serve: Serve) -> None:
    """Not a few of them each time that the limit passes."""
    attacked = await serve(stall_timeout=3 * SHORT, max_unsent=2 << 20)
    peer = await attacked.connect(settings=[(0x4, 0)])
    fields = peer.request("/test.Target/Big")
    await peer.send(
        b"".join(
            peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True)
            for stream_id in range(1, 100, 2)
        )
    )
    ends = [(await peer.next(RST_STREAM)).code for _ in range(50)]
    await attacked.settle()
    assert attacked.target.started == 2
    assert sorted(ends) == [REFUSED] * 48 + [CANCEL] * 2


@pytest.mark.slow
async def test_clients_that_leave_too_much_waiting_lose_their_calls(serve: Serve) -> None:
    """However many they are: what each may have is no bound for all. The victim goes on."""
    attacked = await serve(max_waiting=3 << 20)
    peers = [await attacked.connect(settings=[(0x4, 0)]) for _ in range(4)]
    for peer in peers[:3]:
        await peer.send(peer.headers(1, peer.request("/test.Target/Big")) + peer.data(1, peer.message(), end=True))
    await peers[3].send(
        peers[3].headers(1, peers[3].request()) + peers[3].data(1, peers[3].message(bytes(60_000))[:-1])
    )
    await until(lambda: attacked.server._gate.load.stalled, every=0.05)  # until then they may be prompt readers
    for peer in peers:
        await peer.send(peer.frame(PING, 0, 0, b"all read"))
        await peer.next(PING)
    ends = [got for peer in peers for got in peer.seen if got.kind == HEADERS and got.flags & END_STREAM]
    assert len(ends) == 1, "there is room for what the others left"
    assert 2 << 20 < attacked.server._gate.load.size <= 3 << 20


@pytest.mark.slow
async def test_answers_that_are_too_much_for_the_server_are_dropped(serve: Serve) -> None:
    """Handlers that wait before they answer have all begun when the first answer finds no room."""
    attacked = await serve(max_unsent=1 << 20, max_waiting=3 << 20)
    peer = await attacked.connect(settings=[(0x4, 0)])
    fields = peer.request("/test.Target/Late")
    for stream_id in range(1, 40, 2):
        await peer.send(peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True))
    await until(lambda: attacked.target.started >= 20)
    attacked.target.release.set()
    for _ in range(18):
        while not (await peer.next(HEADERS)).flags & END_STREAM:
            pass
    assert attacked.server.in_flight == 2


async def test_waiting_calls_start_when_the_answers_before_them_are_taken(serve: Serve) -> None:
    attacked = await serve(max_unsent=1 << 20)
    peer = await attacked.connect(settings=[(0x4, 0)])
    fields = peer.request("/test.Target/Big")
    for stream_id in (1, 3, 5):
        await peer.send(peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True))
    await peer.next(HEADERS)
    assert attacked.target.started == 1
    await peer.send(peer.window(0, 1 << 24) + b"".join(peer.window(stream_id, 1 << 21) for stream_id in (1, 3, 5)))
    ended: set[int] = set()
    while len(ended) < 3:
        got = await peer.next(HEADERS, RST_STREAM)
        assert got.kind == HEADERS
        if got.flags & END_STREAM:
            ended.add(got.stream_id)


@pytest.mark.slow
async def test_a_window_that_opens_byte_by_byte_keeps_its_own_handler_only(serve: Serve) -> None:
    attacked = await serve(stall_timeout=10 * SHORT)
    peer = await attacked.connect(settings=[(0x4, 1)])
    await peer.send(peer.headers(1, peer.request("/test.Target/Pour")) + peer.data(1, peer.message(), end=True))
    for _ in range(200):
        assert len((await peer.next(DATA)).payload) <= 1
        await peer.send(peer.window(1, 1))
        await asyncio.sleep(SHORT / 16)  # together longer than the time limit
    assert attacked.target.alive == 1


async def test_a_socket_that_is_not_read_ends_the_streams(serve: Serve) -> None:
    attacked = await serve(stall_timeout=SHORT)
    large = (1 << 31) - 1
    peer = await attacked.connect(settings=[(0x4, large)])
    await peer.send(peer.window(0, large - 65_535))
    for number in range(50):
        stream_id = 2 * number + 1
        fields = peer.request("/test.Target/Pour")
        await peer.send(peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True))
    await until(lambda: attacked.target.started >= 50)
    for _ in range(2000):
        if not attacked.target.alive:
            break
        await asyncio.sleep(0.01)
    assert attacked.target.alive == 0


async def growth(alone: Alone, settings: list[tuple[int, int]], *, window: int) -> int:
    """Memory that a server takes while a peer asks for much and takes nothing."""
    first = await alone.connect()
    await first.send(first.headers(1, first.request()) + first.data(1, first.message(), end=True))
    assert (await first.end_of(1))["grpc-status"] == "0"
    before = alone.resident()
    peer = await alone.connect(settings=settings)
    if window:
        await peer.send(peer.window(0, window))
    fields = peer.request("/test.Target/Big")
    await peer.flood(
        peer.headers(stream_id, fields) + peer.data(stream_id, peer.message(), end=True)
        for stream_id in range(1, 2 * ANSWERS, 2)
    )
    most = 0
    for number in range(20):
        await first.send(first.headers(2 * number + 3, first.request()))
        await first.send(first.data(2 * number + 3, first.message(), end=True))
        assert (await first.end_of(2 * number + 3))["grpc-status"] == "0"
        most = max(most, alone.resident() - before)
        await asyncio.sleep(0.01)
    peer.close()
    first.close()
    return most


@pytest.mark.slow
async def test_answers_that_cannot_be_sent_take_bounded_memory(alone: Alone) -> None:
    assert await growth(alone, [(0x4, 0)], window=0) <= LARGEST_GROWTH


@pytest.mark.slow
async def test_a_socket_that_is_not_read_takes_bounded_memory(alone: Alone) -> None:
    large = (1 << 31) - 1
    assert await growth(alone, [(0x4, large)], window=large - 65_535) <= LARGEST_GROWTH


def test_the_times_of_the_default_configuration_are_finite() -> None:
    config = Http2Config()
    assert 0 < config.preface_timeout <= 10
    assert 0 < config.settings_timeout <= 10
    assert 0 < config.header_timeout <= 10
    assert 0 < config.frame_timeout <= 30
