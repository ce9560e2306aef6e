"""Converts pydantic models to JSON and back. We never import pydantic: a user who has a model has imported it.

A model is written as an object with the names of its fields. We convert each field by its annotation, as in a
dataclass, and then the model validates the fields. A field that does not fit goes to the model unconverted, so callers
can send anything that its validators and aliases take. Private attributes are part of a state, but not of arguments and
results.
"""

from __future__ import annotations

import sys
from collections.abc import Container
from contextlib import suppress
from dataclasses import MISSING
from datetime import date, datetime
from enum import Enum
from typing import TYPE_CHECKING, Any, get_args

from orbit_lite.actors.values.base import ARGUMENT, RESULT, STATE, Converter, Gap, Run, misfit, placed
from orbit_lite.actors.values.changes.unknown import keep, with_unknown
from orbit_lite.actors.values.classes import check_excused, generated_fields, set_fields
from orbit_lite.actors.values.containers import ANY
from orbit_lite.actors.values.defaults import computed_fields, may_generate
from orbit_lite.actors.values.fields import Field, config_of, fields_of, hint_of
from orbit_lite.actors.values.hints import new_problems, problems_in, refusal, run_after_validators
from orbit_lite.actors.values.notes import note_of, noted
from orbit_lite.actors.values.plain import Misfit, name_of
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.json import write_json

if TYPE_CHECKING:
    from orbit_lite.actors.values.build import Builder


def of_model(cls: Any, builder: Builder) -> Converter:
    """Return the converter that writes a pydantic model as JSON and reads it back."""
    builder.has_hooks = True
    if not cls.__pydantic_complete__ and not cls.model_rebuild(raise_errors=False):
        raise ConfigurationError(f"{cls.__name__} names a class that is not defined; call its model_rebuild()")
    return _of_root(cls, builder) if cls.__pydantic_root_model__ else _Model(cls, builder).converter(builder)


def refers_to(annotation: Any, cls: Any) -> bool:
    """Return whether an annotation in the generic pydantic model `cls` refers to `cls` itself.

    pydantic replaces such a self-reference by a placeholder, and this function recognizes that placeholder.
    """
    origin = getattr(cls, "__pydantic_generic_metadata__", {}).get("origin")
    return origin is not None and getattr(annotation, "type_ref", "").partition("[")[0].endswith(f":{id(origin)}")


def _is_instance(value: object, cls: Any) -> bool:
    """Return whether the value's class is the model `cls`. Type arguments may differ, but a subclass does not count."""
    one, other = (
        getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind for kind in (value.__class__, cls)
    )
    return one is other


def _of_root(cls: Any, builder: Builder) -> Converter:
    (field, *_) = fields = fields_of(cls)
    root = of_field(cls, field, cls.model_fields["root"].annotation, builder)

    def dump(value: Any, run: Run) -> Any:
        if not _is_instance(value, cls):
            raise misfit(cls, value)
        return root.dump(value.root, run)

    def load(value: Any, run: Run) -> Any:
        given = {"root": root.load(value, run)}
        try:
            made = cls.model_validate(given["root"])
        except Exception as error:  # noqa: BLE001  # it is raised again, with its place
            problems = [{**problem, "loc": ("root", *problem["loc"])} for problem in problems_in(error)]
            is_excused = bool(problems) and not new_problems(problems, cls, fields, given, run)
            if not (is_excused or run.is_forced):
                raise refusal(error, fields)  # noqa: B904  # `refusal` keeps the cause
            made = cls.model_construct(given["root"])
        set_fields(made, fields, given, run)
        return made

    return Converter(dump, load, cls, is_text=root.is_text)


