"""Post requests by JavaScript's `fetch`, in Pyodide. The host handles sockets, TLS, proxies and cookies."""

from __future__ import annotations

import asyncio
from contextvars import Context
from importlib import import_module
from typing import Any

from orbit_lite._base.background import create_task
from orbit_lite.rpc.client.web.flow import ClientFlow, base_url, web_request
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.wire.metadata import Headers


class Fetch:
    """A `Poster` without a socket. Nothing shows before a request whether the server can be reached."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.peer = Peer(endpoint.host, endpoint.port)
        self.endpoint = endpoint
        self._url = base_url(endpoint)
        self._js = import_module("js")
        self._ffi = import_module("pyodide.ffi")
        self._may_read = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._abort = self._js.AbortController.new()

    def is_usable(self) -> bool:
        return True

    def post(self, head: Headers, body: bytes, flow: ClientFlow) -> None:
        self._may_read.set()
        self._abort = self._js.AbortController.new()
        self._task = create_task(self._post(head, body, flow), name=f"fetch {self._url}", context=Context())

    def set_reading(self, is_reading: bool) -> None:
        if is_reading:
            self._may_read.set()
        else:
            self._may_read.clear()

    def close(self) -> None:
        # The task then ends by itself. If it were cancelled, Pyodide would report the promise that nobody awaits.
        self._abort.abort()
        self._may_read.set()

    def drop(self) -> None:
        """Do nothing, since Pyodide's event loop never closes."""

    def disown(self) -> None:
        """Do nothing, since Pyodide cannot fork."""

    async def _post(self, head: Headers, body: bytes, flow: ClientFlow) -> None:
        failure = "the server cannot be reached, or does not allow this page's origin (CORS)"
        try:
            response = await self._fetch(head, body)
            if response.type == "opaqueredirect":  # a browser hides its status and its target
                flow.on_failure("the server answered with a redirect, which calls do not follow")
                return
            failure = "the response broke off"
            flow.on_head(response.status, tuple([(name, value) for name, value in response.headers.entries()]))
            if response.body:
                reader = response.body.getReader()
                while not (piece := await reader.read()).done:
                    if piece.value.length:
                        flow.on_body(piece.value.to_bytes())
                    await self._may_read.wait()
        except Exception as error:  # noqa: BLE001  # the call raises it
            flow.on_failure(f"{failure}: {error}")
        else:
            flow.on_end()

    def _fetch(self, head: Headers, body: bytes) -> Any:
        _, path, fields = web_request(head)
        # In their preflights, other servers allow only the headers that Google's client sends.
        headers = [
            ["x-user-agent" if name == "user-agent" else name, value]
            for name, value in fields
            if name != "grpc-accept-encoding"
        ]
        return self._js.fetch(
            self._url + path,
            method="POST",
            headers=self._ffi.to_js(headers),
            body=self._ffi.to_js(body),
            redirect="manual",
            signal=self._abort.signal,
        )
