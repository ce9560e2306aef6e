"""Builds the converter that writes the values of an annotation as JSON and reads them back."""

from __future__ import annotations

from collections import Counter, abc, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, LiteralString, NewType, TypeVar, Union, get_args, get_origin

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.base import Converter, Load, Run
from orbit_lite.actors.values.changes.members import narrowing
from orbit_lite.actors.values.changes.stamps import BLANK, cut, word_for
from orbit_lite.actors.values.changes.upgrades import Owners, owners_of, upgrading
from orbit_lite.actors.values.classes import of_class, of_named_tuple, of_typed_dict
from orbit_lite.actors.values.containers import ANY, ARRAYS, MAPS, of_array, of_map
from orbit_lite.actors.values.fields import Field, fields_of, hint_of, is_message, is_model, is_record, substituted
from orbit_lite.actors.values.hints import of_constrained, prepared
from orbit_lite.actors.values.models import of_field, of_model, of_special, refers_to
from orbit_lite.actors.values.plain import ANYTHING, Misfit, Named, constraints_of, name_of, plain_of
from orbit_lite.actors.values.scalars import SCALARS, of_enum, of_literal, of_scalar
from orbit_lite.actors.values.texts import TEXTS, of_text
from orbit_lite.actors.values.unions import of_union, tag_of
from orbit_lite.errors import ConfigurationError

_Default = Callable[[], Any] | None
#: The most characters that a stamp spends on the types of fields. The outermost fields come first.
_LONGEST_STAMP = 500


@dataclass(frozen=True, slots=True)
class Conversion:
    """The functions that convert the values of one annotation to JSON and back.

    `load` also reads JSON that earlier versions of the annotation's classes have written.

    Attributes:
        has_hooks: Whether loading runs the user's code, such as a validator. If not, a written value always loads
            equal.
        stamp: Returns the stamp to save beside a value. A stamp records which classes wrote the value.
        owners: The upgrade functions of each class in the annotation.
        is_exact: Whether the quick type check from `plain_of` is enough to validate a value.
        has_messages: Whether the annotation has a protobuf message, at any depth.
    """

    dump: Callable[[Any, Run], Any]
    load: Callable[[Any, Run], Any]
    has_hooks: bool
    stamp: Callable[[], str] = str
    owners: tuple[Owners, ...] = ()
    is_exact: bool = True
    has_messages: bool = False


