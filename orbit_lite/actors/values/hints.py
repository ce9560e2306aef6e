"""Handles the parts of annotations that are not types: constraints, and quoted names in recursive aliases.

Constraints, such as `Annotated[int, Gt(0)]`, come from annotated-types and pydantic. We import neither library: an
annotation can only have their constraints if the user has imported them. A *remark* is an item of `Annotated` metadata.

Constraints such as `PositiveInt` are checked even outside a pydantic model.
"""

from __future__ import annotations

import math
import operator
import sys
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Annotated, Any, ForwardRef, Literal, get_args, get_origin

from orbit_lite.actors.values.base import ARGUMENT, Converter, Run, placed
from orbit_lite.actors.values.fields import Field, with_arguments
from orbit_lite.actors.values.plain import Constraints, Misfit, Named, shown
from orbit_lite.model import Json

#: The classes of annotated-types, with the attribute that holds the bound, and the test of a value against that.
_TESTS: dict[str, tuple[str, Callable[[Any, Any], object]]] = {
    **{name.title(): (name, getattr(operator, name)) for name in ("gt", "ge", "lt", "le")},
    "MultipleOf": ("multiple_of", lambda value, unit: not value % unit or _is_near_multiple(value, unit)),
    "MinLen": ("min_length", lambda value, least: len(value) >= least),
    "MaxLen": ("max_length", lambda value, most: len(value) <= most),
    "Predicate": ("func", lambda value, test: test(value)),
    "Timezone": ("tz", lambda value, zone: value.tzinfo if zone is ... else str(value.tzinfo) == str(zone)),
}
#: pydantic's remarks that say how it writes a value, and not which values there are.
_FORMATS = ("Tag", "Discriminator", "Serializer", "JsonSchema", "Json", "EncodedBytes", "EncodedStr")


def _is_near_multiple(value: Any, unit: Any) -> bool:
    return isinstance(value % unit, float) and abs(math.remainder(value, unit)) <= 4 * math.ulp(value)


def prepared(hint: Any, module: str | None = None) -> Any:
    """Normalize an annotation: gather each `Annotated`'s constraints in one `Constraints`, and drop other metadata.

    Args:
        module: The module in which to look up names in quotes.
    """
    origin, args = get_origin(hint), get_args(hint)
    if getattr(hint, "__module__", "") == "pydantic.types" and origin is None:
        if (name := getattr(hint, "__name__", "")) == "JsonValue" and module:
            return Any
        return Annotated[hint, Constraints(())] if name.endswith(("Date", "Datetime")) else hint  # such as PastDate
    if module and type(hint).__name__ == "TypeAliasType" and isinstance(hint.__value__, str):
        return prepared(hint.__value__, hint.__module__)
    if isinstance(hint, str | ForwardRef):
        name = hint if isinstance(hint, str) else hint.__forward_arg__
        return Named(name, module, prepared) if module and name not in ("Json", Json) else hint
    if getattr(origin, "_name", "") in ("Required", "NotRequired", "ReadOnly"):
        return prepared(args[0], module)
    if origin is not Annotated:
        return hint if origin is Literal else with_arguments(hint, [prepared(arg, module) for arg in args])
    inner, remarks = prepared(args[0], module), tuple(_constraints(args[1:]))
    return Annotated[inner, Constraints(remarks)] if remarks else inner


def _constraints(remarks: Iterable[Any]) -> Iterator[Any]:
    for remark in remarks:
        library, name = type(remark).__module__.partition(".")[0], type(remark).__name__
        if isinstance(remark, Constraints):
            yield from remark.remarks
        elif hasattr(remark, "__is_annotated_types_grouped_metadata__"):
            yield from _constraints(remark)
        elif (library, name) == ("pydantic", "FieldInfo"):
            yield from _constraints(remark.metadata)
        elif name in _TESTS if library == "annotated_types" else library == "pydantic" and not name.endswith(_FORMATS):
            yield remark


