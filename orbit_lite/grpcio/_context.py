"""The context that a handler gets: the part that both APIs share, and the form for a handler in a thread."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from threading import get_ident
from typing import Any, NoReturn
from urllib.parse import quote

from orbit_lite._base.background import spawn
from orbit_lite._base.runtime.baton import in_place_of
from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.errors import OrbitError, Status
from orbit_lite.grpcio import _interfaces as api
from orbit_lite.grpcio._failures import details_of
from orbit_lite.grpcio._metadata import pairs_of, sendable, text_of
from orbit_lite.grpcio._options import encoding_of
from orbit_lite.grpcio._rpc import END, MAX_AHEAD, OK, OVERHEAD
from orbit_lite.grpcio._threads import log
from orbit_lite.grpcio._tls import names_in
from orbit_lite.rpc.client.handover import post
from orbit_lite.rpc.link.stream import SLICE
from orbit_lite.rpc.server.driven import DrivenServerCall
from orbit_lite.rpc.wire.compression import accepts
from orbit_lite.rpc.wire.errors import Cancelled, Internal, StatusReply
from orbit_lite.rpc.wire.metadata import NOTHING

_ALTERNATIVE, _COMMON = "x509_subject_alternative_name", "x509_common_name"


class Context:
    """The part of a handler's context that the synchronous and the asyncio API share.

    Its coroutines and `_finish` must run on the event loop. Any thread may call its other methods.
    """

    _code: Any = None
    _details: Any = None
    _trailing: Any = None
    _trailers = NOTHING
    _no_deadline: float | None = None
    _abortion: Exception | None = None
    _skips_compression = False
    _encoding = ""  # as the headers have announced it

    def __init__(self, call: DrivenServerCall, handler: Any, packed: str) -> None:
        self._call, self._handler, self._packed = call, handler, packed
        self._callbacks: list[Callable[[], object]] = []

    def invocation_metadata(self) -> Any:
        return pairs_of(self._call.stream.head)

    def peer(self) -> str:
        peer = self._call.peer
        return "unix:" if peer.host is None else f"ipv{6 if ':' in peer.host else 4}:{quote(str(peer), safe=':')}"

    def auth_context(self) -> dict[str, list[bytes]]:
        transport = self._call.stream.connection.outbox.transport
        if transport is None or (handshake := transport.get_extra_info("client_handshake")) is None:
            return {"transport_security_type": [b"insecure"], "security_level": [b"TSI_SECURITY_NONE"]}
        found = {"transport_security_type": ["ssl"], "security_level": ["TSI_PRIVACY_AND_INTEGRITY"]}
        found["ssl_session_reused"] = [str(handshake.is_resumed).lower()]
        certificate: Any = self._call.peer.certificate
        if certificate:
            found[_COMMON], found[_ALTERNATIVE] = names_in(certificate)
            found["x509_pem_cert"] = [ssl.DER_cert_to_PEM_cert(handshake.certificate)]
        return {key: [value.encode() for value in values] for key, values in found.items() if values}

    def peer_identity_key(self) -> str | None:
        return next(filter(self.auth_context().__contains__, (_ALTERNATIVE, _COMMON)), None)

    def peer_identities(self) -> list[bytes] | None:
        return self.auth_context().get(self.peer_identity_key() or "")

    def time_remaining(self) -> float | None:
        return self._no_deadline if self._call.deadline is None else self._call.deadline.remaining()

    def set_compression(self, compression: Any) -> None:
        self._packed = encoding_of(compression)

    def disable_next_message_compression(self) -> None:
        self._skips_compression = True

    def set_code(self, code: Any) -> None:
        self._code = code

    def code(self) -> Any:
        return self._code

    def set_details(self, details: Any) -> None:
        self._details = details

    def details(self) -> Any:
        return self._details

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        self._trailers, self._trailing = sendable(trailing_metadata), trailing_metadata

    def trailing_metadata(self) -> Any:
        return self._trailing

    def _deserialize(self, data: bytes | None) -> Any:
        deserialize = self._handler.request_deserializer
        try:
            return END if data is None else data if deserialize is None else deserialize(data)
        except Exception as error:
            log.exception("a request of %s cannot be deserialized", self._call.method.path)
            raise Internal("Exception deserializing request!") from error

    def _serialize(self, reply: Any) -> bytes:
        serialize = self._handler.response_serializer
        try:
            data = reply if serialize is None else serialize(reply)
            return data if type(data) is bytes else bytes(memoryview(data))
        except Exception as error:
            log.exception("a reply of %s cannot be serialized", self._call.method.path)
            self._note(api.StatusCode.INTERNAL, "Failed to serialize response!")
            self._abortion = error
            raise

    def _choose_encoding(self, is_plain: bool = False) -> None:
        call = self._call
        if self._packed and not call.has_sent_head:
            head: Any = call.stream.head
            if accepts(dict(head.fields).get("grpc-accept-encoding"), self._packed):
                call.announce_encoding(self._packed)
                self._encoding = self._packed
        if self._encoding:
            call.compress_replies("" if is_plain else self._encoding)

    async def _send_head(self, metadata: Any) -> None:
        self._choose_encoding()
        await self._call.send_initial_metadata(metadata=sendable(metadata))

    def _send(self, data: bytes) -> Coroutine[Any, Any, None]:
        self._choose_encoding(self._skips_compression)
        self._skips_compression = False
        return self._call.send_message(data)

    def _note(self, code: Any, details: str) -> None:
        """Record a failure's status code and details, unless the handler has set its own."""
        self._code = code if self._code in (None, OK) else self._code
        self._details = self._details or details

    def _failed(self, error: BaseException, text: str) -> None:
        """Log a handler's exception, and set the status UNKNOWN.

        This does nothing if the exception only follows from an abort, or from the end of the call.
        """
        if self._abortion is None and not (self._call.is_over and isinstance(error, api.RpcError | OrbitError)):
            log.error("the handler of %s failed", self._call.method.path, exc_info=error)
            with suppress(Exception):  # its `__str__` may fail
                text += f": {error}"
            self._note(api.StatusCode.UNKNOWN, text)

    def _finish(self, error: OrbitError | None = None) -> None:
        """End the call with the status of `error`. Without an error, send the handler's status, by default OK."""
        self._call.add_trailers(self._trailers.encode())
        if error is not None:
            self._call.finish(StatusReply(error.code, details_of(error)))
        else:
            code = self._code or OK
            status = Status[code.name] if isinstance(code, api.StatusCode) else Status.UNKNOWN
            self._call.finish(StatusReply(status, text_of(self._details or "")))

    async def _conclude(self, reply: bytes | None) -> None:
        if reply is not None:
            if self._packed or not self._call.hold(reply):
                await self._send(reply)
            if self._trailers is NOTHING and not self._details and self._call.finish_at_once():
                return
            await self._call.flush_reply()
        self._finish()


