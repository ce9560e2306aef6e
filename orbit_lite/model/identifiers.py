"""Identifiers of nodes, actors and transactions, with the text forms of Orbit-RS.

Text forms are part of the wire: Raft and transaction messages carry node ids and actor keys as strings.
"""

from __future__ import annotations

import enum
import uuid
from binascii import crc32
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import total_ordering
from typing import Any, ClassVar, TypeVar

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ParseError, quote

_Kind = TypeVar("_Kind")

DEFAULT_NAMESPACE = "default"
NO_KEY_TEXT = "no-key"

#: Characters in a node's key and namespace together: every peer stores them, and every message may carry them.
LONGEST_NODE_ID = 255
#: The size of each cache of actors' names and homes. A call of an actor that they lack costs a few percent more.
REMEMBERED_ACTORS = 32_768


def _check_text(what: str, text: object) -> None:
    """Raise ParseError unless `text` is a str that can be encoded as UTF-8, which is needed to send it."""
    if not isinstance(text, str):
        raise ParseError(f"{what}: expected str, got {type(text).__name__}")
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError:
            raise ParseError(f"{what} {quote(text)!r}: surrogates have no UTF-8 form") from None


class _Hashed:
    """A base class for frozen dataclasses that cache their hash, because each actor call hashes them many times.

    The slot `_hash` holds a built-in method that returns the hash. The decorator `_hashed` installs that slot as the
    class's `__hash__`, so hashing runs no Python code.

    The caches are slots and not dataclass fields, so that pickles leave them out: the hash of a string differs between
    processes.
    """

    __slots__ = ("_checksum", "_hash", "_node_fields")

    _checksum: int
    _node_fields: tuple[str, str]


def _hashed(cls: type[_Kind]) -> type[_Kind]:
    """Make a dataclass that derives from `_Hashed` use its cached hash as `__hash__`. This is a class decorator.

    It also makes copying and unpickling call `__init__`. Otherwise the new instance would have no cached hash.
    """
    cls.__hash__ = vars(_Hashed)["_hash"]  # type: ignore[method-assign]
    cls.__setstate__ = lambda self, state: self.__init__(*state)  # type: ignore[attr-defined]
    return cls


@_hashed
@dataclass(frozen=True, slots=True, order=True)
class NodeId(_Hashed):  # noqa: PLW1641  # see `_hashed`
    """The id of a cluster member: a namespace, and a key that is unique within that namespace.

    The text form is `(namespace:key)`, as in Orbit-RS. The key may contain ':', but the namespace may not.

    Peers sometimes put extra parentheses around the text form, and `parse` strips them all. So a namespace must not
    begin with '(', and a key must not end with ')'.
    """

    key: str
    namespace: str = DEFAULT_NAMESPACE

    def __post_init__(self) -> None:
        _check_text("node id: key", self.key)
        _check_text("node id: namespace", self.namespace)
        if not self.key:
            raise ParseError("node id: the key is empty")
        if len(self.key) + len(self.namespace) > LONGEST_NODE_ID:
            raise ParseError(f"node id {quote(self.key)!r}: has more than {LONGEST_NODE_ID} characters")
        if ":" in self.namespace or self.namespace.startswith("("):
            raise ParseError(f"node id: namespace {quote(self.namespace)!r} may not contain ':' or begin with '('")
        if self.key.endswith(")"):
            raise ParseError(f"node id: key {quote(self.key)!r} may not end with ')'")
        object.__setattr__(self, "_hash", self.key.__hash__)
        object.__setattr__(self, "_node_fields", (self.key, self.namespace))

    @classmethod
    def new(cls, key: str, namespace: str = DEFAULT_NAMESPACE) -> NodeId:
        """Return the node id with this key and namespace.

        The key comes before the namespace here, as in Orbit-RS's specification.
        """
        return cls(key, namespace)

    @classmethod
    def normalized(cls, key: str, namespace: str) -> NodeId:
        """Return the node id for a key and a namespace from an Orbit-RS node, without stray parentheses.

        Orbit-RS may leave the parentheses of the text form `(namespace:key)` in them.
        """
        return cls(key.rstrip(")"), namespace.lstrip("("))

    @classmethod
    def parse(cls, text: str) -> NodeId:
        """Read `(namespace:key)`, `namespace:key` or `key`, within any number of parentheses, balanced or not.

        The first ':' ends the namespace; without one it is "default". Raises ParseError for an empty key.
        """
        return _parsed_once(text) if len(text) <= _REMEMBERED_TEXT else _parsed(text)

    def __str__(self) -> str:
        return f"({self.namespace}:{self.key})"

    # For speed: the dataclass's own method makes two tuples each time.
    def __eq__(self, other: object) -> bool:
        try:
            return self._node_fields == other._node_fields  # type: ignore[attr-defined,no-any-return]
        except AttributeError:
            return NotImplemented


#: Results are cached, because the messages of a cluster name the same few nodes. Longer texts are not, so that a peer
#: cannot fill the memory.
_REMEMBERED_NODES = 1024
_REMEMBERED_TEXT = 200


