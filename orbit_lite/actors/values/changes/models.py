"""Lets the aliases and before-validators of a pydantic class read values that an earlier version of the class wrote.

They work as an upgrade function does: they turn the saved JSON into the JSON of today's class, which is then read as
usual. pydantic must not get the saved JSON itself, since it knows neither our tags and notes, nor that bytes are
base64.

They apply only where today's class cannot read the value: a field is missing, or does not fit its type. So a value that
has all its fields reads the same, whichever old field names it still keeps.

A validator may run several times, and its exception refuses the value. Other unknown fields stay, even with
`extra="forbid"`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import MISSING
from typing import Annotated, Any, NoReturn, get_args

from orbit_lite.actors.values.base import ARGUMENT, Converter, Load, Run, Trial, placed
from orbit_lite.actors.values.fields import config_of
from orbit_lite.actors.values.hints import refusal
from orbit_lite.actors.values.notes import note_of, noted

#: The modes of validators that see a value before pydantic does, and their classes in `Annotated`.
_EARLY_VALIDATORS = {"before": "BeforeValidator", "plain": "BeforeValidator", "wrap": "WrapValidator"}
_EARLY_REMARKS = ("BeforeValidator", "PlainValidator", "WrapValidator")


class _Reached(BaseException):
    """Stops pydantic after the user's validators and before its own validation, and carries the validators' output.

    It derives from BaseException, so that no validator catches it.
    """


class Migration:
    """Adapts saved JSON from an older version of a pydantic model or dataclass, so that the current class can load it.

    It does so by applying the current class's aliases and `mode="before"` validators.

    Args:
        parts: The converters of the class's fields, by name.
    """

    def __init__(self, cls: Any, parts: Mapping[str, Converter]) -> None:
        self._cls = cls
        self._infos = {name: info for name, info in cls.__pydantic_fields__.items() if name in parts}
        self._parts = parts
        self._known = {*parts, *getattr(cls, "__private_attributes__", ())}
        config = config_of(cls)
        self._is_open = config.get("extra") == "allow"
        has_aliases = config.get("validate_by_alias", True)
        self._paths = {name: _paths_of(info) if has_aliases else [] for name, info in self._infos.items()}
        self._model_validators = _model_validators(cls)
        self._field_validators = {name: _field_validators(cls, name) for name in self._infos}
        self._nesting = {name for name, info in self._infos.items() if _has_early_remark(info.annotation)}
        #: pydantic's adapters by field, and under None for the whole class. Few values need them, so they are lazy.
        self._adapters: dict[str | None, Any] = {}

    @property
    def is_empty(self) -> bool:
        """Whether the class has no aliases and no before-validators, so that there is nothing to apply."""
        for_fields = any(self._paths.values()) or any(self._field_validators.values())
        return not (for_fields or self._model_validators or self._nesting)

    def sees_json(self, name: str | None = None) -> bool:
        """Return whether a validator gets the saved JSON of this field, or without a name, that of the whole object."""
        if name is None:
            return bool(self._model_validators)
        return bool(self._field_validators[name]) or name in self._nesting

    def aliases_of(self, name: str) -> list[str]:
        """Return the other places in the saved JSON from which a field is read, as paths such as `address.zip`."""
        steps = [[step for step in path if isinstance(step, str)] for path in self._paths[name]]
        return [".".join(path[:length]) for path in steps for length in range(1, len(path) + 1)]

    def around(self, load: Load) -> Load:
        """Wrap the function `load`, which converts JSON to an object of the pydantic class.

        The wrapper first passes saved JSON through the class's aliases and `mode="before"` validators.
        """

        def load_migrated(value: Any, run: Run) -> Any:
            if not run.is_earlier:
                return load(value, run)
            was_verbatim = run.is_verbatim
            try:
                return load(self._migrated(value, run), run)
            finally:
                run.is_verbatim = was_verbatim

        return load_migrated

    def _migrated(self, value: Any, run: Run) -> Any:
        fields = self._validated(value, run) if self._model_validators else value
        if not isinstance(fields, dict):
            return value
        fields = self._renamed(fields)
        saved = value if isinstance(value, dict) else {}
        for name in self._infos:
            if name in fields:
                try:
                    fields[name] = self._fitted(name, fields, saved, run)
                except Exception as error:  # noqa: BLE001  # it is raised again, with its place
                    raise placed(refusal(error, ()), f".{name}")  # noqa: B904  # `refusal` keeps the cause
        note = note_of(value)
        return noted(fields, note, Run(run.use)) if note else fields

    # ------------------------------------------------------------ aliases

    def _renamed(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return a copy of `fields` in which keys that are pydantic aliases are replaced by the real field names."""
        renamed = dict(fields)
        for name, paths in self._paths.items():
            if name in fields:
                continue
            for path in paths:
                item = _at(fields, path)
                if item is not MISSING and path[0] not in self._known:
                    renamed.setdefault(name, item)
                    renamed.pop(path[0], None)
        return renamed

    # ------------------------------------------------------------ validators of the class

    def _validated(self, value: Any, run: Run) -> Any:
        """Run the model's `mode="before"` validators on saved JSON if it does not fit, and return the JSON to load.

        The validators' changes are kept only if they supply missing fields, or repair fields that have the wrong type.
        """
        if not isinstance(value, dict):
            with suppress(Exception):  # else it is refused as the misfit that it is
                return self._run_model_validators(deepcopy(value))
            return value
        old_names = [name for name in value if name not in self._known]
        lacking = self._infos.keys() - value.keys()
        sees_old_names = run.use is ARGUMENT or self._is_open  # such a model is given all names anyway
        may_fill = bool(old_names and lacking) and not sees_old_names
        misfits = [name for name in self._infos if name in value and self._needs_repair(name, value[name], run)]
        if not (may_fill or misfits):
            return value

        given = deepcopy(value)
        try:
            changed = self._run_model_validators(given)
        except Exception as error:  # noqa: BLE001  # it is raised again, unless the old names are not its cause
            if self._outcome_without(value, old_names) is None:
                return value
            raise refusal(error, ())  # noqa: B904  # `refusal` keeps the cause
        if not isinstance(changed, dict):
            return value
        if may_fill and lacking & self._renamed(changed).keys():
            used = self._used_names(value, changed, old_names) | (value.keys() - given.keys())
            if not used.isdisjoint(old_names):
                return self._adopted(value, changed, used, run)
        return {**value, **{name: changed[name] for name in misfits if name in changed}}

    def _used_names(self, value: dict[str, Any], changed: dict[str, Any], old_names: list[str]) -> set[str]:
        """Return those of `old_names` that the model's validators make use of.

        To find out, this removes each of these fields in turn, and runs the validators again. A field counts as used
        if the validators then fail, or give a different result.

        Args:
            value: The saved fields.
            changed: The validators' result for all of `value`.
            old_names: The names of the saved fields that the current class lacks.
        """
        first = self._renamed(changed)
        second = self._outcome_without(value, ()) or {}
        steady = [name for name in self._infos if first.get(name) == second.get(name)]  # others hold a time or an id
        used = set()
        for old_name in old_names:
            other = self._outcome_without(value, [old_name])
            if other is None or any(other.get(name) != first.get(name) for name in steady):
                used.add(old_name)
        return used

    def _adopted(self, value: dict[str, Any], changed: dict[str, Any], used: set[str], run: Run) -> dict[str, Any]:
        """Merge the output of the model's validators into the saved fields, and return the fields to load.

        Args:
            value: The saved fields.
            changed: The validators' output for `value`.
            used: The names of obsolete fields whose data the validators have carried over into other fields. The result
                omits these fields, and keeps all other saved fields.
        """
        fields = {name: item for name, item in value.items() if name not in used}
        changed = self._renamed(changed)
        again = self._outcome_without(changed, used - self._known) or changed
        for name in self._infos:
            if name not in changed:
                continue
            if again.get(name) != changed[name]:  # they change their own output, so the load must undo their next run
                run.is_verbatim = True
                fields.setdefault(name, changed[name])
            elif name not in fields or fields[name] != changed[name]:
                fields[name] = changed[name]
        run.has_generated = True
        return fields

    def _outcome_without(self, value: dict[str, Any], names: Any) -> dict[str, Any] | None:
        """Return what the model's validators and aliases make of `value` if the fields `names` are removed first.

        Return None if a validator raises an exception.
        """
        with suppress(Exception):
            rest = {name: item for name, item in value.items() if name not in names}
            return self._renamed(self._run_model_validators(deepcopy(rest)))
        return None

    def _run_model_validators(self, value: Any) -> Any:
        return self._reaching(None, lambda: _stopping(self._model_validators), value)

    # ------------------------------------------------------------ validators of a field

    def _needs_repair(self, name: str, item: Any, run: Run) -> bool:
        if run.use is ARGUMENT and not isinstance(item, dict):  # the model gets it as it is
            return False
        return Trial.of(self._parts[name].load, item, run).error is not None

    def _fitted(self, name: str, fields: dict[str, Any], saved: dict[str, Any], run: Run) -> Any:
        """Return the JSON of the field `name`. If that JSON does not fit the field's type, let validators repair it.

        If the validators do not change the JSON, this method returns it as it is and raises nothing. The error comes
        later, when the field is loaded.
        """
        item = fields[name]
        validators = self._field_validators[name]
        if not (validators or self._model_validators or name in self._nesting):
            return item
        if not self._needs_repair(name, item, run):
            return item
        changed = self._run_field_validators(name, fields) if validators else item
        is_as_saved = any(changed == old and type(changed) is type(old) for old in saved.values())
        if is_as_saved and name not in self._nesting:
            return item
        run.has_generated = True
        converter = self._parts[name]
        if Trial.of(converter.load, changed, run).error is None:
            return changed
        adapter = sys.modules["pydantic"].TypeAdapter(self._infos[name].annotation)
        return converter.dump(adapter.validate_python(deepcopy(changed)), Run(run.use))

    def _run_field_validators(self, name: str, fields: dict[str, Any]) -> Any:
        def annotation() -> Any:
            """Return a TypedDict type with which pydantic runs only the validators of the field `name`.

            The TypedDict also lists all other fields of the class. So pydantic gives the validators the same context as
            in the real model: the field's name, and the values of the preceding fields.
            """
            hints = {**dict.fromkeys(self._infos, Any), name: _stopping(self._field_validators[name])}
            return sys.modules["typing_extensions"].TypedDict(self._cls.__name__, hints, total=False)

        return self._reaching(name, annotation, deepcopy(fields))

    def _reaching(self, name: str | None, annotation: Callable[[], Any], value: Any) -> Any:
        """Run the user's before-validators on a value, without pydantic's own validation, and return their output.

        Args:
            name: The field whose validators run, or None for the validators of the whole class.
            annotation: Returns the annotation that has those validators.
        """
        if name not in self._adapters:
            self._adapters[name] = sys.modules["pydantic"].TypeAdapter(annotation())
        try:
            result = self._adapters[name].validate_python(value)
        except _Reached as reached:
            return reached.args[0]
        return result if name is None else result[name]  # a wrap validator has not called its handler


