"""The records of all durable actors as of one log entry, and the rules by which an entry changes them.

- **An activation** of an actor begins with a claim, and its epoch is the index of the claim's entry. A change is valid
  only if it has the epoch of the actor's latest activation, and if it builds on the record's current version.
- **A creation** is a claim and the first change in one. It is valid only if the actor has neither a record nor a claim,
  so it ends no activation. And it replaces no answer that a deleted actor has left, so its call takes effect once.
- **An entry applies once.** Its author (a node's journal) numbers its entries and sends one at a time, so the last
  reply to each author is enough to detect a duplicate.
- **Results** of calls and transactions are kept for two to three spans of `SPAN_MS` by the cluster's clock, which the
  entries carry. So every replica forgets them at the same entry. An attempt to commit a transaction that began before
  the oldest results is refused, because nobody knows any more whether it was aborted. The result of a transaction whose
  id a user has chosen lasts a day longer; see `retention`.
- **A scheduled call** disappears in the entry in which its receiver commits the answer.
- **The parts** of a large commit are rows in a space that belongs to their author. They are deleted when a commit names
  them, when their author begins another large commit, or when the author is forgotten.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Container, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from heapq import merge
from operator import attrgetter
from typing import Final

from orbit_lite.actors.store.answers import ACTORS_OF, LASTING, NOTE, RESTORED_LASTING, failure_in
from orbit_lite.actors.store.entry import Entry, StoredCommit, read_commit
from orbit_lite.actors.store.index_entries import IndexEntries
from orbit_lite.actors.store.layers import Answer, Layers, Recent, Result, StoredCall, StoredSpace, Tables
from orbit_lite.actors.store.retention import SPAN_MS, lasting_spans, span_of
from orbit_lite.actors.store.rows import NO_SPACE, Rows
from orbit_lite.codec.wire import varint
from orbit_lite.errors import quote
from orbit_lite.model.records import COMPUTED, MOST_REPEATED, TOO_MANY_CALLS, UNCLAIMED, Change, Life, delivery_of
from orbit_lite.model.rows import Space, unpack_index_keys
from orbit_proto.orbit import lite

#: Matches the end of a generated transaction id, which nobody repeats. Such a transaction saves no `ACTORS_OF`, so any
#: restore puts it in doubt.
_GENERATED: Final = re.compile(r"[^0-9a-f]?[0-9a-f]{24}").fullmatch
_SPANS_KEPT: Final = 2
#: Characters of made calls that the row of a scheduled call takes.
_MAX_MADE_CALLS: Final = 1_000_000
_ACTOR: Final = attrgetter("stored_actor")
#: The tag of `lite.RecordsReply.epoch`. Most replies have nothing else, and every member writes them.
_EPOCH: Final = b"\x08"


@dataclass(slots=True)
class Head:
    """The store's metadata, which is saved with the records. The names of its fields are part of the file's format.

    The store saves the results of calls and transactions for a while. They expire in groups: time is divided into
    numbered periods, called spans, and all results of a span expire together.

    Attributes:
        index: The index of the last applied log entry.
        now_ms: The cluster's clock.
        horizon: The results of entries up to this index may have expired.
        spans: For each span, by its number, the index of its last entry.
        last_number: The number of the newest scheduled call.
        authors: For each node's journal (its writer of log entries) that has written recently: the sequence number,
            span and reply of its last entry.
        records: How many records there are.
        calls: How many scheduled calls there are.
        parked: How many scheduled calls are no longer retried.
        moved_to: The id of the database to which the records have moved, if any. They no longer change here.
    """

    index: int = 0
    now_ms: int = 0
    horizon: int = 0
    spans: dict[int, int] = field(default_factory=dict)
    last_number: int = 0
    authors: dict[str, tuple[int, int, bytes]] = field(default_factory=dict)
    records: int = 0
    calls: int = 0
    parked: int = 0
    moved_to: str = ""


def _refused(reason: str) -> lite.RefusedCommit:
    return lite.RefusedCommit(reason=reason)


def _with_made_calls(saved: dict[str, str], added: dict[str, str]) -> dict[str, str]:
    calls = saved | added
    fits = TOO_MANY_CALLS not in saved and sum(map(len, (*calls, *calls.values()))) <= _MAX_MADE_CALLS
    return calls if fits else saved | {TOO_MANY_CALLS: "null"}


def _parts_of(author: str) -> StoredSpace:
    """Return the row space (group of rows) in which the parts of a large commit are stored until all have arrived.

    A commit that is too large for one log entry is sent in several. Each sender, named by `author`, has its own space.
    The space's id is longer than the ids of actors' spaces, so it cannot collide with them.
    """
    return NO_SPACE._replace(id=f"the parts of a commit by {author}".encode())


class RecordsState(Layers):
    """Holds the records of all durable actors, answers look-ups, and applies log entries to the records.

    It checks each commit in a log entry, and refuses the commit if, for example, it is based on an outdated version.
    Changes stay in memory until `take_recent` hands them over for writing.

    Args:
        tables: The stored records. Reading them may do I/O.
    """

    #: The last entry has made no scheduled call due before this time.
    first_due: float = 0

    def __init__(self, tables: Tables, head: Head | None = None) -> None:
        self.head = head or Head()
        self._span = self.head.now_ms // SPAN_MS
        super().__init__(tables, self.head.index)
        self.rows = Rows(self)
        self.indexes = IndexEntries(self)

    def take_recent(self) -> Recent:
        """Return the changes to the records since this method was last called.

        The caller must write these changes to the tables before it calls this method again.
        """
        self.begin_layer(self.head.index)
        return self.before

    # ------------------------------------------------------------ look-ups

    def repeated(self, actor: str) -> list[Answer]:
        """Return the saved results of the calls that the actor has received more than once, as after a retry."""
        for layer in (self.recent, self.before):
            if actor in layer.repeated:
                answers = layer.repeated[actor]
                break
        else:
            answers = self.tables.repeated(actor)
        return [answer for answer in answers if self._is_kept(answer[0])]

    def result(self, call: str, actor: str = "", *, after: int = 0) -> Result | None:
        """Return the saved result of the call with the id `call`, or None if there is none or it has expired.

        Args:
            actor: The actor that was called. If it is empty, `call` is the id of a transaction.
            after: Ignore results that were saved by the log entry with this index, or by an earlier entry.
        """
        key = call, actor
        result = self.recent.results.get(key) or self.before.results.get(key)
        if result is None and after <= self.before.since:  # a look-up in the tables takes longer than a commit
            spans: Sequence[int] = range(self._span, self.oldest_span - 1, -1)
            if actor in ("", NOTE) or call == RESTORED_LASTING:
                spans = [*lasting_spans(self._span), *spans]
            result = self.tables.result(call, actor, spans)
        return result if result is not None and self._is_kept(result[0]) and result[1] > after else None

    def call(self, number: int) -> StoredCall | None:
        """Return a scheduled call by its number."""
        for layer in (self.recent, self.before):
            if number in layer.calls:
                return layer.calls[number]
        return self.tables.call(number)

    def _number(self, actor: str, name: str) -> int | None:
        for layer in (self.recent, self.before):
            if name in (numbers := layer.numbers.get(actor, {})):
                return numbers[name]
        return self.tables.number(actor, name)

    def is_delivered(self, number: int, due_ms: int) -> bool:
        """Return whether the scheduled call `number`, due at `due_ms`, was already answered, cancelled or replaced.

        This replica may lag behind the log, and not know yet that the call was scheduled for `due_ms`. The result is
        then False.
        """
        stored = self.call(number)
        return number <= self.head.last_number if stored is None else stored[1].due_ms > due_ms

    def due(self, limit: int, skip: Container[int] = (), until_ms: float = math.inf) -> list[StoredCall]:
        """Return at most `limit` scheduled calls, in the order of the times of their next attempts.

        Args:
            skip: The numbers of calls to leave out.
            until_ms: Of the calls that are due after this time, only the earliest is included.
        """
        for times in (self.before.times, self.recent.times):  # else each scan would pass all calls that have ended
            while times and ((first := self.call(times[0][1])) is None or first[1].at_ms != times[0][0]):
                del times[0]
        found = dict[int, StoredCall]()
        with closing(self.tables.due()) as written:
            for at_ms, number in merge(written, self.before.times, self.recent.times):
                stored = None if number in found or number in skip else self.call(number)
                if stored is not None and stored[1].at_ms == at_ms:  # else it was rescheduled
                    found[number] = stored
                    if len(found) == limit or at_ms > until_ms:
                        break
        return list(found.values())

    def calls_after(self, position: tuple[int, int], limit: int) -> tuple[list[StoredCall], tuple[int, int] | None]:
        """Return a page of about `limit` scheduled calls, and the `position` for the next page (None if there is none).

        Pages follow the order of the pair (time of the call's next attempt, the call's number).

        Args:
            position: The page has only calls that come after this pair. Its time must be greater than 0.
        """
        written = self.tables.calls_after(position, limit)
        end = (written[-1][1].at_ms, written[-1][1].number) if len(written) == limit else None
        calls = {stored[1].number: stored for stored in written} | self.before.calls | self.recent.calls
        chosen = []
        for stored in filter(None, calls.values()):
            place = stored[1].at_ms, stored[1].number
            if position < place and (end is None or place <= end):
                chosen.append(stored)
        return chosen, end

    def calls_of(self, actor: str, name: str = "") -> list[lite.RecordedCall]:
        """Return the calls that an actor has scheduled, ordered by number. With `name`, return only that call."""
        numbers: dict[str, int | None] = {name: self._number(actor, name)} if name else {**self.tables.numbers(actor)}
        for layer in () if name else (self.before, self.recent):
            numbers |= layer.numbers.get(actor, {})
        there = sorted(number for number in numbers.values() if number is not None)
        return [stored[1] for number in there if (stored := self.call(number)) is not None]

    def parked(self, limit: int) -> list[StoredCall]:
        """Return at most `limit` scheduled calls that are no longer retried, sorted by their numbers."""
        return self.calls_at(0, limit) if self.head.parked else []

    def calls_at(self, at_ms: int, limit: int) -> list[StoredCall]:
        """Return at most `limit` scheduled calls whose next attempt is at `at_ms`, sorted by their numbers.

        An `at_ms` of 0 finds the calls that are no longer retried.
        """
        changed = self.before.calls | self.recent.calls
        calls = [stored for stored in changed.values() if stored is not None and stored[1].at_ms == at_ms]
        calls += [
            stored for stored in self.tables.calls_at(at_ms, limit + len(changed)) if stored[1].number not in changed
        ]
        return sorted(calls, key=lambda stored: stored[1].number)[:limit]

    def names(self, start: str, end: str, limit: int) -> list[str]:
        """Return the sorted names of at most `limit` actors that have a saved state, with start <= name < end."""
        recent = {**self.before.records, **self.recent.records}
        changed = {actor: record for actor, record in recent.items() if start <= actor < end}
        found = {*self.tables.names(start, end, limit + len(changed))} - changed.keys()
        found |= {actor for actor, record in changed.items() if record is not None and record[2] is not None}
        return sorted(found)[:limit]

    # ------------------------------------------------------------ entries

    def apply(self, index: int, entry: Entry) -> bytes:
        """Apply a log entry, and return its encoded reply.

        A large commit arrives in parts over several entries, and its last entry has only a placeholder for it. This
        method joins the parts, and modifies `entry.commits`: the whole commit replaces the placeholder.
        """
        head = self.head
        head.index, self.first_due = index, 0 if entry.updates else math.inf
        if entry.now_ms > head.now_ms:
            head.now_ms, self._span = entry.now_ms, entry.now_ms // SPAN_MS
        if self._span not in head.spans:
            self._forget_old()
        head.spans[self._span] = index
        if (move := entry.move) is not None and not (
            entry.number or head.moved_to or (move.only_if_empty and (head.records or head.calls))
        ):
            head.moved_to = move.store
            for author in head.authors if head.moved_to else ():
                self._take_parts(author)
        last, _, reply = head.authors.get(entry.journal, (0, 0, b""))
        if entry.number <= last:
            return reply if entry.number == last else b""
        if head.moved_to:
            return bytes(lite.RecordsReply(is_moved=True))
        refused = []
        for position, commit in enumerate(entry.commits):
            if commit.parts:
                if len(parts := self._take_parts(entry.journal)) != commit.parts:
                    refused.append(lite.RefusedCommit(position=position, reason="its first parts came too long ago"))
                    continue
                self.recent.size += sum(map(len, parts))
                commit = entry.commits[position] = read_commit(b"".join(parts))  # noqa: PLW2901
            if (refusal := self._commit(commit)) is not None:
                refusal.position = position
                refused.append(refusal)
        for actor in entry.claims:
            self._claim(actor)
        outcomes = list(map(self._abort, entry.aborts)) if entry.aborts else []
        for update in entry.updates:
            self._update(update)
        if entry.part is not None:
            self._keep_part(entry.journal, *entry.part)
        reply = _EPOCH + varint(index)
        if refused or outcomes:
            reply += bytes(lite.RecordsReply(0, refused, outcomes))
        head.authors[entry.journal] = entry.number, self._span, reply
        return reply

    def _forget_old(self) -> None:
        head = self.head
        for old in [old for old in head.spans if not self._is_kept(old)]:
            head.horizon = max(head.horizon, head.spans.pop(old))
        for name in [name for name, author in head.authors.items() if not self._is_kept(author[1])]:
            del head.authors[name]
            self._take_parts(name)

    @property
    def oldest_span(self) -> int:
        """The number of the oldest period (span) whose saved results of calls and transactions have not expired.

        Time is divided into numbered periods of `SPAN_MS`, and all results of one period expire together.
        """
        return self._span - _SPANS_KEPT

    def _is_kept(self, span: int) -> bool:
        return span >= self.oldest_span

    # ------------------------------------------------------------ commits

    def _keep_part(self, author: str, position: int, part: bytes) -> None:
        """Store one part of a commit that is too large for a single log entry.

        Part 0 discards any parts that `author` has sent before. A later part is ignored if its predecessor is missing.
        """
        space = _parts_of(author)
        if not position:
            self._take_parts(author)
        elif self.rows.get(space, (position - 1).to_bytes(4)) is None:
            return
        self.rows.write(space.id, {position.to_bytes(4): part})

    def _take_parts(self, author: str) -> list[bytes]:
        """Return the stored parts of a commit that was too large for one log entry, and delete them.

        `author` names the sender of the parts.
        """
        space = _parts_of(author)
        parts = dict(self.rows.scan(space, b"", None, is_reversed=False))
        self.rows.write(space.id, dict.fromkeys(parts))
        return [part or b"" for part in parts.values()]

    def _commit(self, commit: StoredCommit) -> lite.RefusedCommit | None:
        """Apply all changes of a commit and return None. If the commit must be refused, apply none and return why."""
        changes, transaction, result, begun, nested, _ = commit
        if transaction and (problem := self._problem_with(transaction, begun)):
            return _refused(problem)
        for inner in nested:
            if problem := self._problem_with(inner.id, inner.begun):
                return _refused(f"nested transaction {quote(inner.id)}: {problem}")
        has_keys = False
        for change in changes:
            record = self.recent.records.get(change.stored_actor) or self.version_of(change.stored_actor)
            if change.epoch == UNCLAIMED:
                if record is not None or self._has_answered(change):
                    return _refused(f"{quote(change.stored_actor)} is not new")
                record = UNCLAIMED, 0, None
            if record is None or record[0] != change.epoch:
                return _refused(f"{quote(change.stored_actor)} has begun another life since")
            if record[1] != change.read:
                return _refused(
                    f"the record of {quote(change.stored_actor)} has version {record[1]}, not {change.read}"
                )
            if change.stored_keys:
                has_keys = True
        if len(changes) > 1 and len({*map(_ACTOR, changes)}) < len(changes):
            return _refused("it changes an actor twice")
        if has_keys and (refusal := self.indexes.refusal(changes)) is not None:
            return refusal
        for change in changes:
            self._change(change)
        for inner in nested:
            self._remember_commit(inner.id, inner.result, changes, has_actors=False)
        if transaction:
            has_actors = bool(changes) and not _GENERATED(transaction[-25:])
            self._remember_commit(transaction, result, changes, has_actors=has_actors)
        return None

    def _remember_commit(self, transaction: str, result: str, changes: Sequence[Change], *, has_actors: bool) -> None:
        """Save a transaction's result. Save its actors too if `has_actors`, or if the result is lasting."""
        self._remember(transaction, result)
        suffix = LASTING if result.endswith(LASTING) else ""
        if has_actors or suffix:
            self._remember(ACTORS_OF + transaction, json.dumps([*map(_ACTOR, changes)]) + suffix, NOTE)

    def _has_answered(self, change: Change) -> bool:
        """Return whether this change repeats a call that has already run.

        A change carries the results of the calls that caused it. This checks whether any of those calls already has a
        saved result.
        """
        results = [self.result(call, change.stored_actor) for call in (*change.answers, *change.repeated)]
        return any(results)

    def _problem_with(self, transaction: str, begun: int) -> str:
        """Return why an attempt of a transaction cannot commit, or an empty string if it can.

        Args:
            begun: The log index at which the attempt began. A commit or an abort of the same transaction after that
                index prevents the attempt from committing.
        """
        result = self.result(transaction, after=begun)
        if result is None:
            return "" if begun >= self.head.horizon else "it began too long ago"
        if result[2] is not None:
            return "a transaction of this id has committed before"
        return "it was aborted"

    def _change(self, change: Change) -> None:
        actor, recent = change.stored_actor, self.recent
        if change.version == change.read:
            if change.read and change.stored_keys:
                self.indexes.fill(actor, change.stored_keys)
        elif change.state is None:
            recent.records[actor] = None
            self.head.records -= change.read > 0  # version 0: there was none
            self.indexes.replace(actor, None)
            self.rows.delete(actor)
        else:
            epoch = self.head.index if change.epoch == UNCLAIMED else change.epoch
            recent.records[actor] = epoch, change.version, change.state
            if not change.read:
                self.head.records += 1
            if recent.index_keys.get(actor) != change.stored_keys:
                self.indexes.replace(actor, change.stored_keys)
            if change.spaces:
                self.rows.apply(change, epoch)
        answers = change.answers
        if change.repeated:
            answers = {**answers, **change.repeated}
            if new := [(self._span, *one) for one in change.repeated.items() if delivery_of(one[0]) is None]:
                recent.repeated[actor] = [*self.repeated(actor), *new][-MOST_REPEATED:]
        for id in answers:
            if "/" not in id or (delivery := delivery_of(id)) is None:
                recent.results[id, actor] = self._span, self.head.index, answers[id]
            elif failure_in(answers[id]) is None:  # a scheduled call keeps no answer: it is removed or retried
                self._answered(*delivery)
        if RESTORED_LASTING in answers:
            self._remember(RESTORED_LASTING, answers[RESTORED_LASTING], actor)
        for name in change.cancelled:
            if (number := self._number(actor, name)) is not None:
                self._drop(number)
        for name, target, method, arguments, due, every in change.stored_calls:
            if (number := self._number(actor, name)) is not None:
                self._drop(number)
            self.head.last_number += 1
            self.head.calls += 1
            self.first_due = min(self.first_due, due)
            plan = due if arguments.endswith(COMPUTED) else 0
            fields = name, target, method, arguments.removesuffix(COMPUTED), due, every, self.head.last_number
            recent.keep(actor, lite.RecordedCall(*fields, at_ms=max(1, due), plan_due_ms=plan, plan_ms=plan))

    def _remember(self, transaction: str, result: str | None, actor: str = "") -> None:
        self.recent.results[transaction, actor] = span_of(transaction, result, self._span), self.head.index, result

    def _claim(self, actor: str) -> None:
        """Begin a new activation of the actor. Its epoch (activation number) is the current log entry's index."""
        _, version, state = self.record(actor) or (0, 0, None)
        self.recent.records[actor] = self.head.index, version, state
        self.recent.size += len(state or b"")

    def life(self, actor: str, epoch: int) -> Life | None:
        """Return the actor's record, or None unless `epoch` is the number of the actor's latest activation."""
        record = self.record(actor)
        if record is None or record[0] != epoch:
            return None
        repeated = {call: result for _, call, result in self.repeated(actor)}
        if not record[1]:
            return Life(*record, repeated)
        spaces = {name: Space(space.size, space.floor, space.header) for name, space in self.rows.spaces(actor).items()}
        return Life(*record, repeated, spaces, unpack_index_keys(self.indexes.packed(actor)))

    def _abort(self, transaction: str) -> lite.TransactionOutcome:
        """Record that a transaction is aborted, so that no attempt of it that has already begun can commit.

        If the transaction has already committed, change nothing. Return the outcome in either case.
        """
        result = self.result(transaction)
        if result is not None and (text := result[2]) is not None:
            return lite.TransactionOutcome(is_committed=True, result=text)
        self._remember(transaction, None)
        return lite.TransactionOutcome()

    # ------------------------------------------------------------ scheduled calls

    def _drop(self, number: int) -> None:
        if (stored := self.call(number)) is not None:
            actor, call = stored
            self.head.calls -= 1
            self.head.parked -= not call.at_ms
            self.recent.calls[number] = self.recent.numbers.setdefault(actor, {})[call.name] = None

    def _answered(self, number: int, due_ms: int) -> None:
        """Delete a scheduled call that was answered. If the call repeats, move it to its next time instead."""
        if self.is_delivered(number, due_ms) or (stored := self.call(number)) is None:
            return
        actor, call = stored
        if not call.next_ms:
            self._drop(number)
            return
        moved = lite.RecordedCall.FromString(bytes(call))
        moved.due_ms = moved.at_ms = call.next_ms
        moved.next_ms, moved.attempts, moved.problem = 0, 0, ""
        moved.made_calls = {}
        self._replace(actor, call, moved)

    def _replace(self, actor: str, call: lite.RecordedCall, moved: lite.RecordedCall) -> None:
        self.head.parked += (not moved.at_ms) - (not call.at_ms)
        self.recent.keep(actor, moved)

    def _update(self, update: lite.RecordedCallUpdate) -> None:
        """Apply an update to a scheduled call: cancel the call, record that it is done, or move its next attempt."""
        if update.is_cancelled:
            self._drop(update.number)
        elif update.is_done:
            self._answered(update.number, update.due_ms)
        elif not self.is_delivered(update.number, update.due_ms) and (stored := self.call(update.number)):
            actor, call = stored
            moved = lite.RecordedCall.FromString(bytes(call))
            if update.made_calls:
                is_expected = all(call.made_calls.get(key, "") == text for key, text in update.expected_calls.items())
                if is_expected and update.next_ms == call.next_ms:
                    moved.made_calls = _with_made_calls(call.made_calls, update.made_calls)
                    self._replace(actor, call, moved)
                return
            if update.next_ms != call.next_ms:  # its next time has come, which is no retry
                moved.made_calls = {}
            moved.next_ms, moved.at_ms = update.next_ms, update.at_ms
            moved.attempts, moved.problem = update.attempts, update.problem
            if update.plan_due_ms:
                moved.plan_due_ms = update.plan_due_ms
                moved.plan_ms = update.plan_ms
                moved.fired_ms = update.fired_ms
            self._replace(actor, call, moved)
