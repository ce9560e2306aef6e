"""Keeps the recent changes of records in memory, layered over tables that another thread writes.

The tables have the state as of an earlier entry, so a look-up checks the newer changes first.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Collection, Container, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import repeat
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeAlias, TypeVar

from orbit_lite.model.identifiers import actor_caches
from orbit_proto.orbit import lite

#: (epoch, version, state). Version 0 means that the actor was claimed and has no record yet.
Record: TypeAlias = tuple[int, int, bytes | None]
#: (span of time, index of the entry, result). A result of None means that the transaction was aborted.
Result: TypeAlias = tuple[int, int, str | None]
#: (span of time, id of a call, result).
Answer: TypeAlias = tuple[int, str, str]
#: The actor that scheduled the call, and the call.
StoredCall: TypeAlias = tuple[str, lite.RecordedCall]
#: An entry of an index: the key and the actor.
Position: TypeAlias = tuple[bytes, str]

#: Bytes that a change or a row takes in memory besides its texts and its value, roughly.
OVERHEAD: Final = 400
#: Most actors whose epoch and version stay in memory once they are written. Each takes about 200 bytes.
_MOST_VERSIONS: Final = 100_000

_Key = TypeVar("_Key", bytes, Position)
_Found = TypeVar("_Found", bound=tuple[Any, ...])


class StoredSpace(NamedTuple):
    """The metadata of a *space*, which is a named group of an actor's rows, such as one collection.

    Attributes:
        id: The id under which the rows are stored. When a space is cleared, it gets a new id that was never used.
        size: The number of rows. It is None if `floor` is set.
        floor: All rows with a smaller key count as deleted. Empty if there is no such limit.
        header: A few bytes for the code that uses the space. For example, a list stores there where it ends.
    """

    id: bytes
    size: int | None
    floor: bytes
    header: bytes


class SortedKeys(Generic[_Key]):
    """A set of keys that is sorted only when it is scanned, so writes stay cheap."""

    __slots__ = ("_changes", "_keys")

    def __init__(self) -> None:
        self._keys: list[_Key] = []
        self._changes: dict[_Key, object] = {}

    def update(self, changes: Mapping[_Key, object]) -> None:
        """Apply `changes` to the set: remove each key that maps to None, and add each other key."""
        self._changes.update(changes)

    def scan(self, start: _Key, end: _Key | None, is_reversed: bool) -> Iterator[_Key]:
        """Return the keys with start <= key < end. Nothing may change while they are read."""
        keys, changes = self._keys, self._changes
        if 32 * len(changes) > len(keys):
            added = [key for key, value in changes.items() if value is not None]
            keys[:] = sorted([key for key in keys if key not in changes] + added)
        else:
            for key, value in changes.items():
                if keys[(at := bisect_left(keys, key)) : at + 1] == [key]:
                    del keys[at]
                if value is not None:
                    keys.insert(at, key)
        changes.clear()
        places = range(bisect_left(keys, start), len(keys) if end is None else bisect_left(keys, end))
        return map(keys.__getitem__, reversed(places) if is_reversed else places)


def _sorted_keys() -> dict[Any, SortedKeys[Any]]:
    return defaultdict(SortedKeys)


@dataclass(slots=True, eq=False)
class Recent:
    """The changes of actors' records that are still only in memory, and not yet in the stored tables.

    In the dicts, the value None means deleted. A *space* is a named group of an actor's rows, such as one collection.

    Attributes:
        since: The index of the last log entry before these changes.
        numbers: The number (the id) of each scheduled call, by actor and by the call's name.
        times: Sorted pairs of the time of a scheduled call's next attempt, and the call's number. A pair stays when its
            call changes, so it may be outdated.
        spaces: All spaces of each changed actor, by name.
        rows: The changed rows, by the id of their space and by key.
        dropped: The rows that were deleted in bulk, by the id of their space. The value is the key below which all rows
            are deleted, or None if the whole space is.
        index_keys: All index keys of each changed actor, encoded as bytes. Each change of an actor's record sets them.
            A claim, which only takes an actor over, does not.
        size: The bytes of the log entries that made these changes, plus some memory overhead. `weight` adds the
            remaining overhead.
    """

    since: int = 0
    records: dict[str, Record | None] = field(default_factory=dict)
    repeated: dict[str, Sequence[Answer]] = field(default_factory=dict)
    results: dict[tuple[str, str], Result] = field(default_factory=dict)
    calls: dict[int, StoredCall | None] = field(default_factory=dict)
    numbers: dict[str, dict[str, int | None]] = field(default_factory=dict)
    times: list[tuple[int, int]] = field(default_factory=list)
    spaces: dict[str, Mapping[str, StoredSpace]] = field(default_factory=dict)
    rows: dict[bytes, dict[bytes, bytes | None]] = field(default_factory=dict)
    dropped: dict[bytes, bytes | None] = field(default_factory=dict)
    index_keys: dict[str, bytes | None] = field(default_factory=dict)
    size: int = 0
    #: For scans: the keys of `rows`, the entries of each index, and the `index_keys` that those entries reflect for the
    #: actors that have changed since the last scan.
    sorted_rows: dict[bytes, SortedKeys[bytes]] = field(default_factory=_sorted_keys)
    sorted_entries: dict[str, SortedKeys[Position]] = field(default_factory=_sorted_keys)
    unsorted: dict[str, bytes | None] = field(default_factory=dict)

    @property
    def weight(self) -> int:
        """An estimate of the bytes that these changes take in memory."""
        return self.size + OVERHEAD * (len(self.records) + len(self.results) + len(self.calls))

    def keep(self, actor: str, call: lite.RecordedCall) -> None:
        """Store a new or changed scheduled call of an actor."""
        self.calls[call.number] = actor, call
        self.numbers.setdefault(actor, {})[call.name] = call.number
        self.size += len(call.arguments)
        if call.at_ms:
            insort(self.times, (call.at_ms, call.number))


class Tables(Protocol):
    """Read access to the actors' records in the stored tables, which lack the changes of the latest log entries.

    In methods that take a range of keys, the range includes its start and excludes its end. An end of None means that
    the range has no upper bound.
    """

    def record(self, actor: str) -> Record | None: ...

    def repeated(self, actor: str) -> Sequence[Answer]:
        """Return the saved results of those calls of an actor that it has received more than once, as after a retry."""

    def result(self, call: str, actor: str, spans: Sequence[int]) -> Result | None:
        """Return the saved result of a call of the actor, or of a transaction if `actor` is empty.

        Args:
            spans: The numbers of the time periods to search, the latest first. Results are stored by the period of
                `SPAN_MS` milliseconds in which they were saved, so that they can expire in groups.
        """

    def call(self, number: int) -> StoredCall | None: ...

    def numbers(self, actor: str) -> Mapping[str, int]:
        """Return the number (the id) of each of the actor's scheduled calls, by the call's name."""

    def due(self) -> Generator[tuple[int, int], None, None]:
        """Yield (time of the next attempt, number) for each scheduled call that is still being tried, earliest first.

        A call's number is its id. The caller must close the generator.
        """

    def calls_at(self, at_ms: int, limit: int) -> Sequence[StoredCall]:
        """Return the scheduled calls whose next attempt is at `at_ms`, sorted by their number (their id).

        With `at_ms=0`, this returns the parked calls, which are no longer retried.
        """

    def calls_after(self, position: tuple[int, int], limit: int) -> Sequence[StoredCall]:
        """Return up to `limit` scheduled calls that come after `position`, sorted as in the method `due`.

        Args:
            position: A pair of the time of a call's next attempt, and the call's number (its id).
        """

    def number(self, actor: str, name: str) -> int | None:
        """Return the number (the id) of the actor's scheduled call `name`, or None if it has no such call."""

    def names(self, start: str, end: str, limit: int) -> Sequence[str]:
        """Return the sorted names of the actors that have a saved state, in the range from `start` up to `end`."""

    def spaces(self, actor: str) -> Mapping[str, StoredSpace]: ...

    def row(self, space: bytes, key: bytes) -> bytes | None: ...

    def count_rows(self, space: bytes, keys: Collection[bytes]) -> int:
        """Return how many of `keys` exist in one group of an actor's rows, such as a collection. `space` is its id."""

    def scan_rows(
        self, space: bytes, start: bytes, end: bytes | None, is_reversed: bool
    ) -> Generator[tuple[bytes, bytes], None, None]:
        """Yield (key, value) for the rows in a range of keys. The caller must close the generator.

        Args:
            space: The id of the group of rows to scan, such as one collection; see `StoredSpace`.
        """

    def index_keys(self, actor: str) -> bytes:
        """Return the actor's keys in all its indexes, encoded as bytes; empty if it has none."""

    def scan_index(self, index: str, start: Position, end: Position | None, is_reversed: bool) -> Iterator[Position]:
        """Yield the (key, actor) entries of an index in a range.

        `index` is the name under which the index is stored, which begins with the actor type; see `entries_of`.
        """


