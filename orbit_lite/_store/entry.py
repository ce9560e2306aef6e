"""An entry of the machine "actors" as the rules take it, and its bytes.

In version 4, an entry and each of its commits is a list of items; see `converters.records.pack`. Its first item has the
numbers, and says how many of each kind follow. Versions 1 to 3 are a `lite.RecordsEntry`, which no rule ever sees.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from orbit_lite.converters.records import (
    ENTRY_VERSION,
    PACKED,
    UNREADABLE,
    UNWRITABLE,
    StoredChange,
    change_items,
    change_to_proto,
    check_fields,
    next_change,
    pack,
    stored_from_proto,
    unpack,
)
from orbit_lite.errors import ParseError, SerializationError
from orbit_lite.model import Change, ChangeSet
from orbit_lite.model.records import NestedTransaction
from orbit_proto.orbit import lite

#: number, now_ms, version, the position of a part or -1, and the counts of commits, claims, aborts, updates and homes.
_ENTRY: Final = struct.Struct("<QQBi5I")
#: begun, and the counts of changes and nested transactions.
_COMMIT: Final = struct.Struct("<QII")


class StoredCommit(NamedTuple):
    """A `ChangeSet` in an entry. parts: it came in so many parts, and has nothing else here."""

    changes: Sequence[StoredChange]
    transaction: str
    result: str
    begun: int
    nested: Sequence[NestedTransaction]
    parts: int = 0


class Entry(NamedTuple):
    """See `lite.RecordsEntry`.

    version: the oldest one that can express its commits. homes: actors, each followed by the node on which the
    directory is to place it. part: its position and its bytes.
    """

    journal: str
    number: int
    now_ms: int
    version: int
    commits: list[StoredCommit]
    claims: Sequence[str]
    aborts: Sequence[str]
    updates: Sequence[lite.RecordedCallUpdate]
    homes: Sequence[str]
    part: tuple[int, bytes] | None
    move: lite.RecordsMove | None = None


class Draft:
    """The items of an `Entry` that is being written. commits: from `write_commit`."""

    def __init__(self) -> None:
        self.version = 1
        self.commits: list[bytes] = []
        self.claims: list[bytes] = []
        self.aborts: list[bytes] = []
        self.updates: list[bytes] = []
        self.homes: list[bytes] = []
        self.part: tuple[int, bytes] = -1, b""

    def write(self, journal: str, number: int, now_ms: int, *, is_packed: bool) -> bytes:
        """Return the entry. is_packed: in version 4; else it must have no homes, and no packed commit."""
        position, part = self.part
        if is_packed:
            lists = self.commits, self.claims, self.aborts, self.updates, self.homes
            numbers = _ENTRY.pack(number, now_ms, self.version, position, *map(len, lists))
            return pack(sum(lists, [numbers, journal.encode(), part]))
        old = lite.RecordsEntry(journal, number, now_ms, version=self.version if self.version > 1 else 0)
        old.claims, old.aborts = list(map(bytes.decode, self.claims)), list(map(bytes.decode, self.aborts))
        old.updates = list(map(lite.RecordedCallUpdate.FromString, self.updates))
        if part:
            old.part = lite.RecordsPart(position, part)
        return b"".join([bytes(old), *self.commits])  # concatenating messages merges them


def read_entry(data: bytes) -> Entry:
    """Read an entry of any version. Raises ParseError or SerializationError, also for one of a later release."""
    if not data.startswith(PACKED):
        return _read_old(data)
    try:
        items = unpack(data)
        number, now_ms, version, position, commits, claims, aborts, updates, homes = _ENTRY.unpack(next(items))
        journal, part = next(items).decode(), next(items)
        return Entry(
            journal,
            number,
            now_ms,
            version,
            list(map(read_commit, islice(items, commits))),
            list(map(bytes.decode, islice(items, claims))) if claims else (),
            list(map(bytes.decode, islice(items, aborts))) if aborts else (),
            list(map(lite.RecordedCallUpdate.FromString, islice(items, updates))) if updates else (),
            list(map(bytes.decode, islice(items, homes))) if homes else (),
            (position, part) if part else None,
        )
    except UNREADABLE as error:
        raise ParseError(f"an entry cannot be read: {error!r}") from error


def homes_in(data: bytes) -> Sequence[str]:
    """Return `Entry.homes`. This is quick for an entry without any."""
    return read_entry(data).homes if data.startswith(PACKED) and _ENTRY.unpack(next(unpack(data)))[-1] else ()


def write_commit(told: ChangeSet, changes: Sequence[Change], actors: Sequence[str], *, is_packed: bool) -> bytes:
    """Return a commit with these changes in place of its own. actors: their text forms. Raises SerializationError."""
    if not is_packed:
        old = lite.RecordsCommit(list(map(change_to_proto, changes, actors)), told.transaction, told.result, told.begun)
        old.nested = [lite.NestedTransaction(inner.id, inner.result, inner.begun) for inner in told.nested]
        return bytes(lite.RecordsEntry(commits=[old]))
    try:
        numbers = _COMMIT.pack(told.begun, len(changes), len(told.nested))
        items = [numbers, told.transaction.encode(), told.result.encode()]
        for more in map(change_items, changes, actors):
            items += more
        for inner in told.nested:
            items += inner.id.encode(), inner.result.encode(), inner.begun.to_bytes(8)
        return pack(items)
    except UNWRITABLE as error:
        raise SerializationError(f"a change has a value outside the range of its field: {error}") from error


def name_parts(count: int) -> bytes:
    """Return the commit that stands for its author's parts, in all versions."""
    return bytes(lite.RecordsEntry(commits=[lite.RecordsCommit(parts=count)]))


def read_commit(data: bytes) -> StoredCommit:
    """Read a commit of any version: it may have waited while its journal changed versions. Raises as `read_entry`."""
    if not data.startswith(PACKED):
        [commit] = _read_old(data).commits
        return commit
    try:
        items = unpack(data)
        begun, changes, nested = _COMMIT.unpack(next(items))
        transaction, result = next(items).decode(), next(items).decode()
        stored, inner = [next_change(items) for _ in range(changes)], []
        for _ in range(nested):
            inner += [NestedTransaction(next(items).decode(), next(items).decode(), int.from_bytes(next(items)))]
    except UNREADABLE as error:
        raise ParseError(f"a commit cannot be read: {error!r}") from error
    return StoredCommit(stored, transaction, result, begun, inner)


def _read_old(data: bytes) -> Entry:
    # No protobuf message begins with a byte below 8, so later versions can put their number there, too.
    old = lite.RecordsEntry(version=data[0]) if PACKED < data[:1] < b"\x08" else lite.RecordsEntry.FromString(data)
    if old.version > ENTRY_VERSION:
        raise ParseError(f"its version is {old.version}, and this node knows up to {ENTRY_VERSION}: upgrade it")
    check_fields(old)
    commits = []
    for one in old.commits:
        changes = list(map(stored_from_proto, one.changes))
        nested = [NestedTransaction(inner.id, inner.result, inner.begun) for inner in one.nested]
        commits.append(StoredCommit(changes, one.transaction, one.result, one.begun, nested, one.parts))
    present = vars(old)  # reading an absent message creates it
    part = (old.part.position, old.part.data) if "part" in present else None
    head = old.journal, old.number, old.now_ms, old.version or 1
    return Entry(*head, commits, old.claims or (), old.aborts or (), old.updates or (), (), part, present.get("move"))
