"""The control connection between shard 0 and another shard: calls in both directions over a socket pair.

It is not gRPC, because everything on it needs one order: an actor's commits build on each other, and a revoked epoch
must arrive before the next lease. The receiver begins all calls in the order in which they were sent. The messages of
one turn of the event loop leave as one line of JSON.

A socket pair has no address, so nobody else can connect, and each end sees at once when the other's process dies.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import itertools
import json
import logging
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import ConnectionLost, InternalError, OrbitError
from orbit_lite.node.shards.packing import pack, unpack

_log = logging.getLogger("orbit_lite.shards")

#: A message is [name, number, value]. These names stand for a result, an error and a cancellation. Any other name
#: calls a handler, and the number 0 then asks for no reply.
_RESULT, _ERROR, _CANCEL = "=", "!", "x"
#: Most bytes that wait for a peer which does not read. Then the link breaks.
_MOST_UNSENT: Final = 1 << 29


class Link(asyncio.Protocol):
    """One end of the control connection between two shards. Each end can call functions of the other end.

    Register the functions that the other end may call with `serve`. If you call `open`, call `close` at the end.

    Args:
        peer: how error messages name the other end.
    """

    def __init__(self, peer: str) -> None:
        #: Called before messages leave; what it sends arrives together with them.
        self.before_flush: Callable[[], None] | None = None
        #: Set when the connection has ended.
        self.lost = asyncio.Event()
        self._peer = peer
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._handlers: dict[str, Callable[..., Any]] = {}
        self._numbers = itertools.count(1)
        self._asked: dict[int, asyncio.Future[Any]] = {}
        self._serving: dict[int, asyncio.Future[Any]] = {}
        self._outgoing: list[object] = []
        self._incoming = bytearray()

    def serve(self, *handlers: Callable[..., Any]) -> None:
        """Let the other end call these functions by their names. Each returns a value or an awaitable."""
        self._handlers.update({handler.__name__: handler for handler in handlers})

    async def open(self, sock: socket.socket) -> None:
        """Start using a connected socket, which the link owns from now on."""
        await self._loop.create_connection(lambda: self, sock=sock)

    @property
    def is_open(self) -> bool:
        """Whether the connection is open, so that messages can be sent to the other shard."""
        return self._transport is not None and not self._transport.is_closing()

    def abort(self) -> None:
        """End the connection now. Unanswered calls on both ends fail."""
        if self._transport is not None:
            self._transport.abort()

    async def close(self) -> None:
        """Close the connection, and wait until the running calls from the other end have been cancelled."""
        if self._transport is not None:
            self.flush()
            self.abort()
            await self.lost.wait()
        await asyncio.gather(*self._serving.values(), return_exceptions=True)

    # ------------------------------------------------------------ sending

    def tell(self, name: str, *arguments: object) -> None:
        """Call the synchronous function `name` in the shard at the other end, without waiting for a result.

        This has no effect once the connection is lost.
        """
        self._send(name, 0, arguments)

    def ask(self, name: str, *arguments: object) -> asyncio.Future[Any]:
        """Call the function `name` in the shard at the other end, and return a future for its result.

        The future raises the function's error, or ConnectionLost. It need not be awaited. Cancelling it cancels the
        function.
        """
        number, answer = next(self._numbers), self._loop.create_future()
        self._send(name, number, arguments)
        self._asked[number] = answer
        answer.add_done_callback(partial(self._answered, number))
        if self.lost.is_set():
            answer.set_exception(self._loss())
        return answer

    def _answered(self, number: int, answer: asyncio.Future[Any]) -> None:
        del self._asked[number]
        if answer.cancelled():
            self._send(_CANCEL, number, None)
        else:
            answer.exception()  # marks it as retrieved

    def _send(self, name: str, number: int, value: object) -> None:
        self._outgoing.append((name, number, pack(value)))
        if len(self._outgoing) == 1:
            self._loop.call_soon(self.flush, context=contextvars.Context())

    def flush(self) -> None:
        """Send the buffered messages now, instead of in the next turn of the event loop."""
        if self.before_flush is not None:
            self.before_flush()
        messages, self._outgoing = self._outgoing, []
        if not messages or self._transport is None or self._transport.is_closing():
            return
        self._transport.write(json.dumps(messages, check_circular=False).encode() + b"\n")
        if self._transport.get_write_buffer_size() > _MOST_UNSENT:
            self.abort()

    # ------------------------------------------------------------ receiving

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Handle the messages that have arrived from the other end. asyncio calls this method.

        It raises if a message cannot be decoded, or if the handler of a one-way call (`tell`) raises. asyncio then logs
        the error, and closes the connection.
        """
        self._incoming += data
        if b"\n" in data:
            *lines, self._incoming = self._incoming.split(b"\n")
            for line in lines:
                for name, number, value in json.loads(line):
                    self._take(name, number, unpack(value))

    def _take(self, name: str, number: int, value: Any) -> None:
        if not number:
            self._handlers[name](*value)
        elif name == _CANCEL:
            if (work := self._serving.get(number)) is not None:
                work.cancel()
        elif name not in (_RESULT, _ERROR):
            self._begin(name, number, value)
        elif (answer := self._asked.get(number)) is not None and not answer.done():
            (answer.set_result if name == _RESULT else answer.set_exception)(value)

    def _begin(self, name: str, number: int, arguments: tuple[Any, ...]) -> None:
        try:
            result = self._handlers[name](*arguments)
        except OrbitError as error:
            self._send(_ERROR, number, error)
            return
        if inspect.isawaitable(result):
            work = self._serving[number] = future_of(result)
            work.add_done_callback(partial(self._reply, name, number))
        else:
            self._send(_RESULT, number, result)

    def _reply(self, name: str, number: int, work: asyncio.Future[Any]) -> None:
        del self._serving[number]
        try:
            self._send(_RESULT, number, work.result())
        except OrbitError as error:
            self._send(_ERROR, number, error)
        except asyncio.CancelledError:
            self._send(_ERROR, number, ConnectionLost(f"{name} was cancelled"))
        except Exception as error:  # noqa: BLE001  (a defect of ours: log it, and let the caller go on)
            _log.exception("%s for %s failed", name, self._peer)
            self._send(_ERROR, number, InternalError(f"{name} failed with {type(error).__name__}; see the node's log"))

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        for answer in self._asked.values():
            if not answer.done():
                answer.set_exception(self._loss())
        for work in self._serving.values():
            work.cancel()

    def _loss(self) -> ConnectionLost:
        return ConnectionLost(f"{self._peer} has ended")
