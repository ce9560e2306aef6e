"""Sends an activation's changes to the store without waiting for each to become durable.

Each commit builds on the commit before it, so the activation ends when a commit is lost.

While more than 8 MiB of an actor's changed rows are on their way to the store, the actor's next call waits for them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from dataclasses import replace
from typing import Any, cast

from orbit_lite._base.runtime.futures import when_done
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.actors.indexes.fields import WAIT_SHARE
from orbit_lite.actors.model.limits import LARGEST_ROWS
from orbit_lite.actors.store.prepared import prepared_state
from orbit_lite.actors.turns.hooks import Observer
from orbit_lite.actors.turns.working_state import WorkingState
from orbit_lite.errors import (
    CommitRefused,
    Executed,
    IndexNotReady,
    OrbitError,
    quote,
)
from orbit_lite.model.records import Change, ChangeSet, Records
from orbit_lite.model.rows import ActorPage, GetActors

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between the first two attempts while a unique index is filled. The pause doubles.
_FIRST_PAUSE = 0.05
#: The longest pause between two such attempts, in seconds.
_MAX_PAUSE = 1.0
#: Seconds for which a hook waits for the index. A method has its call's time limit.
_HOOK_TIMEOUT = 5.0


class Commits:
    """Sends the commits of one activation to the store, and ends the activation if a commit fails.

    Attributes:
        is_alive: False once the activation has ended.
        last: the future of the latest commit, or None once that commit is durable.
        undecided: the future of a commit that adds a key to a unique index, until the store has answered. The store
            refuses such a commit if another actor has the same key.
        observer: a listener that is notified of each commit, if any.
    """

    __slots__ = ("_activation", "_host", "_records", "_state", "is_alive", "last", "observer", "undecided")

    def __init__(self, state: WorkingState, records: Records) -> None:
        self._host = state.host
        self._state = state
        self._activation = state.activation
        self._records = records
        self.is_alive = True
        self.last: asyncio.Future[None] | None = None
        self.undecided: asyncio.Future[None] | None = None
        self.observer: Observer | None = None

    def add(self, change: Change) -> None:
        """Start to commit a change of the actor. The actor's next call sees the change even before it is durable."""
        commit = self._records.commit(ChangeSet((change,)))
        self.last = commit = commit if isinstance(commit, asyncio.Future) else future_of(commit)
        when_done(commit, self._committed)
        if change.spaces:
            when_done(commit, lambda _: self._activation.buffer.committed(change.version))
        self.accept(change)

    def try_out(self, change: Change, running: Sequence[Any], decide: Callable[[Change | None], object]) -> None:
        """Start a commit that the store may refuse, because another actor may have the same key in a unique index.

        Until the store has answered, the attribute `undecided` holds the commit's task.

        Args:
            change: the change to commit. Unlike with `add`, later calls do not see it yet.
            running: the turns in progress. They keep the actor busy until the store has answered.
            decide: is called with the change if the store commits it, or with None if the store refuses it.
        """

        def decided(commit: asyncio.Future[None]) -> None:
            self.undecided = None
            if commit.cancelled():  # the event loop ends
                self.is_alive = False
                return
            error = commit.exception()
            if error is None or isinstance(error, CommitRefused):
                decide(None if error else change)
            else:
                self._committed(commit)

        work = self._once_ready(self._records.commit(ChangeSet((change,))), change, running)
        self.undecided = future_of(work, context=Context(), loop=self._host.loop)
        self.undecided.add_done_callback(decided)

    async def _once_ready(self, commit: Awaitable[None], change: Change, running: Sequence[Any]) -> None:
        """Wait for a commit, and send it again while the store refuses it because a unique index is still being built.

        Only the commit is repeated, not the actor's method that has made the change. Raises IndexNotReady if the index
        is not ready in time.
        """
        now = self._host.loop.time
        keys = self._activation.keys
        pause = _FIRST_PAUSE
        left = [WAIT_SHARE * (turn.call.deadline - now()) for turn in running if turn.method is not None]
        deadline = now() + min(left, default=_HOOK_TIMEOUT)
        while keys is not None:
            try:
                return await commit
            except IndexNotReady as error:
                keys.note_refusal()
                problem = keys.filler.problem and f". Filling it has stopped at this: {keys.filler.problem}"
                if now() + pause >= deadline or (problem and pause == _MAX_PAUSE) or not running:
                    raise IndexNotReady(error.message + problem) from None
            await asyncio.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE)
            index_keys = keys.with_version_index(change.index_keys)
            commit = self._records.commit(ChangeSet((replace(change, index_keys=index_keys),)))
        return await commit

    def accept(self, change: Change) -> None:
        """Make a change the actor's current version in memory, so that later calls continue from it.

        The change's commit must have started, but need not be durable yet. The observer, if any, is notified first.
        """
        if self.observer is not None:
            self.observer.note(change, self.last, self._state.deleted_rows)
        self._activation.accept(change, now=self._host.loop.time)
        if change.state is None or prepared_state(change.state) is not None:
            self._state.clear()
            self._activation.buffer.forget()
            self.is_alive = False

    def _committed(self, commit: asyncio.Future[None]) -> None:
        if self.last is commit:
            self.last = None
        error = commit.exception()
        if error is not None:
            if self._activation.keys is not None:
                self._activation.keys.note_refusal()
            self.lose(f"a change was not saved: {error}")

    def check_alive(self) -> None:
        """Raise CommitRefused if the activation has ended."""
        if not self.is_alive:
            raise CommitRefused(f"{quote(str(self._host.reference))} is activated anew", executed=Executed.NO)

    def lose(self, reason: str) -> None:
        """End the actor's activation because its changes cannot be saved, and log `reason` as a warning.

        The actor's running calls fail, and may be retried.
        """
        if self.is_alive:
            _log.warning("%s is activated anew, because %s", quote(str(self._host.reference)), reason)
            self.is_alive = False
            self._host.on_lost(reason)

    async def check_record(self, *, needs_claim: bool = True) -> None:
        """Read the actor's record from the store, and end this activation if the record is not as it has saved it.

        That is so if the record lacks one of this activation's commits, or if a later activation has taken ownership of
        the record. During an outage of the store, the read is retried until it succeeds.

        Args:
            needs_claim: if false, this activation goes on until the later one has changed the record.
        """
        activation = self._activation
        while self.is_alive:
            version = activation.version
            try:
                await self.saved()
                [page] = await self._records.read([GetActors([activation.actor])])
            except OrbitError:
                await asyncio.sleep(_MAX_PAUSE)
                continue
            [record] = cast(ActorPage, page).actors
            is_claimed = record.version > 0 and record.epoch != activation.epoch
            is_same = record.version == activation.version and record.state == activation.saved
            if record.version < version or (is_claimed and (needs_claim or not is_same)):
                self.lose("its record is no longer the one that it has saved")
            return

    async def saved(self) -> None:
        """Wait until all of the actor's commits so far are durable. If a commit fails, raise its error."""
        if self.last is not None:
            await asyncio.shield(self.last)

    @property
    def is_congested(self) -> bool:
        """Whether the changed rows that wait for the store take so much memory that the actor must `make_room`."""
        return self._activation.buffer.bytes_in_flight > LARGEST_ROWS

    async def make_room(self) -> None:
        """If the actor's unfinished commits take too much memory, wait until they have finished."""
        if self.is_congested and self.last is not None:
            await asyncio.wait([self.last])
