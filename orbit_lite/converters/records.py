"""Convert changes, lives and scheduled calls to the messages in the log, and back.

An actor is text in these messages, with the kind of its key: `Account:s:alice`. Each change of each durable actor takes
this way on every node, so there is one message for a change, and answers are a flat list.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from orbit_lite.errors import ParseError
from orbit_lite.model import (
    Change,
    LaterCall,
)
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

#: Fields that changes of transactions mostly lack.
_RARE: Final = frozenset({"answers", "repeated", "later", "cancelled", "spaces"})
#: The fields that hold messages, at any depth of an entry.
_INNER: Final = frozenset({"commits", "updates", "move", "part", "changes", "nested", "later", "spaces"})
#: What precedes the name and the key of a packed index key: flags, and their sizes.
_INDEX_KEY: Final = struct.Struct(">BHH")
_UNIQUE, _NO_KEY, _RESERVED = 1, 2, 4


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
    actor = actor_from_text(proto.actor)
    if _RARE.isdisjoint(vars(proto)) and not proto.index_keys:  # to read a list that is not there makes one
        return Change(actor, proto.epoch, proto.read, proto.version, proto.state)
    return Change(
        actor,
        proto.epoch,
        proto.read,
        proto.version,
        proto.state,
        _paired(proto.answers),
        _paired(proto.repeated),
        tuple(call_from_proto(call) for call in proto.later),
        tuple(proto.cancelled),
        spaces_from_proto(proto.spaces),
        unpack_index_keys(proto.index_keys),
    )


def _space_to_proto(name: str, space: SpaceChange) -> lite.SpaceChange:
    written = [part for key, value in space.rows.items() if value is not None for part in (key, value)]
    deleted = [key for key, value in space.rows.items() if value is None]
    return lite.SpaceChange(name, written, deleted, space.is_cleared, space.floor, space.header)


def spaces_from_proto(protos: Iterable[lite.SpaceChange]) -> dict[str, SpaceChange]:
    """Raises ValueError for a key without a value."""
    spaces = {}
    for proto in protos:
        present = vars(proto)  # reading an absent list creates it
        rows: dict[bytes, bytes | None] = dict.fromkeys(present.get("deleted", ()))
        written = present.get("rows", ())
        rows.update(zip(written[::2], written[1::2], strict=True))
        spaces[proto.name] = SpaceChange(rows, proto.is_cleared, proto.floor, proto.header)
    return spaces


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
    return lite.RecordedCall(
        name=call.name,
        target=actor_to_text(call.target),
        method=call.method,
        arguments=call.arguments,
        due_ms=call.due,
        every=call.every,
    )


def call_from_proto(proto: lite.RecordedCall) -> LaterCall:
    """Raises ParseError for a target that cannot be read."""
    target = actor_from_text(proto.target)
    return LaterCall(proto.name, target, proto.method, proto.arguments, proto.due_ms, proto.every)