def of_constrained(field: str, annotation: Any, remarks: tuple[Any, ...], inner: Converter) -> Converter:
    """Wrap the converter `inner`, so that loading checks the constraints in `remarks`, such as `Gt(0)`.

    By default, a value that violates a constraint is accepted, and the violation is added to `Run.violations`. If
    `Run.is_checking` is set, such a value is refused, unless `Run.violations` already lists the same violation.
    """
    adapter = None
    if not remarks or any(type(remark).__name__ not in _TESTS for remark in remarks):
        pydantic, config = sys.modules["pydantic"], {"arbitrary_types_allowed": True}
        try:  # in a list, a model takes `config`
            adapter = pydantic.TypeAdapter(list[Annotated[(annotation, *remarks, None)]], config=config)
        except pydantic.PydanticUserError:  # a type that only we can convert
            adapter = pydantic.TypeAdapter(list[Annotated[(Any, *remarks, None)]])

    def check(value: Any) -> Any:
        if adapter is not None:
            return adapter.validate_python([value])[0]
        for remark in remarks if value is not None else ():
            bound, test = _TESTS[type(remark).__name__]
            if not test(value, getattr(remark, bound)):
                raise Misfit(f"{shown(value)} does not satisfy {remark}")
        return value

    def load(written: Any, run: Run) -> Any:
        value = inner.load(written, run)
        try:
            checked = check(value)
        except (TypeError, ValueError) as error:
            if (violation := (field, repr(written))) not in run.violations and run.is_checking:
                raise Misfit(
                    f"is refused: {error.errors()[0]['msg'] if hasattr(error, 'errors') else error}"
                ) from error
            run.violations.add(violation)
            return value
        return checked if run.use is ARGUMENT and not run.is_read_back else value

    return replace(inner, load=load, as_is=frozenset())


def problems_in(error: Exception) -> list[dict[str, Any]]:
    """Return the problems that pydantic's ValidationError lists; none for any other error."""
    is_pydantic = type(error).__module__.startswith("pydantic") and hasattr(error, "errors")
    return error.errors() if is_pydantic else []  # type: ignore[attr-defined]


def refusal(error: Exception, fields: Sequence[Field]) -> Misfit:
    """Turn a constructor's exception into a Misfit, which names the refused field if pydantic has reported it."""
    problems = problems_in(error)
    return misfit_for(problems[0], fields) if problems else placed(error, "")


def misfit_for(first: Mapping[str, Any], fields: Sequence[Field]) -> Misfit:
    names = {field.keyword: field.name for field in fields}
    place = "".join(f"[{step}]" if isinstance(step, int) else f".{names.get(step, step)}" for step in first["loc"])
    return placed(Misfit("is missing" if first["type"] == "missing" else f"is refused: {first['msg']}"), place)


def new_problems(
    problems: Sequence[dict[str, Any]], cls: type, fields: Sequence[Field], loaded: Container[str], run: Run
) -> list[dict[str, Any]]:
    """Filter pydantic's validation errors, and return the errors for which a value must be refused.

    A field may have gained a constraint after the value was saved. The old value must still load, so the error for that
    constraint is tolerated: it is added to `run.violations` instead of being returned. But if `run.is_checking` is set,
    an error is tolerated only if `run.violations` already lists it. `of_constrained` applies the same rule to classes
    that do not use pydantic.

    A field's validator counts as a constraint. Errors from a validator of the whole class, or from `__post_init__`, are
    never tolerated.

    Args:
        loaded: The names of the fields that the value has, and that fit their types.
    """
    if run.use is ARGUMENT or not run.is_earlier:
        return list(problems)
    names = {field.name: field.name for field in fields} | {field.keyword: field.name for field in fields}
    remaining = []
    for problem in problems:
        name = names.get(problem["loc"][0], "") if problem["loc"] else ""
        violation = f"{cls.__name__}.{name}", repr(problem["input"])
        if name not in loaded or (run.is_checking and violation not in run.violations):
            remaining.append(problem)
        else:
            run.violations.add(violation)
    return remaining


def run_after_validators(made: Any) -> None:
    """Run the model validators with `mode="after"` on a pydantic object. Their exceptions propagate.

    pydantic normally runs them itself, but it skips them if a field is invalid. Call this function for an object that
    was then created anyway, without validation.
    """
    pydantic = sys.modules["pydantic"]
    for decorator in made.__pydantic_decorators__.model_validators.values():
        if decorator.info.mode == "after":
            pydantic.TypeAdapter(Annotated[Any, pydantic.AfterValidator(decorator.func)]).validate_python(made)