def _stopping(validators: Sequence[Any]) -> Any:
    """Return an annotation with which pydantic runs these validators, but not its own validation.

    Where pydantic's own validation would begin, the exception `_Reached` is raised. It carries the validators' output.
    """

    def stop(value: Any) -> NoReturn:
        raise _Reached(value)

    return Annotated[(Any, sys.modules["pydantic"].BeforeValidator(stop), *validators)]


def _remarks(decorators: Any) -> Iterator[Any]:
    for decorator in decorators:
        if decorator.info.mode in _EARLY_VALIDATORS:
            yield getattr(sys.modules["pydantic"], _EARLY_VALIDATORS[decorator.info.mode])(decorator.func)


def _model_validators(cls: Any) -> list[Any]:
    """Return the validators of a pydantic model that receive its whole input before the fields are validated.

    pydantic nests validators around its own validation. The list begins with the innermost validator.
    """
    if not hasattr(cls, "model_fields"):  # those of a dataclass get the arguments of its constructor
        return []
    decorators = cls.__pydantic_decorators__
    validators = [*decorators.root_validators.values(), *decorators.model_validators.values()]
    return list(_remarks(sorted(validators, key=lambda decorator: decorator.info.mode == "wrap")))


def _field_validators(cls: Any, name: str) -> list[Any]:
    """Return the validators that see a field's input, the innermost first."""
    validators = []
    for remark in cls.__pydantic_fields__[name].metadata:
        if type(remark).__name__ == "PlainValidator":
            validators = [sys.modules["pydantic"].BeforeValidator(remark.func)]
        elif type(remark).__name__ in _EARLY_REMARKS:
            validators.append(remark)
    decorators = cls.__pydantic_decorators__.field_validators.values()
    return [*validators, *_remarks(decorator for decorator in decorators if {name, "*"} & {*decorator.info.fields})]


def _has_early_remark(annotation: Any) -> bool:
    """Return whether a part of the annotation has a before-validator, as in `list[Annotated[…]]`."""
    return any(type(part).__name__ in _EARLY_REMARKS or _has_early_remark(part) for part in get_args(annotation))


def _paths_of(info: Any) -> list[list[Any]]:
    """Return the validation aliases of a pydantic field, in the order in which pydantic tries them.

    Each alias is returned as a path: a list of the keys and indexes that lead to the field's value in the input.
    """
    if info.validation_alias is None:
        return []
    choices = getattr(info.validation_alias, "choices", [info.validation_alias])
    return [[choice] if isinstance(choice, str) else choice.path for choice in choices]


def _at(value: Any, path: list[Any]) -> Any:
    """Return the part of a JSON value at a path; MISSING if it has none."""
    for step in path:
        if not isinstance(value, dict | list):
            return MISSING
        try:
            value = value[step]
        except (LookupError, TypeError):
            return MISSING
    return value