class _Requests(Iterator[Any]):
    """The iterator over a stream of requests, for a handler that runs in a thread.

    From the first `next` on, a task in the event loop receives further requests in advance, and buffers them.
    """

    def __init__(self, context: ThreadContext) -> None:
        self._context = context
        #: Messages; a `Wakeup` for which the loop waits before it reads on; at last None, or the call's error.
        self._arrived: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._unstarted = [self._start]  # one of several threads can take it

    def __next__(self) -> Any:
        context = self._context
        loop = context._call.stream.loop
        if not context.is_active():
            raise api.RpcError("the call is over")
        if self._unstarted:
            with suppress(IndexError):
                post(loop, self._unstarted.pop())
        while isinstance(data := self._arrived.get(), Wakeup):
            post(loop, data.fire)
        if type(data) is bytes:
            return context._request_of(data)
        self._arrived.put(data)  # for later calls, and other threads
        if data is None:
            raise StopIteration
        raise context._break(data)

    next = __next__

    def _start(self) -> None:
        call = self._context._call
        reader = spawn(self._read(), call.method.path)
        reader.add_done_callback(self._end)
        if call.task is None:
            reader.cancel()
        else:
            call.task.add_done_callback(lambda _: reader.cancel())

    async def _read(self) -> None:
        call = self._context._call
        ahead = 0
        try:
            while (data := await call.recv_message()) is not None:
                self._arrived.put(data)
                ahead += OVERHEAD + len(data)
                del data  # the handler may free it before the next one needs memory
                if ahead > MAX_AHEAD:
                    ahead = 0
                    taken = Wakeup(call.stream.loop)
                    self._arrived.put(taken)
                    await taken
        except OrbitError as error:
            self._arrived.put(error.with_traceback(None))
        else:
            self._arrived.put(None)

    def _end(self, reader: asyncio.Task[None]) -> None:
        if reader.cancelled() or reader.exception() is not None:
            self._arrived.put(Cancelled("the call is over"))