def conversion_of(annotation: Any, kind: Literal["value", "item", "state"] = "value") -> Conversion:
    """Build the functions that convert the values of an annotation to JSON and back.

    Args:
        kind: What is saved: an actor's "state", an "item" of a collection, or any other "value". This affects only the
            stamp, a text saved beside the value that records its types and how many upgrade functions it has had.
            States and items save the number of upgrades elsewhere, so their stamps omit it. A state's stamp also omits
            the state's own class. The class would be needed only to pick a member of a union, and a state is no union.

    Raises:
        ConfigurationError: JSON cannot carry the annotation's values.
    """
    builder, annotation = Builder(), prepared(annotation)
    try:
        converter = builder.build(annotation)
    except RecursionError as error:
        raise ConfigurationError(f"{name_of(annotation)} contains itself with ever new type arguments") from error
    owners, load_unchanged = tuple(builder.owners), converter.load
    words = [word for word in sorted(builder.words, key=builder.words.__getitem__) if word not in builder.tagged]
    types = cut("-".join(words[kind == "state" :]), _LONGEST_STAMP)
    own = owners[0] if kind != "value" and is_record(converter.cls) and not is_message(converter.cls) else None
    # A union of messages has no stamp. It had a stamp if release 0.9.0 saved a Struct in it as a dataclass.
    has_unstamped_messages = builder.has_messages and not types

    def stamp() -> str:
        counts = ""
        for table in owners:
            if len(table) > (table is own):
                counts += "".join(f"{word_for(owner)}{len(upgrades)}-" for owner, upgrades in table.items())
        return (counts + types).removesuffix("-") or (BLANK if kind == "value" else "")

    @cache
    def adapting() -> Load:
        return Builder(is_adapting=True).build(annotation).load

    def is_unchanged(run: Run) -> bool:
        if run.stamp is not None and run.stamp != BLANK:
            return f"{stamp()}-".startswith(f"{run.stamp}-")
        if not run.is_saved:
            return True
        for table in owners:
            if len(table) > (table is own) and any(table.values()):
                return False
        return not builder.is_mixed

    def may_adapt(run: Run) -> bool:
        if builder.has_migrations and run.is_earlier:
            return True
        may_have_tag = builder.has_maps or any(len(gap.unknown) == 1 for gap in run.gaps)
        return may_have_tag or any(any(table.values()) for table in owners)

    def load(value: Any, run: Run) -> Any:
        """Convert JSON to a value, also if an earlier version of its classes wrote the JSON.

        Most values were written by the current classes, and a fast converter reads them. The slower converter, which
        adapts old values, is only a fallback.
        """
        if has_unstamped_messages and run.stamp in (None, BLANK) and run.has_protobuf_json is None:
            run.has_protobuf_json = True
        try:
            if is_unchanged(run):
                made = load_unchanged(value, run)
                if not (run.gaps and may_adapt(run)):
                    return made
        except Exception:  # noqa: BLE001, S110  # it is raised again below, unless a change of the class explains it
            pass
        run.unknown, run.gaps = {}, []
        run.doubts = ()
        try:
            return adapting()(value, run)
        except Misfit as error:
            if not isinstance(error.__cause__, RecursionError):
                raise
            return load_unchanged(value, run)  # it needs less of the stack
        finally:
            run.trials.clear()

    return Conversion(converter.dump, load, builder.has_hooks, stamp, owners, builder.is_exact, builder.has_messages)


