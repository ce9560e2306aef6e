"""An actor's rows and index keys, and the requests that read them from the store.

An actor has named *spaces*, one for each collection. A space maps keys to values; both are bytes, and keys order as
bytes. An index maps keys to the saved actors of one type. The store never interprets a key or a value.

Read requests (`Question`) are plain values, so each layer between an actor and the store forwards all kinds with one
method. Every answer is a bounded page: it may be shorter than asked for, but it is never empty while `has_more` is
true.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from orbit_lite.errors import ParseError
from orbit_lite.model.identifiers import AddressableReference

#: Most items in a page, and the bytes after which it ends. A node reads a page in one step of its event loop.
PAGE_ITEMS: Final = 1_000
PAGE_BYTES: Final = 1 << 20
#: What precedes the name and the key of a packed index key: flags, and their sizes.
_INDEX_KEY: Final = struct.Struct(">BHH")
_UNIQUE, _NO_KEY, _RESERVED = 1, 2, 4


@dataclass(frozen=True, slots=True)
class Space:
    """The store's summary of one space, which is the set of rows of one of an actor's collections.

    Attributes:
        count: the number of rows. None if the space has a floor, because nobody counts the rows that a floor drops.
        floor: the space has no keys below this key.
        header: a few bytes for the collection's own use, such as the end of a list.
    """

    count: int | None = 0
    floor: bytes = b""
    header: bytes = b""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class SpaceChange:
    """What a commit changes in one space, which is the set of rows of one of an actor's collections.

    Clearing and raising the floor cost the same for any number of rows.

    Attributes:
        rows: values by key; None deletes the row.
        is_cleared: first drop all rows, the floor and the header.
        floor: drop all keys below this key, also in `rows` and in later changes. Only clearing lowers a floor.
        header: the new `Space.header`; None keeps it.
    """

    rows: Mapping[bytes, bytes | None] = field(default_factory=dict)
    is_cleared: bool = False
    floor: bytes = b""
    header: bytes | None = None


def size_of(rows: Mapping[bytes, bytes | None]) -> int:
    """Return the bytes of the keys and values of changed rows."""
    size = 0
    for key, value in rows.items():  # for speed: most changes have a row or two
        size += len(key) + len(value or b"")
    return size


class IndexKey(NamedTuple):
    """An actor's key in one index of its type.

    Attributes:
        name: the index's name. It must change when the meaning of the keys does.
        key: None if the actor maintains the index but has no entry in it.
        is_unique: if the actor gains this key, refuse the commit while another saved actor has the key or lacks the
            index. A change that only fills in the keys of a saved actor is never checked.
        is_reserved: the actor may need this key later, beside its present key. It is checked like a unique key, and no
            other actor can gain it. Scans do not show it.
    """

    name: str
    key: bytes | None
    is_unique: bool = False
    is_reserved: bool = False


def pack_index_keys(keys: Iterable[IndexKey]) -> bytes:
    """Encode index keys as the log and the tables store them. Most changes only compare and copy these bytes."""
    parts: list[bytes] = []
    for name, key, is_unique, is_reserved in keys:
        text, flags = name.encode(), _UNIQUE * is_unique + _NO_KEY * (key is None) + _RESERVED * is_reserved
        parts += _INDEX_KEY.pack(flags, len(text), len(key or b"")), text, key or b""
    return b"".join(parts)


def unpack_index_keys(packed: bytes) -> tuple[IndexKey, ...]:
    """Read what `pack_index_keys` returned. Raises ParseError."""
    keys, end = [], 0
    try:
        while end < len(packed):
            flags, name_size, key_size = _INDEX_KEY.unpack_from(packed, end)
            start = end + _INDEX_KEY.size + name_size
            end = start + key_size
            name, key = packed[start - name_size : start].decode(), None if flags & _NO_KEY else packed[start:end]
            keys.append(IndexKey(name, key, bool(flags & _UNIQUE), bool(flags & _RESERVED)))
    except (struct.error, UnicodeDecodeError) as error:
        raise ParseError(f"index keys: {error}") from error
    if end > len(packed):
        raise ParseError("index keys: the last one is cut off")
    return tuple(keys)


@dataclass(frozen=True, slots=True)
class GetRows:
    """Asks for rows by key. The `RowPage` has the keys in the same order, with None for a missing row."""

    actor: AddressableReference
    epoch: int
    space: str
    keys: Sequence[bytes] = ()


@dataclass(frozen=True, slots=True)
class ScanRows:
    """Asks for the rows with start <= key < end, as a `RowPage`. An end of None is open."""

    actor: AddressableReference
    epoch: int
    space: str
    start: bytes = b""
    end: bytes | None = None
    limit: int = PAGE_ITEMS
    is_reversed: bool = False


@dataclass(frozen=True, slots=True)
class RowPage:
    """A page of an actor's rows, all read at one version of the actor's record.

    Attributes:
        count: the number of rows in the whole space at that version, or None if it is not counted.
    """

    version: int
    count: int | None
    rows: Sequence[tuple[bytes, bytes | None]]
    has_more: bool = False


@dataclass(frozen=True, slots=True)
class ScanIndex:
    """Asks for the actors with start <= key < end in an index, as an `ActorPage`, ordered by key and then by actor.

    Attributes:
        after: the key and the actor with which the previous page ended.
        with_records: whether the page has each actor's epoch, version and state.
        with_keys: whether it has each actor's keys in all indexes.
    """

    actor_type: str
    index: str
    start: bytes = b""
    end: bytes | None = None
    after: tuple[bytes, AddressableReference] | None = None
    limit: int = PAGE_ITEMS
    is_reversed: bool = False
    with_records: bool = True
    with_keys: bool = False


@dataclass(frozen=True, slots=True)
class ScanActors:
    """Asks for the saved actors of a type, as an `ActorPage`, ordered by actor.

    Attributes:
        lacking: if not empty, ask only for the actors that lack one of these indexes. The indexes are ready when no
            such actor is left.
        after: the actor with which the previous page ended.
        with_records: whether the page has each actor's epoch, version and state.
        with_keys: whether the page has each actor's keys in all indexes.
    """

    actor_type: str
    lacking: Sequence[str] = ()
    after: AddressableReference | None = None
    limit: int = PAGE_ITEMS
    is_reversed: bool = False
    with_records: bool = True
    with_keys: bool = False


@dataclass(frozen=True, slots=True)
class GetActors:
    """Asks for records and index keys, as an `ActorPage` in the same order. An actor without a record has version 0."""

    actors: Sequence[AddressableReference]


@dataclass(frozen=True, slots=True)
class SavedActor:
    """An actor that a scan has found, with its saved record.

    Attributes:
        key: the actor's key in the scanned index. Only `ScanIndex` sets it.
    """

    actor: AddressableReference
    key: bytes = b""
    epoch: int = 0
    version: int = 0
    state: bytes = b""
    index_keys: Sequence[IndexKey] = ()


@dataclass(frozen=True, slots=True)
class ActorPage:
    """A page of saved actors, in the order of the scan.

    Attributes:
        is_by_id: whether the scan orders actors by their ids in PostgreSQL (`key_of`) instead of by their names.
    """

    actors: Sequence[SavedActor]
    has_more: bool = False
    is_by_id: bool = field(default=False, compare=False)


Question: TypeAlias = GetRows | ScanRows | ScanIndex | ScanActors | GetActors
Page: TypeAlias = RowPage | ActorPage
