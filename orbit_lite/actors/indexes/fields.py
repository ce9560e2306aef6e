"""Finds the indexes that a state's class declares, and computes a state's keys in them.

The actor's node computes the keys, and each change carries them. So no user code runs when a change is applied, which
is required because the replicas may have different user code.

An index's name in the store contains a digest of the field's type, its default and the number of upgrades. A class that
differs in these has another index, which is filled before anyone relies on it. But a name cannot stand for code, so:

- A default that the name does not cover, such as a factory's, is saved in the actor's record before its key is. So is
  the result of an upgrade that varies from one run to the next.
- Each node, when it starts, checks the keys that come from upgrades. Saving the upgraded states instead would make a
  wrong upgrade final, and lock out the nodes with the older class.
- The actors that need no such check belong to the *version index*, an index without entries.
- The *origin index* holds the fingerprint of the upgrades that gave an actor its keys, so the same code skips the
  check.

A call that gives a unique field a new value keeps its actor locked until the change is saved.
"""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import MISSING, dataclass
from datetime import date
from itertools import chain
from types import UnionType
from typing import Annotated, Any, Final, Literal, NewType, Union, get_args, get_origin
from uuid import UUID

from orbit_lite._base.annotations import annotations_of
from orbit_lite.actors.model.limits import LONGEST_INDEX_KEY
from orbit_lite.actors.state import BadState, StateCodec, StateType
from orbit_lite.actors.store.keys import Keys, keys_of
from orbit_lite.actors.values.base import STATE, Run, refused
from orbit_lite.actors.values.build import conversion_of
from orbit_lite.actors.values.changes.upgrades import has_had, owners_of
from orbit_lite.actors.values.fields import fields_of, hint_of, is_message, is_record
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.actors.values.record import pack, unpack, with_stamp
from orbit_lite.config import suggestion
from orbit_lite.errors import ConfigurationError, InvalidQuery, OrbitError, quote
from orbit_lite.model.rows import IndexKey

#: An index stores keys of up to this many bytes whole. Of a longer key, it stores this many bytes and a digest.
WHOLE: Final = LONGEST_INDEX_KEY - 32
#: The fraction of its timeout for which a query or a call waits for an index, a transaction or a database. The rest is
#: left for an error that says why.
WAIT_SHARE: Final = 0.8


class Indexed:
    """Annotates a field of a state so that `find` can search by it: `owner: Annotated[str, Indexed] = ""`."""


class Unique(Indexed):
    """Annotates an indexed field whose value no two actors of the type share, unless it is None.

    A call or transaction that would take another actor's value raises UniqueViolation, and changes nothing.
    """


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A field of an actor's state that queries can compare and sort by.

    Attributes:
        keys: encodes the field's values as bytes that sort like the values.
        index: the name of the field's index in the store, or "" if it has no index.
    """

    name: str
    annotation: Any
    keys: Keys
    index: str = ""
    is_unique: bool = False
    #: The key of the field's default, if the index's name covers that default.
    default: bytes = b""
    #: Whether the field is in a oneof of a message. It then counts as None while it is not set.
    is_in_oneof: bool = False

    def key_in(self, state: object) -> bytes:
        """Return the index key for this field's value in a state. Raises BadState if the value has no key."""
        try:
            return self.keys.encode(getattr(state, self.name, None) if self.is_in_oneof else getattr(state, self.name))
        except (Misfit, AttributeError) as error:
            raise BadState(refused(f"the state.{self.name}", error).message) from error


def shortened(key: bytes) -> bytes:
    """Return a key as an index stores it: a long key is cut off, and a hash of the whole key is appended."""
    return key if len(key) <= WHOLE else key[:WHOLE] + hashlib.sha256(key).digest()


