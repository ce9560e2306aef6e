"""Tells whether a method that a scheduled call reaches has changed another durable actor, or may have.

A request counts as a change unless it is known to be none:

| request | is no change if |
|---|---|
| a call that has returned | its callee says so; see `ActorCall.is_harmless` |
| a call that has failed | it has not run, or it has failed just now in its callee, which saves a stop if need be |
| a call without an answer, a stream, a call with a key | its method is read-only |
| a transaction | it has aborted, or has only read |
| a request through a client | it has not run |
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from orbit_lite.actors.call import ActorCall, Stage, current_call
from orbit_lite.actors.calls.cell import Surroundings
from orbit_lite.actors.calls.scheduled_stops import PAUSE, StopWriter
from orbit_lite.actors.patience import Patience, Tries
from orbit_lite.actors.proxy import proxied_type
from orbit_lite.errors import (
    CommitRefused,
    DrainingError,
    Executed,
    LeaseExpired,
    OrbitError,
    StateUnavailable,
    StateUnknown,
    TimeoutError,
    TransactionInDoubt,
    has_met_outage,
)
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model.records import delivery_of

_Result = TypeVar("_Result")


class Requests(Patience):
    """The requests of one method. Those of the scheduled method itself are patient after a change.

    Args:
        call: the method's call.
        writer: saves the provisional stop. Only the scheduled method itself has one.
        is_durable: whether the method's actor is durable.

    Attributes:
        has_returned: whether the method has returned. The later requests of its tasks are their own.
    """

    def __init__(self, shared: Surroundings, call: ActorCall, writer: StopWriter | None, *, is_durable: bool) -> None:
        super().__init__(self._may_fail, self._add_time)
        self.has_returned = False
        self._shared = shared
        self._call = call
        self._writer = writer
        #: Whether the next attempt learns from the store if a transaction of the method has committed.
        self._is_commit_known = writer is not None and is_durable
        self._has_failed = False
        self._has_changed = False
        self._is_in_doubt = False
        #: For each request that may be changing an actor now, a future for its end.
        self._open: set[asyncio.Future[None]] = set()

    @property
    def has_changed(self) -> bool:
        """Whether the method has changed another durable actor, or may have."""
        has_ended_call = self._is_commit_known and not self._call.outlives_commit
        return self._has_changed or bool(self._open) or (self._call.has_counted and not has_ended_call)

    @property
    def may_have_committed(self) -> bool:
        """Whether a transaction of the method has committed, or may have."""
        return self._call.has_counted or self._is_in_doubt

    async def has_failed_after_change(self) -> bool:
        """Refuse new requests of the failed method, wait a moment for its open ones, and return `has_changed`."""
        self._has_failed = True
        ends = [end for end in [*self._open] if end.get_loop() is self._call.loop]
        if ends:
            await asyncio.wait(ends, timeout=PAUSE)
        return self.has_changed

    # ------------------------------------------------------------ the kinds of requests

    async def make(self, call: ActorCall, send: Callable[[], Awaitable[Json]]) -> Json:
        """Make one try at a call through the node, by `send`. See `ActorCall.intercept`."""
        if _is_question(call.method):
            return await send()
        if self._is_read_only(call.reference, call.method):
            result = await send()
            if not call.is_harmless:  # it has called others
                self._has_changed = True
                self._announce()
            return result
        announcement = self._announce()
        if announcement is not None:
            await call.wait_for(announcement, Stage.HELD)
            self._refuse_after_end()
        with self._opened():
            try:
                result = await send()
            except BaseException as error:
                self._has_changed |= not _is_clean_failure(call, error)
                raise
            self._has_changed |= not call.is_harmless
            return result

    def note_stream(self, reference: AddressableReference, method: str) -> None:
        if current_call.get() is self._call and not self._is_read_only(reference, method):
            self._has_changed = True

    async def outlast(self, request: Callable[[], Awaitable[_Result]], tries: Tries) -> _Result:
        if self.has_returned or current_call.get() is not self._call:  # a task or a hook has inherited the context
            return await super().outlast(request, tries)
        self._refuse_after_end()
        if not self._may_fail():  # so it also waits for a type whose only node restarts
            tries.since = asyncio.get_running_loop().time()
        if tries.is_from_client:
            request = partial(self._through_client, request)
        elif tries.is_transaction:
            request = partial(self._transact, request, has_id=tries.has_id)
        return await super().outlast(request, tries)

    async def _through_client(self, request: Callable[[], Awaitable[_Result]]) -> _Result:
        has_run = True
        with self._opened():
            try:
                return await request()
            except OrbitError as error:
                has_run = error.executed is not Executed.NO
                raise
            finally:
                self._has_changed |= has_run

    async def _transact(self, request: Callable[[], Awaitable[_Result]], *, has_id: bool) -> _Result:
        """Make one try at a transaction. If that commits a change, it sets `has_counted` of the method's call."""
        if self._writer is not None and self._call.outlives_commit:
            announcement = self._announce()
            if announcement is not None:
                await asyncio.shield(announcement)
            if self._is_commit_known:
                await self._writer.count_attempt()
            elif not has_id:
                await self._writer.forbid_resuming()
            self._refuse_after_end()
        with self._opened():
            try:
                return await request()
            except (TransactionInDoubt, asyncio.CancelledError):
                self._is_in_doubt = True
                self._has_changed |= not self._is_commit_known
                raise

    # ------------------------------------------------------------ what they share

    @contextmanager
    def _opened(self) -> Iterator[None]:
        end = asyncio.get_running_loop().create_future()
        self._open.add(end)
        try:
            yield
        finally:
            self._open.remove(end)
            end.set_result(None)

    def _announce(self) -> asyncio.Task[None] | None:
        return None if self._writer is None else self._writer.announce(self._call)

    def _refuse_after_end(self) -> None:
        """Raise CommitRefused if the method has failed or was cut off: a retry must find what a crash would leave."""
        if self._has_failed or is_lost(self._call, self._call.ending):
            raise CommitRefused(f"{self._call} has failed or was cut off, so it can call no more actors")

    def _is_read_only(self, reference: AddressableReference, name: str) -> bool:
        actor_type = self._shared.find_type(reference.addressable_type) or proxied_type(reference.addressable_type)
        method = None if actor_type is None else actor_type.methods.get(name)
        return method is not None and method.is_read_only

    def _may_fail(self) -> bool:
        call = self._call
        is_running = not call.is_over and call.ending is None and current_call.get() is call
        return not (self._writer is not None and (self._has_changed or call.has_counted) and is_running)

    def _add_time(self, seconds: float) -> None:
        self._call.deadline += seconds


def is_lost(call: ActorCall, error: OrbitError | None) -> bool:
    """Return whether a method has ended as in a crash: its own node or an outage has cut it off, or lost its result."""
    if isinstance(error, TimeoutError):
        return call.has_met_outage or has_met_outage(error)
    is_unsaved = call.answer is not None and isinstance(error, StateUnavailable | StateUnknown)
    return is_unsaved or isinstance(error, DrainingError | LeaseExpired)


def _is_clean_failure(call: ActorCall, error: BaseException) -> bool:
    """Return whether a failed call has changed nothing, or else has saved a stop itself."""
    if not isinstance(error, OrbitError):
        return False
    is_watched = delivery_of(call.id.partition(".")[0]) is not None
    return error.executed is Executed.NO or (error.executed is Executed.YES and is_watched)


def _is_question(method: str) -> bool:
    return method.endswith(("$status", "$wait"))
