"""The cluster's log entries about transactions with participants outside its log.

Each entry becomes a JSON list: the name of its class, then its fields. The reply to an entry is the entry in effect:
the entry itself, or the one that came first.
"""

from __future__ import annotations

import dataclasses
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from types import UnionType
from typing import Any, Final, TypeAlias, get_args, get_origin, get_type_hints

from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference, NodeId, Resolution, TransactionId, TransactionOperation
from orbit_lite.model.json import parse_strictly
from orbit_lite.model.references import reference_from_json, reference_to_json

__all__ = ["Begin", "Close", "Decide", "End", "Entry", "Hold", "Refused", "decode", "encode", "from_json", "to_json"]


@dataclass(frozen=True, slots=True)
class Begin:
    """A coordinator of this cluster begins a transaction.

    marker: the actor record that the coordinator's own changes write when they commit. That write decides the outcome.
    None: the transaction has no changes of this cluster's actors.
    """

    transaction: TransactionId
    participants: tuple[AddressableReference, ...]
    marker: AddressableReference | None = None


@dataclass(frozen=True, slots=True)
class Decide:
    """The outcome of a transaction that has begun. id: the transaction's id, without its coordinator."""

    id: str
    is_commit: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class End:
    """All participants have carried out the outcome."""

    id: str


@dataclass(frozen=True, slots=True)
class Hold:
    """A participant of this cluster takes part in a transaction, and may vote YES from now on.

    attempt: a random id, by which a node recognises its own entry. since: Unix time in milliseconds.
    """

    transaction: TransactionId
    participant: AddressableReference
    operations: tuple[TransactionOperation, ...]
    attempt: str
    since: int


@dataclass(frozen=True, slots=True)
class Close:
    """A participant has carried out the outcome, or has voted NO.

    reason: why it voted NO, or why an operator decided instead of the coordinator.
    """

    transaction: TransactionId
    participant: AddressableReference
    is_commit: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Refused:
    """The reply to an entry without effect."""

    reason: str


Entry: TypeAlias = Begin | Decide | End | Hold | Close | Resolution | Refused

_ENTRIES: Final = {kind.__name__: kind for kind in (Begin, Decide, End, Hold, Close, Resolution, Refused)}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def encode(entry: Entry) -> bytes:
    """Return the entry as JSON."""
    return json.dumps([type(entry).__name__, *to_json(entry)], ensure_ascii=False, separators=(",", ":")).encode()


def decode(data: bytes) -> Entry:
    """Parse what `encode` returned. Raises ParseError for anything else."""
    try:
        name, *fields = parse_strictly(data)
        entry: Entry = from_json(_ENTRIES[name], fields)
    except ParseError:
        raise
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError) as error:
        raise ParseError(f"transactions: {quote(repr(data))} cannot be read: {error!r}") from error
    return entry


def to_json(value: Any) -> Any:
    """Return a field as JSON; a dataclass becomes the list of its fields."""
    match value:
        case AddressableReference():
            return reference_to_json(value)
        case NodeId():
            return str(value)
        case datetime():
            return (value - _EPOCH) // _MILLISECOND
        case tuple():
            return [to_json(item) for item in value]
        case _ if hasattr(value, "__dataclass_fields__"):
            return [to_json(getattr(value, name)) for name in value.__dataclass_fields__]
    return value


def from_json(kind: Any, value: Any) -> Any:
    """Parse a field of this type. Raises ValueError, TypeError, LookupError, OverflowError or ParseError."""
    if get_origin(kind) is UnionType and type(None) in get_args(kind) and len(get_args(kind)) == 2:
        return None if value is None else from_json(get_args(kind)[0], value)
    if get_origin(kind) is tuple:
        return tuple(from_json(get_args(kind)[0], item) for item in value)
    if kind is AddressableReference:
        return reference_from_json(value)
    if kind is NodeId:
        return NodeId.parse(value)
    if kind is datetime:
        return _EPOCH + from_json(int, value) * _MILLISECOND
    if hasattr(kind, "__dataclass_fields__"):
        return kind(*(from_json(hint, item) for hint, item in zip(_fields(kind).values(), value, strict=True)))
    if kind in (str, int, bool) and type(value) is not kind:
        raise TypeError(f"{type(value).__name__} instead of {kind.__name__}")
    return value


@cache
def _fields(kind: type[Any]) -> dict[str, Any]:
    """Return the types of a dataclass's fields."""
    hints = get_type_hints(kind)
    return {field.name: hints[field.name] for field in dataclasses.fields(kind)}