class Builder:
    """Walks through an annotation, builds a converter for each of its parts, and collects facts about them.

    Attributes:
        is_adapting: The converters also read values that earlier versions of the classes wrote.
        has_hooks: Reading runs the user's code, such as a validator.
        owners: The upgrade functions of each class that was found.
        is_exact: The quick type check from `plain_of` is enough to validate a value.
        field: The name of the field whose converter is being built.
        words: Has a short hash for each pair of a field and its type, and maps the hash to the field's nesting depth.
            These hashes make up the stamp, the record of which classes wrote a value.
        tagged: The hashes of the types that are written with a tag (their name), as in `{"Order": …}`. The tag tells
            the members of a union apart.
        is_mixed: Some union has both members that are written with a tag, and members that are written without one.
    """

    def __init__(self, *, is_adapting: bool = False) -> None:
        self.is_adapting, self.is_exact = is_adapting, True
        self.has_hooks = self.has_maps = self.has_migrations = self.is_mixed = self._is_pydantic = False
        self.has_messages = False
        self.owners: list[Owners] = []
        self.field, self._depth = "", 0
        self.words: dict[str, int] = {}
        self.tagged: set[str] = set()
        #: Classes and aliases with their converter; the list is empty while it is being built.
        self._named: list[tuple[Any, list[Converter]]] = []

    def build(self, annotation: Any, default: _Default = None) -> Converter:
        """Return the converter of an annotation.

        Args:
            default: The factory of the field's default, if there is one.

        Raises:
            ConfigurationError: JSON cannot carry the annotation's values.
        """
        annotation = _unwrapped(annotation)
        origin = get_origin(annotation) or annotation
        if found := constraints_of(annotation):
            self.has_hooks, self.is_exact, inner = True, False, get_args(annotation)[0]
            remarks = tuple(remark for one in found for remark in one.remarks)
            return of_constrained(self.field, inner, remarks, self.build(inner, default))
        if plain_of(annotation) is ANYTHING:
            return ANY
        if origin in (Union, UnionType):
            if any(_is_alias(get_origin(arg) or arg) for arg in get_args(annotation)):  # it may lead back here
                return self._once(annotation, None, lambda: self._union(annotation, default))
            return self._union(annotation, default)
        converter = self._single(annotation, origin, default)
        if _is_alias(origin) or (tag := tag_of(annotation)) is None:
            return converter
        self.words.setdefault(word_for(self.field, tag), self._depth)
        return replace(converter, load=narrowing(tag, converter.load)) if self.is_adapting else converter

    @contextmanager
    def inside(self, field: str, *, is_pydantic: bool = False) -> Iterator[None]:
        """Set `self.field` to the name of the field whose converter the `with` block builds, and restore it afterwards.

        Args:
            is_pydantic: Whether the field belongs to a pydantic class. If so, any recursive type alias in the field's
                annotation is left to pydantic to convert.
        """
        before = self.field, self._depth, self._is_pydantic
        self.field, self._depth, self._is_pydantic = field, self._depth + 1, self._is_pydantic or is_pydantic
        try:
            yield
        finally:
            self.field, self._depth, self._is_pydantic = before

    def member(self, owner: Any, name: str, otherwise: Any = Any, field: Field | None = None) -> Converter:
        """Return the converter of the attribute `name` of the class `owner`.

        Args:
            otherwise: The attribute's type if it has no annotation.
        """
        hint = self._prepared(hint_of(owner, name, otherwise, include_extras=True), owner)
        with self.inside(f"{(get_origin(owner) or owner).__name__}.{name}"):
            return self.build(hint) if field is None else self.build(_with_default(hint, field), field.factory)

    def _prepared(self, hint: Any, owner: Any) -> Any:
        return prepared(hint, None if self._is_pydantic else owner.__module__)

    def _value_of(self, alias: Any) -> Any:
        self.is_exact = False
        return (
            alias.value() if isinstance(alias, Named) else self._prepared(_value_of(alias), get_origin(alias) or alias)
        )

    def _single(self, annotation: Any, origin: Any, default: _Default) -> Converter:
        if origin is Literal:
            return of_literal(annotation)
        if origin in ARRAYS:
            return self._array(annotation, origin, default)
        if origin in MAPS:
            return self._map(annotation, MAPS[origin], get_args(annotation), default)
        if _is_alias(origin):
            return self._once(annotation, None, lambda: self.build(self._value_of(annotation)))
        return self._once(annotation, origin, lambda: self._class(annotation, origin))

    def _union(self, annotation: Any, default: _Default) -> Converter:
        members = list(dict.fromkeys(_members(annotation, self._value_of)))
        if len(tags := [tag_of(member) for member in members if member is not NoneType]) > 1:
            self.tagged.update(word_for(self.field, tag) for tag in tags if tag)
            if any(tags) and not all(tags):  # its plain values need a stamp, to show that they have lost no tag
                self.is_mixed = True
                self.words.setdefault(word_for(self.field, "|"), self._depth)
        return of_union(annotation, members, self.build, default, self.field if self.is_adapting else None)

    def _once(self, annotation: Any, origin: Any, make: Callable[[], Converter]) -> Converter:
        """Return the converter of a class or type alias, and call `make` to build it only the first time.

        A recursive type asks for its own converter while `make` is still running. It gets a stand-in that forwards to
        the finished converter.
        """
        for known, found in reversed(self._named):
            if known == annotation or refers_to(annotation, known):
                return found[0] if found else _recursive(found, origin if isinstance(origin, type) else None)
        count = len(self._named)
        built: list[Converter] = []
        self._named.append((annotation, built))
        try:
            built.append(make())
        except ConfigurationError:
            del self._named[count:]
            raise
        if origin is None:  # its words and its default are those of this field
            del self._named[count]
        return built[0]

    def _class(self, annotation: Any, cls: Any) -> Converter:
        if not isinstance(cls, type):
            raise _unknown(annotation)
        if is_message(cls):
            return self._message(cls)
        if issubclass(cls, Enum):
            return of_enum(cls)
        if is_record(cls):
            self.owners.append(owners_of(cls))
            own = of_model(cls, self) if is_model(cls) else self._dataclass(annotation, cls)
            is_upgraded = self.is_adapting and not getattr(cls, "__pydantic_root_model__", False)
            return replace(own, load=upgrading(cls, own.load)) if is_upgraded else own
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

    def _message(self, cls: type) -> Converter:
        from orbit_lite.actors.values.messages.converter import of_message  # noqa: PLC0415  # it loads betterproto

        self.has_messages = True
        self.owners.append(owners_of(cls))

        def build_dataclass(message: type) -> tuple[Load, set[str]]:
            load, words = _as_dataclass(message)
            return load, words - self.words.keys()  # a dataclass may have the name and the fields of a message

        return of_message(cls, build_dataclass, is_adapting=self.is_adapting)

    def _dataclass(self, annotation: Any, cls: Any) -> Converter:
        """Return the converter of a dataclass or of an attrs class."""
        parts = [*self._fields(annotation, cls)]
        converter = of_class(annotation, cls, parts, self)
        if not hasattr(cls, "__pydantic_fields__"):
            return converter
        return self.migrating(cls, {field.name: part for field, part in parts}, converter)

    def migrating(self, cls: type, parts: dict[str, Converter], converter: Converter) -> Converter:
        """Return the converter of a pydantic class, extended to load JSON from older versions of the class.

        The extended converter first passes saved JSON through the class's aliases and `mode="before"` validators.
        """
        from orbit_lite.actors.values.changes.models import Migration  # noqa: PLC0415  # only programs with pydantic load it

        migration = Migration(cls, parts)
        if migration.is_empty:
            return converter
        self.has_migrations = True
        return replace(converter, load=migration.around(converter.load)) if self.is_adapting else converter

    def _fields(self, annotation: Any, cls: Any) -> Iterator[tuple[Field, Converter]]:
        types = {attribute.name: attribute.type for attribute in getattr(cls, "__attrs_attrs__", ())}
        for field in fields_of(cls):
            hint = hint_of(annotation, field.name, types.get(field.name) or Any)
            try:
                if hasattr(cls, "__pydantic_fields__"):
                    yield field, of_field(cls, field, _with_default(hint, field), self)
                else:
                    yield field, self.member(annotation, field.name, hint, field)
            except ConfigurationError as error:
                if field.keyword is not None or field.name not in types:  # else attrs makes it anew, such as a lock
                    raise ConfigurationError(f"{cls.__name__}.{field.name}: {error.message}") from error

    def _part(self, place: object, annotation: Any) -> Converter:
        with self.inside(f"{self.field}[{place}]"):
            return self.build(annotation)

    def _array(self, annotation: Any, origin: type, default: _Default) -> Converter:
        args = get_args(annotation)
        is_fixed = origin is tuple and (args[-1] is not ... if args else annotation == tuple[()])
        items = [self._part(*item) for item in enumerate(args)] if is_fixed else [self.build((*args, Any)[0])]
        usual = ARRAYS[origin] if plain_of(annotation) is None else list
        like = _sample(default) if usual is deque else None
        return of_array(annotation, origin, usual, items, is_fixed=is_fixed, like=like)

    def _map(self, annotation: Any, usual: type, args: tuple[Any, ...], default: _Default) -> Converter:
        key, value = (*args, Any, Any)[:2]
        is_text = self.is_adapting and str in members_of(key)  # then the key "1" is no other member without its tag
        keys = (Builder() if is_text else self)._part("key", key)
        if keys.cls is not None and keys.cls.__hash__ is None:
            raise ConfigurationError(f"keys in JSON are text, and no text stands for {name_of(key)}")
        values = self.build(int | float if issubclass(usual, Counter) else value)
        self.has_maps |= is_record(values.cls)
        return of_map(annotation, usual, keys, values, like=_sample(default))


