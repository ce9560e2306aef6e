"""Notices changes that user code makes in place to the values of collections.

A value that was read from a collection or put into it is tracked with its bytes. While its turn lasts it is *live*: as
in a plain dict or list, a change to the value is a change to its row. Afterwards it is *kept*: a change can no longer
be saved or rolled back with the turn, so it is an error, unless the value is put in again. A value that is part of the
state belongs to the state from then on, as it would after a new activation.

While the actor has background tasks, the values that code still refers to are *lent* to those tasks: they stay live
between turns, as the parts of the state do. A loan ends with the last task, or when a change of its row is rolled back.
Nothing tells who has changed a lent value, so a rollback also undoes what tasks have changed during the failed work.

Tracking ends when reference counts show that no other code refers to the value or to a mutable part of it. On PyPy, and
wherever the counts cannot be trusted, a turn that may write tracks its values until it ends. After that, only a
few kept values are tracked, unless a task of the actor runs. There, an actor counts as having tasks until the next
garbage collection. The constants below bound all this, and a change to a value beyond them is lost.
"""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Callable, Hashable, Iterable, KeysView, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import islice
from typing import Any, cast
from weakref import ref

from orbit_lite._base.fast import IS_KNOWN_PYTHON
from orbit_lite.actors.model.limits import LARGEST_ROW
from orbit_lite.actors.state import BadState, StateCodec, StateType
from orbit_lite.actors.turns.declared import Declared
from orbit_lite.actors.turns.ended_rows import Row, forget_ended
from orbit_lite.actors.values.base import Run
from orbit_lite.actors.values.fields import fields_of, is_record
from orbit_lite.actors.values.snapshot import Snapshot, snapshot_of
from orbit_lite.model.rows import SpaceChange

#: Bytes that tracking a value costs besides its own, and the bytes after which unused live values are dropped.
_PER_VALUE, _SWEEP_BYTES = 1_000, 1 << 20
#: How many rows with kept values each turn compares, besides the rows that the last turns have added.
_WATCHED = 64
#: Without reference counts: the most values that are lent. Beyond `_WATCHED`, their turns must still have tasks.
_MOST_LENT = 1_000
#: Without reference counts: the most bytes that tracking the kept values may cost while a task runs.
_MOST_KEPT_BYTES = 4 << 20
_CONTAINERS = (list, dict, set, deque, bytearray, Mapping, StateCodec, Run)


@dataclass(eq=False, repr=False, slots=True)
class Tracked:
    """The Python object for one value of a durable collection, watched so that changes in place are noticed.

    A change is detected by encoding the object again and comparing the bytes.

    Attributes:
        written: the bytes from the last comparison.
        may_be_in_state: the actor's `state` may also refer to the object, or to a part of it.
        is_lent: the object stays live after its turn.
        turn: a weak reference to a turn that has used the object. It is set only without reference counts.
    """

    declared: Declared
    key: bytes
    value: Any
    codec: StateCodec
    written: bytes = b""
    may_be_in_state: bool = False
    is_lent: bool = False
    turn: ref[Any] | None = None

    def __str__(self) -> str:
        return self.declared.row_name(self.key)

    @property
    def row(self) -> Row:
        return self.declared.space, self.key

    @property
    def can_change(self) -> bool:
        """Whether the value has a mutable part."""
        return not _is_immutable(self.value)

    def dump(self) -> bytes:
        """Return the value's bytes. Raises BadState if it cannot be saved."""
        written = self.codec.write(self.value, self.written or None)
        if len(written) > LARGEST_ROW:
            raise BadState(f"{self} would have {len(written):,} bytes, which is past the limit of {LARGEST_ROW:,}")
        return written

    def has_changed(self) -> bool:
        """Return whether the value has changed since it was last compared."""
        try:
            return self.dump() != self.written
        except BadState:
            return True

    def take_change(self) -> bool:
        """Return whether the value has changed since it was last compared, and remember its current bytes."""
        before = self.written
        try:
            self.written = self.dump()
        except BadState:
            self.written = b""
        return self.written != before


