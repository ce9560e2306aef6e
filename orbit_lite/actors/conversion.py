"""Conversion of values to JSON and back: dataclasses, dates, decimals, bytes, and lists, maps and unions of them.

cattrs does the work. This module makes it strict: it rejects values that do not fit their annotation.

- A class keeps fields that it does not know and writes them back, as protobuf does. So programs of different versions
  can store or forward an object without losing data.
- A member of a union is written as `{"Order": …}`, unless it is plain JSON, or the only member besides None.
- Sets are written in a fixed order, so equal values have equal texts.
"""

from __future__ import annotations

from collections import OrderedDict, abc, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, fields, is_dataclass
from enum import EnumType
from functools import partial, reduce
from itertools import cycle
from operator import or_
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from cattrs import Converter
from cattrs.gen import make_dict_structure_fn, make_dict_unstructure_fn

from orbit_lite.actors.messages import codec_of
from orbit_lite.actors.plain import UNKNOWN, Misfit, Plain, name_of, placed, plain_of, shown
from orbit_lite.actors.texts import TEXTS
from orbit_lite.errors import ConfigurationError, quote

__all__ = ["converter"]

_Dump = Callable[[Any], Any]
_Load = Callable[[Any, Any], Any]

converter = Converter()


def _dump_of(kind: Any) -> _Dump:
    try:
        return converter.get_unstructure_hook(kind)
    except RecursionError:  # a recursive class: cattrs is still building its hook
        return lambda value: converter.unstructure(value, kind)


def _load_of(kind: Any) -> _Load:
    try:
        return converter.get_structure_hook(kind)
    except RecursionError:
        return converter.structure


def _misfit(annotation: object, value: object) -> Misfit:
    return Misfit(f"must be {name_of(annotation)}, not {shown(value)}")


# ---------------------------------------------------------------- plain values


def _dump_scalar(kind: Any) -> _Dump:
    exactly: _Dump = str.__str__ if kind is str else kind  # an enum may be a text or a number, too

    def dump(value: Any) -> Any:
        if type(value) is kind:
            return value
        if not isinstance(value, (int, float) if kind is float else kind):
            raise _misfit(kind, value)
        return exactly(value)

    return dump


def _load_scalar(value: Any, kind: Any) -> Any:
    plain = plain_of(kind)
    return kind(value) if plain is None else plain.check(value)  # an enum that is a text or a number, too


for _scalar in (bool, int, float, str):
    converter.register_unstructure_hook(_scalar, _dump_scalar(_scalar))
    converter.register_structure_hook(_scalar, _load_scalar)


# ---------------------------------------------------------------- values that are written as text


def _load_text(kind: type, parse: Callable[[str], Any]) -> _Load:
    def load(value: Any, _: Any) -> Any:
        if type(value) is not str:
            raise _misfit(kind, value)
        try:
            return parse(value)
        except (ValueError, ArithmeticError) as error:
            raise _misfit(kind, value) from error

    return load


for _kind, (_dump, _parse) in TEXTS.items():
    converter.register_unstructure_hook(_kind, _dump)
    converter.register_structure_hook(_kind, _load_text(_kind, _parse))


# ---------------------------------------------------------------- lists, tuples, sets

_ARRAYS: dict[object, Callable[[list[Any]], Any]] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    deque: deque,
    abc.Sequence: tuple,
    abc.Set: frozenset,
}


def _bare(kind: Any) -> Any:
    """Return `list` for `list[int]`."""
    origin: Any = get_origin(kind)
    return kind if origin is None else origin


def _is_named_tuple(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, tuple) and hasattr(kind, "_fields")


def _is_array(kind: Any) -> bool:
    return _bare(kind) in _ARRAYS or _is_named_tuple(kind)


def _items(kind: Any) -> tuple[Any, ...] | None:
    """Return the annotation of each item of a tuple, or None if all have the same."""
    if _is_named_tuple(kind):
        return tuple(get_type_hints(kind).values())
    args = get_args(kind)
    return args if _bare(kind) is tuple and args and args[-1] is not ... else None


@converter.register_unstructure_hook_factory(_is_array)
def _dump_array(kind: Any) -> _Dump:
    cls, items = _bare(kind), _items(kind)
    dumps = [_dump_of(item) for item in items or (*get_args(kind), Any)[:1]]

    def dump(value: Any) -> Any:
        if not isinstance(value, cls) or (items is not None and len(value) != len(items)):
            raise _misfit(kind, value)
        written = [dump_item(item) for dump_item, item in zip(cycle(dumps), value, strict=False)]
        return sorted(written, key=repr) if isinstance(value, abc.Set) else written

    return dump


