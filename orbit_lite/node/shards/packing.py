"""Values as JSON, for the link between the shards of a node.

Both ends run the same version, so the library's own dataclasses need no schema. Unlike pickle, unpacking makes
only containers and the library's own dataclasses, named tuples, enums and errors.

JSON's scalars stand for themselves. Any other value is an array that begins with the name of its type.
"""

from __future__ import annotations

import dataclasses
import enum
import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from functools import cache
from importlib import import_module
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import Executed, OrbitError, SerializationError, Status, kind_of, quote
from orbit_lite.model import AddressableReference, Key, KeyKind

_SCALARS: Final = frozenset({type(None), bool, int, float, str})
_COLLECTIONS: Final = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
_EMPTY: Final = {tuple: ["tuple"], dict: ["dict"]}
_LIBRARY: Final = "orbit_lite."


def pack(value: Any) -> Any:
    """Convert a value to a form that `json.dumps` accepts, so that it can be sent to another shard.

    Raises SerializationError if values of its type cannot be sent.
    """
    kind: Any = type(value)
    if kind in _SCALARS:
        return value
    if kind in _EMPTY and not value:  # for speed: most fields of a change are empty
        return _EMPTY[kind]
    name, parts_of = _packer(kind)
    return [name, *[part if type(part) in _SCALARS else pack(part) for part in parts_of(value)]]


def unpack(packed: Any) -> Any:
    """Rebuild a value from the result of `pack`. Raises SerializationError for a type that shards do not send."""
    if type(packed) is not list:
        return packed
    return _maker(packed[0])([unpack(part) if type(part) is list else part for part in packed[1:]])


@cache
def _packer(kind: type) -> tuple[str, Callable[[Any], Any]]:
    """Return how to send values of the type `kind` to another shard, as (name, function).

    The name identifies the type in the message. The function splits a value into the items from which it can be
    rebuilt, such as the fields of a dataclass.
    """
    if kind in _COLLECTIONS.values():
        return kind.__name__, iter
    for name, (base, parts_of, _) in _OTHERS.items():
        if issubclass(kind, base):
            return name, parts_of
    if kind.__module__.startswith(_LIBRARY):
        name = f"{kind.__module__}:{kind.__name__}"
        if issubclass(kind, enum.Enum):
            return name, lambda member: (member.value,)
        if issubclass(kind, tuple | frozenset):
            return name, iter
        if dataclasses.is_dataclass(kind):
            fields = _fields(kind)
            return name, attrgetter(*fields) if len(fields) > 1 else lambda value: [
                getattr(value, one) for one in fields
            ]
    if issubclass(kind, str | int | float):  # such as a user's StrEnum as a key or a name
        return "scalar", lambda value: (json.loads(json.dumps(value)),)
    raise SerializationError(f"a {kind.__name__} cannot be sent to another shard")


@cache
def _maker(name: str) -> Callable[[list[Any]], Any]:
    """Return the function that rebuilds a value of the type `name` from the items into which `pack` has split it."""
    if name in _COLLECTIONS:
        return _COLLECTIONS[name]
    if name == "scalar":
        return itemgetter(0)
    if name in _OTHERS:
        return _OTHERS[name][2]
    module, _, attribute = name.partition(":")
    kind = getattr(import_module(module), attribute, None) if module.startswith(_LIBRARY) else None
    if isinstance(kind, type) and kind.__module__.startswith(_LIBRARY):
        if issubclass(kind, frozenset):  # such as the list that a rule leaves out
            return kind
        if issubclass(kind, enum.Enum | tuple):
            return lambda parts: kind(*parts)
        if dataclasses.is_dataclass(kind):
            if not any(field.kw_only for field in dataclasses.fields(kind)):
                return lambda parts: kind(*parts)
            fields = _fields(kind)
            return lambda parts: kind(**dict(zip(fields, parts, strict=True)))
    raise SerializationError(f"{quote(name)} is no type that shards send")


def _fields(kind: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(kind) if field.init]


@lru_cache(16_384)
def _actor(addressable_type: str, kind: str, key: str) -> AddressableReference:
    """Build an actor reference from its type, the kind of its key, and the key's text.

    The results are cached. Each commit that shards exchange names an actor, and the cache avoids validating and hashing
    the same reference again.
    """
    return AddressableReference(addressable_type, Key.parse(key, KeyKind[kind]))


def _error_parts(error: OrbitError) -> tuple[object, ...]:
    outcome = error.code.value, error.executed.value, error.retryable
    return error.orb_code, error.message, *outcome, error.particulars, error.peer, error.method, error.attempt


def _error(parts: list[Any]) -> OrbitError:
    orb_code, message, code, executed, retryable, particulars, peer, method, attempt = parts
    kind = kind_of(orb_code) or OrbitError
    error = kind.__new__(kind)
    OrbitError.__init__(
        error, message, code=Status(code), executed=Executed(executed), retryable=retryable, metadata=particulars
    )
    error.orb_code = orb_code
    error.complete()
    return error.at(peer=peer, method=method, attempt=attempt)


#: For each name: the type, a function that splits a value into parts, and a function that rebuilds the value.
_OTHERS: Final[Mapping[str, tuple[type, Callable[[Any], Any], Callable[[list[Any]], Any]]]] = {
    "dict": (
        Mapping,
        lambda value: [part for item in value.items() for part in item],
        lambda parts: dict(zip(parts[::2], parts[1::2], strict=True)),
    ),
    "actor": (
        AddressableReference,
        lambda actor: (actor.addressable_type, actor.key.kind.name, str(actor.key)),
        lambda parts: _actor(*parts),
    ),
    "bytes": (bytes, lambda value: (b64encode(value).decode(),), lambda parts: b64decode(parts[0])),
    "path": (Path, lambda value: (str(value),), lambda parts: Path(parts[0])),
    "error": (OrbitError, _error_parts, _error),
}
