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
    """The store's summary of one *space*: the rows (key-value pairs) that make up one collection of an actor.

    Attributes:
        count: the number of rows. It is None once `floor` is set, because the store then drops rows without counting
            them.
        floor: a lower bound for keys. All rows with smaller keys count as deleted. Empty means no bound.
        header: a few bytes in which the collection keeps its own bookkeeping, such as where a list ends.
    """

    count: int | None = 0
    floor: bytes = b""
    header: bytes = b""


@dataclass(slots=True, unsafe_hash=True)  # see `InvocationRequest`
class SpaceChange:
    """What a commit changes in one *space*: the rows (key-value pairs) that make up one collection of an actor.

    `is_cleared` and `floor` delete many rows at once, at a cost that does not depend on their number.

    Attributes:
        rows: the new values by key. None deletes the row.
        is_cleared: whether to drop all earlier rows, and the space's floor and header, before the rest is applied.
        floor: a lower bound for keys. Rows with smaller keys are dropped, even if this change or a later change writes
            them. The bound only rises, until the space is cleared.
        header: the new `Space.header`. None leaves it unchanged.
    """

    rows: Mapping[bytes, bytes | None] = field(default_factory=dict)
    is_cleared: bool = False
    floor: bytes = b""
    header: bytes | None = None


def size_of(rows: Mapping[bytes, bytes | None]) -> int:
    """Return the total size, in bytes, of the keys and values in `rows`. A deleted row (None) counts only its key."""
    size = 0
    for key, value in rows.items():  # for speed: most changes have a row or two
        size += len(key) + len(value or b"")
    return size


class IndexKey(NamedTuple):
    """An actor's key in one of the secondary indexes of its actor type.

    Attributes:
        name: the index's name. If the meaning of the keys changes, the index must get a new name.
        key: the value under which the index lists the actor. None means that the actor has been indexed, but has no
            entry in this index.
        is_unique: whether only one actor may have this key. A commit that gives the actor the key is refused if another
            saved actor has it. It is also refused while any saved actor has not been indexed yet, because that actor
            might have the same key. Both checks are skipped for a backfill: a change that only indexes an actor that
            was saved earlier.
        is_reserved: whether the actor only reserves the key, in addition to its present key. An actor does so while it
            waits for the outcome of a two-phase commit. A reserved key is checked like a unique key, and no other actor
            can get it. Scans of the index do not show it.
    """

    name: str
    key: bytes | None
    is_unique: bool = False
    is_reserved: bool = False


def pack_index_keys(keys: Iterable[IndexKey]) -> bytes:
    """Encode an actor's index keys in the binary form in which the log and the database tables store them.

    Most changes never decode this form. They only compare and copy the bytes.
    """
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
    """A request for the rows (key-value pairs) with these keys, from one of an actor's collections.

    The store answers with a `RowPage` that has the keys in the same order. The value of a missing row is None.
    """

    actor: AddressableReference
    epoch: int
    space: str
    keys: Sequence[bytes] = ()


@dataclass(frozen=True, slots=True)
class ScanRows:
    """A request for the rows (key-value pairs) of an actor's collection in the range start <= key < end.

    If `end` is None, the range has no upper bound. The store answers with a `RowPage`.
    """

    actor: AddressableReference
    epoch: int
    space: str
    start: bytes = b""
    end: bytes | None = None
    limit: int = PAGE_ITEMS
    is_reversed: bool = False


@dataclass(frozen=True, slots=True)
class RowPage:
    """A page of the rows of one of an actor's collections, all read at the same version of the actor's saved state.

    Attributes:
        count: the number of rows in the whole collection at that version, or None if the store does not count them.
    """

    version: int
    count: int | None
    rows: Sequence[tuple[bytes, bytes | None]]
    has_more: bool = False


@dataclass(frozen=True, slots=True)
class ScanIndex:
    """A request to list the actors whose key in an index is in the range start <= key < end.

    The store answers with an `ActorPage`, sorted by key and then by actor.

    Attributes:
        after: the key and the actor with which the previous page ended.
        with_records: whether the page has each actor's epoch, version and state.
        with_keys: whether the page has each actor's keys in all indexes.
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
    """A request to list the saved actors of a type, sorted by actor. The store answers with an `ActorPage`.

    Attributes:
        lacking: names of indexes that are being built. If any are named, an actor is listed only if at least one of
            these indexes does not cover it yet. When no such actor is left, the indexes are ready for use.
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
    """A request for the saved records and the index keys of these actors.

    The store answers with an `ActorPage` in the same order. An actor that is not saved appears there with version 0.
    """

    actors: Sequence[AddressableReference]


@dataclass(frozen=True, slots=True)
class SavedActor:
    """An actor that a scan of the store has found, with its saved state.

    Attributes:
        key: the actor's key in the scanned index. It is empty unless the scan was a `ScanIndex` request.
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
        is_by_id: whether the actors are sorted by the bytes that identify them in PostgreSQL (`key_of`), instead of by
            their names. The two orders differ only for long names, which `key_of` shortens.
    """

    actors: Sequence[SavedActor]
    has_more: bool = False
    is_by_id: bool = field(default=False, compare=False)


Question: TypeAlias = GetRows | ScanRows | ScanIndex | ScanActors | GetActors
Page: TypeAlias = RowPage | ActorPage
