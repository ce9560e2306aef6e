"""`orbit.lite.Subscriptions`: one gRPC stream for each subscriber, for clients in any language and other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import aclosing
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from orbit_lite import codec
from orbit_lite.actors.model.updates import Kind, Topic, Update
from orbit_lite.actors.subscriptions.events import check_cursor
from orbit_lite.actors.subscriptions.subscribers import Subscribers
from orbit_lite.actors.subscriptions.subscription import follow
from orbit_lite.actors.wire.calls import read_call, read_request
from orbit_lite.errors import (
    AuthenticationError,
    ClusterError,
    ConversionError,
    DrainingError,
    OrbitError,
    Status,
)
from orbit_lite.model import InvocationRequest
from orbit_lite.model.messages import EVENTS_METHOD
from orbit_lite.node.services.subscribing import WATCH
from orbit_lite.rpc import ServerCall, status_of
from orbit_lite.rpc.context import call_scope
from orbit_lite.services.callers import AllowCall, check_invocation
from orbit_proto.orbit import lite

#: Seconds between two checks whether the subscribers may still call.
_CHECK: Final = 1.0

_read_request = codec.decoder_of(lite.SubscribeRequest)


@dataclass(eq=False, repr=False)
class SubscriptionsService(lite.SubscriptionsBase):
    """Streams an actor's events, or the changing results of a watched method, to each subscriber.

    Attributes:
        allow: raises AuthenticationError if the caller may not call a method of an actor type.
        recheck: raises AuthenticationError if a call's certificate or token is no longer valid. It runs every second.
    """

    subscribers: Subscribers
    allow: AllowCall | None
    recheck: Callable[[ServerCall[Any, Any]], None] | None

    def __post_init__(self) -> None:
        self._calls: dict[ServerCall[bytes, bytes], InvocationRequest] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_draining = False

    def __mapping__(self) -> dict[str, Any]:
        return {
            path: handler._replace(func=self._serve, request_type=bytes, reply_type=bytes)
            for path, handler in super().__mapping__().items()
        }

    async def _serve(self, call: ServerCall[bytes, bytes]) -> None:
        data = cast(bytes, await call.recv_message())  # it raises if the one request is missing
        if self._is_draining:
            raise _draining()
        topic, forwards = _read_topic(data, is_watch=call.method.path == WATCH)
        request = self._calls[call] = InvocationRequest(topic.actor, topic.method or EVENTS_METHOD)
        call.may_be_left = True
        try:
            if check_invocation(request, self.allow) is not request:
                raise AuthenticationError("`own_runs` allows no watch of a run", code=Status.PERMISSION_DENIED)
            if self.recheck is not None and self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(_CHECK, self._check, context=Context())
            caller = None if call.caller is None else (call.caller.name, call.caller.roles)
            subscribe = partial(self.subscribers.subscribe, forwards=forwards, caller=caller)
            outlet = partial(_send_now, call)
            batches = subscribe(topic) if forwards else follow(subscribe, topic, is_patient=False, outlet=outlet)
            async with aclosing(batches):
                async for updates in batches:
                    for update in updates:
                        wire = update.wire = update.wire or _write_update(update)
                        if call._send_if_room(wire):
                            continue
                        await call.send_message(wire)
        except OrbitError as error:
            for_subscriber(error)
            raise
        finally:
            del self._calls[call]

    def _check(self) -> None:
        self._timer = None
        for call, request in self._calls.items():
            try:
                if self.recheck is not None and not call.is_over:
                    self.recheck(call)
                    with call_scope(call.context):
                        check_invocation(request, self.allow)
            except AuthenticationError as error:
                _end(call, error)
            except Exception:  # noqa: BLE001  # the program's own check of tokens has failed
                _end(call, ClusterError("the caller's token cannot be checked now", retryable=True))
        if self._calls:
            self._timer = asyncio.get_running_loop().call_later(_CHECK, self._check, context=Context())

    def drain(self) -> None:
        """End all subscriptions with DrainingError, so that subscribers move to other nodes, and refuse new ones."""
        self._is_draining = True
        if self._timer is not None:
            self._timer.cancel()
        for call in self._calls:
            _end(call, _draining())


def for_subscriber(error: OrbitError) -> None:
    """Prepare an error for sending to a subscriber, by modifying it in place.

    If the error came from another node, this removes that node's address and trailing metadata. Otherwise the server
    would not tell the subscriber the error's class, nor whether it is retryable. A DrainingError becomes retryable.
    """
    error.peer, error.metadata = None, ()
    error.retryable |= isinstance(error, DrainingError)


def _draining() -> DrainingError:
    return DrainingError("the node is shutting down: subscribe at another one")


def _end(call: ServerCall[bytes, bytes], error: OrbitError) -> None:
    """End a subscriber's call with `error` and cancel its handler, without waiting for the subscriber to read."""
    if not call.is_over:
        call._finish(status_of(error))
        if call.task is not None:
            call.task.cancel()


def _send_now(call: ServerCall[bytes, bytes], updates: Sequence[Update]) -> int:
    """Send a subscriber as many updates as flow control allows without waiting, and return their number.

    This function serves as the subscription's `Outlet`.
    """
    sent = 0
    try:
        for update in updates:
            wire = update.wire = update.wire or _write_update(update)
            if not call._send_if_room(wire):
                break
            sent += 1
    except OrbitError:  # `send_message` raises it again, in the call's own task
        pass
    return sent


def _read_topic(data: bytes, *, is_watch: bool) -> tuple[Topic, int]:
    """Parse a serialized SubscribeRequest. Raises OrbitError.

    Args:
        is_watch: True for a request to watch a method's results, and False for a request for an actor's events.

    Returns:
        The topic to subscribe to, and how many times nodes have already forwarded the request.
    """
    (call, forwards), request = read_call(data), read_request(_read_request, data)
    if is_watch is not bool(request.method):
        raise ConversionError("method", "Watch needs one, and Events takes none")
    after = check_cursor(request.after)
    return Topic(call.reference, request.method, request.arguments or "[]", after, request.with_drafts), forwards


def _write_update(update: Update) -> bytes:
    content: dict[str, Any] = {} if update.kind is Kind.BEGIN else {update.kind.value: update.text}
    return codec.encode(lite.SubscriptionUpdate(update.cursor, **content))
