"""The rules of one queue: who waits, who holds a slot, and who is next. Times are Unix milliseconds.

Each queue key has its own FIFO of tickets, and the keys themselves stand in one of two orders (see `rows`): READY if
their first ticket may go, and TIMED if it waits for the key's rate. A key without a free slot is in neither. So a grant
never skips anything, and neither its cost nor the queue's memory grows with the runs or keys that wait.

A child may also go ahead in the slot of its lender; see `holders`.

A run that waits for the rate holds no slot. It counts towards the rate from its grant on, even if its actor is busy.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from orbit_lite.actors.queues.declaring import Limits
from orbit_lite.actors.queues.holders import Holders, Need
from orbit_lite.actors.queues.rates import Rate, Starts, up_to
from orbit_lite.actors.queues.rows import (
    AGES,
    CHILDREN,
    HOLDERS,
    LANES,
    READY,
    SUMMARY,
    TIMED,
    Group,
    Holder,
    Lane,
    ReadyPosition,
    Summary,
    TimedPosition,
    lane_of,
    rank,
    waiting_for,
    waiting_in,
)
from orbit_lite.actors.queues.table import Table
from orbit_lite.actors.runs.links import Ticket
from orbit_lite.actors.scheduled.plans import SLACK_MS

#: The groups that order the queue keys, by `Lane.order`.
_ORDERS: Final = {READY.name: READY, TIMED.name: TIMED}


class Grants(NamedTuple):
    """The result of one round of granting slots.

    Attributes:
        tickets: the tickets that have got a slot.
        due: the time at which more tickets may get a slot even without a notification; infinite for never.
    """

    tickets: list[Ticket]
    due: float


class _Timer(NamedTuple):
    """A queue key (such as a customer's id), and the time at which to check again whether its next run may start."""

    due: float
    key: str


class Scheduler:
    """The waiting runs and the slot holders of one queue, and the rules that choose which run starts next.

    Each run is represented by a `Ticket`. Call `load` once before all other methods, and `save` at the end of each call
    of the queue's actor.

    Attributes:
        now: the time of the running call of the queue's actor. The user of this object sets it.
    """

    def __init__(self, table: Table) -> None:
        self.now = 0
        self.summary = Summary()
        self.holders = Holders()
        self._table = table
        #: The queue keys that `_place` must look at, in order.
        self._changed_keys: dict[str, None] = {}
        self._last_grant_was_lent = False

    async def load(self) -> None:
        """Read the queue's saved data into memory.

        That is the queue's counters and settings, the runs that hold a slot, and each run's number of waiting
        child runs.
        """
        self.summary = await self._table.get(SUMMARY) or Summary()
        async for child in self._table.scan(CHILDREN):
            self.holders.count_waiting_children(child.value.lender, 1)
        async for holder in self._table.scan(HOLDERS):
            self.holders.add(holder.value.ticket, is_starting=holder.value.is_starting)

    def save(self) -> None:
        """Write the queue's changes into the running turn, which commits them."""
        self.summary.running = len(self.holders)
        self._table.put(SUMMARY, "", self.summary)
        self._table.flush()

    def declare(self, limits: Limits) -> None:
        """Make `limits` the queue's concurrency and rate limits from now on."""
        if limits != self.summary.limits:
            self.summary.limits = limits
            self._void_times()

    def note_set_back(self) -> None:
        """Adjust the rate limits after the clock was set back.

        Recorded starts that now lie in the future are moved to the present. Otherwise they would make runs wait for
        longer than the period of a rate.
        """
        self.summary.starts = up_to(self.summary.starts, self.now)
        self._void_times()

    def _void_times(self) -> None:
        self.summary.edition += 1
        self._changed_keys |= dict.fromkeys(self.holders.queue_keys)
        self.holders.idle.end_postponements()

    # ------------------------------------------------------------ notifications, which may come twice

    async def expect(self, tickets: Iterable[Ticket]) -> None:
        """Prefetch the saved rows of these tickets (entries of runs in the queue) with one read of the store.

        Call this before applying a batch of notifications about the tickets. Each would otherwise need its own read.
        """
        may_wait = [ticket for ticket in tickets if ticket.id not in self.holders]
        if len(may_wait) > 1:
            await self._table.read_ahead([(waiting_in(lane_of(ticket.key)), rank(ticket)) for ticket in may_wait])

    async def enter(self, ticket: Ticket) -> None:
        """Make a run wait in the queue, by adding its ticket. Do nothing if the ticket already waits or holds a slot.

        There is one exception. A ticket may name a `lender`, another run whose slot it may share, and a second copy of
        a waiting ticket may name a different lender. The new copy replaces the old copy if the new lender holds a slot
        and the old lender does not.
        """
        if ticket.id in self.holders:
            return
        waiting = await self._waiting_copy(ticket)
        if waiting is not None:
            if self.holders.has_run(waiting.lender) or not self.holders.has_run(ticket.lender):
                return
            self._remove_waiting(waiting)
        self._add_waiting(ticket)

    async def begin(self, ticket: Ticket) -> None:
        """Record that a ticket's run has begun, so that it counts against the queue's rate limits from now on.

        Counting the run when it gets its slot would be too early, because it may begin much later. Other runs may have
        used up the limit of that later period, and this run would then exceed the limit.
        """
        if not self.holders.is_starting(ticket.id):
            return
        self.holders.note_start(ticket.id)
        self.summary.starts = self._queue_rate.with_start(self.summary.starts, self.now)
        lane_id = lane_of(ticket.key)
        lane = await self._lane(lane_id)
        self._table.put(LANES, lane_id, lane._replace(starts=self._key_rate.with_start(lane.starts, self.now)))
        self._table.put(HOLDERS, ticket.id, Holder(self.holders[ticket.id], is_starting=False))
        self._changed_keys[ticket.key] = None

    async def end(self, ticket: Ticket) -> None:
        """Remove a ticket from the queue, because its run no longer needs the slot.

        The run may have begun without the queue having heard of it. So if the run does not count against the rate
        limits yet, it is first counted as having started now.
        """
        await self.begin(ticket)
        await self.drop(ticket)

    async def drop(self, ticket: Ticket) -> None:
        """Remove a run's ticket (its entry) from the queue, whether the run is waiting or holds a slot."""
        if ticket.id in self.holders:
            holder = self.holders.remove(ticket.id)
            self._table.delete(HOLDERS, ticket.id)
            self._changed_keys[holder.key] = None
            return
        waiting = await self._waiting_copy(ticket)
        if waiting is not None:
            self._remove_waiting(waiting)

    # ------------------------------------------------------------ rows

    async def _waiting_copy(self, ticket: Ticket) -> Ticket | None:
        """Return the queue's saved copy of a ticket if that ticket is waiting, or else None.

        The copy may differ in `lender`, the run whose slot the ticket's run may share.
        """
        return await self._table.get(waiting_in(lane_of(ticket.key)), rank(ticket))

    def _add_waiting(self, ticket: Ticket) -> None:
        self._table.put(AGES, ticket.id, ticket.since, is_new=True)
        self._table.put(waiting_in(lane_of(ticket.key)), rank(ticket), ticket)
        if ticket.lender:
            self._table.put(waiting_for(ticket.lender), rank(ticket), ticket)
            self.holders.count_waiting_children(ticket.lender, 1)
        self.summary.depth += 1
        self._changed_keys[ticket.key] = None

    def _remove_waiting(self, ticket: Ticket) -> None:
        self._table.delete(AGES, ticket.id)
        self._table.delete(waiting_in(lane_of(ticket.key)), rank(ticket))
        if ticket.lender:
            self._table.delete(waiting_for(ticket.lender), rank(ticket))
            self.holders.count_waiting_children(ticket.lender, -1)
        self.summary.depth -= 1
        self._changed_keys[ticket.key] = None

    async def _lane(self, lane_id: str) -> Lane:
        lane = await self._table.get(LANES, lane_id) or Lane("", "", [])
        if lane.starts and lane.starts[-1].time > self.now + SLACK_MS:
            lane = lane._replace(starts=up_to(lane.starts, self.now))
            self._table.put(LANES, lane_id, lane)
        return lane

    async def _first(self, group: Group[Ticket]) -> Ticket:
        """Return the first ticket in a group of the queue's rows. The group must not be empty."""
        row = await self._table.first(group)
        assert row is not None  # noqa: S101  # the group has a ticket
        return row.value

    # ------------------------------------------------------------ limits

    @property
    def _queue_rate(self) -> Rate:
        return Rate.of(self.summary.limits.get("rate"))

    @property
    def _key_rate(self) -> Rate:
        return Rate.of(self.summary.limits.get("rate_per_key"))

    @property
    def _slots_per_key(self) -> int | None:
        return self.summary.limits.get("concurrency_per_key")

    def _queue_has_slot(self) -> bool:
        limit = self.summary.limits.get("concurrency")
        return limit is None or self.holders.slots() < limit

    def _key_has_slot(self, key: str) -> bool:
        return not self.holders.is_full(key, self._slots_per_key)

    def _next_start_of_key(self, key: str, starts: list[Starts]) -> float:
        """Return the earliest time at which the queue's rate limits let another run with this queue key begin.

        `starts` are the recent starts of runs with that key.
        """
        starting = self.holders.starting_with(key)
        # A grant to a busy actor holds a share of the queue's rate, so each key leaves half of that to the others.
        if 2 * starting >= self._queue_rate.runs:
            return math.inf
        return self._key_rate.next_start(starts, starting)

    # ------------------------------------------------------------ the orders of the queue keys

    async def _place(self, key: str, *, was_served: bool = False) -> bool:
        """Check a queue key against its limits, and put the key into the group of rows that fits the result.

        The key goes into READY if its first waiting ticket may start now. It goes into TIMED if it must be checked
        again at a known time. Otherwise it goes into neither group.

        Args:
            key: the queue key.
            was_served: the key has just got a slot, so it moves behind the other ready keys of its priority.

        Returns:
            Whether the key is READY.
        """
        lane_id = lane_of(key)
        old = await self._lane(lane_id)
        first = await self._table.first(waiting_in(lane_id))
        if first is not None:
            due = self._next_start_of_key(key, old.starts)
        elif old.starts:  # the lane is forgotten then
            due = self._key_rate.expiry(old.starts[-1])
        else:
            due = 0

        if self.now < due < math.inf:
            new = Lane(TIMED.name, TimedPosition(self.summary.edition, int(due), lane_id).render(), old.starts)
        elif first is not None and due <= self.now and self._key_has_slot(key):
            self.summary.turn += 1
            position = ReadyPosition.of(first.key, self.summary.turn)
            if old.order == READY.name and not was_served:
                position = ReadyPosition(position.priority, ReadyPosition.parse(old.position).turn)
            new = Lane(READY.name, position.render(), old.starts)
        else:
            new = Lane("", "", old.starts)

        if new != old or first is None:
            if old.order:
                self._table.delete(_ORDERS[old.order], old.position)
            if new.order:
                self._table.put(_ORDERS[new.order], new.position, key)
            if new.order or first is not None:
                self._table.put(LANES, lane_id, new)
            else:
                self._table.delete(LANES, lane_id)
        self._changed_keys.pop(key, None)
        return new.order == READY.name

    async def _next_timer(self) -> _Timer:
        row = await self._table.first(TIMED)
        if row is None:
            return _Timer(math.inf, "")
        position = TimedPosition.parse(row.key)
        if position.edition != self.summary.edition:
            return _Timer(0, row.value)
        return _Timer(position.due, row.value)

    # ------------------------------------------------------------ who is next

    async def grant(self, limit: int) -> Grants:
        """Give slots to at most `limit` waiting tickets."""
        summary = self.summary
        granted: list[Ticket] = []
        for key in list(self._changed_keys):
            await self._place(key)
        for _ in range(limit):  # placing a key counts too, which bounds the turn
            timer = await self._next_timer()
            if timer.due <= self.now:
                await self._place(timer.key)
                continue
            if summary.is_paused or not summary.depth:
                return Grants(granted, timer.due)
            next_start = self._queue_rate.next_start(summary.starts, self.holders.starting())
            if next_start > self.now:
                return Grants(granted, next_start)

            child = await self._next_child()
            ticket = child
            ready = await self._table.first(READY)
            if ready is not None and self._queue_has_slot():
                if not await self._place(ready.value):  # its limits have changed
                    continue
                ticket = await self._first(waiting_in(lane_of(ready.value)))
                if child is not None and self._goes_before(child, ticket):
                    ticket = child
            if ticket is None:
                return Grants(granted, timer.due)
            self._last_grant_was_lent = ticket == child
            await self._give_slot(ticket)
            granted.append(ticket)
        return Grants(granted, self.now)

    def _goes_before(self, child: Ticket, other: Ticket) -> bool:
        """Return whether the waiting run `child` should start before the waiting run `other`.

        `child` would share the concurrency slot of a run that awaits it, while `other` would take a free slot. So the
        two do not compete for a slot. The order still matters, because both count against the queue's rate limit.
        """
        if child.priority == other.priority:  # they take turns
            return not self._last_grant_was_lent
        return child.priority > other.priority

    async def _give_slot(self, ticket: Ticket) -> None:
        limits = self.summary.limits
        has_rate = bool(limits["rate"] or limits["rate_per_key"])
        self.holders.idle.note_served(ticket.lender)
        self._remove_waiting(ticket)
        self.holders.add(ticket, is_starting=has_rate)
        self._table.put(HOLDERS, ticket.id, Holder(ticket, is_starting=has_rate))
        await self._place(ticket.key, was_served=True)

    async def _next_child(self) -> Ticket | None:
        """Return the ticket of a waiting child run that may start now by sharing the slot of a run that awaits it.

        Return None if there is no such child.
        """
        idle = self.holders.idle
        for uid in idle.take_unread():
            child = await self._first(waiting_for(uid))
            idle.add(uid, Need(child.key, needs_slot=child.key != self.holders.key_of_run(uid)))
        for need in idle.due_needs(self.now):
            lender = self._lender_for(need)
            if lender is None:
                continue
            lane = await self._lane(lane_of(need.key))
            next_start = self._next_start_of_key(need.key, lane.starts)
            if next_start <= self.now:
                return await self._first(waiting_for(lender))
            # While runs of the key are starting, that time may change with any notification.
            idle.postpone(need, 0 if self.holders.starting_with(need.key) else next_start)
        return None

    def _lender_for(self, need: Need) -> str | None:
        """Return the uid of a run that may now share its slot with its first waiting child run, or None.

        Only children with the start condition `need` are considered. That condition may say that the child also needs a
        slot of its own queue key. If that key has no free slot, the child may start only to resolve a deadlock.
        """
        if need.needs_slot and not self._key_has_slot(need.key):
            return self.holders.deadlocked_lender(need.key, self._slots_per_key)
        return self.holders.idle.first_with(need)