class _DataclassBuilder(Builder):
    """Builds converters that read messages as release 0.9.0 has saved them; see `messages.saved_forms`."""

    def _class(self, annotation: Any, cls: Any) -> Converter:
        converter = super()._class(annotation, cls)
        if not hasattr(cls, "try_value"):
            return converter
        load_number = of_scalar(int).load  # a protobuf enum also holds the numbers that have no name
        return replace(converter, load=lambda value, run: cls.try_value(load_number(value, run)))

    def _message(self, cls: type) -> Converter:
        from orbit_lite.actors.values.messages.saved_forms import with_both_spellings  # noqa: PLC0415  # it loads betterproto

        converter = self._dataclass(cls, cls)
        load = with_both_spellings(cls, converter.load)
        return replace(converter, load=upgrading(cls, load) if self._depth else load)  # `of_message` upgrades the top


@lru_cache(1024)
def _as_dataclass(cls: type) -> tuple[Load, set[str]]:
    builder = _DataclassBuilder()
    load = builder.build(cls).load
    return load, {word for word, depth in builder.words.items() if depth}


def _with_default(hint: Any, field: Field) -> Any:
    """If the annotation is a `Literal`, return it with the field's default as a further allowed value.

    So `status: Literal["a"] = None` also accepts None. Other annotations are returned unchanged.
    """
    is_literal = get_origin(hint) is Literal and type(field.default) in SCALARS
    return Literal[(*get_args(hint), field.default)] if is_literal else hint


