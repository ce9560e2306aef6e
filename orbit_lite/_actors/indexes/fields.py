"""The indexes that a state's class declares, and the keys that a state has in them.

The actor's node computes the keys, and each change carries them, so no user code runs when a change is applied.
None may run there, because the replicas may have different user code.

An index's name in the store has a digest of the field's type, its default and the number of upgrades. A class that
differs in these has another index, which is filled before anyone relies on it. No name can stand for code, so:

- A default that the name lacks, such as a factory's, is saved in the record before its key is.
- Keys that come from upgrades are checked by each node when it starts. To save those states would make a wrong upgrade
  final, and lock out the nodes with the older class. All other actors have the `mark`, an index without entries.
  The index `origin` has the fingerprint of the upgrades that gave an actor its keys, so the same code skips the check.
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

from orbit_lite._actors.state import BadState, StateCodec, StateType
from orbit_lite._store.keys import Keys, keys_of
from orbit_lite._values.base import STATE, Run, refused
from orbit_lite._values.build import Conversion, conversion_of
from orbit_lite._values.changes.upgrades import has_had, owners_of
from orbit_lite._values.fields import annotations_of, fields_of, hint_of, is_record
from orbit_lite._values.messages import codec_of
from orbit_lite._values.plain import Misfit
from orbit_lite._values.record import pack, unpack, with_stamp
from orbit_lite.config import suggestion
from orbit_lite.errors import ConfigurationError, InvalidQuery, OrbitError, quote
from orbit_lite.model._limits import LONGEST_INDEX_KEY
from orbit_lite.model._rows import IndexKey

__all__ = ["WHOLE", "Field", "Indexed", "Indexes", "Unique", "check_index_annotations", "shortened"]

#: An index holds keys of up to this many bytes whole. Of a longer one, it holds that many and a digest.
WHOLE: Final = LONGEST_INDEX_KEY - 32
#: The part of its time for which a query or a call waits for an index, a transaction or a database. Then it says why.
WAIT_SHARE: Final = 0.8


class Indexed:
    """Marks a field of a state by which `find` can search: `owner: Annotated[str, Indexed] = ""`."""


class Unique(Indexed):
    """Marks an indexed field whose value no two actors of the type share, unless it is None.

    A call or transaction that would take another actor's value raises UniqueViolation, and changes nothing.
    """


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A field of a state whose values have keys. index: its name in the store; empty if it has none."""

    name: str
    annotation: Any
    keys: Keys
    index: str = ""
    is_unique: bool = False
    #: The key of its default, if the name of the index stands for that.
    default: bytes = b""

    def key_in(self, state: object) -> bytes:
        """Return the key of the field's value. Raises BadState."""
        try:
            return self.keys.encode(getattr(state, self.name))
        except (Misfit, AttributeError) as error:
            raise BadState(refused(f"the state.{self.name}", error).message) from error


def shortened(key: bytes) -> bytes:
    """Return a key as an index holds it."""
    return key if len(key) <= WHOLE else key[:WHOLE] + hashlib.sha256(key).digest()


class Indexes:
    """The fields of an actor class's state. Raises ConfigurationError for a marked field that cannot be indexed.

    annotations: those of all fields, by name. fields: those with an index. mark, origin: empty if no actor needs one.
    upgrades: its own, or else those that others declare for its class.
    """

    def __init__(self, actor: type, states: StateType) -> None:
        self.states = states
        is_message = not isinstance(states.form, Conversion)
        self.annotations = {} if is_message else dict(_annotations(hint_of(actor, "state", states.cls)))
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
        defaults = {field.name: field.default for field in fields_of(cls)} if self.annotations else {}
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
        """Return a field, with or without an index. Raises InvalidQuery."""
        for field in self.fields:
            if field.name == name:
                return field
        owner = self.states.cls.__name__
        if name not in self.annotations:
            raise InvalidQuery(f"{owner} has no field {quote(name)!r}{suggestion(name, self.annotations)}")
        try:
            return Field(name, self.annotations[name], keys_of(self.annotations[name]))
        except ConfigurationError as error:
            raise InvalidQuery(f"{owner}.{name} cannot be compared: {error.message}") from error

    def keys_in(self, record: bytes, fields: Sequence[Field]) -> list[bytes]:
        """Return the keys of these fields in a saved state, even if its other fields no longer load.

        Raises BadState, or ClusterError if a newer class has written it.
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
        """Return the keys of a saved state in all indexes; none if it has none, so that its actor lacks them."""
        try:
            keys = self.keys_in(record, self.fields)
        except BadState:
            return ()
        return [IndexKey(field.index, shortened(key)) for field, key in zip(self.fields, keys, strict=True)]

    def is_upgraded(self, record: bytes) -> bool:
        """Return whether a state that loads has had all upgrades."""
        _, done = unpack(record, run := Run(STATE))
        if self.states.upgrades:
            return done == len(self.upgrades)
        return has_had(owners_of(self.states.cls), run.stamp)

    def lasting(self, record: bytes) -> bytes:
        """Return a saved state with the values of indexed fields that the next read would make anew, if it has any."""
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
    """Raise ConfigurationError for a mark on an actor's own attribute, and warn of one in a collection's values."""
    for name in dict.fromkeys(name for base in actor.__mro__ for name in annotations_of(base)):
        problem = f"{actor.__name__}.{name}: Indexed and Unique work only on the fields of the state"
        try:
            hint = hint_of(actor, name, include_extras=True)
        except Exception:  # noqa: BLE001, S112  # the annotations of plain attributes may be anything
            continue
        if get_origin(hint) is Annotated and _own_index_kinds(hint):
            raise ConfigurationError(problem)
        try:
            if name in collections:
                list(_index_kinds(hint, []))
        except ConfigurationError:  # no refusal, since the class of the values may be another actor's state
            warnings.warn(f"{problem}, so they have no effect on its items", stacklevel=2)


def _own_index_kinds(annotated: Any) -> list[type]:
    classes = [remark if isinstance(remark, type) else type(remark) for remark in annotated.__metadata__]
    return [Unique if issubclass(cls, Unique) else Indexed for cls in classes if issubclass(cls, Indexed)]


def _default_key(keys: Keys, default: object) -> bytes:
    """Return the key of a record that is older than the field; empty for kinds that may differ in each process."""
    with suppress(Misfit):
        if default is not MISSING and not isinstance(default, date | float | UUID):
            return keys.encode(default)
    return b""


def _annotations(state: Any) -> Iterator[tuple[str, Any]]:
    """Yield the fields of a record with their whole annotations."""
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
    """Yield the marks of a field. seen: the classes and aliases around it. Raises ConfigurationError for inner ones."""
    origin, parts = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Literal or (isinstance(origin, type) and codec_of(origin)) or any(origin is known for known in seen):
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


def _inner(annotation: Any, cls: type) -> Iterator[Any]:
    """Yield the annotations in a record, a named tuple or a typed dict."""
    if is_record(cls):
        yield from (hint for _, hint in _annotations(annotation))
        return
    with suppress(ConfigurationError, TypeError):  # a class that converts itself may have any annotations
        yield from [hint_of(annotation, name, include_extras=True) for name in annotations_of(cls)]
