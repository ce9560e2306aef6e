"""The base of generated message classes: it behaves like betterproto's and is as fast as a plain object.

betterproto's own base pays for its defaults on every construction (50 µs and more) and every attribute read (1 µs).
Here an unset field is not in the instance's `__dict__`, and reading it falls back to a class attribute, which gives:

- for a scalar, a Timestamp or an `optional` field: the default;
- for a list, map or sub-message: an empty one, created by the first read and kept, so that changes to it are not lost;
- for a member of a oneof: AttributeError, as in betterproto.

`__init__` is compiled once per class and writes the `__dict__` directly. Assignment uses a hook, because it must clear
the other members of a oneof; flat classes (see MessagePlan) need none.

Presence: a sub-message is present, and is sent even when empty, once it was constructed, decoded, assigned to or
changed. A sub-message that a read created is not present until it is assigned or changed; `_serialized_on_wire`, which
betterproto.serialized_on_wire returns, is False only for these. betterproto itself loses `Vote(yes=Yes())`.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar, get_type_hints

import betterproto

from orbit_lite.codec.binary import decode, decode_into, encode
from orbit_lite.codec.compile import constructor_of
from orbit_lite.codec.plan import (
    READ_DURATION,
    READ_TIMESTAMP,
    UNSET,
    FieldPlan,
    Label,
    MessagePlan,
    is_sent,
    plan_of,
    raw_state,
)
from orbit_lite.codec.scalars import SCALARS

if TYPE_CHECKING:
    from orbit_lite.codec._json.dicts import Dicts

__all__ = ["Message"]

M = TypeVar("M", bound="Message")


class _MadeOnRead:
    """Class attribute of a list, map or sub-message. Python uses it until the instance's `__dict__` has a value."""

    __slots__ = ("_make", "_name")

    def __init__(self, name: str, make: Callable[[], object]) -> None:
        self._name = name
        self._make = make

    def __get__(self, message: object, owner: type[Any]) -> object:
        if message is None:
            return UNSET
        value = raw_state(message)[self._name] = self._make()
        return value


class _Member:
    """Class attribute of a oneof's member: raises AttributeError while the member is not set."""

    __slots__ = ("_name", "_oneof")

    def __init__(self, name: str, oneof: str) -> None:
        self._name = name
        self._oneof = oneof

    def __get__(self, message: Any, owner: type[Any]) -> object:
        if message is None:
            return UNSET
        chosen = message._group_current[self._oneof]
        problem = f"{self._oneof!r} is set to {chosen!r}, not {self._name!r}"
        raise AttributeError(problem, name=self._name, obj=message)


class _Touched:
    """`_serialized_on_wire` of a flat class. Its reads store nothing, so any other entry was assigned."""

    def __get__(self, message: object, owner: type[Any]) -> bool:
        state = {} if message is None else raw_state(message)
        return state.get("_serialized_on_wire", True) or len(state) > 1

    def __set__(self, message: object, value: bool) -> None:
        raw_state(message)["_serialized_on_wire"] = value