class Live:
    """Tracks the values of durable collections that running turns have read or written.

    Each row of a collection is represented by one Python object. If the program changes that object in place, the
    change is saved to the row.
    """

    __slots__ = ("_has_new", "_room", "_snapshot", "values")

    def __init__(self) -> None:
        self.values: dict[Row, Tracked] = {}
        self._room = _SWEEP_BYTES
        self._has_new = False
        self._snapshot: tuple[list[Any], Snapshot | None] | None = None

    def add(self, tracked: Tracked) -> None:
        """Start to watch a collection's value for changes in place, if it is mutable.

        An immutable value is tracked too if its saved form has fields that its class does not declare. If the program
        replaces that value, the new value is then saved with those fields, so that they are not lost.
        """
        if tracked.can_change or tracked.codec.has_unknown:
            self.values[tracked.declared.space, tracked.key] = tracked
            self._room -= len(tracked.written) + _PER_VALUE
            self._has_new, self._snapshot = True, None

    def make_room(self, save: Callable[[Tracked], None], *, is_reading: bool = False) -> None:
        """If many collection values are tracked, save memory by dropping the values that no other code refers to.

        Args:
            save: is called with each such value before it is dropped, since the value may have changed.
            is_reading: whether the turn is read-only, so that none of its changes would be saved. This matters on an
                interpreter without reference counts (PyPy), which cannot tell which values are in use. There, all
                values of a read-only turn are dropped.
        """
        if self._room < 0:
            self._snapshot = None
            for row in list(self.values):
                if (is_reading and not HAS_COUNTS) or not _used_parts(self.values[row]):
                    save(self.values[row])
                    del self.values[row]
            self._room = _SWEEP_BYTES + sum([len(each.written) + _PER_VALUE for each in self.values.values()])

    def flush(self, save: Callable[[Tracked], None]) -> None:
        """Call `save` for each value that may have changed, and stop tracking the values that no code refers to."""
        if self._snapshot is not None and (snapshot := self._snapshot[1]) and snapshot.matches(self._snapshot[0]):
            return
        if not self._has_new:  # as in a stream that yields what it has read: it flushes for each value
            values = [tracked.value for tracked in self.values.values()]
            self._snapshot = values, snapshot_of(values, sum([len(each.written) for each in self.values.values()]))
        try:
            for tracked in self.values.values():
                save(tracked)
        except BaseException:
            self._snapshot = None
            raise
        if self._has_new:
            self._has_new = False
            self.values = {row: tracked for row, tracked in self.values.items() if _used_parts(tracked)}

    def forget(self, space: str, change: SpaceChange, dropped: range) -> None:
        """Stop tracking the values that a change to a collection replaces or deletes.

        Args:
            space: the name under which the collection is saved.
            change: the change to its rows.
            dropped: the positions of the items that the change removes from the front of a list.
        """
        forget_ended(self.values, space, change, dropped)

    def remove(self, values: Iterable[Tracked]) -> None:
        """Stop tracking these values."""
        for tracked in values:
            del self.values[tracked.declared.space, tracked.key]
            self._room += len(tracked.written) + _PER_VALUE
            self._snapshot = None