@converter.register_structure_hook_factory(_is_array)
def _load_array(kind: Any) -> _Load:
    make, items = kind._make if _is_named_tuple(kind) else _ARRAYS[_bare(kind)], _items(kind)
    loads = [(_load_of(item), item) for item in items or (*get_args(kind), Any)[:1]]

    def load(value: Any, _: Any) -> Any:
        if type(value) is not list or (items is not None and len(value) != len(items)):
            raise _misfit(kind, value)
        done: list[Any] = []
        try:
            for (load_item, arg), item in zip(cycle(loads), value, strict=False):
                done.append(load_item(item, arg))
        except Exception as error:
            raise placed(error, f"[{len(done)}]") from error
        return make(done)

    return load


# ---------------------------------------------------------------- maps

_MAPS: dict[object, Callable[..., Any]] = {
    dict: dict,
    OrderedDict: OrderedDict,
    defaultdict: defaultdict,
    abc.Mapping: dict,
    abc.MutableMapping: dict,
}


def _is_map(kind: Any) -> bool:
    return get_origin(kind) in _MAPS


def _key_type(kind: Any) -> type:
    """Return the JSON type of these keys: str or int. JSON keys must be strings, so we write "5" for 5."""
    types: set[type] = set()
    if isinstance(kind, EnumType):
        types = {type(member.value) for member in iter(kind)}  # type: ignore[var-annotated]
    elif (plain := plain_of(kind)) is not None:
        types = set(plain.kinds)
    elif kind in TEXTS:
        types = {str}
    if types not in ({str}, {int}):
        raise ConfigurationError(f"keys in JSON are text, and no text stands for {name_of(kind)}")
    return types.pop()


@converter.register_unstructure_hook_factory(_is_map)
def _dump_map(kind: Any) -> _Dump:
    keys, values = get_args(kind)
    key_type, dump_key, dump_value = _key_type(keys), _dump_of(keys), _dump_of(values)

    def dump(value: Any) -> Any:
        if not isinstance(value, abc.Mapping):
            raise _misfit(kind, value)
        if key_type is int:
            return {str(dump_key(key)): dump_value(item) for key, item in value.items()}
        return {dump_key(key): dump_value(item) for key, item in value.items()}

    return dump


@converter.register_structure_hook_factory(_is_map)
def _load_map(kind: Any) -> _Load:
    make, (keys, values) = _MAPS[get_origin(kind)], get_args(kind)
    key_type, load_key, load_value = _key_type(keys), _load_of(keys), _load_of(values)
    if make is defaultdict:
        make = partial(defaultdict, _bare(values))

    def load(value: Any, _: Any) -> Any:
        if type(value) is not dict:
            raise _misfit(kind, value)
        done, key = {}, None
        try:
            for key, item in value.items():
                done[load_key(key_type(key), keys)] = load_value(item, values)
        except Exception as error:
            raise placed(error, f"[{quote(repr(key), 40)}]") from error
        return make(done)

    return load


# ---------------------------------------------------------------- classes


def _is_class(kind: Any) -> bool:
    return is_dataclass(_bare(kind))


def _has_room(cls: type) -> bool:
    """Return whether objects can keep fields that their class does not know; those with __slots__ cannot."""
    return any("__dict__" in vars(base) for base in cls.__mro__)


@converter.register_unstructure_hook_factory(_is_class)
def _dump_class(kind: Any) -> _Dump:
    cls = _bare(kind)
    dump_fields = make_dict_unstructure_fn(kind, converter, _cattrs_include_init_false=True)
    has_room = _has_room(cls)

    def dump(value: Any) -> Any:
        if type(value) is not cls:
            raise _misfit(kind, value)
        written = dump_fields(value)
        if has_room and UNKNOWN in value.__dict__:
            written.update(value.__dict__[UNKNOWN])
        return written

    return dump


