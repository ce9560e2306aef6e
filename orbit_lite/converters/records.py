"""Convert changes and scheduled calls to what the log and other nodes get, and back.

An actor is text there, with the kind of its key: `Account:s:alice`. Every member reads every change, so a change is
*packed*: a list of byte strings, which `struct` and `io` split without a step of Python for each. Earlier releases read
and write a `lite.RecordChange`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import chain, islice
from typing import Final, NamedTuple

from orbit_lite.errors import ParseError
from orbit_lite.model import Change, LaterCall
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._rows import IndexKey, SpaceChange
from orbit_proto.orbit import lite

__all__ = [
    "actor_from_text",
    "actor_to_text",
    "call_from_proto",
    "call_to_proto",
    "change_from_proto",
    "change_to_proto",
]

#: The newest version of entries. 2: nested transactions, and commits in parts. 3: rows and index keys. 4: packed.
ENTRY_VERSION: Final = 4
#: Begins a packed list.
PACKED: Final = b"\x04"
#: What packing raises for a value of the wrong type or range, and unpacking for other bytes.
UNWRITABLE: Final = (struct.error, ValueError, TypeError, AttributeError, OverflowError)
UNREADABLE: Final = (struct.error, ValueError, StopIteration)
#: epoch, read, version, whether there is a state, and the counts of answers, repeated, later, cancelled and spaces.
_CHANGE: Final = struct.Struct("<QQQ?5I")
#: is_cleared, whether there is a header, and the counts of deleted and written rows.
_SPACE: Final = struct.Struct("<??II")
#: The fields that hold messages, at any depth of an entry.
_INNER: Final = frozenset({"commits", "updates", "move", "part", "changes", "nested", "later", "spaces"})
#: What precedes the name and the key of a packed index key: flags, and their sizes.
_INDEX_KEY: Final = struct.Struct(">BHH")
_UNIQUE, _NO_KEY, _RESERVED = 1, 2, 4


class StoredChange(NamedTuple):
    """A `Change` as the store takes it: actors are text, index keys are bytes, and a `LaterCall` is its fields."""

    actor: str
    epoch: int
    read: int
    version: int
    state: bytes | None
    answers: Mapping[str, str]
    repeated: Mapping[str, str]
    later: Sequence[tuple[str, str, str, str, int, str]]
    cancelled: Sequence[str]
    spaces: Mapping[str, SpaceChange]
    index_keys: bytes

    def to_change(self) -> Change:
        """Raises ParseError for an actor that cannot be read."""
        calls, cancelled, spaces, keys = self[7:]
        later = tuple([LaterCall(call[0], actor_from_text(call[1]), *call[2:]) for call in calls])
        return Change(actor_from_text(self.actor), *self[1:7], later, cancelled, spaces, unpack_index_keys(keys))


def pack(items: Sequence[bytes]) -> bytes:
    """Return `PACKED`, the count of the items, the size of each, and then the items."""
    return b"".join([PACKED, struct.pack(f"<I{len(items)}I", len(items), *map(len, items)), *items])


def unpack(data: bytes) -> Iterator[bytes]:
    """Return the items that `pack` got. Raises one of UNREADABLE."""
    count = int.from_bytes(data[1:5], "little")
    sizes, stream = struct.unpack_from(f"<{count}I", data, 5), BytesIO(data)
    if stream.seek(5 + 4 * count) + sum(sizes) != len(data):
        raise ValueError("its size is not that of its items")
    return map(stream.read, sizes)


def change_items(change: Change, actor: str) -> list[bytes]:
    """Return a change as items to pack. actor: its text form. Raises one of UNWRITABLE."""
    counts = map(len, (change.answers, change.repeated, change.later, change.cancelled, change.spaces))
    items = [
        _CHANGE.pack(change.epoch, change.read, change.version, change.state is not None, *counts),
        change.state or b"",
        actor.encode(),
        *map(str.encode, chain(*change.answers.items(), *change.repeated.items())),
    ]
    for call in change.later:
        items += map(str.encode, (call.name, actor_to_text(call.target), call.method, call.arguments))
        items += call.due.to_bytes(8), call.every.encode()
    items += map(str.encode, change.cancelled)
    for name, space in change.spaces.items():
        deleted = [key for key, value in space.rows.items() if value is None]
        written = [(key, value) for key, value in space.rows.items() if value is not None]
        numbers = _SPACE.pack(space.is_cleared, space.header is not None, len(deleted), len(written))
        items += numbers, name.encode(), space.floor, space.header or b"", *deleted, *chain(*written)
    items.append(pack_index_keys(change.index_keys) if change.index_keys else b"")
    return items


def next_change(items: Iterator[bytes]) -> StoredChange:
    """Take what `change_items` returned from the items. Raises one of UNREADABLE."""
    epoch, read, version, has_state, answers, repeated, later, cancelled, spaces = _CHANGE.unpack(next(items))
    state, texts = next(items), map(bytes.decode, items)
    return StoredChange(
        next(texts),
        epoch,
        read,
        version,
        state if has_state else None,
        dict(zip(islice(texts, answers), texts, strict=False)) if answers else {},
        dict(zip(islice(texts, repeated), texts, strict=False)) if repeated else {},
        _next_calls(items, later) if later else (),
        tuple(islice(texts, cancelled)) if cancelled else (),
        _next_spaces(items, spaces) if spaces else {},
        next(items),
    )


def _next_calls(items: Iterator[bytes], count: int) -> tuple[tuple[str, str, str, str, int, str], ...]:
    texts = map(bytes.decode, items)
    return tuple(islice(zip(texts, texts, texts, texts, map(int.from_bytes, items), texts, strict=False), count))


def _next_spaces(items: Iterator[bytes], count: int) -> dict[str, SpaceChange]:
    spaces = {}
    for _ in range(count):
        numbers, name, floor, header = islice(items, 4)
        is_cleared, has_header, deleted, written = _SPACE.unpack(numbers)
        rows: dict[bytes, bytes | None] = dict.fromkeys(islice(items, deleted))
        rows.update(zip(islice(items, written), items, strict=False))
        spaces[name.decode()] = SpaceChange(rows, is_cleared, floor, header if has_header else None)
    return spaces


def _flat(answers: Mapping[str, str]) -> list[str]:
    """Return each call id, followed by its result."""
    return [text for answer in answers.items() for text in answer]


def _paired(answers: Sequence[str]) -> dict[str, str]:
    return dict(zip(answers[::2], answers[1::2], strict=True))


def change_to_proto(change: Change, actor: str) -> lite.RecordChange:
    """actor: its text form."""
    proto = lite.RecordChange(
        actor, change.epoch, change.read, change.version, change.state, answers=_flat(change.answers)
    )
    if change.repeated:
        proto.repeated = _flat(change.repeated)
    if change.later:
        proto.later = [call_to_proto(call) for call in change.later]
    if change.cancelled:
        proto.cancelled = list(change.cancelled)
    if change.spaces:
        proto.spaces = [_space_to_proto(name, space) for name, space in change.spaces.items()]
    if change.index_keys:
        proto.index_keys = pack_index_keys(change.index_keys)
    return proto


def check_fields(message: object) -> None:
    """Raise ParseError if an entry, or a message within one, has fields of a newer version at any depth."""
    present = vars(message)  # reading an absent list or message creates it
    if present.get("_unknown_fields"):
        raise ParseError(f"a {type(message).__name__} has fields that this version does not know: upgrade this node")
    for name in _INNER.intersection(present):
        for inner in value if type(value := present[name]) is list else (value,):
            check_fields(inner)


def change_from_proto(proto: lite.RecordChange) -> Change:
    """Raises ParseError for an actor that cannot be read, and for fields of a newer version."""
    check_fields(proto)
    return stored_from_proto(proto).to_change()


def stored_from_proto(proto: lite.RecordChange) -> StoredChange:
    """Raises ValueError for a key without a value."""
    get = vars(proto).get  # reading an absent list creates it
    return StoredChange(
        proto.actor,
        proto.epoch,
        proto.read,
        proto.version,
        proto.state,
        _paired(get("answers", ())),
        _paired(get("repeated", ())),
        tuple([(one.name, one.target, one.method, one.arguments, one.due_ms, one.every) for one in get("later", ())]),
        tuple(get("cancelled", ())),
        {space.name: _space_from_proto(space) for space in get("spaces", ())},
        proto.index_keys,
    )


def _space_to_proto(name: str, space: SpaceChange) -> lite.SpaceChange:
    written = [part for key, value in space.rows.items() if value is not None for part in (key, value)]
    deleted = [key for key, value in space.rows.items() if value is None]
    return lite.SpaceChange(name, written, deleted, space.is_cleared, space.floor, space.header)


def _space_from_proto(proto: lite.SpaceChange) -> SpaceChange:
    rows: dict[bytes, bytes | None] = dict.fromkeys(proto.deleted)
    rows.update(zip(proto.rows[::2], proto.rows[1::2], strict=True))
    return SpaceChange(rows, proto.is_cleared, proto.floor, proto.header)


def pack_index_keys(keys: Iterable[IndexKey]) -> bytes:
    """Return index keys as the log and the tables have them. Most changes only compare and copy these bytes."""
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


def call_to_proto(call: LaterCall) -> lite.RecordedCall:
    return lite.RecordedCall(call.name, actor_to_text(call.target), call.method, call.arguments, call.due, call.every)


def call_from_proto(proto: lite.RecordedCall) -> LaterCall:
    """Raises ParseError for a target that cannot be read."""
    target = actor_from_text(proto.target)
    return LaterCall(proto.name, target, proto.method, proto.arguments, proto.due_ms, proto.every)
