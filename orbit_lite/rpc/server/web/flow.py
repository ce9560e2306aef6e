"""Move the bytes of one served call between ASGI and its stream.

Three tasks take part: the ASGI server's own writes the response, a second reads the request, and a third is the
handler's. So a call can end, and a client can leave, whatever the others wait for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from orbit_lite._base.background import create_task
from orbit_lite.errors import Status
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.rpc.link.budget import Reply
from orbit_lite.rpc.link.carrier import WINDOW, Flow, deliver
from orbit_lite.rpc.link.endings import ConnectionEnded
from orbit_lite.rpc.link.stream import SLICE, Stream
from orbit_lite.rpc.link.waiting import PACE, Watchers
from orbit_lite.rpc.server.http1 import CONNECTION
from orbit_lite.rpc.server.web.responses import LINGER, Receive, Send, body_event, start_event
from orbit_lite.rpc.server.web.stalls import limit_stalls
from orbit_lite.rpc.wire.errors import StatusReply
from orbit_lite.rpc.wire.framing import PREFIX
from orbit_lite.rpc.wire.grpc_web import UNBUFFERED
from orbit_lite.rpc.wire.headers import trailer_headers
from orbit_lite.rpc.wire.metadata import Headers
from orbit_lite.rpc.wire.status import status_of_reset
from orbit_lite.rpc.wire.web_forms import ConnectUnary, Form


class ServerFlow(Flow):
    """Reads the request of one call, and writes its response.

    Args:
        scope: the request's ASGI scope.
        origin: the request's origin if it is allowed, else None.
        is_json: whether the call's messages are JSON.

    Attributes:
        handler: the task of the call's handler, if that has started.
    """

    def __init__(self, scope: Mapping[str, Any], form: Form, origin: str | None, *, is_json: bool) -> None:
        self.asgi_scope = scope
        self.is_json = is_json
        self.handler: asyncio.Task[None] | None = None
        self._form = form
        self._origin = origin
        self._head: Headers = ()
        self._pieces: list[bytes] = []  # of the response's messages, not written yet
        self._tail: Headers = ()  # the call has ended once it is set
        self._missing = 0  # bytes that the response's last message lacks
        self._holds_reply = False  # whether the large reply of a call that has ended is being written
        self._error: Exception | None = None  # what `receive` has raised during the call
        self._reader = Watchers()
        self._writer = Watchers()

    # ---------------------------------------------------------------- for the stream

    def send_headers(self, entry: object, fields: Headers, *, end: bool = False) -> None:
        if end:
            self._tail = fields
        else:
            self._head = fields
        self._writer.wake()

    def send_data(self, entry: object, data: bytes | memoryview, *, end: bool = False, prefix: bytes = b"") -> None:
        piece = prefix + data
        if not self._missing:
            self._missing = PREFIX.size + PREFIX.unpack_from(piece)[1]
        self._missing -= len(piece)
        self._pieces.append(piece)
        self.is_paused = not isinstance(self._form, ConnectUnary)
        self._writer.wake()

    def reply(self, stream_id: int, head: Headers, data: bytes, tail: Headers) -> bool:
        if len(data) > SLICE:
            return False
        self._head = head
        self._pieces.append(data)
        self._tail = tail
        self._writer.wake()
        return True

    def took(self, size: int) -> None:
        self.unread -= size
        self._reader.wake()

    def reset(self, code: int) -> None:
        self._end(status_of_reset(code), "the server has reset the call")

    def _end(self, status: Status, text: str) -> None:
        if not self._tail:
            self.send_headers(self, trailer_headers(StatusReply(status, text)), end=True)

    # ---------------------------------------------------------------- for the server

    async def serve(
        self,
        stream: Stream,
        accept: Callable[[Stream], None],
        receive: Receive,
        send: Send,
        stall_timeout: float | None,
    ) -> None:
        """Pass the stream to `accept`, and return when the response is written, or the client has left or stalled."""
        reference = (self.asgi_scope.get("state") or {}).get(CONNECTION)
        connection = None if reference is None else reference()
        if connection is not None:
            connection.has_running_call = self._is_running
        self.due_since = stream.connection.last_received
        reading = create_task(self._read(stream, receive), loop=stream.loop)  # first, so the handler finds its request
        try:
            accept(stream)
            if stall_timeout is None:
                await self._write(stream, send)
            else:
                async with limit_stalls(send, stall_timeout, connection) as limited_send:
                    await self._write(stream, limited_send)
        except OSError:  # the client has left, or has stalled
            if connection is not None:
                connection.abort()
        finally:
            if not self._tail or self.is_paused:  # then a task may wait to send
                stream.fail(ConnectionEnded("the HTTP request has ended"))
            if not reading.done():
                reading.cancel()
                await asyncio.wait([reading])
        if self._error is not None:
            raise self._error  # middleware may raise in `receive`, and expects to get its error back

    def _is_running(self) -> bool:
        return not self._tail or self._holds_reply

    async def _read(self, stream: Stream, receive: Receive) -> None:
        """Pass the request's body to the stream. Then cancel the call if the client leaves."""
        counted = 0
        try:
            while not stream.receive_ended:
                event = await receive()
                if event["type"] != "http.request":
                    return
                if counted:
                    stream.free(counted)
                self._feed(stream, event.get("body", b""), ends=not event.get("more_body"))
                counted = stream.hold(self._form.buffered) if self._form.buffered and not self._tail else 0
                del event
                await asyncio.sleep(0)  # most handlers end now, which saves watching for the client's end
                while self.unread > WINDOW and not stream.receive_ended:
                    await self._reader.wait()
            while not self._tail and (await receive())["type"] != "http.disconnect":
                await self._reader.wait()  # middleware that has read the body may repeat it forever
        except Exception as error:  # noqa: BLE001  # `serve` raises it
            if not self._tail:  # else the call has its answer, and the body was only being dropped
                self._error = error
        finally:
            if counted:
                stream.free(counted)
            if not self._tail:
                stream.reset(ErrorCode.CANCEL)
            stream.receive_ended = True
            self._writer.wake()

    def _feed(self, stream: Stream, data: bytes, *, ends: bool) -> None:
        if not ends:
            self.due_since = min(stream.loop.time(), self.due_since + len(data) / PACE)
        try:
            data = b"" if self._tail else self._form.feed(bytes(data), ends)
        except ValueError as error:
            self._end(Status.INTERNAL, f"the request's body cannot be decoded: {error}")
            stream.reset(ErrorCode.PROTOCOL_ERROR)
            data = b""
        deliver(self, stream, data, ends=ends)

    async def _write(self, stream: Stream, send: Send) -> None:
        needs_status = isinstance(self._form, ConnectUnary)
        while not self._tail and (needs_status or not self._head):
            await self._writer.wait()
        if self._error is not None:
            return  # the middleware that has raised it answers
        if self._tail and (needs_status or not self._missing):
            last = await self._write_whole(stream, send)
        else:
            last = await self._write_stream(stream, send)
        if stream.receive_ended:
            await send(body_event(last, ends=True))
            return
        await send(body_event(last, ends=False))
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER):
                while not stream.receive_ended:
                    await self._writer.wait()
        await send(body_event(b"", ends=True))

    async def _write_stream(self, stream: Stream, send: Send) -> bytes:
        """Write the response of a running call, and return the last piece of its body."""
        await send(start_event(200, self._form.response_fields(self._head) + UNBUFFERED, self._origin))
        while not self._tail:
            if self._pieces:
                await send(body_event(self._form.body(self._pieces.pop(0), ()), ends=False))
                continue
            self.is_paused = False
            self.drains += 1
            stream.on_progress()
            await self._writer.wait()
        # After half a message, the client would read the trailers as its rest.
        return self._form.body(b"".join(self._pieces), () if self._missing else self._tail)

    async def _write_whole(self, stream: Stream, send: Send) -> bytes:
        """Write the response of a call that has ended, and return the last piece of its body."""
        status, fields, body = self._form.whole(self._head, b"".join(self._pieces), self._tail)
        self._pieces.clear()
        size = len(body)
        start = start_event(status, fields, self._origin, size)
        if size <= SLICE or stream.failure is not None:
            await send(start)
            return body
        # The ASGI server would buffer all of a large body. Here it stays within the budget and `stall_timeout`.
        backlog = stream.connection.backlog
        async with asyncio.timeout(None) as limit:
            self._holds_reply = True
            stream.on_failure = lambda: None if limit.expired() else limit.reschedule(0.0)
            backlog.begin_reply(stream, Reply(None, size, 0))
            stream.hold(size)
            try:
                await send(start)
                for at in range(0, size, WINDOW):
                    await send(body_event(body[at : at + WINDOW], ends=False))
                    backlog.moved += WINDOW
            finally:
                self._holds_reply = False
                stream.on_failure = None
                backlog.forget(stream)
        return b""