class _Model:
    def __init__(self, cls: Any, builder: Builder) -> None:
        self._cls = cls
        fields, infos = fields_of(cls), cls.model_fields
        self._fields = [field for field in fields if field.name in infos]
        self._parts = {
            field.name: of_field(cls, field, infos[field.name].annotation, builder) for field in self._fields
        }
        self._private: dict[str, Converter] = {}
        for field in fields[len(infos) :]:
            cls_of_default = field.factory if field.default is MISSING else type(field.default)
            guess = cls_of_default if isinstance(cls_of_default, type) and field.default is not None else Any
            with suppress(ConfigurationError):  # such as a lock: each object makes its own
                self._private[field.name] = builder.build(hint_of(cls, field.name, guess))
        self._generated = generated_fields([field for field in fields if field.name in self._parts | self._private])
        self._is_changing = may_generate(cls)
        self._defaults = {
            field.name: field.default if field.factory is None else _made_by(field.factory)
            for field in self._fields
            if field.factory is None or field.name not in self._generated
        }
        self._factories = {field.name: field.factory for field in self._fields if field.name not in self._defaults}
        has_paths = any(not isinstance(info.validation_alias, str | None) for info in infos.values())
        remarks = [type(remark).__name__ for info in infos.values() for remark in info.metadata]
        self._has_serializers = bool(cls.__pydantic_decorators__.field_serializers) or "PlainSerializer" in remarks
        self._options = {"by_name": True} if has_paths else {}

    def converter(self, builder: Builder) -> Converter:
        return builder.migrating(self._cls, self._parts, Converter(self._dump, self._load, self._cls))

    def _is_default(self, name: str, value: object, *, may_call: bool = False) -> bool:
        """Return whether the value equals the default of the field `name`.

        Args:
            may_call: Whether the user's default factory may be called to find out.
        """
        is_made = may_call and name in self._factories
        default = _made_by(self._factories[name]) if is_made else self._defaults.get(name, MISSING)
        return type(value) is type(default) and value == default

    def _dump(self, value: Any, run: Run) -> Any:
        if not _is_instance(value, self._cls):
            raise misfit(self._cls, value)
        written, unset = {}, [name for name in self._parts if name not in value.model_fields_set]
        try:
            for name, converter in self._parts.items():
                item = getattr(value, name)
                if (
                    run.use is ARGUMENT
                    and name in unset
                    and name not in self._generated
                    and self._is_default(name, item)
                ):
                    continue  # so the actor sees which fields its caller has set
                try:
                    written[name] = converter.dump(item, run)
                except Misfit:  # pydantic lets a default be of any type
                    if name not in unset or not self._is_default(name, item, may_call=True):
                        raise
            for name, item in (value.model_extra or {}).items():
                written[name] = ANY.dump(item, run)
            for name, converter in self._private.items():
                if run.use is STATE and name in value.__pydantic_private__:
                    written[name] = converter.dump(value.__pydantic_private__[name], run)
        except Exception as error:  # noqa: BLE001  # it is raised again, with its place
            raise placed(error, f".{name}")  # noqa: B904  # `placed` keeps the cause
        if run.unknown:
            written = with_unknown(value, written, run)
        if run.use is ARGUMENT:  # a constant default that was changed in place counts as set
            unset = [name for name in unset if name in self._generated]
        return noted(written, {"unset": unset}, run) if unset and run.use is not RESULT else written

    def _load(self, value: Any, run: Run) -> Any:
        if not isinstance(value, dict):
            raise misfit(self._cls, value)
        rest, given = dict(value), {}
        taken: dict[Any, Any] = {}
        unset = set(note_of(value).get("unset", ()))
        for field in self._fields:
            name = field.name if field.name in rest or field.keyword in self._parts else field.keyword
            if name not in rest:
                continue
            item = rest.pop(name)
            try:
                item = given[field.name] = self._parts[field.name].load(item, run)
            except Exception as error:  # noqa: BLE001  # it is raised again, with its place
                if run.use is not ARGUMENT or (run.stamp is not None and isinstance(item, dict)):
                    raise placed(error, f".{field.name}")  # noqa: B904  # `placed` keeps the cause
            # pydantic does not validate defaults, so they may be values that it would refuse.
            if not ((run.use is RESULT or field.name in unset) and self._is_default(field.name, item)):
                taken[field.keyword] = item
        private = {name: rest.pop(name) for name in self._private if name in rest and run.use is STATE}
        unknown, is_open = (*rest,), self._cls.model_config.get("extra") == "allow"
        if run.use is ARGUMENT or is_open:
            taken, rest = {**ANY.load(rest, run), **taken}, {}
        try:
            made = self._validated(taken, given if run.use is RESULT else unset)
        except Exception as error:  # noqa: BLE001  # it is raised again, with its place
            made = self._despite(error, taken, given, unset, run)
        set_fields(made, self._fields, given, run)
        for name, item in private.items():
            try:
                made.__pydantic_private__[name] = self._private[name].load(item, run)
            except Exception as error:  # noqa: BLE001  # it is raised again, with its place
                raise placed(error, f".{name}")  # noqa: B904  # `placed` keeps the cause
        if unknown or len(given) < len(self._parts):
            missing = (*sorted(self._parts.keys() - given.keys() - made.model_fields_set),)
            is_taken = not (made.model_fields_set & self._parts.keys()) <= given.keys()  # by an alias or a validator
            is_explained = is_taken or (is_open and (run.use is ARGUMENT or not missing))
            if rest and is_taken:  # the model has not seen the unknown names, which may be the tag of another class
                gap = Gap(self._cls.__name__, unknown, ())
            elif is_explained and unknown != (self._cls.__name__,):
                gap = Gap(self._cls.__name__, (), missing)
            else:
                gap = Gap(self._cls.__name__, unknown, missing)
            run.gaps.append(gap)
            run.has_generated |= run.use is STATE and not computed_fields(self._cls).isdisjoint(missing)
        made.model_fields_set.difference_update(unset)
        run.has_generated |= self._is_changing or not self._generated <= value.keys()
        if rest:
            keep(made, rest, run)
        return made

    def _despite(
        self, error: Exception, taken: dict[Any, Any], given: dict[str, Any], unset: set[str], run: Run
    ) -> Any:
        """Create a pydantic model from saved fields although their validation has failed with `error`.

        This is allowed if the class has changed since the fields were saved, in a way that explains the error. For
        example, the class may have gained a constraint, or lost a field.

        Raises:
            Misfit: No such change of the class explains the error.
        """
        forbidden = {problem["loc"] for problem in problems_in(error) if problem["type"] == "extra_forbidden"}
        allowed = {key: item for key, item in taken.items() if (key,) not in forbidden}
        try:
            if run.is_earlier and len(allowed) < len(taken):  # an argument has fields that the class has lost
                return self._validated(allowed, unset)
            check_excused(error, self._cls, self._fields, given, run)
            made = self._cls.model_construct(**taken)
            if not run.is_forced:
                run_after_validators(made)
        except Exception as other:  # noqa: BLE001  # it is raised again, with its place
            raise refusal(other, self._fields)  # noqa: B904  # `refusal` keeps the cause
        return made

    def _validated(self, taken: dict[Any, Any], unset: Container[str]) -> Any:
        try:
            return self._cls.model_validate(taken, **self._options)
        except Exception:
            made = [field for field in self._fields if field.name in unset and field.keyword in taken]
            if keys := {one.keyword for one in made if self._is_default(one.name, taken[one.keyword], may_call=True)}:
                return self._validated({key: item for key, item in taken.items() if key not in keys}, ())
            if not self._has_serializers:
                raise
            # A validator may take only what its serializer writes, such as a date in a format of its own.
            with suppress(Exception):
                options = {"by_alias": True, "exclude_unset": True, "round_trip": True, "warnings": False}
                written = self._cls.model_construct(**taken).model_dump(mode="json", **options)
                return self._cls.model_validate(taken | written, **self._options)
            raise


