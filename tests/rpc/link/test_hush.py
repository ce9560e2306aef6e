"""After GOAWAY, a client sends nothing needless while the server still sends."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from orbit_lite.http2 import Http2Config
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.frames import ping_frame, settings_frame
from orbit_lite.rpc.link import hush
from orbit_lite.rpc.link.stream import Stream
from tests.helpers.waiting import until
from tests.rpc.pairs import Pair

REQUEST = ((":method", "POST"), (":scheme", "http"), (":path", "/s/M"), (":authority", "host"))
PING, PONG = ping_frame(b"12345678"), ping_frame(b"12345678", ack=True)


async def leaving(pair: Any, **options: Any) -> tuple[Pair, Stream]:
    """Return a connection with one open call, whose server has sent GOAWAY and a PING."""
    joined: Pair = await pair(client_options=options)
    stream = await joined.client.open_stream(lambda: REQUEST)
    await joined.settle()
    joined.to_server.written.clear()
    joined.server.go_away(final=True)
    joined.to_client.write(PING)
    await joined.settle()
    return joined, stream


async def talk_until_answered(joined: Pair) -> None:
    """Let the server send something in each turn of the loop, until the client writes."""
    while not joined.to_server.written:
        joined.to_client.write(PONG)
        await asyncio.sleep(0)


@pytest.fixture
def _no_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hush, "SILENCE", 3600.0)


async def test_a_ping_is_answered_once_the_server_is_silent(pair: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hush, "LONGEST", 3600.0)
    joined, _ = await leaving(pair)
    for _ in range(2):
        await until(lambda: joined.to_server.written, every=hush.SILENCE, within=10)
        assert joined.to_server.written == PONG
        joined.to_server.written.clear()
        joined.to_client.write(PING)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5 * hush.SILENCE):
                await talk_until_answered(joined)


async def test_a_server_that_is_never_silent_gets_its_answer_too(pair: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hush, "LONGEST", 3 * hush.SILENCE)
    joined, _ = await leaving(pair)
    async with asyncio.timeout(10):
        await talk_until_answered(joined)
    assert joined.to_server.written == PONG


@pytest.mark.usefixtures("_no_silence")
@pytest.mark.parametrize("act", ["send", "cancel"])
async def test_what_a_call_sends_does_not_wait(pair: Any, act: str) -> None:
    joined, stream = await leaving(pair)
    assert not joined.to_server.written
    if act == "send":
        await stream.send_data(b"more")
    else:
        stream.reset(ErrorCode.CANCEL)
    await joined.settle()
    assert joined.to_server.written[: len(PONG)] == PONG
    assert not joined.client.h2.has_output


@pytest.mark.usefixtures("_no_silence")
@pytest.mark.parametrize("window", ["stream_window", "connection_window"])
async def test_a_window_reopens_only_when_the_server_has_used_it_up(pair: Any, window: str) -> None:
    size = 1 << 16
    joined, stream = await leaving(pair, http2=replace(Http2Config(), **{window: size}))  # type: ignore[arg-type]
    (theirs,) = joined.accepted
    theirs.send_headers(((":status", "200"), ("content-type", "application/grpc")))
    for piece in (size - 1, 1):
        assert not joined.to_server.written
        await theirs.send_data(bytes(piece))
        await joined.settle()
        assert len(await stream.read()) == piece
        await joined.settle()
    assert joined.server.h2.room(theirs.h2) >= size - 1


@pytest.mark.usefixtures("_no_silence")
async def test_the_acknowledgement_of_settings_waits_too(pair: Any) -> None:
    joined, _ = await leaving(pair)
    joined.to_client.write(settings_frame(()))
    await joined.settle()
    assert not joined.to_server.written


@pytest.mark.usefixtures("_no_silence")
async def test_many_pings_do_not_pile_up_until_they_look_like_a_flood(pair: Any) -> None:
    joined, _ = await leaving(pair)
    for _ in range(2 * joined.client.h2.config.max_queued_answers):
        joined.to_client.write(PING)
        await joined.settle()
    assert joined.client.ended is None


@pytest.mark.usefixtures("_no_silence")
async def test_a_server_answers_at_once_after_its_clients_goaway(pair: Any) -> None:
    joined = await pair()
    joined.client.h2.go_away(ErrorCode.NO_ERROR)
    joined.client.outbox.flush()
    joined.to_server.write(PING)
    await joined.settle()
    assert joined.to_client.written.endswith(PONG)


@pytest.mark.usefixtures("_no_silence")
async def test_the_window_update_of_a_stream_that_has_ended_waits(pair: Any) -> None:
    joined, stream = await leaving(pair)
    await stream.send_data(b"", end=True)
    joined.to_server.written.clear()
    stream.reopen(1 << 19)
    joined.accepted[0].send_headers(((":status", "200"),), end=True)
    await joined.settle()
    joined.client.outbox.flush()
    assert stream.h2.is_closed
    assert not joined.to_server.written