class Message(betterproto.Message):
    """A betterproto message whose fields are stored plainly. Subclasses are dataclasses, as betterproto's are."""

    # Defaults; an instance's `__dict__` overrides them.
    _serialized_on_wire = True
    _unknown_fields = b""
    _group_current = {}  # noqa: RUF012  # for classes without a oneof; never written to
    _orbit_oneofs = {}  # type: ignore[var-annotated]  # noqa: RUF012  # member → (its oneof, the other members)

    # Without a Python hook, CPython reads attributes without a call.
    __getattribute__ = object.__getattribute__

    def __init_subclass__(cls, **keywords: object) -> None:
        super().__init_subclass__(**keywords)
        if "__init__" not in vars(cls):  # dataclass keeps an existing one
            cls.__init__ = _first_init(cls)  # type: ignore[method-assign]

    @classmethod
    def _orbit_prepare(cls, plan: MessagePlan) -> None:
        """Set up the class from its plan. Called once, before the first use of an instance."""
        for field in plan.fields:
            setattr(cls, field.name, _attribute(field))
        cls._orbit_oneofs = {
            field.name: (field.oneof, [one.name for one in plan.fields if one.oneof == field.oneof and one != field])
            for field in plan.fields
            if field.oneof is not None
        }
        if cls.__setattr__ in (Message.__setattr__, object.__setattr__):  # not a subclass's own
            cls.__setattr__ = (object if plan.flat else Message).__setattr__  # type: ignore[method-assign,assignment]
        if plan.flat:
            cls._serialized_on_wire = _Touched()  # type: ignore[assignment]
        if getattr(vars(cls).get("__init__"), "_orbit_first", False):
            cls.__init__ = constructor_of(cls, plan, hook=cls.__post_init__ is not Message.__post_init__)  # type: ignore[method-assign]

    @classmethod
    def _type_hints(cls) -> dict[str, Any]:
        # betterproto would evaluate all annotations twice for each field, and those of a base in the wrong module.
        if "_orbit_hints" not in vars(cls):
            cls._orbit_hints = get_type_hints(cls, localns={})  # type: ignore[attr-defined]
        return cls._orbit_hints  # type: ignore[attr-defined,no-any-return]

    def __post_init__(self) -> None:
        """Do nothing; subclasses may extend it, as betterproto's plugin does for deprecated fields."""

    def __setattr__(self, name: str, value: Any) -> None:
        state = raw_state(self)
        if name in self._orbit_oneofs:
            oneof, others = self._orbit_oneofs[name]
            for other in others:
                state.pop(other, None)
            state["_group_current"][oneof] = None if value is UNSET else name
        if name != "_serialized_on_wire":
            state.pop("_serialized_on_wire", None)
            if isinstance(value, betterproto.Message) and not value._serialized_on_wire:
                value._serialized_on_wire = True
        if value is UNSET or (value is None and plan_of(type(self)).unset.get(name, UNSET) is None):
            state.pop(name, None)
        else:
            state[name] = value

    def __raw_get(self, name: str) -> Any:
        # betterproto's ==, bool, repr and is_set read fields only through this method, by its mangled name.
        return raw_state(self).get(name, plan_of(type(self)).unset[name])

    def _get_field_default(self, field_name: str) -> Any:
        # betterproto's methods show present sub-messages even when they are empty; a default must not look present.
        default = super()._get_field_default(field_name)
        if isinstance(default, betterproto.Message):
            raw_state(default)["_serialized_on_wire"] = False
        return default

    def __eq__(self, other: object) -> bool:
        if type(self) is type(other) and raw_state(self) == raw_state(other):
            return True
        if type(other) is type(self) and hasattr(self, "_full_name") and self._group_current != other._group_current:
            return False  # for betterproto and the classes of its generator, `Vote(yes=Yes())` equals `Vote(no=No())`
        return super().__eq__(other)  # defaults, NaN and unknown fields

    __hash__ = None  # type: ignore[assignment]  # as betterproto's

    def __repr__(self) -> str:
        values = ((field, self.__raw_get(field.name)) for field in plan_of(type(self)).fields)
        shown = (
            f"{one.name}={value!r}" for one, value in values if value is not (UNSET if one.default is None else None)
        )
        return f"{type(self).__name__}({', '.join(shown)})"

    def __copy__(self: M, _: object = None) -> M:
        return _with_state(self, dict(raw_state(self)))

    def __deepcopy__(self: M, memo: dict[int, Any] | None = None) -> M:
        return _with_state(self, copy.deepcopy(raw_state(self), memo))

    def __bytes__(self) -> bytes:
        return encode(self)

    def __len__(self) -> int:
        return len(encode(self))

    def parse(self: M, data: bytes) -> M:
        """Merge what the bytes encode into this message. Raises DecodeError."""
        decode_into(self, data)
        return self

    @classmethod
    def FromString(cls: type[M], data: bytes) -> M:  # noqa: N802  # google.protobuf's name, and betterproto's
        """Return the message that the bytes encode. Raises DecodeError."""
        return decode(cls, data)

    def is_set(self, name: str) -> bool:
        """Return whether the field was given a value. A sub-message that was only read was not."""
        value = raw_state(self).get(name)
        if isinstance(value, betterproto.Message) and not value._serialized_on_wire:
            return any(is_sent(field, value) for field in plan_of(type(self)).fields if field.name == name)
        return value is not UNSET and super().is_set(name)

    def to_dict(self, casing: Any = betterproto.Casing.CAMEL, include_default_values: bool = False) -> dict[str, Any]:
        """Return the fields as values that `json.dumps` turns into protobuf's JSON."""
        if not hasattr(self, "_full_name"):  # the class does not know the names of its .proto file
            return super().to_dict(casing, include_default_values)
        return _dicts(type(self), python=False).write(self, casing, include_default_values)

    @classmethod
    def _from_dict_init(cls, mapping: Mapping[str, Any]) -> Mapping[str, Any]:
        if not hasattr(cls, "_full_name"):
            return super()._from_dict_init(mapping)
        return _dicts(cls, python=False).read(cls, mapping)

    def to_pydict(self, casing: Any = betterproto.Casing.CAMEL, include_default_values: bool = False) -> dict[str, Any]:
        """Return the fields with their Python values, and sub-messages as dicts."""
        return _dicts(type(self), python=True).write(self, casing, include_default_values)

    def from_pydict(self: M, value: Mapping[str, Any]) -> M:
        """Merge what `to_pydict` returns into this message. Raises ValueError."""
        _dicts(type(self), python=True).merge(self, value)
        return self

    def dump(self, stream: Any, delimit: bool = False) -> None:
        data = encode(self)
        if delimit:  # betterproto.SIZE_DELIMITED or True
            betterproto.dump_varint(len(data), stream)
        stream.write(data)

    def load(self: M, stream: Any, size: int | None = None) -> M:
        if size == betterproto.SIZE_DELIMITED:
            size, _ = betterproto.load_varint(stream)
        data = stream.read() if size is None else stream.read(size)
        if size is not None and len(data) < size:
            raise ValueError(f"expected a message of {size} bytes, and the stream had {len(data)}")
        return self.parse(data)


