"""The write buffer, which lets an activation read its own changes to rows before the store has them.

A read looks for a row in these places, in this order:

    pending     the changes since the last accepted change. `savepoint` and `return_to` undo them.
    in flight   the accepted changes, until they are `committed`
    the store   a page of rows that was read at some version of the record

A change holds a row's new value, not a difference. So it does no harm to apply a change to a page that has it already,
and a page is usable as long as the buffer still has every change that the page lacks.

A *space* is a named group of an actor's rows, such as a collection. All rows below the *floor* of a space are deleted.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import filterfalse, islice
from threading import RLock
from typing import Final, TypeAlias

from orbit_lite.actors.model.limits import rows_problem
from orbit_lite.model.rows import PAGE_ITEMS, RowPage, SpaceChange, size_of

#: Changes to rows, by the name of their space. Such a mapping is never modified.
Changes: TypeAlias = Mapping[str, SpaceChange]
NO_CHANGES: Final[Changes] = {}

#: Bytes that a row costs in memory besides its key and value.
_PER_ROW = 100


class _InStore(Enum):
    IN_STORE = "only the store knows the row"


IN_STORE: Final = _InStore.IN_STORE


class _Layer:
    """Consecutive changes to one space (a named group of an actor's rows), merged into a single change.

    Attributes:
        size: the total bytes of its keys and values.
    """

    __slots__ = ("_order", "floor", "header", "is_cleared", "rows", "size")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes | None] = {}
        self.is_cleared = False
        #: All rows with a smaller key are deleted, also those in older layers and in the store.
        self.floor = b""
        self.header: bytes | None = None
        self.size = 0
        self._order: list[bytes] | None = None

    def apply(self, change: SpaceChange) -> None:
        if change.is_cleared:
            self.rows, self.is_cleared, self.floor, self.header, self.size, self._order = {}, True, b"", b"", 0, None
        rows, new = self.rows, change.rows
        if len(new) > PAGE_ITEMS:
            self._order = None  # sorting again is faster
        elif self._order is not None:
            for key in filterfalse(rows.__contains__, new):
                insort(self._order, key)
        if rows:
            for key in filter(rows.__contains__, new):
                self.size -= len(key) + len(rows[key] or b"")
        self.size += size_of(new)
        rows.update(new)
        if change.floor > self.floor:
            self.floor, order = change.floor, self.order
            below = bisect_left(order, self.floor)
            self.size -= size_of({key: rows.pop(key) for key in order[:below]})
            del order[:below]
        if change.header is not None:
            self.header = change.header

    @property
    def order(self) -> list[bytes]:
        if self._order is None:
            self._order = sorted(self.rows)
        return self._order


class View:
    """A read-only view of the buffered changes to one space (named group of rows), valid until the buffer changes.

    Attributes:
        floor: all rows with a smaller key are deleted.
        hides_store: the space was cleared, so no row in the store counts any more.
    """

    __slots__ = ("_layers", "floor", "hides_store")

    def __init__(self, *layers: _Layer | None) -> None:
        self._layers: list[_Layer] = []
        self.floor, self.hides_store = b"", False
        for layer in layers:
            if layer is not None and not self.hides_store:
                self._layers.append(layer)
                self.floor, self.hides_store = max(self.floor, layer.floor), layer.is_cleared

    def get(self, key: bytes) -> bytes | _InStore | None:
        """Return a row's value, None if the row is deleted, or `IN_STORE` if the buffer does not know the row."""
        if key < self.floor:
            return None
        for layer in self._layers:
            if key in layer.rows:
                return layer.rows[key]
        return None if self.hides_store else IN_STORE

    def first_key(self, start: bytes, end: bytes, *, is_reversed: bool) -> bytes | None:
        """Return the first written or deleted key in start <= key < end, or the last if `is_reversed`, or None."""
        found = []
        for layer in self._layers:
            order = layer.order
            low, high = bisect_left(order, start), bisect_left(order, end)
            if low < high:
                found.append(order[high - 1 if is_reversed else low])
        return (max if is_reversed else min)(found, default=None)

    def changed(self) -> dict[bytes, bool]:
        """Return a dict of the keys with buffered changes: True if the row was written, False if it was deleted."""
        return {key: value is not None for layer in reversed(self._layers) for key, value in layer.rows.items()}


class Gaps:
    """The key ranges in which scans of a collection's rows have found only deleted rows.

    Later scans skip these ranges.
    """

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[bytes] = []  # the start and the end of each, in order

    def note(self, start: bytes, end: bytes, *, is_empty: bool) -> None:
        """Add the range start <= key < end to the gaps if `is_empty`, or else remove it from the gaps."""
        low, high = bisect_left(self._bounds, start), bisect_right(self._bounds, end)
        self._bounds[low:high] = [bound for bound, at in ((start, low), (end, high)) if at % 2 != is_empty]

    def narrow(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Return a scan's key range, with each end moved past the gap of deleted rows in which it lies, if any."""
        low, high = bisect_right(self._bounds, start), bisect_left(self._bounds, end)
        return self._bounds[low] if low % 2 else start, self._bounds[high - 1] if high % 2 else end


@dataclass(slots=True)
class Tally:
    """Counts the rows of a space (a named group of an actor's rows), including the writes that are still buffered.

    The count starts from the number of rows in the store. A buffered write does not say whether it has added a row or
    replaced one, so the store must be asked whether it has each written key.

    Do not use this for a space with a floor: a key below which all rows count as deleted.

    Attributes:
        version: the version of the record whose rows were counted, or None if the buffer hides all stored rows.
        total: the number of rows. It is correct once `unknown` is empty.
        counted: for each key, whether `total` includes its row.
        unknown: for each key that the store must still be asked about, whether its row exists now.
    """

    version: int | None
    total: int = 0
    counted: dict[bytes, bool] = field(default_factory=dict)
    unknown: dict[bytes, bool] = field(default_factory=dict)

    @classmethod
    def of(cls, view: View, page: RowPage | None) -> Tally:
        """Start to count a collection's rows, from the stored count in `page` and the buffered writes in `view`.

        The page may be None if the buffered writes have cleared all stored rows.
        """
        if page is None or view.hides_store:
            changed = view.changed()
            return cls(None, sum(changed.values()), changed)
        return cls(page.version, page.count or 0, unknown=view.changed())

    def question(self) -> Sequence[bytes]:
        """Return the next batch of written keys for which it is still unknown whether the store has a row.

        The caller reads these keys from the store, and passes the result to `learn`.
        """
        return list(islice(self.unknown, PAGE_ITEMS))

    def learn(self, page: RowPage) -> None:
        """Update the row count with the store's answer to `question`: which of the written keys have a stored row.

        The page must have been read at `version`, the version of the actor's record from which the count has started.
        """
        for key, value in page.rows:
            if key in self.unknown:
                self.counted[key] = value is not None
                self.note(key, exists=self.unknown.pop(key))

    def note(self, key: bytes, *, exists: bool) -> None:
        """Update the row count after the row with this key was written (`exists` is True) or deleted."""
        if self.version is None or key in self.counted:
            self.total += exists - self.counted.get(key, False)
            self.counted[key] = exists
        else:
            self.unknown[key] = exists


@dataclass(eq=False, repr=False, slots=True)
class WriteBuffer:
    """The changes to one actor's rows that the store may not have yet.

    A change is *pending* until its commit starts, and then *in flight* until the store has it. Rows are organized in
    named groups, called spaces. The constructor takes each space's header (its metadata), as it was saved when the
    actor was activated.

    Attributes:
        lock: must be held by code that may run while a blocking method uses the buffer from its thread.
        kept: the part of the pending changes that successful calls have made.
        tallies: the row count of each space, including the pending changes. Writes keep it up to date.
        gaps: the key ranges that are known to have no rows. Each space has an entry for reads that see the pending
            changes, and one for reads that do not. Writes keep them up to date.
        bytes_in_flight: an estimate of the memory that the changes in flight take.
        on_undo: is called with the pending changes before a rollback discards any of them.
    """

    _headers: dict[str, bytes]
    lock: RLock = field(default_factory=RLock)
    kept: Changes = field(default_factory=lambda: NO_CHANGES)
    tallies: dict[str, Tally] = field(default_factory=dict)
    gaps: dict[tuple[str, bool], Gaps] = field(default_factory=dict)
    bytes_in_flight: int = 0
    on_undo: Callable[[Changes], None] | None = None
    _pending: dict[str, _Layer] = field(default_factory=dict)
    _savepoint: Changes | None = field(default_factory=lambda: NO_CHANGES)  # `_pending` as changes; None after a write
    _in_flight: list[tuple[int, Changes, int]] = field(default_factory=list)  # version, changes, bytes
    #: A cache of `_in_flight`, merged by space. It has the spaces that were read since their last commit.
    _merged: dict[str, _Layer | None] = field(default_factory=dict)
    #: By space: the version of the last change that has left the buffer.
    _dropped: dict[str, int] = field(default_factory=dict)

    # ------------------------------------------------------------ reading

    def names(self) -> list[str]:
        """Return the names of the actor's row spaces (named groups of rows) that have a header. No others have rows."""
        return [name for name in self._headers | self._pending if self.header(name)]

    def header(self, space: str, *, with_pending: bool = True) -> bytes:
        """Return the header (metadata) of a space, a named group of rows. It is empty if the space has none.

        A space without a header has no rows.
        """
        layer = self._pending.get(space) if with_pending else None
        return self._headers.get(space, b"") if layer is None or layer.header is None else layer.header

    def view(self, space: str, *, with_pending: bool = True) -> View:
        """Return the buffered changes to a space (a named group of rows).

        The store may not have these changes yet, so a reader must apply them to the rows that it gets from the store.
        """
        if not self.header(space, with_pending=with_pending):
            return _EMPTY
        if space not in self._merged:
            self._merged[space] = None
            for _, changes, _ in self._in_flight:
                self._merge(space, changes)
        return View(self._pending.get(space) if with_pending else None, self._merged[space])

    def _merge(self, space: str, changes: Changes) -> None:
        if space in changes:
            layer = self._merged[space] = self._merged[space] or _Layer()
            layer.apply(changes[space])

    def covers(self, space: str, page: RowPage) -> bool:
        """Return whether a page of rows that was read from the store earlier can still be used.

        A reader gets the current rows by applying the buffered changes to the page. That fails once the buffer has
        dropped a committed change that is newer than the page.
        """
        return page.version >= self._dropped.get(space, 0)

    # ------------------------------------------------------------ pending changes

    @property
    def has_pending(self) -> bool:
        """Whether the buffer has changes to rows whose commit has not started yet."""
        return bool(self._pending)

    @property
    def has_written(self) -> bool:
        """Whether a row was written to this buffer since the actor's last successful call; see `keep`."""
        return self._savepoint is not self.kept

    def problem_with(self, space: str, change: SpaceChange, *, share: int = 1) -> str:
        """Check whether one more change would make the uncommitted changes exceed the limits on their rows and bytes.

        Args:
            space: the name of the group of rows that the change writes to.
            change: the change to check.
            share: the limits are divided by this number, so 2 allows half as much.

        Returns:
            A message that names the exceeded limit, or "" if the change fits.
        """
        count, size = len(change.rows), size_of(change.rows)
        for name, layer in self._pending.items():
            if name != space:
                count, size = count + len(layer.rows), size + layer.size
            elif not change.is_cleared:
                replaced = {key: layer.rows[key] for key in change.rows if key in layer.rows}
                count, size = count + len(layer.rows) - len(replaced), size + layer.size - size_of(replaced)
        return rows_problem(count * share, size * share)

    def write(self, space: str, change: SpaceChange) -> None:
        """Add a change of the rows in a space (a named group of rows) to the uncommitted changes.

        The change must have no rows below the space's floor, the key below which all rows are deleted.
        """
        if (layer := self._pending.get(space)) is None:
            layer = self._pending[space] = _Layer()
        layer.apply(change)
        self._savepoint = None
        if change.is_cleared:
            self.tallies.pop(space, None)
        elif (tally := self.tallies.get(space)) is not None:
            for key, value in change.rows.items():
                tally.note(key, exists=value is not None)
        if self.gaps and (gaps := self.gaps.get((space, True))) is not None:
            for key, value in change.rows.items():
                if value is not None:
                    gaps.note(key, key + b"\0", is_empty=False)

    def savepoint(self) -> Changes:
        """Return a snapshot of the row changes whose commit has not started. `return_to` can restore it."""
        if self._savepoint is None:
            with self.lock:
                self._savepoint = {
                    space: SpaceChange(layer.rows.copy(), layer.is_cleared, layer.floor, layer.header)
                    for space, layer in self._pending.items()
                }
        return self._savepoint

    def return_to(self, savepoint: Changes) -> None:
        """Roll the pending row changes back to a snapshot that the method `savepoint` has returned."""
        if savepoint is not self._savepoint:
            with self.lock:
                if self.on_undo is not None:
                    self.on_undo(self.savepoint())
                for space in self._pending:
                    self.gaps.pop((space, True), None)
                self._pending, self.tallies = {}, {}
                for space, change in savepoint.items():
                    self.write(space, change)
                self._savepoint = savepoint

    def keep(self) -> None:
        """Note that a call has succeeded: save a snapshot of all uncommitted changes in `kept`.

        If a later call fails, the buffer is rolled back only as far as this snapshot.
        """
        self.kept = self.savepoint()

    def roll_back(self) -> None:
        """Drop all row changes whose commit has not started, even the changes of calls that have succeeded."""
        self.return_to(NO_CHANGES)
        self.kept = NO_CHANGES

    # ------------------------------------------------------------ changes in flight

    def accept(self, version: int) -> None:
        """Record that a commit of the row changes of successful calls has started.

        Those changes then no longer count as pending, but as in flight.

        Args:
            version: the version that the actor's saved record will have after this commit.
        """
        with self.lock:
            changes, size = self.kept, 0
            for space, change in changes.items():
                size += size_of(change.rows) + _PER_ROW * (1 + len(change.rows))
                if change.header is not None:
                    self._headers[space] = change.header
                self.gaps.pop((space, False), None)
                if space in self._merged:
                    self._merge(space, changes)
            self._in_flight.append((version, changes, size))
            self.bytes_in_flight += size
            if not self.has_written:  # else the next change repeats the kept ones, which does no harm
                self._pending, self._savepoint = {}, NO_CHANGES
            self.kept = NO_CHANGES

    def committed(self, version: int) -> None:
        """Drop the buffered changes up to `version` of the actor's record, because the store has now committed them."""
        while self._in_flight and self._in_flight[0][0] <= version:
            with self.lock:
                dropped, changes, size = self._in_flight.pop(0)
                self.bytes_in_flight -= size
                for space in changes:
                    self._dropped[space] = dropped
                    self._merged.pop(space, None)
                    self.gaps.pop((space, True), None)
                    self.tallies.pop(space, None)

    def forget(self) -> None:
        """Drop the pending changes and the metadata of all rows, because the actor's saved record was deleted."""
        with self.lock:
            self.roll_back()
            self._headers, self.tallies = {}, {}


_EMPTY = View()
_EMPTY.hides_store = True
