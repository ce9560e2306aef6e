"""The rules of one queue: who waits, who holds a slot, and who is next. Times are Unix milliseconds.

    group               key                     value
    SUMMARY                                     a `Summary`
    AGES                a waiting ticket's id   when it came
    _WAITING + lane     priority, id            the ticket
    _CHILDREN + lender  priority, id            the ticket again, if it has a lender
    HOLDERS             id                      the ticket, and whether the rates have yet to count it
    _LANES              lane                    its group and key in one of the next two, and its last starts
    _READY              priority, turn          a queue key whose limits let its first ticket go
    _TIMED              edition, time, lane     a queue key that waits for its rate, or to be forgotten

A lane is the digest of a queue key. A key without a free slot is in neither order, so nothing is ever skipped.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

from orbit_lite._actors.queues.declaring import HIGHEST_PRIORITY, read_rate
from orbit_lite._actors.queues.table import Table
from orbit_lite._actors.runs.links import Ticket

SUMMARY: Final = "a"
AGES: Final = "b"
HOLDERS: Final = "h"
_WAITING, _CHILDREN, _LANES, _READY, _TIMED = "wclrt"

#: The starts in one such part of a rate's period count as if they were all its last, which bounds their list.
_PARTS = 50
#: Times, each with a number of runs that began.
_Starts = list[list[int]]
#: What a lender's first child needs: its key, and whether a slot of that. None: not read yet.
_Need = tuple[str, bool] | None


@dataclass
class Summary:
    """limits: the fields of its `Queue`. edition: grows when they change. turn: the last one that a key has drawn."""

    limits: dict[str, Any] = field(default_factory=dict)
    is_paused: bool = False
    depth: int = 0
    running: int = 0
    edition: int = 0
    turn: int = 0
    starts: _Starts = field(default_factory=list)


class Line:
    """`load` comes first. holders: by id. starting: the keys of those that may begin at any moment, if rates care."""

    summary: Summary

    def __init__(self, table: Table) -> None:
        self.now = 0
        self.holders: dict[str, Ticket] = {}
        self.starting: dict[str, str] = {}
        self._table = table
        self._keys: dict[str, set[str]] = {}  # the ids of each key's holders
        self._by_uid: dict[str, Ticket] = {}
        self._waiting_children = Counter[str]()  # by lender
        self._children: dict[str, set[str]] = {}  # by lender, the ids of those that are holders
        self._lending: set[str] = set()  # the uids of the holders that have such a child
        self._idle: dict[str, _Need] = {}  # of those whose children all wait
        self._by_need: dict[_Need, dict[str, None]] = {}  # the same uids, in turn
        self._not_before: dict[_Need, float] = {}  # by the key's rate
        self._was_child = False  # the last grant
        self._changed: dict[str, None] = {}  # the keys to `_place`

    async def load(self) -> None:
        """Read what stays in memory."""
        self.summary = Summary(**await self._table.get(SUMMARY) or {})
        async for _, fields in self._table.scan(_CHILDREN):
            self._waiting_children[Ticket(*fields).lender] += 1
        async for _, (fields, is_starting) in self._table.scan(HOLDERS):
            self._hold(Ticket(*fields), is_starting=is_starting)

    def save(self) -> None:
        """End a turn."""
        self.summary.running = len(self.holders)
        self._table.put(SUMMARY, "", vars(self.summary))
        self._table.flush()

    def declare(self, limits: dict[str, Any]) -> None:
        """Apply these limits from now on."""
        if limits != self.summary.limits:
            self.summary.limits = limits
            self.summary.edition += 1
            self._changed |= dict.fromkeys(self._keys)
            self._not_before.clear()

    # ------------------------------------------------------------ news of runs, which may come twice

    async def enter(self, ticket: Ticket) -> None:
        """Let a ticket wait. If it does, it may get a lender in place of one that has no slot."""
        if ticket.id in self.holders:
            return
        if (old := await self._waiting(ticket)) is not None:
            if old.lender in self._by_uid or ticket.lender not in self._by_uid:
                return
            self._set_waiting(old, waits=False)
        self._set_waiting(ticket, waits=True)

    async def begin(self, ticket: Ticket) -> None:
        """Count a start. Counted at its grant, a delayed one could fall into a period that is full."""
        if self.starting.pop(ticket.id, None) is not None:
            summary, lane = self.summary, _lane(ticket.key)
            group, key, starts = await self._table.get(_LANES, lane) or ("", "", [])
            summary.starts = self._with_start("rate", summary.starts)
            self._table.put(_LANES, lane, [group, key, self._with_start("rate_per_key", starts)])
            self._table.put(HOLDERS, ticket.id, [self.holders[ticket.id], False])
            self._changed[ticket.key] = None

    async def end(self, ticket: Ticket) -> None:
        """Remove a ticket whose run may have begun."""
        await self.begin(ticket)
        await self.drop(ticket)

    async def drop(self, ticket: Ticket) -> None:
        """Remove a ticket."""
        if (held := self.holders.pop(ticket.id, None)) is not None:
            self._table.put(HOLDERS, held.id, None)
            self.starting.pop(held.id, None)
            for groups, name in ((self._keys, held.key), (self._children, held.lender)):
                groups[name].remove(held.id)
                if not groups[name]:
                    del groups[name]
            if self._by_uid.get(held.uid) == held:
                del self._by_uid[held.uid]
            self._classify(held.uid, held.lender)
            self._changed[held.key] = None
        elif (old := await self._waiting(ticket)) is not None:
            self._set_waiting(old, waits=False)

    async def _waiting(self, ticket: Ticket) -> Ticket | None:
        fields = await self._table.get(_WAITING + _lane(ticket.key), _rank(ticket))
        return Ticket(*fields) if fields else None

    def _set_waiting(self, ticket: Ticket, *, waits: bool) -> None:
        key = _rank(ticket)
        self._table.put(AGES, ticket.id, ticket.since if waits else None)
        self._table.put(_WAITING + _lane(ticket.key), key, ticket if waits else None)
        if ticket.lender:
            self._table.put(_CHILDREN + ticket.lender, key, ticket if waits else None)
            self._waiting_children[ticket.lender] += 1 if waits else -1
            self._classify(ticket.lender)
        self.summary.depth += 1 if waits else -1
        self._changed[ticket.key] = None

    def _hold(self, ticket: Ticket, *, is_starting: bool) -> None:
        self.holders[ticket.id] = ticket
        self._by_uid[ticket.uid] = max(ticket, self._by_uid.get(ticket.uid, ticket))
        self._keys.setdefault(ticket.key, set()).add(ticket.id)
        self._children.setdefault(ticket.lender, set()).add(ticket.id)
        self._classify(ticket.uid, ticket.lender)
        if is_starting:
            self.starting[ticket.id] = ticket.key

    def _classify(self, *uids: str) -> None:
        for uid in uids:
            self._lending.discard(uid)
            if uid in self._idle:
                del self._by_need[need := self._idle.pop(uid)][uid]
                if not self._by_need[need]:
                    del self._by_need[need]
                    self._not_before.pop(need, None)
            if not self._waiting_children[uid]:
                del self._waiting_children[uid]
            if uid in self._by_uid and uid in self._children:
                self._lending.add(uid)
            elif uid in self._by_uid and uid in self._waiting_children:
                self._idle[uid] = self._by_need.setdefault(None, {})[uid] = None

    # ------------------------------------------------------------ limits

    def _has_slot(self, key: str | None = None) -> bool:
        """Return whether a key has a free slot, or else the queue. A holder and one of its children share theirs."""
        if (limit := self.summary.limits.get("concurrency" if key is None else "concurrency_per_key")) is None:
            return True
        if key is None:
            return bool(len(self.holders) - len(self._lending) < limit)
        ids = self._keys.get(key, ())
        lenders = self._lending and self._lending.intersection(self.holders[id].lender for id in ids)
        return bool(len(ids) - sum(self._by_uid[uid].key == key for uid in lenders) < limit)

    def _rate(self, name: str) -> tuple[float, int]:
        return read_rate(rate) if (rate := self.summary.limits.get(name)) else (math.inf, 0)

    def _with_start(self, rate: str, starts: _Starts) -> _Starts:
        if not (period := self._rate(rate)[1]):
            return []
        kept = [one for one in starts if one[0] + period >= self.now]
        is_near = kept and kept[-1][0] * _PARTS // period >= self.now * _PARTS // period
        time, count = kept.pop() if is_near else (0, 0)
        return [*kept, [max(time, self.now), count + 1]]

    def _free_at(self, starts: _Starts, key: str | None = None) -> float:
        """Return from when the rate of a key, or else of the queue, allows another start."""
        left, period = self._rate("rate" if key is None else "rate_per_key")
        starting = sum(key in (None, its) for its in self.starting.values())
        # A grant to a busy actor holds a share of the queue's rate, so each key leaves half of that to the others.
        if (left := left - starting) <= 0 or (key is not None and 2 * starting >= self._rate("rate")[0]):
            return math.inf
        for time, count in reversed(starts):
            if (left := left - count) <= 0:
                return time + period + 1
        return 0

    # ------------------------------------------------------------ who is next

    async def _place(self, key: str, *, was_served: bool = False) -> bool:
        """Put a key into the order in which it belongs now, and return whether it is ready."""
        table, lane = self._table, _lane(key)
        group, position, starts = await table.get(_LANES, lane) or ("", "", [])
        first, _ = await table.first(_WAITING + lane)
        forgotten = starts[-1][0] + self._rate("rate_per_key")[1] + 1 if starts else 0
        due, new = self._free_at(starts, key) if first else forgotten, ("", "")
        if self.now < due < math.inf:
            new = _TIMED, f"{self.summary.edition:08x}{int(due):012x}{lane}"
        elif first and due <= self.now and self._has_slot(key):
            self.summary.turn += 1
            turn = position[8:] if group == _READY and not was_served else f"{self.summary.turn:016x}"
            new = _READY, first[:8] + turn
        if new != (group, position) or not first:
            if group:
                table.put(group, position, None)
            if new[0]:
                table.put(*new, key)
            table.put(_LANES, lane, [*new, starts] if first or new[0] else None)
        self._changed.pop(key, None)
        return new[0] == _READY

    async def _next_timed(self) -> tuple[float, str]:
        position, key = await self._table.first(_TIMED)
        if not position:
            return math.inf, ""
        return int(position[8:20], 16) if int(position[:8], 16) == self.summary.edition else 0, key

    async def _first(self, group: str) -> Ticket:
        return Ticket(*(await self._table.first(group))[1])

    def _in_deadlock(self, key: str) -> str:
        """Return a lender that waits for itself through this full key, and for no holder that can go on, if any."""
        left, seen = [self._keys[key]], set[str]()
        while left:
            for uid in {self.holders[id].uid for id in left.pop()} - seen:
                seen.add(uid)
                if uid in self._lending:
                    left.append(self._children[uid])
                elif (need := self._idle.get(uid)) and need[1] and not self._has_slot(need[0]):
                    left.append(self._keys[need[0]])
                else:
                    return ""
        return min((uid for uid in seen if self._idle.get(uid) == (key, True)), default="")

    async def _next_child(self) -> Ticket | None:
        """Return a child that can share its lender's slot. One look serves all lenders with the same need."""
        for uid in self._by_need.pop(None, ()):
            key = (await self._first(_CHILDREN + uid)).key
            self._idle[uid] = key, key != self._by_uid[uid].key
            self._by_need.setdefault(self._idle[uid], {})[uid] = None
        for need in (one for one in self._by_need if one and self._not_before.get(one, 0) <= self.now):
            key, is_full = need[0], need[1] and not self._has_slot(need[0])
            if lender := self._in_deadlock(key) if is_full else next(iter(self._by_need[need])):
                *_, starts = await self._table.get(_LANES, _lane(key)) or ("", "", [])
                if (due := self._free_at(starts, key)) <= self.now:
                    return await self._first(_CHILDREN + lender)
                self._not_before[need] = 0 if key in self.starting.values() else due
        return None

    async def grant(self, most: int) -> tuple[list[Ticket], float]:
        """Give slots to at most so many tickets. Return them, and when more may follow without any news."""
        summary, granted = self.summary, list[Ticket]()
        for key in list(self._changed):
            await self._place(key)
        for _ in range(most):
            due, key = await self._next_timed()
            if due <= self.now:
                await self._place(key)
                continue
            if summary.is_paused or not summary.depth:
                return granted, due
            if (free := self._free_at(summary.starts)) > self.now:
                return granted, free
            ticket = child = await self._next_child()
            position, key = await self._table.first(_READY)
            if position and self._has_slot():
                if not await self._place(key):  # its limits have changed
                    continue
                ticket = await self._first(_WAITING + _lane(key))
                # Both need the rate, so equals take turns.
                if child and (child.priority, not self._was_child) > (ticket.priority, False):
                    ticket = child
            if ticket is None:
                return granted, due
            self._was_child = ticket == child
            if need := self._idle.get(ticket.lender):  # it has had its turn
                self._by_need[need] = self._by_need.pop(need)
            is_counted = bool(summary.limits["rate"] or summary.limits["rate_per_key"])
            self._set_waiting(ticket, waits=False)
            self._hold(ticket, is_starting=is_counted)
            self._table.put(HOLDERS, ticket.id, [ticket, is_counted])
            await self._place(ticket.key, was_served=True)
            granted.append(ticket)
        return granted, self.now


def _lane(key: str) -> str:
    return sha256(key.encode()).hexdigest()[:24]


def _rank(ticket: Ticket) -> str:
    return f"{HIGHEST_PRIORITY - ticket.priority:08x}{ticket.id}"
