"""The admin port as a client sees it: real sockets, and clients that misbehave."""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing
from typing import Any

import pytest

from orbit_lite.node.admin.page import port as module
from orbit_lite.node.admin.page.port import AdminPort
from tests.node.admin.page.sockets import REQUEST, Application, asking, serving


def stream(is_over: asyncio.Event) -> Application:
    """Return an application whose answer begins, and ends when the event is set."""

    async def answer(_: Any, __: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"begun", "more_body": True})
        await is_over.wait()
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    return answer


async def rest(reader: asyncio.StreamReader) -> bytes:
    """Return what comes until the port closes the connection."""
    try:
        return await reader.read()
    except ConnectionError:
        return b""


async def test_closing_lets_answers_end() -> None:
    is_over = asyncio.Event()
    async with serving(stream(is_over)) as (port, number), asking(number, REQUEST) as reader:
        assert (await reader.readuntil(b"begun")).startswith(b"HTTP/1.1 200 OK\r\n")
        is_over.set()
        await port.close()
        assert await rest(reader) == b"\r\n0\r\n\r\n"


async def test_closing_does_not_wait_for_a_stream_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_LAST_ANSWERS", 0.01)
    is_over = asyncio.Event()
    async with serving(stream(is_over)) as (port, number), asking(number, REQUEST) as reader:
        await reader.readuntil(b"begun")
        await port.close()
        assert await rest(reader) == b"\r\n"
        is_over.set()


async def test_a_request_that_never_ends_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_PATIENCE", 0.01)
    async with serving(stream(asyncio.Event())) as (_, number), asking(number, "GET / HTTP/1.1\nHost: lo") as reader:
        assert await rest(reader) == b""


async def test_a_client_that_stalls_after_an_answer_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    is_over = asyncio.Event()
    is_over.set()
    monkeypatch.setattr(module, "_PATIENCE", 0.3)
    async with serving(stream(is_over)) as (_, number):
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        with closing(writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n")
            await reader.readuntil(b"0\r\n\r\n")
            writer.write(b"G")
            assert await rest(reader) == b""


async def test_idle_connections_do_not_keep_a_probe_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_MOST_CONNECTIONS", 1)
    is_over = asyncio.Event()
    async with serving(stream(is_over)) as (_, number), asking(number, "") as idle, asking(number, REQUEST) as probe:
        assert (await probe.readuntil(b"begun")).startswith(b"HTTP/1.1 200 OK")
        assert await rest(idle) == b""
        async with asking(number, "") as another:
            assert await rest(another) == b"", "a connection that is being answered keeps its place"
        is_over.set()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how a connection's peer reads")
@pytest.mark.parametrize(("limit", "value"), [("_PATIENCE", 1), ("_MOST_CONNECTIONS", 1)])
async def test_a_client_that_still_reads_a_complete_response_is_not_idle(limit, value, monkeypatch):
    async def answer(_, __, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": bytes(20_000_000)})

    monkeypatch.setattr(module, limit, value)
    async with serving(answer) as (_, number), asking(number, REQUEST) as reader:
        for _ in range(40):
            await reader.readexactly(100_000)
            async with asking(number, ""):
                await asyncio.sleep(0.04)
        assert await reader.readexactly(16_000_000) == bytes(16_000_000)


async def test_headers_without_end_are_refused() -> None:
    request = f"GET / HTTP/1.1\nHost: localhost\nCookie: {'x' * 20_000}"
    async with serving(stream(asyncio.Event())) as (_, number), asking(number, request) as reader:
        assert b"400 Bad Request" in await rest(reader)


async def test_a_client_that_would_like_http_2_gets_its_answer(caplog: pytest.LogCaptureFixture) -> None:
    """`curl --http2` asks like this."""
    is_over = asyncio.Event()
    is_over.set()
    request = "GET / HTTP/1.1\nHost: localhost\nConnection: Upgrade, close\nUpgrade: h2c\n\n"
    async with serving(stream(is_over)) as (_, number), asking(number, request) as reader:
        assert (await rest(reader)).startswith(b"HTTP/1.1 200 OK")
    assert caplog.messages == []


async def test_a_port_that_never_opened_can_close() -> None:
    await AdminPort(stream(asyncio.Event())).close()
