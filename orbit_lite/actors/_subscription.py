"""A subscription as its subscriber has it: one sequence of updates, whatever happens to the actor and the nodes.

Below it are attempts. Each reaches one activation, and ends with that, with a connection, or when an inbox is full. The
next attempt asks for what follows the last cursor.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, Generic, Self, TypeAlias, TypeVar

from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import _raise_original
from orbit_lite.backoff import Backoff
from orbit_lite.durable._feed import Inbox
from orbit_lite.errors import (
    AddressableNotFound,
    CursorExpired,
    InvocationFailed,
    NodeNotFound,
    OrbitError,
    StateUnknown,
    Status,
    SubscriberTooSlow,
    quote,
)
from orbit_lite.model._updates import Kind, Topic, Update
from orbit_lite.values._arguments import parse_result
from orbit_lite.values._forms import Form

__all__ = ["PAUSES", "Attempt", "Subscription", "follow", "is_passing", "relay"]

_log = logging.getLogger("orbit_lite.actors")

_Item = TypeVar("_Item")

#: Yields updates in batches, at least one. It returns if the subscriber is to begin the next attempt at once.
Attempt: TypeAlias = AsyncGenerator[Sequence[Update], None]

#: Between attempts that bring nothing.
PAUSES = Backoff(0.02, 1.0, growth=1.5, low=0.5, high=1.0)
#: Seconds after which an attempt counts as a success, although it has brought nothing.
_LASTING = 1.0


def is_passing(error: OrbitError) -> bool:
    """Return whether a subscription that has stood before should try again after this error."""
    is_restart = isinstance(error, AddressableNotFound | NodeNotFound | StateUnknown)
    return error.retryable or is_restart or error.code is Status.CANCELLED


async def follow(subscribe: Callable[[Topic], Attempt], topic: Topic, *, is_patient: bool) -> Attempt:
    """Yield the updates of one attempt after another, without a gap or a repeat. Raises OrbitError.

    is_patient: go on even after an attempt that has not reached the actor in its time.
    """
    clock, cursor, value = asyncio.get_running_loop().time, topic.after, None
    has_begun, has_failed, failures = False, False, 0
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
                        cursor = next((one.cursor for one in reversed(fresh) if one.kind is not Kind.DRAFT), cursor)
                        yield fresh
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


async def relay(source: AsyncGenerator[Update, None], inbox: Inbox) -> Attempt:
    """Yield what another node sends. A task reads it at once, so a slow subscriber never blocks a shared connection."""

    async def read() -> None:
        try:
            async with aclosing(source):
                async for update in source:
                    inbox.put(update)
                    if inbox.has_ended:
                        break
        except Exception as error:  # noqa: BLE001  # the subscriber raises it
            inbox.end(error)
        finally:
            inbox.end()

    task = asyncio.create_task(read(), name="read a subscription")
    try:
        while updates := await inbox.take():
            yield updates
    finally:
        task.cancel()


async def _next(batches: Attempt) -> Sequence[Update] | None:
    return await anext(batches, None)


def _give_up(reading: asyncio.Task[Any]) -> None:
    if not reading.cancel() and not reading.cancelled():
        reading.exception()  # else asyncio would log it


class Subscription(Generic[_Item]):
    """What `watch` and `events` return. Use it with `async for`, and leave the loop to end it.

    It begins with the first item, or at once with `async with`, which also ends it at once.

    Attributes:
        cursor: where `events(…, after=cursor)` goes on after the last item. None until that is known.
    """

    def __init__(
        self, caller: ActorCaller, topic: Topic, form: Form | None = None, errors: Sequence[type[Exception]] = ()
    ) -> None:
        self.cursor: str | None = None
        self._topic = topic
        self._form = form
        self._errors = errors
        self._batches = follow(caller._subscribe, topic, is_patient=True)
        self._ready: list[Update] = []  # the next one last
        self._reading: asyncio.Task[Sequence[Update] | None] | None = None
        self._has_begun = self._is_awaited = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _Item:
        while not self._ready:
            if not await self._read():
                raise StopAsyncIteration
        update = self._ready.pop()
        value: Any = parse_result(update.text)
        if update.kind is not Kind.DRAFT:
            self.cursor = update.cursor
            if self._form is not None:
                value = self._form.load(value, "the result" if self._topic.method else f"the event {update.cursor}")
        item: _Item = value if self._topic.method else (update.cursor or None, value)  # type: ignore[assignment]
        return item

    async def _read(self) -> bool:
        """Wait for the next batch, and return False at the end. A task reads it, which outlasts a `wait_for`."""
        reading = self._reading = self._reading or asyncio.create_task(_next(self._batches), name="subscription")
        if self._is_awaited:
            raise RuntimeError("another task waits for this subscription: give each its own")
        self._is_awaited = True
        try:
            await asyncio.wait([reading])
        finally:
            self._is_awaited = False
        self._reading = None
        try:
            updates = None if reading.cancelled() else reading.result()
        except InvocationFailed as failed:
            _raise_original(failed, self._errors)
            raise
        if updates is None:
            return False
        self._has_begun, self._ready = True, list(reversed(updates))
        if updates[0].kind is Kind.BEGIN:
            self.cursor = self._ready.pop().cursor or None
        return True

    async def aclose(self) -> None:
        """End the subscription."""
        self._ready = []
        if (reading := self._reading) is not None:
            _give_up(reading)
            await asyncio.wait([reading])
            self._reading = None
        await self._batches.aclose()

    def __del__(self) -> None:
        if (reading := self._reading) is not None:
            with suppress(RuntimeError):  # its loop is closed
                reading.get_loop().call_soon_threadsafe(_give_up, reading)

    async def __aenter__(self) -> Self:
        if not self._has_begun:
            await self._read()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<Subscription to {self._topic.method or 'the events'} of {quote(str(self._topic.actor))}>"
