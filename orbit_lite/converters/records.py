"""Convert changes and scheduled calls to what the log and other nodes get, and back.

An actor is text there, with the kind of its key: `Account:s:alice`. Every member reads every change, so a change is
*packed*: one `struct` with its numbers and sizes, and then its texts and bytes as they are. Earlier releases read and
write a `lite.RecordChange`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, repeat
from typing import Final, NamedTuple, TypeAlias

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
#: Begins a packed entry or commit.
PACKED: Final = b"\x04"
#: What packing raises for a value of the wrong type or range, and unpacking for other bytes.
UNWRITABLE: Final = (struct.error, ValueError, TypeError, AttributeError, OverflowError)
UNREADABLE: Final = (struct.error, ValueError)
#: Follows each text of a list, since UTF-8 never has it. It also ends a whole, to show that nothing was cut off.
END: Final = b"\xff"
#: Returns the next so many bytes.
Read: TypeAlias = Callable[[int], bytes]
#: epoch, read, version; the size of the actor with the answers, and of the state; whether _EXTRAS follow them.
#: A size of -1 stands for None.
_CHANGE: Final = struct.Struct("<3Q2i?")
#: The sizes of repeated, cancelled and index keys; how many calls and spaces.
_EXTRAS: Final = struct.Struct("<5i")
_NO_EXTRAS: Final[tuple[object, ...]] = {}, (), b"", (), {}
#: Makes a named tuple of a plain one, in half the time of its constructor.
named: Final = tuple.__new__
#: When a scheduled call is due, and the size of its texts.
_CALL: Final = struct.Struct("<Qi")
#: is_cleared; the sizes of name, floor and header; how many rows.
_SPACE: Final = struct.Struct("<?4i")
#: The sizes of key and value.
_ROW: Final = struct.Struct("<2i")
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
    cancelled: Sequence[str]
    index_keys: bytes
    later: Sequence[tuple[str, str, str, str, int, str]]
    spaces: Mapping[str, SpaceChange]

    def to_change(self) -> Change:
        """Raises ParseError for an actor that cannot be read."""
        cancelled, keys, calls, spaces = self[7:]
        later = tuple([LaterCall(call[0], actor_from_text(call[1]), *call[2:]) for call in calls]) if calls else ()
        return Change(
            actor_from_text(self.actor), *self[1:7], later, cancelled, spaces, unpack_index_keys(keys) if keys else ()
        )


def pack_texts(texts: Iterable[str]) -> bytes:
    """Return texts as `unpack_texts` reads them."""
    return END.join([*map(str.encode, texts), b""])


def unpack_texts(data: bytes) -> list[str]:
    """Raises ValueError."""
    return list(map(bytes.decode, data.split(END)[:-1]))


def pack_change(change: Change, actor: str) -> bytes:
    """Return a packed change. actor: its text form. Raises one of UNWRITABLE."""
    if change._packed:
        return change._packed
    texts, state = END.join(map(str.encode, chain((actor,), *change.answers.items()))), change.state
    has_extras = change.spaces or change.later or change.index_keys or change.repeated or change.cancelled
    size = -1 if state is None else len(state)
    packed = (
        _CHANGE.pack(change.epoch, change.read, change.version, len(texts), size, has_extras) + texts + (state or b"")
    )
    return packed + _pack_extras(change) if has_extras else packed


def _pack_extras(change: Change) -> bytes:
    lists = (
        pack_texts(chain(*change.repeated.items())) if change.repeated else b"",
        pack_texts(change.cancelled) if change.cancelled else b"",
        pack_index_keys(change.index_keys) if change.index_keys else b"",
    )
    pieces = [_EXTRAS.pack(*map(len, lists), len(change.later), len(change.spaces)), *lists]
    for call in change.later:
        texts = pack_texts((call.name, actor_to_text(call.target), call.method, call.arguments, call.every))
        pieces += _CALL.pack(call.due, len(texts)), texts
    for text, space in change.spaces.items():
        name, floor, header = text.encode(), space.floor, space.header
        sizes = len(name), len(floor), -1 if header is None else len(header), len(space.rows)
        pieces += _SPACE.pack(space.is_cleared, *sizes), name, floor, header or b""
        for key, value in space.rows.items():
            pieces += _ROW.pack(len(key), -1 if value is None else len(value)), key, value or b""
    return b"".join(pieces)


def unpack_change(read: Read) -> StoredChange:
    """Read a packed change. Raises one of UNREADABLE."""
    epoch, before, version, size, state, has_extras = _CHANGE.unpack(read(_CHANGE.size))
    texts = map(bytes.decode, read(size).split(END))
    main = next(texts), epoch, before, version, None if state < 0 else read(state), dict(zip(texts, texts))  # noqa: B905
    return named(StoredChange, main + (_unpack_extras(read) if has_extras else _NO_EXTRAS))


def _unpack_extras(read: Read) -> tuple[object, ...]:
    repeated, cancelled, keys, calls, spaces = _EXTRAS.unpack(read(_EXTRAS.size))
    return (
        _paired(unpack_texts(read(repeated))) if repeated else {},
        tuple(unpack_texts(read(cancelled))) if cancelled else (),
        read(keys),
        tuple(map(_unpack_call, repeat(read, calls))) if calls else (),
        dict(map(_unpack_space, repeat(read, spaces))) if spaces else {},
    )


def _unpack_call(read: Read) -> tuple[str, str, str, str, int, str]:
    due, size = _CALL.unpack(read(_CALL.size))
    name, target, method, arguments, every = unpack_texts(read(size))
    return name, target, method, arguments, due, every


def _unpack_space(read: Read) -> tuple[str, SpaceChange]:
    is_cleared, name, floor, header, count = _SPACE.unpack(read(_SPACE.size))
    name, floor, header, rows = read(name).decode(), read(floor), None if header < 0 else read(header), {}
    for _ in range(count):
        key_size, value_size = _ROW.unpack(read(_ROW.size))
        key = read(key_size)
        rows[key] = None if value_size < 0 else read(value_size)
    return name, SpaceChange(rows, is_cleared, floor, header)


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
        tuple(get("cancelled", ())),
        proto.index_keys,
        tuple([(one.name, one.target, one.method, one.arguments, one.due_ms, one.every) for one in get("later", ())]),
        {space.name: _space_from_proto(space) for space in get("spaces", ())},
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
