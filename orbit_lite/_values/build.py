"""Makes the converter of an annotation."""

from __future__ import annotations

from collections import Counter, abc, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, LiteralString, NewType, TypeVar, Union, get_args, get_origin

from orbit_lite._values.base import Converter, Run
from orbit_lite._values.classes import of_class, of_message, of_named_tuple, of_typed_dict
from orbit_lite._values.containers import ANY, ARRAYS, MAPS, of_array, of_map
from orbit_lite._values.fields import Field, fields_of, hint_of, is_model, is_record, substituted
from orbit_lite._values.messages import codec_of
from orbit_lite._values.models import of_field, of_model, of_special, refers_to
from orbit_lite._values.plain import ANYTHING, name_of, plain_of
from orbit_lite._values.scalars import SCALARS, of_enum, of_literal, of_scalar
from orbit_lite._values.texts import TEXTS, of_text
from orbit_lite._values.unions import of_union
from orbit_lite.errors import ConfigurationError

_Default = Callable[[], Any] | None


@dataclass(frozen=True, slots=True)
class Conversion:
    """How the values of an annotation are written and read.

    has_hooks: reading runs the user's code, such as a validator. Only then may a value that was written not come back.
    """

    dump: Callable[[Any, Run], Any]
    load: Callable[[Any, Run], Any]
    has_hooks: bool


def conversion_of(annotation: Any) -> Conversion:
    """Return the conversion. Raises ConfigurationError for an annotation whose values JSON cannot carry."""
    builder = Builder()
    try:
        converter = builder.build(annotation)
    except RecursionError as error:
        raise ConfigurationError(f"{name_of(annotation)} contains itself with ever new type arguments") from error
    return Conversion(converter.dump, converter.load, builder.has_hooks)


class Builder:
    """Makes the converters of an annotation's parts. has_hooks: reading runs code of the user's."""

    def __init__(self) -> None:
        self.has_hooks = False
        #: Classes and aliases with their converter; the list is empty while it is being built.
        self._named: list[tuple[Any, list[Converter]]] = []

    def build(self, annotation: Any, default: _Default = None) -> Converter:
        """Return the converter. default: makes the default of the field. Raises ConfigurationError."""
        annotation = _unwrapped(annotation)
        origin = get_origin(annotation) or annotation
        if plain_of(annotation) is ANYTHING:
            return ANY
        if origin is Literal:
            return of_literal(annotation)
        if origin in (Union, UnionType):
            return of_union(annotation, list(dict.fromkeys(members_of(annotation))), self.build, default)
        if origin in ARRAYS:
            return self._array(annotation, origin, default)
        if origin in MAPS:
            return self._map(annotation, MAPS[origin], get_args(annotation), default)
        return self._once(annotation, origin)

    def _once(self, annotation: Any, origin: Any) -> Converter:
        """Return the converter of a class or alias, which may contain itself."""
        for known, found in reversed(self._named):
            if known == annotation or refers_to(annotation, known):
                return found[0] if found else _recursive(found, origin if isinstance(origin, type) else None)
        count = len(self._named)
        built: list[Converter] = []
        self._named.append((annotation, built))
        try:
            built.append(self.build(_value_of(annotation)) if _is_alias(origin) else self._class(annotation, origin))
        except ConfigurationError:
            del self._named[count:]
            raise
        return built[0]

    def _class(self, annotation: Any, cls: Any) -> Converter:
        if not isinstance(cls, type):
            raise _unknown(annotation)
        if (codec := codec_of(cls)) is not None:
            return of_message(cls, codec)
        if issubclass(cls, Enum):
            return of_enum(cls)
        if is_model(cls):
            return of_model(cls, self)
        if is_record(cls):
            return of_class(annotation, cls, list(self._fields(annotation, cls)), self)
        if issubclass(cls, tuple) and hasattr(cls, "_fields"):
            return of_named_tuple(annotation, cls, self)
        if issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
            return of_typed_dict(annotation, cls, self)
        if cls.__module__ == "pydantic.types" and (converter := of_special(cls, self)) is not None:
            return converter
        self.has_hooks |= cls not in SCALARS and cls not in TEXTS
        if issubclass(cls, tuple(SCALARS)):
            return of_scalar(cls)
        if issubclass(cls, tuple(TEXTS)):
            return of_text(cls)
        if issubclass(cls, abc.Mapping):
            generic = next(filter(get_args, (annotation, *getattr(cls, "__orig_bases__", ()))), None)
            return self._map(annotation, cls, get_args(generic), None)
        raise _unknown(annotation)

    def _fields(self, annotation: Any, cls: Any) -> Iterator[tuple[Field, Converter]]:
        types = {attribute.name: attribute.type for attribute in getattr(cls, "__attrs_attrs__", ())}
        for field in fields_of(cls):
            hint = hint_of(annotation, field.name, types.get(field.name) or Any)
            if get_origin(hint) is Literal and type(field.default) in SCALARS:
                hint = Literal[(*get_args(hint), field.default)]  # as in `status: Literal["a", "b"] = None`
            try:
                if hasattr(cls, "__pydantic_fields__"):
                    yield field, of_field(cls, field, hint, self)
                else:
                    yield field, self.build(hint, field.factory)
            except ConfigurationError as error:
                if field.keyword is not None or field.name not in types:  # else attrs makes it anew, such as a lock
                    raise ConfigurationError(f"{cls.__name__}.{field.name}: {error.message}") from error

    def _array(self, annotation: Any, origin: type, default: _Default) -> Converter:
        args = get_args(annotation)
        is_fixed = origin is tuple and (args[-1] is not ... if args else annotation == tuple[()])
        items = [self.build(arg) for arg in (args if is_fixed else args[:1] or [Any])]
        usual = ARRAYS[origin] if plain_of(annotation) is None else list
        like = _sample(default) if usual is deque else None
        return of_array(annotation, origin, usual, items, is_fixed=is_fixed, like=like)

    def _map(self, annotation: Any, usual: type, args: tuple[Any, ...], default: _Default) -> Converter:
        key, value = (*args, Any, Any)[:2]
        keys = self.build(key)
        if keys.cls is not None and keys.cls.__hash__ is None:
            raise ConfigurationError(f"keys in JSON are text, and no text stands for {name_of(key)}")
        values = self.build(int | float if issubclass(usual, Counter) else value)
        return of_map(annotation, usual, keys, values, like=_sample(default))