def _parsed(text: str) -> NodeId:
    namespace, colon, key = text.lstrip("(").rstrip(")").partition(":")
    if not colon:
        return NodeId(namespace)
    if not key:
        raise ParseError(f"node id {quote(text)!r}: no key after the ':'; write KEY or NAMESPACE:KEY")
    return NodeId(key, namespace)


_parsed_once = lru_cache(_REMEMBERED_NODES)(_parsed)


class KeyKind(enum.Enum):
    """The types that an actor's key can have, in the order of their fields in the protobuf message KeyProto."""

    STRING = 1
    INT32 = 2
    INT64 = 3
    NONE = 4


@total_ordering
class Key:
    """Key of an actor within its type: `StringKey`, `Int32Key`, `Int64Key` or `NoKey`.

    Keys of different kinds are never equal, and sort in the order of `KeyKind`. `str(key)` is the text in transaction
    messages, which loses the kind; `Key.parse(text, kind)` reads it back.
    """

    __slots__ = ()

    kind: ClassVar[KeyKind]

    @property
    def value(self) -> str | int | None:
        """The key as a plain str or int, or None for `NoKey`."""
        raise NotImplementedError

    @staticmethod
    def of(value: Key | str | int | None) -> Key:
        """Convert a plain value to an actor's key.

        A str becomes a `StringKey`, an int an `Int64Key`, and None `NoKey`. A `Key` is returned unchanged.
        """
        match value:
            case Key():
                return value
            case str():
                return StringKey(value)
            case int() if not isinstance(value, bool):
                return Int64Key(value)
            case None:
                return NoKey()
        raise ParseError(f"key {quote(repr(value))}: {type(value).__name__} is not a key; write a string or an integer")

    @staticmethod
    def parse(text: str, kind: KeyKind = KeyKind.STRING) -> Key:
        """Read the text form of a key of this kind. Raises ParseError."""
        match kind:
            case KeyKind.STRING:
                return StringKey(text)
            case KeyKind.NONE:
                if text != NO_KEY_TEXT:
                    raise ParseError(f"key {quote(text)!r}: expected {NO_KEY_TEXT!r}")
                return NoKey()
        digits = text.removeprefix("-")
        if not (digits.isascii() and digits.isdigit()) or len(digits) > 19:
            raise ParseError(f"key {quote(text)!r}: expected a decimal integer ({kind.name.lower()})")
        return Int32Key(int(text)) if kind is KeyKind.INT32 else Int64Key(int(text))

    def _order(self) -> tuple[int, Any]:
        return self.kind.value, self.value if self.value is not None else 0

    def __lt__(self, other: object) -> bool:
        return self._order() < other._order() if isinstance(other, Key) else NotImplemented

    def __str__(self) -> str:
        return str(self.value)


@dataclass(frozen=True, slots=True)
class StringKey(Key):
    """A key of Unicode text, without surrogates, which have no UTF-8 form."""

    key: str
    kind: ClassVar[KeyKind] = KeyKind.STRING

    def __post_init__(self) -> None:
        _check_text("string key", self.key)

    @property
    def value(self) -> str:
        return self.key


def is_ambiguous(key: Key) -> bool:
    """Return whether the key's text form could also stand for a key of another kind.

    For example, the integer key 7 and the string key "7" are both written as `7`.
    """
    text = str(key)
    try:
        return str(Key.parse(text, KeyKind.INT64)) == text
    except ParseError:
        return text == NO_KEY_TEXT


def _check_range(key: object, bits: int) -> None:
    if not isinstance(key, int) or isinstance(key, bool):
        raise ParseError(f"int{bits} key: expected int, got {type(key).__name__}")
    if not -(1 << bits - 1) <= key < 1 << bits - 1:
        raise ParseError(f"int{bits} key {key}: out of range")


@dataclass(frozen=True, slots=True)
class Int32Key(Key):
    """A key in -2**31 .. 2**31-1."""

    key: int
    kind: ClassVar[KeyKind] = KeyKind.INT32

    def __post_init__(self) -> None:
        _check_range(self.key, 32)

    @property
    def value(self) -> int:
        return self.key


@dataclass(frozen=True, slots=True)
class Int64Key(Key):
    """A key in -2**63 .. 2**63-1."""

    key: int
    kind: ClassVar[KeyKind] = KeyKind.INT64

    def __post_init__(self) -> None:
        _check_range(self.key, 64)

    @property
    def value(self) -> int:
        return self.key


@dataclass(frozen=True, slots=True)
class NoKey(Key):
    """The key of a type with a single actor; text form `no-key`."""

    kind: ClassVar[KeyKind] = KeyKind.NONE

    @property
    def value(self) -> None:
        return None

    def __str__(self) -> str:
        return NO_KEY_TEXT