class Indexes:
    """The indexes of one actor class's state. It computes the keys of saved states in these indexes.

    An actor's keys may depend on the upgrade functions that migrate its saved state. Those functions can change with a
    deploy, so each node checks such keys when it starts. Two internal indexes let it skip most of that work.

    The constructor raises ConfigurationError if a field with `Indexed` or `Unique` cannot be indexed.

    Attributes:
        annotations: the annotations of all fields of the state, by name.
        fields: the fields that have an index.
        upgrades: the actor's own upgrades, or else the upgrades that other actors declare for the state's class.
        version_index: the name of the internal index that lists the actors whose keys need no such check. It is "" if
            no actor of this type can need the check.
        origin: the name of the internal index that records which upgrade code has computed an actor's keys. It is "" if
            that index is not needed.
    """

    def __init__(self, actor: type, states: StateType) -> None:
        self.states = states
        self.annotations = dict(_annotations(hint_of(actor, "state", states.cls)))
        self.upgrades = states.upgrades or tuple(chain.from_iterable(owners_of(states.cls).values()))
        self.fields = tuple(self._indexed())
        self.has_unique = any(field.is_unique for field in self.fields)
        self.version_index = ""
        if self.fields and (self.upgrades or not all(field.default for field in self.fields)):
            names = " ".join(sorted([field.index for field in self.fields]))
            self.version_index = _index_name(max(self.fields, key=lambda field: field.is_unique).name, names)
        self.origin = "origin/upgrades" if self.version_index and self.upgrades else ""

    def _indexed(self) -> Iterator[Field]:
        cls = self.states.cls
        defaults = {field.name: field.default for field in fields_of(cls)}
        for name, annotation in self.annotations.items():
            try:
                if not (kinds := list(_index_kinds(annotation, [cls]))):
                    continue
                keys = keys_of(annotation)
            except ConfigurationError as error:
                raise ConfigurationError(f"{cls.__name__}.{name} cannot be indexed: {error.message}") from error
            is_unique, default = Unique in kinds, _default_key(keys, defaults[name])
            index = _index_name(name, f"{keys.shape} {is_unique} {len(self.upgrades)} {default.hex()}")
            yield Field(name, annotation, keys, index, is_unique, default)

    def field(self, name: str) -> Field:
        """Return the state's field of this name, indexed or not. Raises InvalidQuery if queries cannot use it."""
        for field in self.fields:
            if field.name == name:
                return field
        owner = self.states.cls.__name__
        if name not in self.annotations:
            raise InvalidQuery(f"{owner} has no field {quote(name)!r}{suggestion(name, self.annotations)}")
        is_in_oneof = self.states.message is not None and self.states.message.is_in_oneof(name)
        annotation = self.annotations[name] | None if is_in_oneof else self.annotations[name]
        try:
            return Field(name, annotation, keys_of(annotation), is_in_oneof=is_in_oneof)
        except ConfigurationError as error:
            raise InvalidQuery(f"{owner}.{name} cannot be compared: {error.message}") from error

    def keys_in(self, record: bytes, fields: Sequence[Field]) -> list[bytes]:
        """Return the index keys of `fields` for a saved state. This works even if other fields cannot be decoded.

        Raises:
            BadState: one of `fields` cannot be decoded, or its value has no index key.
            ClusterError: a newer version of the class has written the state.
        """
        try:
            state = self.states.load(record)
        except BadState as error:
            try:
                saved = StateCodec(self.states)._fields(record)
                loads = [(field, conversion_of(field.annotation).load) for field in fields]
                return [field.keys.encode(load(saved[field.name], Run(STATE))) for field, load in loads]
            except (Misfit, KeyError, ConfigurationError):
                raise error from None
        return [field.key_in(state) for field in fields]

    def index_keys(self, record: bytes) -> Sequence[IndexKey]:
        """Return the keys of a saved state in all indexes.

        The result is empty if the indexed fields do not load. The actor then counts as missing from the indexes.
        """
        try:
            keys = self.keys_in(record, self.fields)
        except BadState:
            return ()
        return [IndexKey(field.index, shortened(key)) for field, key in zip(self.fields, keys, strict=True)]

    def is_upgraded(self, record: bytes) -> bool:
        """Return whether a saved state is up to date: all upgrade functions of the current class were applied to it.

        The caller must already know that `record` can be decoded.
        """
        if self.states.message is not None and (count := self.states.message.upgrades_in(record)) is not None:
            return count == len(self.states.upgrades)
        _, done = unpack(record, run := Run(STATE))
        if self.states.upgrades:
            return done == len(self.upgrades)
        return has_had(owners_of(self.states.cls), run.stamp)

    def lasting(self, record: bytes) -> bytes:
        """Return a saved state, completed so that its indexed fields get the same values each time it is decoded.

        If the record lacks a field, decoding fills in the field's default. A default factory may give another value
        each time. So such values are generated once here, and written into the returned record. If the record needs no
        such values, it is returned unchanged.
        """
        with suppress(Misfit, OrbitError):  # `keys_in` says why it does not load
            saved, done = unpack(record, run := Run(STATE))
            is_upgraded, codec = done == len(self.states.upgrades), StateCodec(self.states)
            if self.is_upgraded(record) and all(field.name in saved for field in self.fields):
                return record
            present, state = saved if is_upgraded else codec._fields(record), codec.begin(record, None)[0]
            again = zip(self.fields, self.keys_in(record, self.fields), strict=True)
            if all(key == one.key_in(state) and (one.name in present or key == one.default) for one, key in again):
                return record
            record = codec.write(state, record)
            stamp = run.stamp or ""
            added = {name: value for name, value in unpack(record, run)[0].items() if name not in present}
            not_upgraded = with_stamp(pack(added | saved, done, run), stamp)
            if not is_upgraded and codec.write(codec.begin(not_upgraded, None)[0], record) == record:
                return not_upgraded
        return record


def _index_name(field: str, meaning: str) -> str:
    return f"{field}/{hashlib.sha256(meaning.encode()).hexdigest()[:8]}"


