"""Encodes and decodes the log entries that change actors' records (the entries of the state machine "actors").

From version 4 on, an entry and its commits use the same packed binary format as their changes; see
`actors.wire.records`. Versions 1 to 3 are the protobuf message `lite.RecordsEntry`, which no journal writes any
more. The rules only ever see an `Entry`.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from io import BytesIO
from itertools import islice, repeat
from typing import Any, Final, NamedTuple

from orbit_lite.actors.wire.records import (
    END,
    ENTRY_VERSION,
    PACKED,
    UNREADABLE,
    UNWRITABLE,
    Read,
    check_fields,
    named,
    pack_change,
    stored_from_proto,
    unpack_change,
    unpack_texts,
)
from orbit_lite.errors import ParseError, SerializationError
from orbit_lite.model.records import Change, ChangeSet, NestedTransaction
from orbit_proto.orbit import lite

#: The first version that is packed, and the first that has releases and changes whose epoch is UNCLAIMED.
FIRST_PACKED: Final = 4
WITH_RELEASES: Final = 5
#: The first byte of an entry of each of these two versions.
_FIRST_BYTES: Final = (PACKED, b"\x05")
#: The header of an entry: its first byte, number, now_ms and version; the size of the journal's name; how many commits
#: follow that name; whether _REST follows the commits. The entry ends with END.
_ENTRY: Final = struct.Struct("<cQQB2I?")
#: The header of an entry's other items: the number of updates, each of which follows its own size; the sizes of
#: claims, aborts, homes and part; the part's position.
#: In version 5, the releases follow the part, after their size.
_REST: Final = struct.Struct("<6I")
_NO_REST: Final = (), (), (), (), None, None, ()
#: The header of a commit: PACKED, the number of changes, and whether _ABOUT follows the changes.
_COMMIT: Final = struct.Struct("<cI?")
#: The header of a commit's transaction: the sizes of its id and result; begun; the number of nested transactions, which
#: follow in the same format; the number of parts.
_ABOUT: Final = struct.Struct("<2IQ2I")
_NO_TRANSACTION: Final = "", "", 0, (), 0


class StoredCommit(NamedTuple):
    """A `ChangeSet` as it is decoded from a log entry.

    Attributes:
        parts: Normally 0. A commit that is too large for one log entry is sent ahead in parts, and this is then their
            number. In that case, the other fields are empty.
    """

    changes: Sequence[Change]
    transaction: str
    result: str
    begun: int
    nested: Sequence[NestedTransaction]
    parts: int = 0


class Entry(NamedTuple):
    """A decoded log entry: a batch of commits, claims and other requests that one node has sent.

    `lite.RecordsEntry` describes the fields that are not listed here.

    Attributes:
        version: The oldest version of the entry format that can encode the entry's commits.
        homes: Requests to the directory to place actors on nodes, as a flat list: actor, node, actor, node, and so on.
        part: One part of a commit that is too large for one entry, as (the part's position, its bytes); or None.
        releases: Requests to the directory to forget that actors run on nodes, as a flat list with three items for each
            request: the actor, the node, and the epoch of that placement.
    """

    journal: str
    number: int
    now_ms: int
    version: int
    commits: list[StoredCommit]
    updates: Sequence[lite.RecordedCallUpdate]
    claims: Sequence[str]
    aborts: Sequence[str]
    homes: Sequence[str]
    part: tuple[int, bytes] | None
    move: lite.RecordsMove | None = None
    releases: Sequence[str] = ()


class Draft:
    """Collects the encoded items of a log entry that is being written.

    Attributes:
        commits: The bytes of each commit, from `write_commit`.
    """

    def __init__(self) -> None:
        self.version = 1
        self.commits: list[bytes] = []
        self.claims: list[bytes] = []
        self.aborts: list[bytes] = []
        self.updates: list[bytes] = []
        self.homes: list[bytes] = []
        self.releases: list[bytes] = []
        self.part: tuple[int, bytes] = 0, b""

    def write(self, journal: str, number: int, now_ms: int) -> bytes:
        """Encode the collected items as one log entry, and return its bytes."""
        if self.releases:
            self.version = WITH_RELEASES
        has_rest = self.claims or self.homes or self.releases or self.updates or self.aborts or self.part[1]
        first, name = _FIRST_BYTES[self.version >= WITH_RELEASES], journal.encode()
        numbers = _ENTRY.pack(first, number, now_ms, self.version, len(name), len(self.commits), has_rest)
        return b"".join([numbers, name, *self.commits, self._rest() if has_rest else b"", END])

    def _rest(self) -> bytes:
        position, part = self.part
        rest = END.join([*self.claims, b""]), END.join([*self.aborts, b""]), END.join([*self.homes, b""]), part
        updates = [len(update).to_bytes(4) + update for update in self.updates]
        pieces = [_REST.pack(len(updates), *map(len, rest), position), *updates, *rest]
        if self.version >= WITH_RELEASES:
            releases = END.join([*self.releases, b""])
            pieces += len(releases).to_bytes(4), releases
        return b"".join(pieces)


def read_entry(data: bytes) -> Entry:
    """Decode a log entry of any known version.

    Raises ParseError or SerializationError if the entry is invalid, or if a later release wrote it in a newer format.
    """
    if not data:  # each start probes a version with an empty entry, which should not compile the old decoder
        return Entry("", 0, 0, 1, [], (), (), (), (), None)
    if not data.startswith(_FIRST_BYTES):
        return _read_old(data)
    read = BytesIO(data).read
    try:
        _, number, now_ms, version, journal, commits, has_rest = _ENTRY.unpack(read(_ENTRY.size))
        main = read(journal).decode(), number, now_ms, version, _unpack_commits(read, commits) if commits else []
        entry = main + (_unpack_rest(read, version) if has_rest else _NO_REST)
    except UNREADABLE as error:
        raise ParseError(f"an entry cannot be read: {error!r}") from error
    if read() != END:
        raise ParseError("an entry cannot be read: its size is not that of its content")
    return named(Entry, entry)


def _unpack_rest(read: Read, version: int) -> tuple[object, ...]:
    updates, claims, aborts, homes, part, position = _REST.unpack(read(_REST.size))
    return (
        list(map(_unpack_update, repeat(read, updates))) if updates else (),
        unpack_texts(read(claims)) if claims else (),
        unpack_texts(read(aborts)) if aborts else (),
        unpack_texts(read(homes)) if homes else (),
        (position, read(part)) if part else None,
        None,
        unpack_texts(read(int.from_bytes(read(4)))) if version >= WITH_RELEASES else (),
    )


def _unpack_commits(read: Read, commits: int) -> list[StoredCommit]:
    heads, changes = map(_COMMIT.unpack, map(read, repeat(_COMMIT.size, commits))), map(unpack_change, repeat(read))
    return [
        named(StoredCommit, ([*islice(changes, count)],) + (_unpack_about(read) if has_about else _NO_TRANSACTION))
        for _, count, has_about in heads
    ]


def _unpack_about(read: Read) -> tuple[Any, ...]:
    transaction, result, begun, nested, parts = _ABOUT.unpack(read(_ABOUT.size))
    return (
        read(transaction).decode(),
        read(result).decode(),
        begun,
        tuple(NestedTransaction(*one[:3]) for one in map(_unpack_about, repeat(read, nested))) if nested else (),
        parts,
    )


def _unpack_update(read: Read) -> lite.RecordedCallUpdate:
    (size,) = struct.unpack(">I", read(4))
    return lite.RecordedCallUpdate.FromString(read(size))


def may_have_homes(data: bytes) -> bool:
    """Return whether a log entry may assign actors to nodes, or end such assignments. Reads only the entry's header."""
    return data.startswith(_FIRST_BYTES) and bool(_ENTRY.unpack_from(data)[-1])


def write_commit(told: ChangeSet, changes: Sequence[Change], actors: Sequence[str]) -> bytes:
    """Encode a commit for a log entry.

    Args:
        told: Describes the commit's transaction and its nested transactions. Each has an id, a result, and the log
            index at which it began. The changes in `told` are ignored.
        changes: The changes to encode.
        actors: The actor of each change, as `actor_to_text` writes it.

    Raises:
        SerializationError: A change cannot be encoded.
    """
    try:
        has_about = told.transaction or told.nested or told.result or told.begun
        packed = _COMMIT.pack(PACKED, len(changes), has_about) + b"".join(map(pack_change, changes, actors))
        return packed + _pack_about(told.transaction, told.result, told.begun, told.nested) if has_about else packed
    except UNWRITABLE as error:
        raise SerializationError(f"a change has a value outside the range of its field: {error}") from error


def _pack_about(transaction: str, result: str, begun: int, nested: Sequence[NestedTransaction]) -> bytes:
    name, text = transaction.encode(), result.encode()
    pieces = [_ABOUT.pack(len(name), len(text), begun, len(nested), 0), name, text]
    return b"".join(pieces + [_pack_about(inner.id, inner.result, inner.begun, ()) for inner in nested])


def name_parts(count: int) -> bytes:
    """Encode the final item of a commit that was too large for one log entry, and was sent in `count` parts.

    The item is a commit without changes of its own. It tells the store to join those parts, and to apply the result.
    """
    return _COMMIT.pack(PACKED, 0, True) + _ABOUT.pack(0, 0, 0, 0, count)


def read_commit(data: bytes) -> StoredCommit:
    """Decode a commit that was too large for one log entry. `data` is the concatenation of the parts that were sent.

    The format is detected from `data` itself, because the parts may have been sent in an older format than the final
    log entry, which applies them.
    """
    return _unpack_commits(BytesIO(data).read, 1)[0] if data.startswith(PACKED) else _read_old(data).commits[0]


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
        commits.append(StoredCommit(changes, one.transaction, one.result, one.begun, tuple(nested), one.parts))
    present = vars(old)  # reading an absent message creates it
    part = (old.part.position, old.part.data) if "part" in present else None
    head = old.journal, old.number, old.now_ms, old.version or 1
    return Entry(*head, commits, old.updates or (), old.claims or (), old.aborts or (), (), part, present.get("move"))
