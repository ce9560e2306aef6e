"""A commit that waits in the journal: how later changes merge into it, and how it is encoded for a log entry."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from operator import attrgetter
from typing import Final

from orbit_lite._base.runtime.futures import Batched
from orbit_lite.actors.model.limits import change_problem
from orbit_lite.actors.store.answers import Failure, failure_in
from orbit_lite.actors.store.entry import WITH_RELEASES, write_commit
from orbit_lite.actors.wire.records import UNWRITABLE, pack_change
from orbit_lite.errors import OrbitError, SerializationError
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import UNCLAIMED, Change, ChangeSet, delivery_of
from orbit_lite.model.rows import IndexKey, SpaceChange
from orbit_lite.telemetry.tracing import Moment

#: The most bytes of overhead that any version of entries adds to an item, and to the only change of a commit.
PER_ITEM: Final = 5
_PER_CHANGE: Final = 100
#: Answers up to this many characters are always kept.
_SHORT: Final = 1_000
#: Packed commits have longer headers, which must not lower the limit of an answer: such a commit travels in parts.
_HEADERS: Final = 128
_ACTOR: Final = attrgetter("actor")


class Commit:
    """A set of changes that take effect together, and that waits to be sent in a log entry.

    Attributes:
        actors: The changed actors, as `actor_to_text` writes them.
        waiting: The futures that complete when the commit has succeeded or failed.
        moments: The tracing contexts of the calls that have made the changes.
        data: The bytes that `encode` has returned.
        parts: A commit that is larger than a log entry is sent in parts. This is how many have been sent.
        version: The oldest version of the log's entry format that can encode this commit.
        index: The index of the log entry in which the commit was accepted or refused.
    """

    #: Set once changes are merged: an upper bound of their bytes without the state; their rows; their answers.
    _size = 0
    _rows: dict[str, dict[bytes, bytes | None]]
    _answers: dict[str, str]
    _repeated: dict[str, str]

    def __init__(self, set: ChangeSet, done: Batched) -> None:
        # Only `take` may add attributes later. If commits add them in different orders, PyPy's JIT fails for ever.
        self.set, self.data, self.parts, self.index = set, b"", 0, 0
        self.changes = changes = [*set.changes]
        self.actors = [*map(actor_to_text, map(_ACTOR, changes))]
        self.waiting = [done]
        self.moments: tuple[Moment, ...] = ()
        self.version = 2 if set.nested else 1
        for change in changes:
            if change.carried.extent.has_rows if change.carried else change.spaces or change.index_keys:
                self.version = 3
        if changes and changes[0].epoch == UNCLAIMED:
            self.version = WITH_RELEASES
        #: Whether later changes of the same actor may join.
        self.is_single = len(changes) == 1 and not (set.transaction or set.nested)

    @property
    def novelty(self) -> str:
        """A phrase for error messages that says why this commit does not fit version 1 of the log's entry format.

        An example is "a nested transaction with an id".
        """
        if self.version >= 3:
            return "an event, a run, or a change of a collection or an index"
        if self.set.nested:
            return "a nested transaction with an id"
        return f"a commit of {len(self.data):,} bytes, more than max_entry_bytes,"

    def take(self, later: Commit, room: int) -> bool:
        """Merge `later`, the next commit of the same actor, into this commit. Return whether that was possible.

        `later` must start from the version of the actor that this commit saves. Both commits together must also fit
        into `room` bytes.
        """
        earlier, change = self.changes[0], later.changes[0]
        if change.epoch != earlier.epoch or change.read != earlier.version or earlier.state is None or self.data:
            return False
        if change.state is None and change.version == change.read:  # under a new version, it would delete the actor
            return False
        if max(self.version, later.version) == 3 and not self._may_share_fate(later):
            return False
        try:
            size = (self._size or _PER_CHANGE + 4 * len(self.actors[0]) + _size(earlier)) + _size(change)
        except (OrbitError, *UNWRITABLE):  # one of them cannot be written, and must fail alone
            return False
        if size + len(change.state or b"") > room:
            return False
        if not self._size:  # this is the second change
            self._rows, self._answers, self._repeated = {}, {**earlier.answers}, {**earlier.repeated}
            self._calls = {call.name: call for call in earlier.later}
        for name in change.cancelled:
            self._calls.pop(name, None)
        for call in change.later:
            self._calls.pop(call.name, None)  # its replacement goes last
            self._calls[call.name] = call
        self._size = size
        self._answers.update(change.answers)
        self._repeated.update(change.repeated)
        self.changes[0] = Change(
            change.actor,
            change.epoch,
            earlier.read,
            change.version,
            change.state,
            self._answers,
            self._repeated,
            tuple(self._calls.values()),
            (*earlier.cancelled, *change.cancelled),
            self._merged(earlier.spaces, change.spaces) if change.spaces else earlier.spaces,
            change.index_keys,
        )
        self.waiting += later.waiting
        self.moments += later.moments
        return True

    def _may_share_fate(self, later: Commit) -> bool:
        """Return whether an actor's later change can be merged into this commit without putting this commit at risk.

        Merged changes succeed or fail together, so the later change must add no reason for the store to refuse them. It
        must not need a newer entry format, and it must leave the actor's keys in unique indexes as they are.

        Both changes must also advance the actor's version. So a change that only adds index keys is never merged.
        """
        earlier, change = self.changes[0], later.changes[0]
        return (
            self.version >= later.version
            and earlier.version != earlier.read
            and change.version != change.read
            and _checked_keys(earlier) == _checked_keys(change)
        )

    def _merged(self, earlier: Mapping[str, SpaceChange], later: Mapping[str, SpaceChange]) -> dict[str, SpaceChange]:
        """Combine two successive changes of an actor's rows into one change with the same effect.

        Each change is a mapping by the name of a group of rows (a *space*), such as a collection.
        """
        spaces = dict(earlier)
        for name, change in later.items():
            first = spaces.get(name)
            if first is None or change.is_cleared:
                spaces[name] = change
                continue
            rows = self._rows.get(name)
            if rows is None or rows is not first.rows:  # copied once: it may be the caller's
                rows = self._rows[name] = dict(first.rows)
            rows.update(change.rows)
            header = first.header if change.header is None else change.header
            spaces[name] = SpaceChange(rows, first.is_cleared, max(first.floor, change.floor), header)
        return spaces

    def encode(self, room: int) -> bytes:
        """Return the commit's bytes for a log entry. No further change can be merged into it afterwards.

        A commit also saves the results of its calls, so that a repeated call can get the same result. If the commit is
        larger than `room` bytes, long results are replaced by placeholders.

        Raises:
            SerializationError: The changes cannot be encoded, the state in a commit of one actor is larger than `room`,
                or the changed rows exceed their size limits.
        """
        if not self.data:
            if self.version >= 3 and not self._size:  # merged changes are checked already
                for change in self.changes:
                    _check(change)
            data = write_commit(self.set, self.changes, self.actors)
            if len(data) > room + _HEADERS and self._shorten(room):
                data = write_commit(self.set, self.changes, self.actors)
            self.data = data
        return self.data

    def _shorten(self, room: int) -> bool:
        """Make the commit smaller, by replacing long call results in it with placeholders.

        A commit saves the results of its calls, so that a retried call can get the same result. Return whether this
        commit has any such results, even if none was long enough to replace.

        Raises SerializationError if the commit changes a single actor, whose state alone is larger than `room` bytes.
        """
        if self.is_single and (size := len(self.changes[0].state or b"")) > room:
            raise SerializationError(f"the state has {size:,} bytes, and max_entry_bytes allows at most {room:,}")
        answered = [(at, change) for at, change in enumerate(self.changes) if change.answers or change.repeated]
        for at, change in answered:
            self.changes[at] = replace(change, answers=_shortened(change.answers), repeated=_shortened(change.repeated))
        return bool(answered)


def _checked_keys(change: Change) -> list[IndexKey]:
    return [key for key in change.index_keys if key.is_unique or key.is_reserved]


def _check(change: Change) -> None:
    if problem := change.carried.extent.problem if change.carried else change_problem(change):
        raise SerializationError(problem)


def _size(change: Change) -> int:
    """Return an upper bound on the bytes that a change takes in a log entry, not counting the actor's name and state.

    Raises OrbitError, or one of the errors in `UNWRITABLE`, if the change cannot be encoded.
    """
    if change.spaces or change.index_keys:
        _check(change)
    texts = 2 * (len(change.answers) + len(change.repeated)) + len(change.cancelled) + 5 * len(change.later)
    return PER_ITEM * texts + len(pack_change(change, "")) - len(change.state or b"")


def _shortened(answers: Mapping[str, str]) -> dict[str, str]:
    return {call: answer if len(answer) <= _SHORT else _stand_in(call, answer) for call, answer in answers.items()}


def _stand_in(call: str, answer: str) -> str:
    """Return a short placeholder to save in place of a call's answer that is too large.

    A retry of the call then gets this placeholder as its answer.
    """
    if (failure := failure_in(answer)) is not None:
        return Failure(failure.message[:_SHORT]).to_answer()
    if delivery_of(call) is not None:
        return "null"  # nobody waits for it, and after a failure the scheduled call would run again
    return Failure(
        f"the call has taken effect, but its reply was lost, and its result of {len(answer):,} characters was too "
        "large to keep for a retry (max_entry_bytes)"
    ).to_answer()