def _sample(default: _Default) -> Any:
    """Call a field's default factory, and return the value that it makes.

    Return None if there is no factory, or if it raises, as when it needs the values of other fields as an argument.
    """
    with suppress(Exception):
        return None if default is None else default()
    return None


def _unwrapped(annotation: Any) -> Any:
    """Strip the wrappers that only type checkers need, such as `Final`, `NewType` and `TypeVar`, from an annotation."""
    if annotation is None:
        return NoneType
    if annotation is LiteralString:
        return str
    if annotation is Final:
        return Any
    if get_origin(annotation) in (Annotated, Final) and not constraints_of(annotation):
        return _unwrapped(get_args(annotation)[0])
    if isinstance(annotation, NewType):
        return _unwrapped(prepared(annotation.__supertype__))
    if isinstance(annotation, TypeVar):
        choices = annotation.__constraints__
        return _unwrapped(annotation.__bound__ or (Union[choices] if choices else Any))  # noqa: UP007
    return annotation


def _is_alias(origin: Any) -> bool:
    """Return whether this is a type alias from a `type` statement, or a name in quotes."""
    return isinstance(origin, Named) or type(origin).__name__ == "TypeAliasType"


def _value_of(alias: Any) -> Any:
    origin = get_origin(alias) or alias
    return substituted(origin.__value__, dict(zip(origin.__type_params__, get_args(alias), strict=False)))


def members_of(annotation: Any) -> Iterator[Any]:
    """Yield the members of a union, or the annotation itself if it is no union.

    Aliases are resolved, and wrappers such as `Annotated` and `Final` are removed.
    """
    for member in _members(annotation, lambda alias: alias.value() if isinstance(alias, Named) else _value_of(alias)):
        yield get_args(member)[0] if constraints_of(member) else member


def _members(annotation: Any, value_of: Callable[[Any], Any]) -> Iterator[Any]:
    annotation = _unwrapped(annotation)
    if found := constraints_of(annotation):
        for member in _members(get_args(annotation)[0], value_of):
            yield member if member is NoneType else Annotated[(member, *found)]
    elif _is_alias(get_origin(annotation) or annotation):
        yield from _members(value_of(annotation), value_of)
    elif get_origin(annotation) in (Union, UnionType):
        for arg in get_args(annotation):
            yield from _members(arg, value_of)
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