class ThreadContext(Context, api.ServicerContext):
    """The context of a handler that runs in a thread."""

    _is_cancelled = _has_returned = _is_woken = False
    _is_relaying = True
    _thread = _ahead = 0
    _reply: bytes | None = None
    _error: OrbitError | None = None

    def __init__(self, call: DrivenServerCall, handler: Any, packed: str, no_deadline: float | None) -> None:
        super().__init__(call, handler, packed)
        self._no_deadline = no_deadline
        #: Replies, and whether each stays uncompressed. None stands for one that the transport still holds.
        self._unsent: deque[tuple[bytes | None, bool]] = deque()
        self._writers: list[threading.Lock] = []  # each blocks a thread until its replies are sent
        self._wakeup, self._flushing = Wakeup(call.stream.loop), asyncio.Lock()

    def is_active(self) -> bool:
        return not self._call.is_over and not self._is_cancelled

    def details(self) -> bytes | None:
        return None if self._details is None else text_of(self._details).encode()

    def cancel(self) -> None:
        self._break(Cancelled("CANCELLED"))

    def add_callback(self, callback: Callable[[], object]) -> bool:
        self._callbacks.append(callback)
        if self._call.is_over:
            with suppress(ValueError):  # the loop has just taken it
                self._callbacks.remove(callback)
                return False
        return True

    def send_initial_metadata(self, initial_metadata: Any) -> None:
        if self._unsent or self._call.has_sent_head:
            raise ValueError("initial metadata was sent already")
        self._on_loop(self._send_head, initial_metadata)

    def abort(self, code: Any, details: Any = "") -> NoReturn:
        self._code, self._details = (api.StatusCode.UNKNOWN, "") if code in (None, OK) else (code, details)
        self._abortion = Exception()  # interceptors know an abortion by this very class
        if self._thread != get_ident() and (self._handler.request_streaming or self._handler.response_streaming):
            self._is_cancelled = True  # the exception may never reach the handler, which waits for its stream
            self._wake()
        raise self._abortion

    def abort_with_status(self, status: Any) -> NoReturn:
        self.set_trailing_metadata(status.trailing_metadata)
        self.abort(status.code, status.details)

    def _break(self, error: OrbitError) -> api.RpcError:
        """End the call with `error` while its handler still runs. Return the exception to raise in the handler."""
        if self._unsent and self._thread == get_ident() and self.is_active():
            run_from_thread(self._flush(), self._call.stream.loop).exception()
        self._error, self._is_cancelled = error, True
        post(self._call.stream.loop, self._finish, error)
        if (task := self._call.task) is not None:
            post(self._call.stream.loop, task.cancel)
        self._abortion = failure = api.RpcError(error.message)
        return failure

    def _on_loop(self, work: Callable[..., Any], *args: object) -> Any:
        if not self.is_active():
            raise api.RpcError("the call is over")
        try:
            return run_from_thread(work(*args), self._call.stream.loop).result()
        except OrbitError as error:
            if isinstance(error, ValueError):  # the handler's metadata
                raise
            raise self._break(error) from None

    def _request_of(self, data: bytes | None) -> Any:
        try:
            return self._deserialize(data)
        except OrbitError as error:
            raise self._break(error) from None

    def _wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            post(self._call.stream.loop, self._wakeup.fire)

    async def _relay(self) -> None:
        """Send the replies that the handler's thread queues, and then the status. This runs on the event loop."""
        is_last = False
        try:
            while not is_last:
                await self._wakeup
                self._wakeup, self._is_woken = Wakeup(self._call.stream.loop), False
                is_last = self._has_returned or self._is_cancelled
                waiting = len(self._writers)
                if self._unsent:
                    await self._flush()
                for _ in range(waiting):
                    self._writers.pop(0).release()
        except BaseException:
            self._is_cancelled = True
            raise
        finally:
            self._is_relaying = False
            while self._writers:
                self._writers.pop().release()
        if self._error is not None:
            raise self._error
        await self._conclude(self._reply)

    async def _flush(self) -> None:
        async with self._flushing:
            while self._unsent:
                data, is_plain = self._unsent[0]
                self._choose_encoding(is_plain)
                if data is None:
                    await self._call.stream.drain()
                elif len(self._unsent) == 1 or not self._call.send_if_room(data):
                    await self._call.send_message(data)
                self._unsent.popleft()  # only now, so that no reply follows one that has failed

    def _yield(self, reply: object) -> None:
        """Send a reply, and block until it has been written to the socket.

        Otherwise the handler's next step could hold the GIL, and keep the event loop from sending the reply.
        """
        if not self.is_active():
            return
        data = self._serialize(reply)
        if len(data) > SLICE or not in_place_of(self._call.stream.loop, self._send_now, data):
            self._unsent.append((data, self._skips_compression))
        self._skips_compression = False
        if self._unsent:
            self._wait_until_sent()

    def _send_now(self, data: bytes) -> bool:
        self._choose_encoding(self._skips_compression)
        try:
            is_sent = self._call.send_now(data)
        except OrbitError:  # `send_message` raises it again, in the call's own task
            return False
        if is_sent and self._call.stream.connection.outbox.needs_loop:
            self._unsent.append((None, False))
        return is_sent

    def _write(self, reply: object) -> None:
        """Queue a reply for the event loop to send. Passing None ends the call.

        This is the callback through which a handler with grpcio's flag `experimental_non_blocking` sends its replies.
        It may be called from any thread, including the event loop's.
        """
        if reply is None:
            self._has_returned = True
        elif self.is_active():
            self._unsent.append((data := self._serialize(reply), self._skips_compression))
            self._skips_compression = False
            self._ahead += len(data) + OVERHEAD
            if self._ahead > MAX_AHEAD:
                self._ahead = 0
                self._wait_until_sent()
                return
        self._wake()

    def _wait_until_sent(self) -> None:
        sent = threading.Lock()
        sent.acquire()
        self._writers.append(sent)
        self._wake()
        if self._is_relaying:
            sent.acquire()

    def _run(self, behavior: Any, data: bytes | None) -> None:
        doing, self._thread = "calling application", get_ident()
        try:
            if self._call.is_over:  # while it waited for a thread
                raise api.RpcError
            request = _Requests(self) if data is None else self._request_of(data)
            if not self._handler.response_streaming:
                result = behavior(request, self)
                self._reply = self._serialize(result) if self._code in (None, OK) and self.is_active() else None
            elif getattr(behavior, "experimental_non_blocking", False):  # so health checks occupy no thread
                behavior(request, self, self._write)
                return
            else:
                replies, doing = behavior(request, self), "iterating responses"
                while self.is_active() and (result := next(replies, None)) is not None:
                    self._yield(result)
        except BaseException as error:  # noqa: BLE001
            self._failed(error, f"Exception {doing}")
            self._abortion = Exception()  # the traceback of the old one has the handler's variables
        self._write(None)