class Kept:
    """Watches the collection values that user code may still refer to after the turn that used them has ended.

    A change to such a value can no longer be saved or rolled back with that turn, so it is reported as an error.

    Attributes:
        has_running_task: returns whether a task of the actor runs. It is slow, and only PyPy needs it.
        has_overflowed: a task ran, but the values were too many to watch them all.
    """

    __slots__ = ("_new", "_room", "_unasked", "_values", "_watched", "has_overflowed", "has_running_task")

    def __init__(self) -> None:
        self.has_running_task: Callable[[], bool] | None = None
        self.has_overflowed = False
        self._room = _WATCHED
        self._unasked = 0  # the rows that were added since `has_running_task` was called
        self._values: dict[Row, list[Tracked]] = {}  # in the order in which they are compared
        self._new: dict[Row, None] = {}
        self._watched: list[Row] = []

    @property
    def has_new(self) -> bool:
        """Whether any collection values have begun to be tracked since the last call of `sweep`."""
        return bool(self._new)

    def add(self, values: Iterable[Tracked]) -> None:
        """Start to watch collection values for late changes, now that the turn that used them has ended."""
        for tracked in values:
            self._values.setdefault(row := (tracked.declared.space, tracked.key), []).append(tracked)
            self._new[row] = None

    def forget(self, space: str, change: SpaceChange, dropped: range) -> None:
        """Stop tracking the values that a change replaces or deletes. The arguments are those of `Live.forget`."""
        forget_ended(self._values, space, change, dropped)

    def take_back(self, tracked: Tracked) -> bool:
        """Stop watching a value, because it is live again. Return False if its row has been replaced or deleted."""
        row = tracked.declared.space, tracked.key
        values = self._values.get(row, [])
        if tracked not in values:
            return False
        values.remove(tracked)
        if not values:
            del self._values[row]
        return True

    def sweep(self, state: object, *, is_last: bool = False) -> list[Tracked]:
        """Return the tracked values that have changed, and stop tracking the values that need no more watching.

        A value needs no more watching if no other code refers to it, or if it has become a part of the actor's `state`.

        One call compares all values that were added since the last call, but only some of the older values, which take
        turns. So the cost depends on what recent turns have used, not on the total. With `is_last`, all values are
        compared.
        """
        if not self._values and not self._new:
            return []
        rows = self._new | dict.fromkeys(islice(self._values, None if is_last else _WATCHED + len(self._new)))
        changed: list[Tracked] = []
        in_state: set[int] | None = None
        seen = {frozenset[int]()}  # if many values share one part, one of them is enough to notice its change
        for row in rows:
            used = []
            for tracked in self._values.pop(row, ()):
                parts = _used_parts(tracked)
                if parts and tracked.may_be_in_state:
                    in_state = set(_parts(state)[0]) if in_state is None else in_state
                    tracked.may_be_in_state = not in_state.isdisjoint(_parts(tracked.value)[0])
                    if tracked.may_be_in_state and (parts <= in_state or not HAS_COUNTS):
                        continue
                if tracked.take_change():
                    changed.append(tracked)
                if parts not in seen:
                    seen.add(parts)
                    used.append(tracked)
            if used:
                self._values[row] = used if HAS_COUNTS else used[-2:]
        if not HAS_COUNTS:
            self._unasked += len(self._new)
            if len(self._values) > self._room:
                changed += self._shrink()
        self._new, self._watched = {}, [row for row in rows if row in self._values]
        return changed

    def _shrink(self) -> list[Tracked]:
        """Stop tracking all but a few values, unless a task may hold them. Return those with an unreported change."""
        excess = [row for row in self._values if row not in self._new][: len(self._values) - _WATCHED]
        was_extended = self._room > _WATCHED
        # A task's latest values are lent, so it is early enough to ask once in as many values.
        if (was_extended or self._unasked >= _WATCHED) and not self.has_overflowed:
            self._unasked = 0
            if self.has_running_task is not None and self.has_running_task():
                size = sum(len(each.written) + _PER_VALUE for values in self._values.values() for each in values)
                self.has_overflowed = size > _MOST_KEPT_BYTES
                if not self.has_overflowed:
                    self._room = len(self._values) + _WATCHED
                    return []
        self._room = _WATCHED
        dropped = [tracked for row in excess for tracked in self._values.pop(row)]
        return [tracked for tracked in dropped if was_extended and tracked.take_change()]

    def changed(self) -> list[Tracked]:
        """Return the tracked collection values that were changed in place since their last comparison.

        This does not check all tracked values. It checks only the values that the last call of `sweep` has compared,
        and the values that were added since.
        """
        rows = [*self._watched, *self._new]
        return [tracked for row in rows for tracked in self._values.get(row, ()) if tracked.take_change()]


