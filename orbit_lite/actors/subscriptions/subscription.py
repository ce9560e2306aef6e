"""Gives a subscriber one unbroken sequence of updates, even when the actor moves or nodes fail.

A subscription is a series of *attempts*. Each attempt reaches one activation of the actor, and ends with that
activation, with its connection, or when an inbox is full. The next attempt asks for what follows the last cursor.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, Generic, Self, TypeAlias, TypeVar, cast

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.actors.model.json_values import parse_result, render_json
from orbit_lite.actors.model.updates import Kind, Topic, Update
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import raise_original
from orbit_lite.actors.subscriptions.events import CURSOR, NOW, stamp_in
from orbit_lite.actors.subscriptions.feed import Batch, Outlet
from orbit_lite.actors.values.forms import Form
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import (
    AddressableNotFound,
    ConfigurationError,
    CursorExpired,
    InvocationFailed,
    NodeNotFound,
    OrbitError,
    StateUnknown,
    Status,
    SubscriberTooSlow,
    quote,
)

_log = logging.getLogger("orbit_lite.actors")

_Item = TypeVar("_Item")

#: Yields updates in batches, at least one. It returns if the subscriber is to begin the next attempt at once.
Attempt: TypeAlias = AsyncGenerator[Sequence[Update], None]

#: The pauses between attempts that bring no update.
PAUSES = Backoff(0.02, 1.0, growth=1.5, low=0.5, high=1.0)
#: Seconds after which an attempt counts as a success, although it has brought nothing.
_LASTING = 1.0


def is_passing(error: OrbitError) -> bool:
    """Return whether an error is temporary, so that a subscription that has worked before should reconnect."""
    is_restart = isinstance(error, AddressableNotFound | NodeNotFound | StateUnknown)
    return error.retryable or is_restart or error.code is Status.CANCELLED


async def follow(
    subscribe: Callable[[Topic], Attempt], topic: Topic, *, is_patient: bool, outlet: Outlet | None = None
) -> Attempt:
    """Yield batches of a topic's updates, and resubscribe after each interruption, without a gap or a repeat.

    Args:
        subscribe: opens one connection to the actor, and yields its updates.
        is_patient: whether to keep trying even if an attempt to reconnect has failed to reach the actor within its time
            limit.
        outlet: a shortcut for updates that arrive while the caller waits for the next batch. This function is offered
            them first, and returns how many it has taken. Those are not yielded.

    Raises:
        OrbitError: the subscription cannot begin or continue.
    """
    clock, cursor, value = asyncio.get_running_loop().time, topic.after, None
    has_begun, has_failed, failures = False, False, 0

    def pass_on(updates: Sequence[Update]) -> int:
        nonlocal cursor, value, failures
        if outlet is None or (topic.method and (len(updates) > 1 or updates[0].text == value)):
            return 0
        if taken := outlet(updates):
            last, failures = updates[taken - 1], 0
            cursor, value = last.cursor or _cursor_after(updates[:taken], cursor), last.text if topic.method else None
        return taken

    while True:
        reached: float | None = None
        try:
            async with aclosing(subscribe(replace(topic, after=cursor))) as attempt:
                async for updates in attempt:
                    fresh = updates
                    if reached is None:  # the first update may say nothing new
                        reached, has_failed, first = clock(), False, updates[0]
                        if has_begun and first.kind is Kind.BEGIN:
                            cursor, fresh = first.cursor, updates[1:]
                    if topic.method:
                        fresh, value = updates[-1:] if updates[-1].text != value else (), updates[-1].text
                    if fresh:
                        has_begun, failures = True, 0
                        cursor = _cursor_after(fresh, cursor)
                        yield fresh
                    if isinstance(updates, Batch):
                        updates.inbox.outlet = pass_on
        except OrbitError as error:
            if isinstance(error, CursorExpired) and error.code is Status.OUT_OF_RANGE and has_begun and not has_failed:
                problem = f"this subscriber is too slow: {quote(str(topic.actor))} no longer keeps its next event"
                raise SubscriberTooSlow(f"{problem}. Start again, or raise `keep_events`") from error
            if not (has_begun and is_passing(error) and (is_patient or reached is not None)):
                raise
            level = logging.WARNING if reached is None and not has_failed else logging.DEBUG
            _log.log(level, "a subscription to %s is tried again: %s", quote(str(topic.actor)), error)
            has_failed = reached is None
            failures = 1 if reached is not None and clock() - reached > _LASTING else failures + 1
            await asyncio.sleep(PAUSES.after(failures, random.random()))


def _cursor_after(updates: Sequence[Update], before: str) -> str:
    return next((one.cursor for one in reversed(updates) if one.kind is not Kind.DRAFT), before)


class _Reader:
    """Reads a subscription one batch ahead in a task, so that a subscriber that cancels its wait loses no update."""

    def __init__(self, caller: ActorCaller, topic: Topic) -> None:
        self.updates: deque[Update] = deque()
        self._loop = asyncio.get_running_loop()
        self._waiter: asyncio.Future[None] | None = None  # the subscriber's
        self._room: asyncio.Future[None] | None = None
        batches = follow(caller._subscribe, topic, is_patient=True, outlet=self._take)
        self.task = future_of(self._read(batches), name="subscription", loop=self._loop, expected=Exception)
        self.task.add_done_callback(self._ended)

    async def _read(self, batches: Attempt) -> None:
        async with aclosing(batches):
            async for updates in batches:
                if updates[0].kind is Kind.VALUE:
                    self.updates.clear()
                elif self.updates:
                    self._room = self._loop.create_future()
                    await self._room
                self.updates += updates
                _wake(self._waiter)

    def _take(self, updates: Sequence[Update]) -> int:
        """Give updates directly to the subscriber, if it is waiting for updates right now.

        Return the number of updates that it got: all of them if it was waiting, and otherwise 0.
        """
        if (waiter := self._waiter) is None or waiter.done():
            return 0
        self.updates += updates
        waiter.set_result(None)
        return len(updates)

    def _ended(self, task: asyncio.Future[None]) -> None:
        if not task.cancelled():
            task.exception()  # else asyncio would log it, if the subscriber has left
        _wake(self._waiter)

    async def wait(self) -> bool:
        """Wait until updates are available, and return True.

        If the subscription has ended instead, return False. If it has failed, raise its error.
        """
        if self._waiter is not None:
            raise RuntimeError("another task waits for this subscription: give each its own")
        while not self.updates:
            if self.task.done():
                if not self.task.cancelled():
                    self.task.result()
                return False
            _wake(self._room)
            self._waiter = self._loop.create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        return True


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


class Subscription(Generic[_Item]):
    """What `watch` and `events` return. Read it with `async for`.

    The subscription begins when you ask for its first item, and ends when nothing refers to it any more. With `async
    with`, it begins and ends exactly with the block.

    Attributes:
        cursor: pass it to `events(…, after=cursor)` to continue after the last item. It is None until it is known.
    """

    def __init__(
        self, caller: ActorCaller, topic: Topic, form: Form | None = None, errors: Sequence[type[Exception]] = ()
    ) -> None:
        self.cursor: str | None = None
        self._reader: _Reader | None = None
        self._topic = topic
        self._form = form
        self._errors = errors
        self._caller = caller
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _Item:
        while (reader := self._reader) is None or not reader.updates or self._take_begin(reader):
            if not await self._wait():
                raise StopAsyncIteration
        update = reader.updates.popleft()
        value: Any = parse_result(update.text)
        if update.kind is not Kind.DRAFT:
            self.cursor = update.cursor
            if self._form is not None and self._topic.method:
                value = self._form.load(value, "the result")
            elif self._form is not None:
                value = self._form.load(value, f"the event {update.cursor}", stamp=stamp_in(update.cursor, update.text))
        return cast("_Item", value if self._topic.method else (update.cursor or None, value))

    def _take_begin(self, reader: _Reader) -> bool:
        """Consume the next update if it is BEGIN, which only carries the first cursor. Return whether it was BEGIN."""
        if is_begin := reader.updates[0].kind is Kind.BEGIN:
            self.cursor = reader.updates.popleft().cursor or None
        return is_begin

    async def _wait(self) -> bool:
        if self._is_closed:
            return False
        reader = self._reader = self._reader or _Reader(self._caller, self._topic)
        try:
            return await reader.wait()
        except InvocationFailed as failed:
            raise_original(failed, self._errors)
            raise

    def sse(self, last_id: str | None = None, *, keep_alive: Duration = 15.0) -> AsyncGenerator[bytes, None]:
        """Return the items as server-sent events, for the body of a response of the type `text/event-stream`.

        Each message has the item's JSON as its data, and the cursor as its id. Drafts have the type `draft`. If the
        reader would miss events, the body ends with a message of the type `expired`. Closing the body ends the
        subscription.

        Args:
            last_id: the request's header `Last-Event-ID`, if any. It replaces the `after` of `events`. A malformed id
                counts as expired.
            keep_alive: after this much silence, a comment is sent, so that the server notices a reader who has left.
        """
        if not (seconds := seconds_of(keep_alive, "keep_alive")) > 0:
            raise ConfigurationError(f"keep_alive={keep_alive!r}: must be more than 0")
        return self._sse(last_id, seconds)

    async def _sse(self, last_id: str | None, keep_alive: float) -> AsyncGenerator[bytes, None]:
        try:
            if last_id and not self._topic.method:
                if not CURSOR.fullmatch(last_id):
                    raise CursorExpired(f"the Last-Event-ID {quote(last_id)!r} is no cursor that the actor has sent")
                await self.aclose()  # it may have begun elsewhere
                self._topic, self._reader, self._is_closed = replace(self._topic, after=last_id), None, False
            await self.__aenter__()
            start = f"id: {self.cursor}\n" if self._topic.after == NOW else ""  # or a reconnect would miss events
            yield f": connected\n{start}\n".encode()
            while True:
                try:
                    async with asyncio.timeout(keep_alive) as silence:
                        text = self._event_of(await anext(self))
                except TimeoutError:
                    if not silence.expired():
                        raise
                    text = ": keep-alive\n\n"
                yield text.encode()
        except (CursorExpired, SubscriberTooSlow) as error:  # a browser would ask for the same cursor for ever
            yield f"event: expired\nid:\ndata: {render_json(error.message, 'the error')}\n\n".encode()
        except OrbitError as error:
            if not is_passing(error):
                raise
            _log.warning("%r ends, and its reader may try again: %s", self, error)
            yield b": try again\n\n"  # a WSGI server would answer 500, after which a browser never reconnects
        except StopAsyncIteration:
            pass
        finally:
            await self.aclose()

    def _event_of(self, item: Any) -> str:
        cursor, value = (self.cursor, item) if self._topic.method else item
        if cursor is not None and self._form is not None:
            value = self._form.dump(value, "the event")
        head = "event: draft" if cursor is None else f"id: {cursor}"
        return f"{head}\ndata: {render_json(value, 'the event')}\n\n"

    async def aclose(self) -> None:
        """End the subscription."""
        if self._reader is None:
            self._is_closed = True
        else:
            self._reader.task.cancel()
            await asyncio.wait([self._reader.task])
            self._reader.updates.clear()

    def __del__(self) -> None:
        if self._reader is not None and not (task := self._reader.task).done():
            with suppress(RuntimeError):  # its loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def __aenter__(self) -> Self:
        if self._reader is None and await self._wait():
            self._take_begin(cast(_Reader, self._reader))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<Subscription to {self._topic.method or 'the events'} of {quote(str(self._topic.actor))}>"
