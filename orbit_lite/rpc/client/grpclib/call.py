"""The call of a channel that has grpclib's listeners or codecs. It takes no fast path, since listeners may wait."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Iterable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from grpclib.const import Status as GrpclibStatus
from multidict import MultiDict

from orbit_lite.errors import Executed, OrbitError
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.client.calls.stream import ClientStream
from orbit_lite.rpc.client.target import Target
from orbit_lite.rpc.extensions import Extensions
from orbit_lite.rpc.link.endings import deadline_passed
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.details import decoded
from orbit_lite.rpc.wire.framing import Framed
from orbit_lite.rpc.wire.headers import Outcome, read_response
from orbit_lite.rpc.wire.metadata import Headers, Metadata


class _ExtendedStream(ClientStream[Any]):
    """A `ClientStream` that supports the custom codecs of grpclib.

    It names the message codec in the request's content-type header, and checks that header in the response. It also
    decodes the details of an error status with the user's codec for such details.
    """

    def __init__(self, extensions: Extensions, reply_type: type, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._extensions = extensions
        self._reply_type = reply_type

    def _headers(self) -> Headers:
        return self._extensions.labelled(super()._headers())

    async def _wait_head(self) -> HeaderBlock:
        head = await super()._wait_head()
        if not self.link.is_head_only:
            read_response(head)  # its errors say more
            self._extensions.check(head)
        return head

    def read_whole(self) -> None:
        """Always return None, so that the caller reads the reply step by step instead of on the fast path.

        grpclib's event listeners may have changed the response's metadata. The fast path would parse the original
        headers again, and so undo those changes.
        """

    def details_of(self, outcome: Outcome) -> Any:
        if (codec := self._extensions.details_codec) is None or outcome.encoded_details is None:
            return decoded(outcome.details, self._reply_type)
        return codec.decode(GrpclibStatus(outcome.status.value), outcome.message or None, outcome.encoded_details)


class ExtendedCall(ClientCall[Any, Any]):
    """A client's call that dispatches the events of `grpclib.events` to listeners, in grpclib's order."""

    _has_listeners = True

    def __init__(self, extensions: Extensions, caller: Any, method: Method, *arguments: Any, **options: Any) -> None:
        self._make_stream = partial(_ExtendedStream, extensions, method.reply_type)
        super().__init__(caller, extensions.coded(method), *arguments, **options)
        self._scope.stays_entered = True  # the listeners run once, and a retry must keep their metadata
        self._extensions, self._events = extensions, extensions.events
        self._told_request = self._told_head = self._told_outcome = False
        self._timeout = 0.0  # the seconds that were left when the request began

    def _time_for_listeners(self) -> float | None:
        """Return the seconds that the listeners of the next event may take, or None if the call has no deadline.

        An answer that has arrived in time counts, however late the caller reads it. So each of its events gets the
        call's timeout anew, which still ends a listener that hangs.
        """
        if self.deadline is None:
            return None
        left = self.deadline.remaining()
        return max(left, self._timeout) if self._stream.is_answered else left

    async def _dispatch(self, event: str, payload: object, **facts: object) -> Any:
        """Run the listeners of an event within their time limit, and return the payload as they have left it."""
        if event in vars(self._events):  # grpclib keeps a stand-in there until the event has a listener
            return payload
        limit = asyncio.timeout(self._time_for_listeners())
        try:
            async with limit:
                (payload,) = await getattr(self._events, event)(payload, **facts)
        except (OrbitError, TimeoutError) as error:
            if not (isinstance(error, TimeoutError) and limit.expired()):
                raise
            failure = deadline_passed(Executed.MAYBE if self._stream.is_open else Executed.NO)
            self._retriable.end_with(failure)
            raise failure from None
        return payload

    async def _send(self, framed: Framed, *, end: bool) -> None:
        if not self._told_request:
            if self.deadline is not None:
                self._timeout = self.deadline.remaining()
            self.metadata = await self._dispatch(
                "send_request",
                MultiDict(self.metadata.items()),
                method_name=self.method.path,
                deadline=self.deadline,
                content_type=self._extensions.content_type,
            )
            self._told_request = True
        await super()._send(framed, end=end)

    async def send_message(self, message: Any, *, end: bool = False) -> None:
        self._watch_sender()
        await self.send_request()
        message = await self._dispatch("send_message", message)
        await super().send_message(message, end=end)

    async def _send_each(self, messages: AsyncIterable[Any] | Iterable[Any]) -> None:
        await self._send_one_by_one(messages)

    async def recv_initial_metadata(self) -> None:
        try:
            await super().recv_initial_metadata()
        finally:
            await self._tell()

    async def recv_message(self) -> Any:
        if not self._told_head:
            await self.recv_initial_metadata()
        try:
            if (message := await super().recv_message()) is not None:
                message = await self._dispatch("recv_message", message)
            return message
        finally:
            await self._tell()

    async def __anext__(self) -> Any:
        return await self._recv_or_stop()

    async def recv_trailing_metadata(self) -> None:
        try:
            await super().recv_trailing_metadata()
        finally:
            await self._tell()

    async def _leave(self, error: BaseException | None) -> None:
        await super()._leave(error)
        await self._tell()  # the status may have come while the call was sending

    async def _tell(self) -> None:
        """Dispatch grpclib's events for the response's headers and trailers, once each, if they have arrived."""
        if self.initial_metadata is not None and not self._told_head:
            self._told_head = True
            metadata = await self._dispatch("recv_initial_metadata", MultiDict(self.initial_metadata.items()))
            self.initial_metadata = Metadata(metadata)
        if (outcome := self._stream.outcome) is not None and not self._told_outcome:
            self._told_outcome = True
            metadata = await self._dispatch(
                "recv_trailing_metadata",
                MultiDict(outcome.metadata.items()),
                status=GrpclibStatus(outcome.status.value),
                status_message=outcome.message or None,
                status_details=self._stream.details_of(outcome) or None,
            )
            self.trailing_metadata = Metadata(metadata)


def extended(target: Target, extensions: Extensions) -> Target:
    """Return a copy of a target whose calls use these listeners and codecs."""
    target = target.copy()
    target.extensions = extensions
    target.make_call = partial(ExtendedCall, extensions)
    return target


class Listeners:
    """The listeners of a balanced channel, whose calls go to the targets of many endpoints."""

    def __init__(self) -> None:
        self.extensions = Extensions(None, None, is_server=False)
        self._targets: WeakKeyDictionary[Target, Target] = WeakKeyDictionary()

    def target_for(self, target: Target) -> Target:
        """Return the copy of an endpoint's target that has the listeners."""
        if target not in self._targets:
            self._targets[target] = extended(target, self.extensions)
        return self._targets[target]
