"""Sends an active actor's events to its subscribers once they are committed, without ever delaying the actor.

An activation gets a feed with its first subscriber. The feed hears of each change when the change is sent to the log,
and sends the change's events when it is durable. Each subscriber has a bounded `Inbox`, so the actor never waits for a
subscriber. A subscriber whose inbox has filled up subscribes again with its cursor, and reads the rest from the store.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias, cast

from orbit_lite._base.fast import FAST
from orbit_lite.actors.model.limits import LARGEST_INBOX
from orbit_lite.actors.model.updates import Kind, Topic, Update
from orbit_lite.actors.subscriptions.events import EVENTS, NOW, START, Event, Head, key_after, number_of
from orbit_lite.actors.turns.buffer import Changes
from orbit_lite.actors.turns.hooks import Observer
from orbit_lite.errors import CommitRefused, CursorExpired, OrbitError, Status, quote
from orbit_lite.model.records import Change, Records
from orbit_lite.model.rows import RowPage, ScanRows, SpaceChange

if TYPE_CHECKING:
    from orbit_lite.actors.turns.activation import Activation

#: Bytes that an update takes in an inbox besides its text.
_PER_UPDATE: Final = 100


#: Offers updates to a subscriber without waiting, and returns how many of the first it has taken. It never raises.
Outlet: TypeAlias = Callable[[Sequence[Update]], int]


class Batch(list[Update]):
    """A list of updates that were taken from an inbox together, with a reference to that inbox."""

    __slots__ = ("inbox",)

    inbox: Inbox


class Inbox:
    """A bounded queue of the updates that wait for one subscriber. When it is full, it stops accepting updates.

    Attributes:
        has_ended: whether it accepts no more updates.
        outlet: an optional function that hands new updates straight to the subscriber, which saves waking a task. It is
            tried only while `take` waits. The queue is empty then, so the updates stay in order.
    """

    __slots__ = ("_error", "_loop", "_size", "_updates", "_waiter", "has_ended", "outlet")

    def __init__(self) -> None:
        self.has_ended = False
        self.outlet: Outlet | None = None
        self._loop = asyncio.get_running_loop()
        self._updates = Batch()
        self._size = 0
        self._error: BaseException | None = None
        self._waiter: asyncio.Future[None] | None = None

    def put(self, updates: Sequence[Update]) -> None:
        """Queue one or more updates for the subscriber. A watched method's new result replaces any that still waits."""
        if self.has_ended:
            return
        if FAST and self.outlet is not None and self._waiter is not None:
            if (taken := self.outlet(updates)) == len(updates):
                return
            updates = updates[taken:]
        for update in updates:
            if update.kind is Kind.VALUE:
                self._updates[:] = [update]
            elif not self.has_ended:
                self._updates.append(update)
                self._size += len(update.text) + _PER_UPDATE
                self.has_ended = self._size > LARGEST_INBOX
        self._wake()

    def end(self, error: BaseException | None = None) -> None:
        """Stop accepting updates.

        Once the queued updates have been taken, `take` raises `error`. Without an error, it returns an empty list, and
        the subscriber then subscribes again.
        """
        if not self.has_ended:
            self.has_ended, self._error = True, error
            self._wake()

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    async def take(self) -> Sequence[Update]:
        """Wait for updates, and return all that are queued.

        Once the inbox has ended and is empty, raise the error that `end` got, or else return an empty list.
        """
        if not self._updates and not self.has_ended:
            self._waiter = self._loop.create_future()
            await self._waiter
        updates, self._updates, self._size = self._updates, Batch(), 0
        updates.inbox = self
        if not updates and self._error is not None:
            raise _copy_of(self._error)
        return updates


def _copy_of(error: BaseException) -> BaseException:
    """Return a copy of an exception for one subscriber.

    Subscribers cannot share one exception object, because each of them modifies the exception that it gets.
    """
    copy = type(error).__new__(type(error), *error.args)
    copy.args, copy.__cause__ = error.args, error.__cause__
    vars(copy).update(vars(error))
    return copy


