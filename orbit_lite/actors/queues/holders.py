"""Counts the slots that are in use, so that a run which awaits its child in the same queue cannot starve that child.

Such a run is a lender: it shares its slot with one child at a time. A holder is

    lending     while one of its children is a holder too. The two count as one.
    idle        while it has children, and they all wait. Its first child may have its slot.

All this is in memory only. It follows from the rows of the holders and of the waiting children.

A queue exceeds `concurrency_per_key` by one child if parents wait for each other's keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from orbit_lite.actors.runs.links import Ticket


class Need(NamedTuple):
    """What a waiting child run needs before it can start in the slot of its lender, the run that awaits it.

    Attributes:
        key: the child's queue key, whose rate must allow the start.
        needs_slot: the child's key differs from the lender's, so the child also needs a free slot of its own key.
    """

    key: str
    needs_slot: bool


class IdleLenders:
    """The uids of the runs that hold a slot of a queue while all their child runs wait in the same queue.

    Such a run is an *idle lender*: it may lend its slot to its first waiting child. The limits of the child's queue key
    must still allow the child to start, and a `Need` describes that condition. The runs are grouped by their `Need`, so
    that the limits are checked only once for each group.
    """

    def __init__(self) -> None:
        #: None until the lender's first child has been read.
        self._needs: dict[str, Need | None] = {}
        #: Both the needs and the lenders of each are in the order of their turns.
        self._by_need: dict[Need | None, dict[str, None]] = {}
        #: From when the rate of its key may allow a need.
        self._not_before: dict[Need | None, float] = {}

    def add(self, uid: str, need: Need | None = None) -> None:
        """Add a run that holds a slot while its child runs wait in the queue.

        `need` is the condition under which the run's first waiting child can start. Pass None if it is not known yet.
        `take_unread` then returns the run later.
        """
        self._needs[uid] = need
        self._by_need.setdefault(need, {})[uid] = None

    def discard(self, uid: str) -> None:
        """Remove the run with this uid from the collection, if the collection has it."""
        if uid not in self._needs:
            return
        need = self._needs.pop(uid)
        del self._by_need[need][uid]
        if not self._by_need[need]:
            del self._by_need[need]
            self._not_before.pop(need, None)

    def take_unread(self) -> Iterable[str]:
        """Remove and return the uids of the runs whose first waiting child has not been read from the store yet.

        For each run, the caller must read that child, work out the condition under which the child can start (a
        `Need`), and `add` the run again with that condition.
        """
        return self._by_need.pop(None, ())

    def need_of(self, uid: str) -> Need | None:
        """Return the condition (`Need`) under which the first waiting child of the run `uid` can start.

        Return None if the run is not in this collection, or if the condition is not known yet.
        """
        return self._needs.get(uid)

    def due_needs(self, now: int) -> Iterator[Need]:
        """Yield the start conditions (`Need`) of waiting child runs that the queue should check now.

        The conditions come in round-robin order. A condition is skipped if `postpone` has recorded that it cannot be
        met until after `now`.
        """
        for need in self._by_need:
            if need is not None and self._not_before.get(need, 0) <= now:
                yield need

    def first_with(self, need: Need) -> str:
        """Return the uid of a run whose first waiting child run has the start condition `need`.

        If there are several such runs, choose the run that was added to this collection first.
        """
        return next(iter(self._by_need[need]))

    def postpone(self, need: Need, until: float) -> None:
        """Note that child runs with the start condition `need` cannot start before the time `until`.

        Until then, `due_needs` does not yield that condition.
        """
        self._not_before[need] = until

    def end_postponements(self) -> None:
        """Undo every call of `postpone`, so that `due_needs` no longer skips any start condition (`Need`)."""
        self._not_before.clear()

    def note_served(self, uid: str) -> None:
        """Note that a waiting child of the run `uid` has got a slot, so that other children get the next chance.

        The runs are grouped by the condition under which their first child can start (a `Need`), and the groups take
        turns. This method moves the run's group to the end of that order. It does nothing if the run is not in this
        collection, or if its `Need` is not known.
        """
        need = self._needs.get(uid)
        if need is not None:
            self._by_need[need] = self._by_need.pop(need)


class Holders:
    """The runs that hold a slot of one queue, and so count against its concurrency limit.

    Each run is represented by its ticket, its entry in the queue. `in` and `[]` take a ticket's id.
    """

    def __init__(self) -> None:
        self.idle = IdleLenders()
        self._by_id: dict[str, Ticket] = {}
        #: By its uid, the newest ticket of each run.
        self._by_uid: dict[str, Ticket] = {}
        self._ids_by_key: dict[str, set[str]] = {}
        self._ids_by_lender: dict[str, set[str]] = {}
        #: By id, the queue keys of the holders whose start the rates have yet to count.
        self._starting: dict[str, str] = {}
        #: By lender, which need not be a holder.
        self._waiting_children = Counter[str]()
        #: The uids of the holders that are lending.
        self._lending: set[str] = set()

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[Ticket]:
        return iter(self._by_id.values())

    def __contains__(self, ticket_id: str) -> bool:
        return ticket_id in self._by_id

    def __getitem__(self, ticket_id: str) -> Ticket:
        return self._by_id[ticket_id]

    @property
    def queue_keys(self) -> Iterable[str]:
        """The queue keys (such as customers' ids) of the runs that hold a slot of the queue."""
        return self._ids_by_key

    def has_run(self, uid: str) -> bool:
        """Return whether a run holds a slot."""
        return uid in self._by_uid

    def key_of_run(self, uid: str) -> str:
        """Return the queue key of a run that holds a slot."""
        return self._by_uid[uid].key

    # ------------------------------------------------------------ changes

    def add(self, ticket: Ticket, *, is_starting: bool) -> None:
        """Record that a run now holds one of the queue's concurrency slots. `ticket` is the run's entry in the queue.

        `is_starting` says that the run does not count against the queue's rate limits yet.
        """
        self._by_id[ticket.id] = ticket
        self._by_uid[ticket.uid] = max(ticket, self._by_uid.get(ticket.uid, ticket))
        self._ids_by_key.setdefault(ticket.key, set()).add(ticket.id)
        self._ids_by_lender.setdefault(ticket.lender, set()).add(ticket.id)
        if is_starting:
            self._starting[ticket.id] = ticket.key
        self._classify(ticket.uid)
        self._classify(ticket.lender)

    def remove(self, ticket_id: str) -> Ticket:
        """Record that a run no longer holds a concurrency slot. Return the run's ticket, its entry in the queue."""
        ticket = self._by_id.pop(ticket_id)
        if self._by_uid.get(ticket.uid) == ticket:
            del self._by_uid[ticket.uid]
        _remove_member(self._ids_by_key, ticket.key, ticket_id)
        _remove_member(self._ids_by_lender, ticket.lender, ticket_id)
        self._starting.pop(ticket_id, None)
        self._classify(ticket.uid)
        self._classify(ticket.lender)
        return ticket

    def count_waiting_children(self, lender: str, change: int) -> None:
        """Add `change`, which may be negative, to the number of a run's children that wait in the queue."""
        self._waiting_children[lender] += change
        if not self._waiting_children[lender]:
            del self._waiting_children[lender]
        self._classify(lender)

    def _classify(self, uid: str) -> None:
        """Recompute whether a run shares its slot with a child run, or could share it.

        The run is *lending* if it and one of its children both hold a slot, which then counts as one slot. It is an
        *idle lender* if it holds a slot while all its children wait in the queue.

        What an idle lender's first child needs to start is forgotten here, because another child may be first now.
        """
        self._lending.discard(uid)
        self.idle.discard(uid)
        if uid not in self._by_uid:
            return
        if uid in self._ids_by_lender:
            self._lending.add(uid)
        elif uid in self._waiting_children:
            self.idle.add(uid)

    # ------------------------------------------------------------ starts that the rates have yet to count

    def is_starting(self, ticket_id: str) -> bool:
        """Return whether a ticket's run has got a slot, but does not count against the queue's rate limits yet.

        A run counts against them only once it has begun.
        """
        return ticket_id in self._starting

    def note_start(self, ticket_id: str) -> None:
        """Note that the run with this ticket now counts as started for the queue's rate limits."""
        del self._starting[ticket_id]

    def starting(self) -> int:
        """Return how many runs have got a slot, but do not count against the queue's rate limits yet.

        A run counts against them only once it has begun.
        """
        return len(self._starting)

    def starting_with(self, key: str) -> int:
        """Return how many runs with this queue key have got a slot, but do not yet count against the rate limits.

        A run counts against them only once it has begun.
        """
        return sum(starting_key == key for starting_key in self._starting.values())

    # ------------------------------------------------------------ slots

    def slots(self) -> int:
        """Return how many slots of the queue are in use."""
        return len(self._by_id) - len(self._lending)

    def slots_of(self, key: str) -> int:
        """Return how many concurrency slots are used by the runs with this queue key (such as a customer's id)."""
        ids = self._ids_by_key.get(key, ())
        if not self._lending:
            return len(ids)
        lenders = self._lending.intersection(self._by_id[ticket_id].lender for ticket_id in ids)
        shared = sum(self._by_uid[uid].key == key for uid in lenders)
        return len(ids) - shared

    def is_full(self, key: str, limit: int | None) -> bool:
        """Return whether a queue key has no free slot."""
        return limit is not None and self.slots_of(key) >= limit

    def deadlocked_lender(self, key: str, limit: int | None) -> str | None:
        """Detect a deadlock among the runs that use all slots of a queue key. Return one run's uid, or None.

        Each queue key, such as a customer's id, has a limited number of slots. The key is deadlocked if each run that
        holds one of its slots waits for a child run, and none of these children can ever start. A child can never start
        if it needs a slot of a key whose slots are all held by runs that are stuck in the same way.

        The returned run holds a slot, and its first waiting child needs a slot of `key`.

        Args:
            key: the queue key that has no free slot.
            limit: the number of slots of each key.
        """
        awaited = [self._ids_by_key[key]]
        seen: set[str] = set()
        while awaited:
            uids = {self._by_id[ticket_id].uid for ticket_id in awaited.pop()}
            for uid in uids - seen:
                seen.add(uid)
                need = self.idle.need_of(uid)
                if uid in self._lending:
                    awaited.append(self._ids_by_lender[uid])
                elif need is not None and need.needs_slot and self.is_full(need.key, limit):
                    awaited.append(self._ids_by_key[need.key])
                else:
                    return None
        need = Need(key, needs_slot=True)
        return min((uid for uid in seen if self.idle.need_of(uid) == need), default=None)


def _remove_member(sets: dict[str, set[str]], name: str, member: str) -> None:
    sets[name].remove(member)
    if not sets[name]:
        del sets[name]
