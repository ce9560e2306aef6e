"""The call of a server that has grpclib's listeners or codecs. It takes no fast path, since listeners may wait."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, cast

from grpclib.const import Status as GrpclibStatus
from grpclib.exceptions import GRPCError
from multidict import MultiDict

from orbit_lite.errors import SerializationError, Status
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.extensions import Extensions
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.failures import _status_of_failed_ending, status_of
from orbit_lite.rpc.server.threads.def_handlers import advise
from orbit_lite.rpc.wire.errors import StatusReply
from orbit_lite.rpc.wire.headers import OK_TRAILERS, details_header
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata


class ExtendedCall(ServerCall[Any, Any]):
    """A served call that dispatches the events of `grpclib.events` to listeners, in grpclib's order."""

    def __init__(self, extensions: Extensions, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._extensions, self._events = extensions, extensions.events
        self._opening = self._bare_head = extensions.labelled(self._opening)
        self._told_head = self._told_status = False

    async def run(self, handler: object, intercepted: Callable[[Any, Any], Awaitable[None]]) -> None:
        """Serve the call: dispatch grpclib's `RecvRequest` event, run the handler, and send the call's status.

        A listener for that event may replace the handler.

        Args:
            intercepted: a function that runs a handler for a call inside the server's interceptors.
        """
        is_announced = False  # a listener for the end may rely on what a listener for the request has done
        try:
            metadata, handler = await self._events.recv_request(
                MultiDict(self.metadata.items()),
                handler,
                method_name=self.method.path,
                deadline=self.deadline,
                content_type=self._extensions.check(cast(HeaderBlock, self.stream.head)),
                user_agent=self.user_agent,
                peer=self.peer,
            )
            is_announced = True
            self.metadata = Metadata(metadata)
            self._head, self._context = replace(self._head, metadata=self.metadata), None
            await intercepted(self, handler)
            await self._flush_reply()
            if not self.is_over:
                await self._conclude(self._ok(), None)
        except Exception as error:
            if self.is_over or self._told_status:
                raise
            advise(handler, error)
            reply = status_of(error)
            self._note_failure(error)
            await self._conclude(reply, error.details if isinstance(error, GRPCError) else reply.details)
        except asyncio.CancelledError:
            self._finish(StatusReply(Status.CANCELLED, "cancelled in the handler"))  # unless the call is over already
            raise
        finally:
            if self.status is not None and not self._told_status:  # the server has ended it, as at its deadline
                await self._conclude(StatusReply(self.status, ""), None)
            elif self.is_over and is_announced and not self._told_status:  # the caller has left
                await self._conclude(StatusReply(Status.CANCELLED, ""), None)

    async def recv_message(self) -> Any:
        is_new = self._request is None  # listeners hear of each message once
        message = await super().recv_message()
        if message is not None and is_new:
            self._request = None  # a listener may refuse or replace the message
            (message,) = await self._events.recv_message(message)
            if self._keeps_request:
                self._request = message
        return message

    async def __anext__(self) -> Any:
        if (message := await self.recv_message()) is None:
            raise StopAsyncIteration
        return message

    async def send_initial_metadata(self, *, metadata: MetadataLike | Metadata | None = None) -> None:
        self.add_initial_metadata(as_metadata(metadata))
        await self._tell_head()
        await super().send_initial_metadata()

    async def send_message(self, message: Any) -> None:
        await self._tell_head()
        (message,) = await self._events.send_message(message)
        await super().send_message(message)

    async def _tell_head(self) -> None:
        async with self._sending:
            if not self._told_head:
                self._told_head = True
                (metadata,) = await self._events.send_initial_metadata(
                    MultiDict(Metadata.decode(self._opening).items())
                )
                self._opening = self._bare_head + as_metadata(metadata).encode()

    async def _conclude(self, reply: StatusReply, details: Any) -> None:
        self._told_status = True
        status, message = GrpclibStatus(reply.status.value), reply.message or None
        details = None if details == () else details
        given = MultiDict((*reply.metadata, *Metadata.decode(self._closing).items()))
        (metadata,) = await self._events.send_trailing_metadata(
            given, status=status, status_message=message, status_details=details
        )
        self._closing, reply = OK_TRAILERS, reply._replace(metadata=Metadata(metadata).items())
        if (codec := self._extensions.details_codec) is not None and details is not None:
            try:
                self._closing += (details_header(codec.encode(status, message, details)),)
            except SerializationError as error:
                self._note_loss(error)
            except Exception as error:  # noqa: BLE001  # the codec is the user's
                reply = _status_of_failed_ending(error)
            reply = reply._replace(details=())
        self._finish(reply)