@converter.register_structure_hook_factory(_is_class)
def _load_class(kind: Any) -> _Load:
    cls = _bare(kind)
    known = {field.name for field in fields(cls)}
    has_room = _has_room(cls)
    load_fields = make_dict_structure_fn(kind, converter, _cattrs_include_init_false=True)

    def load(value: Any, _: Any) -> Any:
        if type(value) is not dict:
            raise _misfit(kind, value)
        made = load_fields(value, kind)
        if not value.keys() <= known:
            unknown = {name: item for name, item in value.items() if name not in known}
            if not has_room:
                names = quote(", ".join(unknown), 80)
                raise Misfit(f"has fields that {cls.__name__} does not know, and cannot keep: {names}")
            made.__dict__[UNKNOWN] = unknown
        return made

    return load


# ---------------------------------------------------------------- unions


def _is_union(kind: Any) -> bool:
    return get_origin(kind) in (Union, UnionType)


@dataclass(frozen=True, slots=True)
class _Members:
    """The members of a union. plain: those that are JSON as they are. others: the rest, by their names. is_tagged:
    whether JSON has these names."""

    plain: Plain | None
    others: dict[str, Any]
    is_tagged: bool

    @classmethod
    def of(cls, kind: Any) -> _Members:
        args = get_args(kind)
        others = {name_of(_bare(arg)): arg for arg in args if plain_of(arg) is None}
        plain = [arg for arg in args if plain_of(arg) is not None]
        joined = plain_of(reduce(or_, plain)) if plain else None
        is_tagged = len(args) - (NoneType in args) > 1
        if len(others) + len(plain) < len(args) or (plain and joined is None):
            raise ConfigurationError(f"two members of {name_of(kind)} look the same in JSON")
        if is_tagged and joined is not None and dict in joined.kinds:
            raise ConfigurationError(f"JSON cannot tell the members of {name_of(kind)} apart: one is any object")
        return cls(joined, others, is_tagged)


@converter.register_unstructure_hook_factory(_is_union)
def _dump_union(kind: Any) -> _Dump:
    members = _Members.of(kind)
    others = [(tag, _bare(arg), _dump_of(arg)) for tag, arg in members.others.items()]

    def dump(value: Any) -> Any:
        if members.plain is not None and members.plain.fits(value):
            return value
        exact = [member for member in others if type(value) is member[1]]
        for tag, _, dump_member in exact or [member for member in others if isinstance(value, member[1])]:
            return {tag: dump_member(value)} if members.is_tagged else dump_member(value)
        raise _misfit(kind, value)

    return dump


@converter.register_structure_hook_factory(_is_union)
def _load_union(kind: Any) -> _Load:
    members = _Members.of(kind)
    others = {tag: (_load_of(arg), arg) for tag, arg in members.others.items()}

    def load(value: Any, _: Any) -> Any:
        if members.plain is not None and members.plain.fits(value):
            return value
        if not members.is_tagged:
            ((load_member, arg),) = others.values()
            return load_member(value, arg)
        if type(value) is dict and len(value) == 1:
            ((tag, item),) = value.items()
            if tag in others:
                load_member, arg = others[tag]
                return load_member(item, arg)
        raise _misfit(kind, value)

    return load


# ---------------------------------------------------------------- hooks that take precedence


def _is_plain(kind: Any) -> bool:
    return plain_of(kind) is not None


def _has_text_keys(value: Any) -> bool:
    """Return whether all keys in a value are text. JSON would turn others into text, and nobody turns them back."""
    if isinstance(value, dict):
        return all(isinstance(key, str) for key in value) and all(map(_has_text_keys, value.values()))
    return not isinstance(value, list) or all(map(_has_text_keys, value))


@converter.register_unstructure_hook_factory(_is_plain)
def _dump_plain(kind: Any) -> _Dump:
    plain: Any = plain_of(kind)
    if not plain.has_names:
        check: _Dump = plain.check
        return check

    def dump(value: Any) -> Any:
        if not _has_text_keys(plain.check(value)):
            raise Misfit("must have text as keys; for others annotate them, as in dict[int, str]")
        return value

    return dump


@converter.register_structure_hook_factory(_is_plain)
def _load_plain(kind: Any) -> _Load:
    plain: Any = plain_of(kind)
    return lambda value, _: plain.check(value)


def _is_message(kind: Any) -> bool:
    return codec_of(kind) is not None


@converter.register_unstructure_hook_factory(_is_message)
def _dump_message(kind: Any) -> _Dump:
    codec: Any = codec_of(kind)
    dump: _Dump = codec.to_json
    return dump


@converter.register_structure_hook_factory(_is_message)
def _load_message(kind: Any) -> _Load:
    codec: Any = codec_of(kind)
    return lambda value, _: codec.from_json(kind, value)