def _made_by(factory: Any) -> Any:
    """Call a default factory and return its value, or MISSING if the factory needs the other fields as arguments."""
    try:
        return factory()
    except TypeError:
        return MISSING


def of_field(cls: Any, field: Field, annotation: Any, builder: Builder) -> Converter:
    """Return the converter of one field of a pydantic model or pydantic dataclass.

    If orbit-lite has no converter for the field's type, the returned converter lets pydantic do the conversion.
    """
    if config_of(cls).get("use_enum_values") and _names_enum(annotation):
        return _by_pydantic(annotation, {"use_enum_values": True})
    try:
        with builder.inside(f"{cls.__name__}.{field.name}", is_pydantic=True):
            return builder.build(annotation, field.factory)
    except ConfigurationError as error:
        try:
            return _by_pydantic(annotation, None)
        except Exception:  # noqa: BLE001  # our own message says more
            raise error from None


def _names_enum(annotation: Any) -> bool:
    return (isinstance(annotation, type) and issubclass(annotation, Enum)) or any(
        map(_names_enum, get_args(annotation))
    )


def _by_pydantic(annotation: Any, config: dict[str, Any] | None) -> Converter:
    adapter = sys.modules["pydantic"].TypeAdapter(annotation, config=config)
    if not getattr(adapter, "pydantic_complete", True):
        raise ConfigurationError(f"{name_of(annotation)} names a class that is not defined")

    def load(value: Any, _: Run) -> Any:
        try:
            return adapter.validate_json(write_json(value))
        except ValueError as error:
            raise refusal(error, ())  # noqa: B904  # `refusal` keeps the cause

    def dump(value: Any, run: Run) -> Any:
        try:
            written = adapter.dump_python(value, mode="json", round_trip=True, by_alias=True, warnings=False)
        except ValueError as error:
            raise misfit(annotation, value) from error
        if load(written, run) != value:
            raise Misfit(f"would not come back equal as {name_of(annotation)}")
        return written

    return Converter(dump, load)


def of_special(cls: Any, builder: Builder) -> Converter | None:
    """Return a converter for one of pydantic's secret or date types, such as `SecretStr`. Return None for other types.

    These types need our own converter, because pydantic's JSON loses information: it masks a secret with asterisks, and
    omits a datetime's time zone.
    """
    if cls.__name__.endswith(("Datetime", "Date")):  # such as AwareDatetime; the model checks the condition
        return builder.build(date if cls.__name__.endswith("Date") else datetime)
    if cls.__name__ not in ("SecretStr", "SecretBytes"):
        return None
    inner = builder.build(bytes if cls.__name__ == "SecretBytes" else str)

    def dump(value: Any, run: Run) -> Any:
        if not isinstance(value, cls):
            raise Misfit(f"must be {cls.__name__}, not a {type(value).__name__}")
        return inner.dump(value.get_secret_value(), run)

    return Converter(dump, lambda value, run: cls(inner.load(value, run)), cls, is_text=True)
