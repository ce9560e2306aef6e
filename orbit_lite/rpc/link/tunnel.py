"""Ask an HTTP proxy for a tunnel (CONNECT, RFC 9110 §9.3.6), and leave the socket to the protocol that uses it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar, cast

import h11

from orbit_lite.errors import quote

P = TypeVar("P", bound=asyncio.BufferedProtocol)


class Tunnel(asyncio.Protocol):
    """An asyncio protocol that asks an HTTP proxy for a tunnel to a server, by an HTTP/1.1 CONNECT request.

    Once the tunnel is open, it hands the socket over to another protocol.
    """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._http = h11.Connection(h11.CLIENT)
        self._changed = asyncio.Event()

    def data_received(self, data: bytes) -> None:
        self._http.receive_data(data)
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._changed.set()

    async def open(self, target: str, authorization: bytes | None, make: Callable[[], P]) -> P:
        """Ask the proxy for a tunnel, then attach a new protocol to the socket and return it. Raises OSError.

        Args:
            target: the server, as `HOST:PORT`.
            authorization: the value of the header Proxy-Authorization.
            make: creates the protocol.
        """
        try:
            await self._ask(target.encode("idna"), authorization)
            protocol = make()
            self._socket.set_protocol(protocol)
            protocol.connection_made(self._socket)
        except BaseException:
            self._socket.abort()
            raise
        early = self._http.trailing_data[0]  # a server may speak first
        while early and not self._socket.is_closing():
            buffer = memoryview(protocol.get_buffer(len(early)))
            piece, early = early[: len(buffer)], early[len(buffer) :]
            buffer[: len(piece)] = piece
            protocol.buffer_updated(len(piece))
        return protocol

    async def _ask(self, target: bytes, authorization: bytes | None) -> None:
        headers = [(b"Host", target), *([(b"Proxy-Authorization", authorization)] if authorization else ())]
        try:
            self._socket.write(self._http.send(h11.Request(method="CONNECT", target=target, headers=headers)))
            while not isinstance(answer := self._http.next_event(), h11.Response) and not self._socket.is_closing():
                if not isinstance(answer, h11.InformationalResponse):
                    await self._changed.wait()
                    self._changed.clear()
        except h11.ProtocolError as error:
            raise OSError(f"invalid HTTP: {quote(str(error))}") from error
        if isinstance(answer, h11.Response) and answer.status_code >= 300:
            advice = "; check USER:PASSWORD@ in its URL" if answer.status_code in (401, 407) else ""
            raise OSError(f"it answered {answer.status_code} {quote(answer.reason.decode('latin-1'))}{advice}")
        if self._socket.is_closing():
            raise OSError("it closed the connection")