class Feed(Observer):
    """Sends an actor's updates to its subscribers, during one activation of the actor.

    The updates are the actor's committed events, and its drafts: values that are sent without being saved.

    Args:
        commit: a future for the activation's last commit, or None if that commit is durable already.
        lose: a function that ends the activation. Its argument is the reason.

    Attributes:
        on_change: callbacks that run for each change of the actor, before that change is durable. They also run when
            the feed closes.
    """

    def __init__(
        self, activation: Activation, records: Records, commit: asyncio.Future[None] | None, lose: Callable[[str], None]
    ) -> None:
        self.is_closed = False
        self.on_change: dict[Callable[[], object], None] = {}
        #: Limits the runs of watched methods that are in the mailbox.
        self.watching: asyncio.Semaphore | None = None
        self._activation = activation
        self._records = records
        self._lose = lose
        self._subscribers: dict[Inbox, None] = {}
        #: The subscribers for which all earlier commits are durable, and whether each takes drafts.
        self._inboxes: dict[Inbox, bool] = {}
        self._due: deque[tuple[asyncio.Future[None] | None, Callable[[], None]]] = deque()
        self._commit = commit
        self._batch: list[Update] = []  # the events of the commits that have become durable together

    @property
    def is_used(self) -> bool:
        """Whether the activation has any subscriber, to its events or to a watched method."""
        return bool(self._subscribers or self.on_change)

    def head(self) -> Head:
        """Return where the actor's saved events begin and end. Raises ClusterError.

        This includes the events whose commit is under way, but not the events of a method that is still running.
        """
        return Head.of(self._activation.buffer.header(EVENTS, with_pending=False))

    # ------------------------------------------------------------ what the actor does

    def note(self, change: Change, commit: asyncio.Future[None] | None, deleted_rows: Changes) -> None:
        """Tell the feed that a change of the actor is being committed.

        The functions in `on_change` are called at once. The events that the change contains are sent to the subscribers
        once `commit` is done.

        Args:
            deleted_rows: if the actor was deleted, the uncommitted row changes that the deletion has discarded. The
                events among these rows are still sent.
        """
        events, self._commit = change.spaces.get(EVENTS), commit
        is_deleted = change.state is None or (events is not None and events.is_cleared)
        if self._subscribers and (is_deleted or events is not None):
            cursor = self.head().cursor
            if is_deleted:
                self._after(commit, partial(self._send, cursor, deleted_rows.get(EVENTS), is_last=True))
            if events is not None:
                self._after(commit, partial(self._send, START if is_deleted else cursor, events))
        for listener in self.on_change:
            listener()

    def _send(self, cursor: str, events: SpaceChange | None, *, is_last: bool = False) -> None:
        """Add the events that follow a cursor to the next batch for the subscribers.

        Args:
            is_last: whether the actor is deleted after these events, which ends the subscriptions.
        """
        for row in () if events is None else events.rows.values():
            event = Event.of(row)
            if event.previous == cursor:
                cursor = event.cursor
                self._batch.append(Update(Kind.EVENT, cursor, event.text))
            elif number_of(event.cursor) > number_of(cursor):  # the turn has published more than the actor keeps
                self._end(None)
        if is_last and cursor != START:
            self._end(deleted(cursor))

    def _send_batch(self) -> None:
        if batch := self._batch:
            self._batch = []
            for inbox in self._inboxes:
                inbox.put(batch)

    def draft(self, text: str) -> None:
        """Send a draft, an unsaved value, at once to the subscribers that have asked for drafts."""
        updates = [Update(Kind.DRAFT, text=text)]
        for inbox, with_drafts in self._inboxes.items():
            if with_drafts:
                inbox.put(updates)

    def _after(self, commit: asyncio.Future[None] | None, action: Callable[[], None]) -> None:
        """Queue `action`, to be called once `commit` is durable. Queued actions are called in their order."""
        self._due.append((commit, action))
        if commit is None or commit.done():
            self._flush()
        else:
            commit.add_done_callback(self._flush, context=Context())

    def _flush(self, _: object = None) -> None:
        while self._due and ((commit := self._due[0][0]) is None or commit.done()):
            if commit is not None and (commit.cancelled() or commit.exception() is not None):
                self.close()
            else:
                self._due.popleft()[1]()
        self._send_batch()

    def _end(self, error: OrbitError | None) -> None:
        self._send_batch()
        for inbox in self._inboxes:
            inbox.end(error)

    def close(self) -> None:
        """End all subscriptions to this activation with a retryable error, so that they move to the next activation."""
        self.is_closed = True
        self._due.clear()
        self._send_batch()
        for inbox in self._subscribers:
            inbox.end(self.refusal())
        for listener in self.on_change:
            listener()

    def refusal(self) -> OrbitError:
        """Return the retryable error that tells a subscriber that the actor's activation has ended."""
        return CommitRefused(f"{quote(str(self._activation.actor))} is activated anew")

    # ------------------------------------------------------------ subscribers

    async def events(self, topic: Topic, inbox: Inbox) -> AsyncGenerator[Sequence[Update], None]:
        """Yield batches of updates for one subscriber: BEGIN, the saved events after its cursor, and then new events.

        Raises OrbitError, such as CursorExpired.
        """
        head = self.head()
        cursor = head.cursor if topic.after == NOW or (not topic.after and head.cursor == START) else topic.after

        def join() -> None:
            if inbox in self._subscribers:
                self._send_batch()
                self._inboxes[inbox] = topic.with_drafts
                inbox.put([Update(Kind.BEGIN, cursor)])

        self._subscribers[inbox] = None
        try:
            self._after(self._commit, join)
            begin, *new = await inbox.take()
            saved = await self._read(cursor, head)  # so that a cursor that has expired never begins
            yield [begin, *saved]
            while saved:
                if saved := await self._read(saved[-1].cursor, head):
                    yield saved
            if new:
                yield new
            while updates := await inbox.take():
                yield updates
        finally:
            del self._subscribers[inbox]
            self._inboxes.pop(inbox, None)

    async def _read(self, cursor: str, head: Head) -> list[Update]:
        """Read one page of the saved events after a cursor, up to `head`. An empty cursor begins at the oldest."""
        if cursor == head.cursor:
            return []
        number, last = number_of(cursor or START), number_of(head.cursor)
        if number >= last:
            raise deleted(cursor)
        scan = ScanRows(self._activation.actor, self._activation.epoch, EVENTS, key_after(number), key_after(last))
        await asyncio.sleep(0)  # a store in memory never waits
        try:
            (page,) = await self._records.read([scan])
        except CommitRefused as error:  # without calls, nothing else would show that a late claim has outdated it
            self._lose(f"its events cannot be read: {error}")
            raise
        events = [Event.of(row) for _, row in cast(RowPage, page).rows]
        if not cursor and not events:
            raise self.refusal()  # all that the head knows is gone by now
        if not events or (cursor and number_of(events[0].previous) > number):
            raise too_old(cursor) if number_of(self.head().cursor) >= last else deleted(cursor)
        if cursor and events[0].previous != cursor:
            raise deleted(cursor)
        return [Update(Kind.EVENT, event.cursor, event.text) for event in events]


def too_old(cursor: str) -> CursorExpired:
    """Build the error for a subscriber's cursor that is too old: the actor has deleted the event that follows it."""
    return CursorExpired(f"the cursor {cursor} is too old: the actor no longer keeps the next event. Start again")


def deleted(cursor: str) -> CursorExpired:
    """Return the error for a cursor that does not belong to any event of this actor.

    The cursor may be from before the actor was deleted or restored, or from another actor.
    """
    problem = f"the cursor {cursor} is of another history: the actor was deleted or restored, or is another one"
    return CursorExpired(f"{problem}. Start again", code=Status.NOT_FOUND)