class Layers:
    """Looks records up in three layers, the newest first: two sets of changes in memory, and then the stored tables.

    Attributes:
        recent: The changes since the last write to the tables began.
        before: The changes that are being written to the tables, or were written last.
        skipped: How many items scans have had to skip since `begin_layer`, because a newer layer had changed or deleted
            them. Writing the changes to the tables removes these outdated items, so a high count is a reason to write.
    """

    def __init__(self, tables: Tables, index: int) -> None:
        self.tables = tables
        self.recent = Recent(index)
        self.before = Recent(index)
        self.skipped = 0
        self._versions: dict[str, Record | None] = {}  # records of the layers before `before`, without their states
        self._generation = actor_caches.generation

    def begin_layer(self, index: int) -> None:
        """Start a new, empty set of `recent` changes, and keep the present set as `before`.

        The old `before` is dropped, so it must already be written to the tables.
        """
        if len(self._versions) > _MOST_VERSIONS or self._generation != actor_caches.generation:
            self._versions, self._generation = {}, actor_caches.generation
        self._versions |= {actor: one and (one[0], one[1], None) for actor, one in self.before.records.items()}
        self.before, self.recent, self.skipped = self.recent, Recent(index), 0

    def version_of(self, actor: str) -> Record | None:
        """Return the actor's record, for a caller that needs only its epoch and version: the state may be left out.

        For an actor in use, the answer comes from memory. Return None if the actor has no record.
        """
        for records in (self.recent.records, self.before.records, self._versions):
            if actor in records:
                return records[actor]
        return self.tables.record(actor)

    def record(self, actor: str) -> Record | None:
        """Return the actor's record, or None if it has none.

        An actor has a record as soon as a node has claimed it in order to run it, even before it saves a state.
        """
        for layer in (self.recent, self.before):
            if actor in layer.records:
                return layer.records[actor]
        return self.tables.record(actor)

    def merged(
        self, scans: Sequence[Iterable[_Found]], changed: Sequence[Container[Any]], field: int, is_reversed: bool
    ) -> Iterator[_Found]:
        """Merge the sorted scans of the three layers into one, omitting items that a newer layer has changed.

        Args:
            scans: The scans of `recent`, of `before` and of the tables, in this order.
            changed: The keys that `recent` has changed, and the keys that `before` has changed.
            field: Each item is a tuple, and `item[field]` is the key to look for in `changed`.
        """
        tagged = [zip(scan, repeat(depth)) for depth, scan in enumerate(scans)]
        for found, depth in merge(*tagged, reverse=is_reversed):
            if depth and (found[field] in changed[0] or (depth == 2 and found[field] in changed[1])):
                self.skipped += 1
            else:
                yield found
