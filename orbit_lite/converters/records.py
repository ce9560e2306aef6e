"""Convert changes and scheduled calls to what the log and other nodes get, and back.

An actor is text there, with the kind of its key: `Account:s:alice`. Every member reads every change, so a change is
*packed*: one `struct` with its numbers and sizes, and then its texts and bytes as they are. Earlier releases read and
write a `lite.RecordChange`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from io import BytesIO
from itertools import chain, repeat
from typing import Any, Final, TypeAlias

from orbit_lite.errors import ParseError
from orbit_lite.model import Change, LaterCall
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._rows import SpaceChange, pack_index_keys
from orbit_lite.model.records import Carried, Extent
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
#: 5: releases of homes, and changes that create their actors.
ENTRY_VERSION: Final = 5
#: Begins a packed commit, and a packed entry that needs no later version.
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
_NO_EXTRAS: Final[tuple[Any, ...]] = {}, (), b"", (), {}
#: Makes a named tuple of a plain one, in half the time of its constructor.
named: Final = tuple.__new__
_blank: Final[Callable[[], Change]] = partial(object.__new__, Change)
#: When a scheduled call is due, and the size of its texts.
_CALL: Final = struct.Struct("<Qi")
#: is_cleared; the sizes of name, floor and header; how many rows.
_SPACE: Final = struct.Struct("<?4i")
#: The sizes of key and value.
_ROW: Final = struct.Struct("<2i")
#: The fields that hold messages, at any depth of an entry.
_INNER: Final = frozenset({"commits", "updates", "move", "part", "changes", "nested", "later", "spaces"})


def pack_texts(texts: Iterable[str]) -> bytes:
    """Return texts as `unpack_texts` reads them."""
    return END.join([*map(str.encode, texts), b""])


def unpack_texts(data: bytes) -> list[str]:
    """Raises ValueError."""
    return list(map(bytes.decode, data.split(END)[:-1]))


def pack_change(change: Change, actor: str) -> bytes:
    """Return a packed change. actor: its text form. Raises one of UNWRITABLE."""
    if change.carried:
        return change.carried.packed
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


def unpack_change(read: Read) -> Change:
    """Read a packed change. Raises one of UNREADABLE."""
    change = _blank()
    change.epoch, change.read, change.version, size, state, has_extras = _CHANGE.unpack(read(_CHANGE.size))
    texts = map(bytes.decode, read(size).split(END))
    change.stored_actor = next(texts)
    change.answers = dict(zip(texts, texts))  # noqa: B905
    change.state = None if state < 0 else read(state)
    change.repeated, change.cancelled, change.stored_keys, change.stored_calls, change.spaces = (
        _unpack_extras(read) if has_extras else _NO_EXTRAS
    )
    return change


def carry_change(packed: bytes, extent: Extent) -> Change:
    """Return a packed change of which only the actor and the numbers are read. Raises one of UNREADABLE, ParseError."""
    change = _blank()
    change.epoch, change.read, change.version, size, _, _ = _CHANGE.unpack_from(packed)
    change.actor = actor_from_text(packed[_CHANGE.size : _CHANGE.size + size].partition(END)[0].decode())
    change.carried = Carried(packed, extent, lambda: unpack_change(BytesIO(packed).read))
    return change


def _unpack_extras(read: Read) -> tuple[Any, ...]:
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
    name, target, method, arguments, every = map(bytes.decode, read(size).split(END)[:-1])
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
    return replace(stored_from_proto(proto))  # which parses every field


def stored_from_proto(proto: lite.RecordChange) -> Change:
    """Return a change as `unpack_change` does. Raises ValueError for a key without a value."""
    change, get = _blank(), vars(proto).get  # reading an absent list creates it
    change.stored_actor, change.epoch, change.read, change.version = proto.actor, proto.epoch, proto.read, proto.version
    change.state, change.stored_keys, change.cancelled = proto.state, proto.index_keys, tuple(get("cancelled", ()))
    change.answers, change.repeated = _paired(get("answers", ())), _paired(get("repeated", ()))
    change.stored_calls = [
        (one.name, one.target, one.method, one.arguments, one.due_ms, one.every) for one in get("later", ())
    ]
    change.spaces = {space.name: _space_from_proto(space) for space in get("spaces", ())}
    return change


def _space_to_proto(name: str, space: SpaceChange) -> lite.SpaceChange:
    written = [part for key, value in space.rows.items() if value is not None for part in (key, value)]
    deleted = [key for key, value in space.rows.items() if value is None]
    return lite.SpaceChange(name, written, deleted, space.is_cleared, space.floor, space.header)


def _space_from_proto(proto: lite.SpaceChange) -> SpaceChange:
    rows: dict[bytes, bytes | None] = dict.fromkeys(proto.deleted)
    rows.update(zip(proto.rows[::2], proto.rows[1::2], strict=True))
    return SpaceChange(rows, proto.is_cleared, proto.floor, proto.header)


def call_to_proto(call: LaterCall) -> lite.RecordedCall:
    return lite.RecordedCall(call.name, actor_to_text(call.target), call.method, call.arguments, call.due, call.every)


def call_from_proto(proto: lite.RecordedCall) -> LaterCall:
    """Raises ParseError for a target that cannot be read."""
    target = actor_from_text(proto.target)
    due = proto.plan_ms if proto.plan_due_ms == proto.due_ms else proto.due_ms  # they differ after a clock was set back
    return LaterCall(proto.name, target, proto.method, proto.arguments, due, proto.every)
