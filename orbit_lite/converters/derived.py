"""Derive a converter between a dataclass and its protobuf message, so that nobody writes it field by field.

Fields are paired by name, and their types say how they convert. The message's field in a pair is called the *partner*.
A converter's class states only the exceptions:

    class ActorViewConverter(Converter[ActorView, lite.ActorView]):
        idle = Field("idle_ms", MILLISECONDS)

The pairs are made at the first use, so that imports stay fast. A field of either side without a partner, or with a
partner of another type, then raises TypeError: a new field is never dropped silently.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime
from functools import cache, partial
from typing import Any, ClassVar, Final, Generic, NamedTuple, TypeAlias, TypeVar, get_args, get_origin, get_type_hints

from orbit_lite._base.kinds import check_kind
from orbit_lite.codec.plan import UNSET, FieldPlan, Label, plan_of, raw_state
from orbit_lite.converters import presence
from orbit_lite.converters.forms import FORMS, Form, enum_form
from orbit_lite.converters.presence import Fields, inside
from orbit_lite.errors import ConversionError, ParseError

_Value = TypeVar("_Value")
_Message = TypeVar("_Message")
_Reader: TypeAlias = Callable[[Fields, str], Any]
_Writer: TypeAlias = Callable[[Any], Any]

#: The kind of a message's field → its Python type, and the function that reads and checks it.
_SCALARS: Final[Mapping[str, tuple[type, Callable[..., Any]]]] = {
    "bool": (bool, presence.flag),
    "bytes": (bytes, presence.octets),
    "double": (float, presence.double),
    "enum": (int, presence.int32),
    "int64": (int, presence.int64),
    "sint64": (int, presence.int64),
    "string": (str, presence.text),
    "timestamp": (datetime, presence.timestamp),
    "uint32": (int, presence.uint32),
    "uint64": (int, presence.uint64),
}


class Field(NamedTuple):
    """A rule for converting one field of a dataclass to and from a protobuf field.

    A rule is needed only where the defaults do not fit. By default, fields are paired by name, and their types select
    the conversion.

    Attributes:
        name: the name of the message's field, if it differs from the name in the dataclass.
        form: converts the value, or each item of a list. If None, the types of the two fields select the conversion.
        longest: the most characters that a received string may have.
        most: the most items that a received map, or a received list of plain strings, may have.
    """

    name: str = ""
    form: Form | None = None
    longest: int | None = None
    most: int | None = None


class Custom(NamedTuple):
    """A rule with hand-written functions that convert one field of a dataclass to and from several fields of a message.

    Attributes:
        names: the names of the message's fields. There may be any number of them.
        write: takes the dataclass field's value, and returns a value for each of `names`, in the same order. It is not
            called if the dataclass field is None.
        read: takes the values of the message's fields by name, and returns the value for the dataclass field.
    """

    names: Sequence[str]
    write: Callable[[Any], Sequence[Any]]
    read: Callable[[Mapping[str, Any]], Any]


class Pairing:
    """Converts between a dataclass and a protobuf message class, by pairing their fields.

    The constructor raises TypeError if a field on either side has no matching counterpart.

    Args:
        kind: the dataclass.
        rules: maps the name of a dataclass field to a rule for it. Fields without a rule are paired by name, and
            converted according to their types.
        unused: the message's fields that need no counterpart in the dataclass.
        checked: if the dataclass's constructor raises ParseError, the resulting ConversionError names this field of the
            message.
        text: the conversion for all string fields whose rule has no `form`.
    """

    def __init__(
        self,
        kind: Any,
        message: Any,
        rules: Mapping[str, Field | Custom],
        *,
        unused: Collection[str] = (),
        checked: str = "",
        text: Form | None = None,
    ) -> None:
        plan, hints, own = plan_of(message), get_type_hints(kind), dataclasses.fields(kind)
        names = [field.name for field in own]
        free = {partner.name: partner for partner in plan.fields}
        self._message, self._unset, self._checked = message, {name: plan.unset[name] for name in free}, checked
        self._kind = kind
        self._make = partial(_by_keywords, kind, names) if any(field.kw_only for field in own) else kind
        self._readers: list[tuple[str, _Reader]] = []
        self._writers: list[tuple[str, str, _Writer | None]] = []
        self._customs: list[tuple[str, Custom]] = []
        for name in names:
            rule, place = rules.get(name, Field()), f"{kind.__name__}.{name}"
            wanted = rule.names if isinstance(rule, Custom) else [rule.name or name]
            if not free.keys() >= set(wanted):
                raise TypeError(f"{place} has no partner in the message {message.__name__}")
            partners = [free.pop(one) for one in wanted]
            if isinstance(rule, Custom):
                self._readers.append((name, partial(_read_custom, rule)))
                self._customs.append((name, rule))
            else:
                read, write = _pair(place, hints[name], partners[0], rule, text)
                self._readers.append((wanted[0], read))
                self._writers.append((name, wanted[0], write))
        if left := (free.keys() - unused) | (rules.keys() - names):
            raise TypeError(f"{message.__name__}.{min(left)} has no partner in the dataclass {kind.__name__}")

    def write(self, value: Any) -> Any:
        """Convert a dataclass instance to its message, where None leaves a field unset. Raises ConversionError."""
        values = {}
        try:
            for name, partner, write in self._writers:
                if (part := getattr(value, name)) is not None:
                    values[partner] = part if write is None else write(part)
            for name, custom in self._customs:
                if (part := getattr(value, name)) is not None:
                    values.update(zip(custom.names, custom.write(part), strict=True))
        except AttributeError:
            check_kind("value", value, self._kind)
            raise
        return self._message(**values)

    def read(self, proto: Any, context: Fields | None = None) -> Any:
        """Convert a message to an instance of the dataclass.

        Args:
            context: extra values by name. `Custom` rules see them as if they were fields of the message.

        Raises:
            ConversionError: a field is invalid. The error has the field's path. A field's own conversion function (its
                `Form`) may also raise other errors.
        """
        state = self._unset | raw_state(proto) if type(proto) is self._message else presence.fields(proto)
        if context is not None:
            state = {**state, **context}
        values = []
        try:
            for name, read in self._readers:
                values.append(read(state, name))
        except KeyError:
            check_kind("proto", proto, self._message)
            raise
        try:
            return self._make(*values)
        except ParseError as error:
            raise ConversionError(self._checked, error.message) from error


class Converter(Generic[_Value, _Message]):
    """The base class of converters between a dataclass and its protobuf message.

    Fields are paired by name. A subclass declares exceptions as class attributes, which are `Field` or `Custom` rules.
    It passes any other arguments for `Pairing` as keywords in its `class` statement. It may also override `to_proto`
    and `from_proto`.

    Defining a subclass registers it. Other converters then use it for any field that pairs this dataclass with this
    message.
    """

    _pairing: ClassVar[Callable[[], Pairing]]

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__()
        if Converter in cls.__bases__:
            kind, message = get_args(vars(cls)["__orig_bases__"][0])
            rules = {name: rule for name, rule in vars(cls).items() if isinstance(rule, Field | Custom)}
            for name in rules:
                delattr(cls, name)  # otherwise each rule would be a public name of a released class
            cls._pairing = cache(lambda: Pairing(kind, message, rules, **options))
            FORMS[kind, message] = Form(cls.to_proto, cls.from_proto)

    @classmethod
    def to_proto(cls, value: _Value) -> _Message:
        """Convert a domain value to its message. Raises ConversionError for a value that the wire cannot carry."""
        return cls._pairing().write(value)  # type: ignore[no-any-return]  # a _Message

    @classmethod
    def from_proto(cls, proto: _Message) -> _Value:
        """Convert a message to its domain value. Raises ConversionError with the path of the invalid field."""
        return cls._pairing().read(proto)  # type: ignore[no-any-return]  # a _Value


def _by_keywords(kind: Any, names: Sequence[str], *values: object) -> Any:
    return kind(**dict(zip(names, values, strict=True)))


def _read_custom(rule: Custom, state: Fields, name: str) -> Any:
    return rule.read(state)


def _pair(place: str, hint: Any, partner: FieldPlan, rule: Field, text: Form | None) -> tuple[_Reader, _Writer | None]:
    """Return the functions that read and write one field. The writer is None if the value needs no conversion.

    Args:
        place: the field's name with its dataclass, for errors.
        hint: the field's type in the dataclass.
        partner: the corresponding field of the message.
        text: the conversion for a text field whose rule has no `form`.
    """
    if partner.label is Label.MAP:
        return _map_reader(place, hint, partner, rule), dict
    is_list, is_optional = partner.label is Label.REPEATED, type(None) in get_args(hint)
    if is_list != (get_origin(hint) in (tuple, frozenset, Sequence)):
        raise TypeError(f"only one of {place} and its partner is a list")
    item = get_args(hint)[0] if is_list or is_optional else hint
    form = rule.form or _form_for(place, item, partner) or (text if item is str else None)
    if is_list:
        return _pair_lists(list if get_origin(hint) is Sequence else get_origin(hint), partner, rule, form)
    write = None if form is None else partial(inside, partner.name, form.write)
    if form is not None and partner.kind == "message":
        read_message = presence.optional if is_optional else presence.required
        return lambda state, name: read_message(state, name, form.read), write
    if is_optional == (partner.label is Label.IMPLICIT) and rule.form is None:
        raise TypeError(f"only one of {place} and its partner is optional")
    read = _scalar_reader(partner, rule, form)
    if partner.label is Label.IMPLICIT:
        return read, write
    return lambda state, name: None if state[name] is None or state[name] is UNSET else read(state, name), write


def _form_for(place: str, hint: Any, partner: FieldPlan) -> Form | None:
    """Return the default conversion between a dataclass field of the type `hint` and the message's field `partner`.

    Return None if both have the same type, so that nothing needs converting. Raises TypeError, which names the field as
    `place`, if there is no conversion.
    """
    carrier = partner.cls or _SCALARS[partner.kind][0]
    if hint is not carrier and (hint, carrier) not in FORMS:  # its converter may not be loaded yet
        for name in (package := sys.modules["orbit_lite.converters"]).__all__:
            getattr(package, name)
    form = enum_form(hint, carrier) if partner.kind == "enum" else FORMS.get((hint, carrier))
    if form is None and hint is not carrier:
        raise TypeError(f"nothing converts {place} to {carrier.__name__}")
    return form


def _scalar_reader(partner: FieldPlan, rule: Field, form: Form | None) -> _Reader:
    longest = rule.longest
    read: _Reader = (
        _SCALARS[partner.kind][1] if longest is None else lambda state, name: presence.text(state, name, longest)
    )
    if form is None:
        return read
    convert = form.read

    def read_converted(state: Fields, name: str) -> Any:
        value = read(state, name)
        try:
            return convert(value)
        except ConversionError as error:
            raise error.inside(name) from error.__cause__

    return read_converted


def _pair_lists(collect: Any, partner: FieldPlan, rule: Field, form: Form | None) -> tuple[_Reader, _Writer]:
    """Return the functions that read and write a repeated field.

    Args:
        collect: the class of the collection in the dataclass, such as tuple.
    """
    if form is None and partner.kind == "string":
        return lambda state, name: collect(presence.texts(state, name, most=rule.most, longest=rule.longest)), list
    if form is not None and partner.kind == "message":
        read_item = form.read
    else:
        read_item = partial(_read_item, _scalar_reader(partner, rule, form))
    write = list if form is None else partial(write_items, partner.name, form.write)
    return lambda state, name: collect(presence.each(state, name, read_item)), write


def _read_item(read: _Reader, item: object) -> Any:
    return read({"": item}, "")


def write_items(name: str, write: _Writer, items: Collection[object]) -> list[Any]:
    """Convert each item for the repeated field `name` by `write`. An error's path has the item's position."""
    return [inside(f"{name}[{position}]", write, item) for position, item in enumerate(items)]


def _map_reader(place: str, hint: Any, partner: FieldPlan, rule: Field) -> _Reader:
    """Return a function that reads a protobuf map field whose values are strings or unsigned integers.

    Raises TypeError if the dataclass field's type `hint` does not match the map's key and value types.
    """
    key, item = _SCALARS[partner.key or ""][0], _SCALARS[partner.kind][0]
    if get_args(hint) != (key, item):
        raise TypeError(f"nothing converts {place} to a map from {key.__name__} to {item.__name__}")
    if item is str:
        return partial(presence.pairs, most=rule.most, longest=rule.longest)
    return partial(presence.counts, kind=key, most=rule.most or sys.maxsize)