@_hashed
@dataclass(frozen=True, slots=True, order=True)
class AddressableReference(_Hashed):
    """An actor: its type and its key. Text form: `type:key`."""

    addressable_type: str
    key: Key

    def checksum(self) -> int:
        """Return the CRC-32 of the text form, which is the same in all processes."""
        try:
            return self._checksum
        except AttributeError:
            object.__setattr__(self, "_checksum", value := crc32(str(self).encode()))
            return value

    def __post_init__(self) -> None:
        _check_text("addressable type", self.addressable_type)
        if not self.addressable_type:
            raise ParseError("addressable reference: the type is empty")
        if not isinstance(self.key, Key):
            raise ParseError(f"addressable reference: key {self.key!r} is not a Key; write AddressableReference.of(…)")
        object.__setattr__(self, "_hash", hash((self.addressable_type, self.key.value)).__index__)

    @classmethod
    def of(cls, addressable_type: str, key: Key | str | int | None = None) -> AddressableReference:
        """Return a reference to the actor with this type and key.

        The key may be a `Key`, or a plain str, int or None, which is converted as by `Key.of`.
        """
        is_short = (type(key) is str and len(key) <= _REMEMBERED_TEXT) or type(key) is int
        if is_short and type(addressable_type) is str and len(addressable_type) <= _REMEMBERED_TEXT:
            return _referred_once(addressable_type, key)
        return cls(addressable_type, Key.of(key))

    @classmethod
    def parse(cls, text: str, kind: KeyKind = KeyKind.STRING) -> AddressableReference:
        """Read `type:key`; the first ':' ends the type. Raises ParseError."""
        addressable_type, colon, key = text.partition(":")
        if not colon or not addressable_type:
            raise ParseError(f"addressable reference {quote(text)!r}: expected TYPE:KEY")
        return cls(addressable_type, Key.parse(key, kind))

    def __str__(self) -> str:
        return f"{self.addressable_type}:{self.key}"


@lru_cache(REMEMBERED_ACTORS)
def _referred_once(addressable_type: str, key: str | int) -> AddressableReference:
    """Return a reference to the actor with this type and key, from a cache.

    A program may ask for the same reference for each call to the actor. Reusing one object speeds up dict lookups,
    because a dict does not call `__eq__` for an identical object.
    """
    return AddressableReference(addressable_type, StringKey(key) if isinstance(key, str) else Int64Key(key))


@dataclass(frozen=True, slots=True, order=True)
class NamespacedAddressableReference:
    """An actor within a namespace."""

    namespace: str
    reference: AddressableReference

    def __str__(self) -> str:
        return f"{self.namespace}/{self.reference}"


@dataclass(frozen=True, slots=True, order=True)
class TransactionId:
    """Identifies a distributed transaction. Text form: `id@(namespace:key)`.

    Attributes:
        id: a UUID v4 in hyphenated lower case. Any non-empty text is accepted from peers.
        created_at: an aware UTC datetime in whole milliseconds, as precise as the wire.
    """

    id: str
    coordinator: NodeId
    created_at: datetime

    def __post_init__(self) -> None:
        _check_text("transaction id", self.id)
        if not self.id:
            raise ParseError("transaction id: the id is empty")
        if self.created_at.tzinfo is None:
            raise ParseError("transaction id: created_at must be an aware datetime")
        if self.created_at.microsecond % 1000:
            raise ParseError(f"transaction id: created_at {self.created_at} is finer than a millisecond")

    @classmethod
    def new(
        cls, coordinator: NodeId, *, id: uuid.UUID | str | None = None, created_at: datetime | None = None
    ) -> TransactionId:
        """Return an id for a coordinator's transaction.

        Args:
            id: None draws a random id.
            created_at: None means now. The time is truncated to milliseconds.
        """
        id = uuid.uuid4() if id is None else id
        created_at = datetime.now(UTC) if created_at is None else created_at
        if created_at.tzinfo is None:
            raise ParseError("transaction id: created_at must be an aware datetime")
        whole = created_at.astimezone(UTC)
        return cls(str(id), coordinator, whole.replace(microsecond=whole.microsecond // 1000 * 1000))

    def __str__(self) -> str:
        return f"{self.id}@{self.coordinator}"


class ActorCaches:
    """Empties this process's caches about actors after many actors were deactivated, to free the caches' memory.

    The caches in question hold references to actors, and the ids of the nodes on which actors run.

    Attributes:
        generation: a counter of how often the caches have been emptied.
        clears: one function for each cache, which empties that cache.
    """

    def __init__(self) -> None:
        self.generation = self._deactivated = 0
        self.clears: list[Callable[[], None]] = [_referred_once.cache_clear]

    def note_deactivation(self, active: int) -> None:
        """Count one deactivated actor, and empty the caches if many were deactivated since the last emptying.

        Args:
            active: the number of actors that are still active. The caches are emptied once the count of deactivations
                exceeds this number by more than 1,000.
        """
        self._deactivated += 1
        if self._deactivated > 1_000 + active:
            self.generation, self._deactivated = self.generation + 1, 0
            for clear in self.clears:
                clear()


actor_caches = ActorCaches()