def check_index_annotations(actor: type, collections: Container[str]) -> None:
    """Report `Indexed` and `Unique` outside the state's fields, where they have no effect.

    Raise ConfigurationError for such an annotation on an attribute of the actor itself, and for `Unique` inside the
    values of a collection. Only warn of `Indexed` there, and of the marks in a class that is also an actor's state.

    Args:
        collections: the names of the actor's collections.
    """
    for name in dict.fromkeys(name for base in actor.__mro__ for name in annotations_of(base)):
        problem = f"{actor.__name__}.{name}: Indexed and Unique work only on the fields of the state"
        try:
            hint = hint_of(actor, name, include_extras=True)
        except Exception:  # noqa: BLE001, S112  # the annotations of plain attributes may be anything
            continue
        if get_origin(hint) is Annotated and _own_index_kinds(hint):
            raise ConfigurationError(problem)
        if name in collections and _has_idle_unique(hint, []):
            raise ConfigurationError(f"{problem}, so its items could repeat a value: use that value as a dict's key")
        try:
            if name in collections:
                list(_index_kinds(hint, []))
        except ConfigurationError:  # no refusal, since the class of the values may be another actor's state
            warnings.warn(f"{problem}, so they have no effect on its items", stacklevel=2)


def _own_index_kinds(annotated: Any) -> list[type]:
    classes = [remark if isinstance(remark, type) else type(remark) for remark in annotated.__metadata__]
    return [Unique if issubclass(cls, Unique) else Indexed for cls in classes if issubclass(cls, Indexed)]


def _default_key(keys: Keys, default: object) -> bytes:
    """Return the index key of a field's default value. Records saved before the field existed get that value.

    Return b"" if the field has no constant default. Also return b"" if the default is a date, a float or a UUID,
    because each process may have computed a different value for it.
    """
    with suppress(Misfit):
        if default is not MISSING and not isinstance(default, date | float | UUID):
            return keys.encode(default)
    return b""


def _annotations(state: Any) -> Iterator[tuple[str, Any]]:
    """Yield the name and the annotation, with its `Annotated` metadata, of each field of a state's class."""
    cls = get_origin(state) or state
    infos = getattr(cls, "model_fields", None) or getattr(cls, "__pydantic_fields__", {})
    types = {attribute.name: attribute.type for attribute in getattr(cls, "__attrs_attrs__", ())}
    for name in (field.name for field in fields_of(cls)):
        if (info := infos.get(name)) is not None:
            yield name, Annotated[(info.annotation, *info.metadata)] if info.metadata else info.annotation
        else:
            with suppress(ConfigurationError):  # such a field is not saved
                yield name, hint_of(state, name, types.get(name) or Any, include_extras=True)


def _index_kinds(annotation: Any, seen: list[Any]) -> Iterator[type]:
    """Yield `Indexed` or `Unique` for each such annotation on a field's type.

    Args:
        seen: the classes and aliases around the annotation, to stop at recursive types.

    Raises:
        ConfigurationError: such an annotation is nested inside the type, as in `list[Annotated[str, Indexed]]`.
    """
    origin, parts = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Literal or is_message(origin) or any(origin is known for known in seen):
        return
    is_inside = False
    if origin is Annotated:
        yield from _own_index_kinds(annotation)
        parts = parts[:1]
    elif isinstance(annotation, NewType):
        parts = (annotation.__supertype__,)
    elif type(origin).__name__ == "TypeAliasType":
        parts, seen = (origin.__value__, *parts), [*seen, origin]
    elif origin not in (Union, UnionType, Final):
        is_inside = True
        if isinstance(origin, type) and (is_record(origin) or issubclass(origin, tuple | dict)):
            seen.append(origin)
            parts = (*parts, *_inner(annotation, origin))
    for part in parts:
        for kind in _index_kinds(part, seen):
            if is_inside:
                raise ConfigurationError(f"{kind.__name__} stands inside its type; mark a field of the state itself")
            yield kind


def _has_idle_unique(annotation: Any, seen: list[Any]) -> bool:
    """Return whether an annotation has `Unique` at any depth, outside the classes that are states of actors."""
    origin, parts = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Annotated and Unique in _own_index_kinds(annotation):
        return True
    if is_record(origin):
        is_state = any(":" not in owner for owner in owners_of(origin))  # the other owners are collections
        if is_state or is_message(origin) or origin in seen:
            return False
        seen.append(origin)
        parts = (*parts, *_inner(annotation, origin))
    return any(_has_idle_unique(part, seen) for part in parts)


def _inner(annotation: Any, cls: type) -> Iterator[Any]:
    """Yield the annotations of the fields of a class, such as a dataclass, a named tuple or a typed dict."""
    if is_record(cls):
        yield from (hint for _, hint in _annotations(annotation))
        return
    with suppress(ConfigurationError, TypeError):  # a class that converts itself may have any annotations
        yield from [hint_of(annotation, name, include_extras=True) for name in annotations_of(cls)]
