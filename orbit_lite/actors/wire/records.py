"""Convert actors' changes and scheduled calls to the forms for the Raft log and for other nodes, and back.

In these forms, an actor is text that includes the kind of its key: `Account:s:alice`. Every member reads every change,
so a change is *packed* for speed: one `struct` with its numbers and sizes, followed by its raw texts and bytes. Earlier
releases read and write the message `lite.RecordChange` instead.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from io import BytesIO
from itertools import chain, repeat
from typing import Any, Final, TypeAlias

from orbit_lite.errors import ParseError
from orbit_lite.model import LaterCall
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.records import Carried, Change, Extent
from orbit_lite.model.rows import SpaceChange, pack_index_keys
from orbit_proto.orbit import lite

#: The newest version of entries. 2: nested transactions, and commits in parts. 3: rows and index keys. 4: packed.
#: 5: releases of homes, and changes that create their actors.
ENTRY_VERSION: Final = 5
#: The first byte of a packed commit, and of a packed entry that needs no later version.
PACKED: Final = b"\x04"
#: What packing raises for a value of the wrong type or range, and unpacking for other bytes.
UNWRITABLE: Final = (struct.error, ValueError, TypeError, AttributeError, OverflowError)
UNREADABLE: Final = (struct.error, ValueError)
#: The byte after each text of a list; UTF-8 never contains it. It also ends packed data, to show that it is complete.
END: Final = b"\xff"
#: A function that returns the next `size` bytes.
Read: TypeAlias = Callable[[int], bytes]
#: The head of a packed change: epoch, read and version; the size of the texts (actor and answers); the size of the
#: state, or -1 for None; and whether _EXTRAS follows the state.
_CHANGE: Final = struct.Struct("<3Q2i?")
#: The head of a change's rare parts: the sizes of `repeated`, `cancelled` and the index keys; counts of calls, spaces.
_EXTRAS: Final = struct.Struct("<5i")
_NO_EXTRAS: Final[tuple[Any, ...]] = {}, (), b"", (), {}
#: `named(cls, values)` builds a named tuple, in half the time of its constructor.
named: Final = tuple.__new__
_blank: Final[Callable[[], Change]] = partial(object.__new__, Change)
#: When a scheduled call is due, and the size of its texts.
_CALL: Final = struct.Struct("<Qi")
#: The head of a packed SpaceChange: is_cleared; the sizes of name, floor and header; the number of rows.
_SPACE: Final = struct.Struct("<?4i")
#: The head of a packed row: the sizes of its key and its value.
_ROW: Final = struct.Struct("<2i")
#: The fields that hold messages, at any depth of an entry.
_INNER: Final = frozenset({"commits", "updates", "move", "part", "changes", "nested", "later", "spaces"})


def pack_texts(texts: Iterable[str]) -> bytes:
    """Encode a list of texts as UTF-8, with the byte END after each text."""
    return END.join([*map(str.encode, texts), b""])


def unpack_texts(data: bytes) -> list[str]:
    """Decode the list of texts that `pack_texts` has encoded. Raises ValueError."""
    return list(map(bytes.decode, data.split(END)[:-1]))


def pack_change(change: Change, actor: str) -> bytes:
    """Encode an actor's change in the compact binary form of the Raft log. Raises an error listed in UNWRITABLE.

    Args:
        actor: the change's actor as text.
    """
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
    """Decode an actor's change from its binary form, read by `read(size)`. Raises an error listed in UNREADABLE."""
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
    """Return a `Change` (an update of an actor's saved state) that keeps its binary form `packed`.

    A transaction's coordinator can then copy those bytes into the log without encoding them again. Only the actor, the
    epoch and the versions of its state are decoded now. The rest is decoded on demand.

    Raises ParseError, or an error listed in UNREADABLE.
    """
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


def _paired(answers: Sequence[str]) -> dict[str, str]:
    return dict(zip(answers[::2], answers[1::2], strict=True))


def change_to_proto(change: Change, actor: str) -> lite.RecordChange:
    """Convert a change of an actor's saved state to the protobuf message RecordChange.

    Args:
        actor: the name of the changed actor, such as `Account:s:alice`.
    """
    proto = lite.RecordChange(
        actor, change.epoch, change.read, change.version, change.state, answers=[*chain(*change.answers.items())]
    )
    if change.repeated:
        proto.repeated = [*chain(*change.repeated.items())]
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
    """Raise ParseError if a log entry's protobuf message, or any message nested in it, has unknown fields.

    Such fields mean that a newer release has written the entry.
    """
    present = vars(message)  # reading an absent list or message creates it
    if present.get("_unknown_fields"):
        raise ParseError(f"a {type(message).__name__} has fields that this version does not know: upgrade this node")
    for name in _INNER.intersection(present):
        for inner in value if type(value := present[name]) is list else (value,):
            check_fields(inner)


def change_from_proto(proto: lite.RecordChange) -> Change:
    """Convert a RecordChange to a change. Raises ParseError for an invalid actor, and for fields of a newer release."""
    check_fields(proto)
    return replace(stored_from_proto(proto))  # which parses every field


def stored_from_proto(proto: lite.RecordChange) -> Change:
    """Convert a RecordChange message to a Change, without parsing its actor, index keys and scheduled calls.

    The Change keeps those three in the form in which they are stored. The message encodes some maps as flat lists of
    alternating keys and values; this raises ValueError if such a list has an odd length.
    """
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
    """Convert a RecordedCall to a scheduled call. Raises ParseError if its target is no valid actor."""
    target = actor_from_text(proto.target)
    due = proto.plan_ms if proto.plan_due_ms == proto.due_ms else proto.due_ms  # they differ after a clock was set back
    return LaterCall(proto.name, target, proto.method, proto.arguments, due, proto.every)