def lendable(values: Sequence[Tracked], state: object) -> list[Tracked]:
    """Return the values that tasks may still change, and that share no part with the state. The latest come last."""
    if not HAS_COUNTS:
        older = [tracked for tracked in values[-_MOST_LENT:-_WATCHED] if tracked.turn and tracked.turn() is not None]
        values = [*older, *values[-_WATCHED:]]
    used = [tracked for tracked in values if _used_parts(tracked)]
    in_state = _parts(state)[0].keys() if used else {}.keys()
    return [tracked for tracked in used if in_state.isdisjoint(_parts(tracked.value)[0])]


# ------------------------------------------------------------ who refers to a value


def _is_immutable(value: Any) -> bool:
    mutable, names = _nature(cast(Hashable, type(value)))
    if names is not None:
        return all(_is_immutable(getattr(value, name, None)) for name in names)
    return all(map(_is_immutable, value)) if isinstance(value, tuple | frozenset) else not mutable


@cache
def _nature(cls: Any) -> tuple[bool, list[str] | None]:
    """Return whether instances of a class are mutable, and the class's field names.

    The field names are returned only for a frozen dataclass. For any other class, the second item is None.
    """
    if cls is StateType:  # all codecs of a collection share it
        return False, None
    if getattr(getattr(cls, "__dataclass_params__", None), "frozen", False):
        return False, [field.name for field in fields_of(cls)]
    return issubclass(cls, _CONTAINERS) or is_record(cls), None


def _parts(*roots: object) -> tuple[dict[int, object], dict[int, int]]:
    """Find the mutable objects that are reachable from the roots.

    Returns:
        Two dicts by `id`: the objects, and how often each occurs among the roots and inside the other objects.
    """
    parts: dict[int, object] = {}
    counts: dict[int, int] = {}
    waiting = list(roots)
    for part in waiting:
        if (identity := id(part)) in counts:
            counts[identity] += 1
        elif not _is_immutable(part):
            parts[identity], counts[identity] = part, 1
            waiting += gc.get_referents(part)
    return parts, counts


def parts_of(*roots: object) -> KeysView[int]:
    """Return the `id` of each mutable object that is reachable from the roots. The result keeps those objects alive."""
    return _parts(*roots)[0].keys()


def _outside_references(found: tuple[dict[int, object], dict[int, int]]) -> dict[int, int]:
    """Count how often other code refers to each of the objects that `_parts` has found. Return the counts by `id`.

    References among those objects are not counted. The temporary references that the counting itself creates are
    counted, so even an unused object has a count above 0; see `_own_references`.
    """
    parts, counts = found
    return {part: count - counts[part] for part, count in zip(parts, map(sys.getrefcount, parts.values()), strict=True)}


@dataclass
class _Probe:
    parts: object


def _own_references() -> int | None:
    """Return the count that `_outside_references` gives for an object that no other code refers to.

    Return None if this interpreter's reference counts cannot tell such an object from an object in use.
    """
    if not IS_KNOWN_PYTHON or not hasattr(sys, "getrefcount"):
        return None
    used: list[int] = []
    holder = [_Probe({"used": (used,), "unused": []})]
    counts = _outside_references(_parts(holder[0]))
    own = counts[id(holder[0])]
    return own if counts.pop(id(used), 0) > own and {*counts.values()} == {own} else None


_OWN_REFERENCES = _own_references()
#: Whether reference counts tell who uses a value.
HAS_COUNTS = _OWN_REFERENCES is not None


def _used_parts(tracked: Tracked) -> frozenset[int]:
    """Return the `id` of each mutable object in a row's value that other code still refers to."""
    if _OWN_REFERENCES is None:
        return frozenset([id(tracked.value)])
    found = _parts(tracked.value, tracked.codec) if tracked.codec.has_unknown else _parts(tracked.value)
    return frozenset([part for part, count in _outside_references(found).items() if count > _OWN_REFERENCES])