def _sample(default: _Default) -> Any:
    """Return a default of the field; None if it has none, or one that depends on other fields."""
    with suppress(Exception):
        return None if default is None else default()
    return None


def _unwrapped(annotation: Any) -> Any:
    """Return the annotation without what only type checkers need."""
    if annotation is None:
        return NoneType
    if annotation is LiteralString:
        return str
    if annotation is Final:
        return Any
    if get_origin(annotation) in (Annotated, Final):
        return _unwrapped(get_args(annotation)[0])
    if isinstance(annotation, NewType):
        return _unwrapped(annotation.__supertype__)
    if isinstance(annotation, TypeVar):
        choices = annotation.__constraints__
        return _unwrapped(annotation.__bound__ or (Union[choices] if choices else Any))  # noqa: UP007
    return annotation


def _is_alias(origin: Any) -> bool:
    """Return whether a `type` statement has made it."""
    return type(origin).__name__ == "TypeAliasType"


def _value_of(alias: Any) -> Any:
    origin = get_origin(alias) or alias
    return substituted(origin.__value__, dict(zip(origin.__type_params__, get_args(alias), strict=False)))


def members_of(annotation: Any) -> Iterator[Any]:
    """Yield the members of a union, or else the annotation itself, without aliases and what only type checkers need."""
    annotation = _unwrapped(annotation)
    if _is_alias(get_origin(annotation) or annotation):
        yield from members_of(_value_of(annotation))
    elif get_origin(annotation) in (Union, UnionType):
        for arg in get_args(annotation):
            yield from members_of(arg)
    else:
        yield annotation


def _recursive(built: list[Converter], cls: type | None) -> Converter:
    def dump(value: Any, run: Run) -> Any:
        run.descend()
        written = built[0].dump(value, run)
        run.depth -= 1
        return written

    def load(value: Any, run: Run) -> Any:
        return built[0].load(value, run)

    return Converter(dump, load, cls)


def _unknown(annotation: Any) -> ConfigurationError:
    problem = f"no JSON stands for {name_of(annotation)}, so it can be no argument, result or field of a state"
    if hasattr(get_origin(annotation) or annotation, "_orbit_advice"):
        problem += ": a collection is an attribute of the actor's class, beside `state`"
    return ConfigurationError(problem)
