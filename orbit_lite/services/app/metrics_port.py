"""A port that answers only `GET /metrics`. The network wheel has no other HTTP/1.1 server."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, cast

from orbit_lite._base.system.listening import create_server
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.endpoint import split_address
from orbit_lite.rpc.server.binding import ListenError
from orbit_lite.telemetry.exposition import expose
from orbit_lite.telemetry.metrics import Sample

#: Seconds for a whole exchange. Prometheus waits 10 s by default.
_TIMEOUT: Final = 10.0
_MAX_REQUEST_BYTES: Final = 16 << 10
#: Most open connections. Above this, the oldest is closed, so that idle ones cannot take the member's files.
_MAX_CONNECTIONS: Final = 100

_is_for_metrics = re.compile(rb"GET /metrics[ ?]").match
_find_accept = re.compile(rb"\r\naccept:([^\r]*)", re.IGNORECASE).search


@asynccontextmanager
async def serving_metrics(address: str, samples: Callable[[], Iterable[Sample]]) -> AsyncIterator[None]:
    """Serve the samples at `host:port` during the block, without TLS. Raises ConfigurationError and IoError."""
    host, port, _ = split_address(address, None, has_tls=False)
    if port is None:
        raise ConfigurationError(f"metrics={address!r}: must be host:port")
    transports: list[asyncio.Transport] = []
    try:
        listener = await create_server(partial(_Scrape, samples, transports), host, port, backlog=_MAX_CONNECTIONS)
    except OSError as error:
        raise ListenError.of(error, address) from error
    try:
        yield
    finally:
        listener.close()
        for transport in transports:
            transport.abort()


class _Scrape(asyncio.Protocol):
    """Answers the first request of a connection, and closes it.

    Args:
        transports: the port's open connections, the oldest first.
    """

    def __init__(self, samples: Callable[[], Iterable[Sample]], transports: list[asyncio.Transport]) -> None:
        self._samples = samples
        self._transports = transports
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._timer = asyncio.get_running_loop().call_later(_TIMEOUT, self._transport.abort)
        self._transports.append(self._transport)
        for old in self._transports[:-_MAX_CONNECTIONS]:
            old.abort()

    def data_received(self, data: bytes) -> None:
        self._request += data
        if len(self._request) > _MAX_REQUEST_BYTES:
            self._answer("431 Request Header Fields Too Large", "text/plain", "")
        elif b"\r\n\r\n" not in self._request:
            return
        elif _is_for_metrics(self._request):
            accept = _find_accept(self._request)
            self._answer("200 OK", *expose(self._samples(), accept[1].decode("latin-1") if accept else ""))
        else:
            self._answer("404 Not Found", "text/plain", "this port has only GET /metrics\n")

    def _answer(self, status: str, content_type: str, text: str) -> None:
        body = text.encode()
        lines = (
            f"HTTP/1.1 {status}",
            f"content-type: {content_type}",
            f"content-length: {len(body)}",
            "connection: close",
        )
        self._transport.write("\r\n".join([*lines, "", ""]).encode() + body)
        self._transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._transports.remove(self._transport)