def _dicts(cls: type, *, python: bool) -> Dicts:
    from orbit_lite.codec._json.dicts import Dicts  # noqa: PLC0415  # few programs need it

    return Dicts(cls, python=python)


def _with_state(message: M, state: dict[str, Any]) -> M:
    made: M = object.__new__(type(message))
    if "_group_current" in state:
        state["_group_current"] = dict(state["_group_current"])
    raw_state(made).update(state)
    return made


def _attribute(field: FieldPlan) -> object:
    """Return the class attribute that stands in for an unset field."""
    if field.oneof is not None:
        return _Member(field.name, field.oneof)
    if field.label is Label.REPEATED:
        return _MadeOnRead(field.name, list)
    if field.label is Label.MAP:
        return _MadeOnRead(field.name, dict)
    if field.default is not None:
        return field.default if field.cls is None else field.cls.try_value(field.default)
    if field.label is Label.EXPLICIT or field.kind == "wrapper":
        return None
    if field.kind == "message":
        cls: Any = field.cls
        return _MadeOnRead(field.name, lambda: _unset_message(cls))
    if field.kind == "enum":
        return field.cls.try_value(0)  # type: ignore[union-attr]  # an enum field has a class
    times = {"timestamp": READ_TIMESTAMP, "duration": READ_DURATION}
    return times[field.kind] if field.kind in times else SCALARS[field.kind].default


def _unset_message(cls: type[betterproto.Message]) -> object:
    """Return an empty message that is not present. The constructor is avoided, as it warns of deprecated classes."""
    message, state = plan_of(cls).new()
    state["_serialized_on_wire"] = False
    return message


def _first_init(cls: type[Message]) -> Callable[..., None]:
    """Return an `__init__` that builds the real one on first use, when all classes in the annotations exist."""

    def __init__(self: Message, /, *values: object, **named: object) -> None:  # noqa: N807
        plan_of(cls)
        cls.__init__(self, *values, **named)

    __init__._orbit_first = True  # type: ignore[attr-defined]
    return __init__
