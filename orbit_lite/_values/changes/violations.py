"""Lets a saved value load although a field violates a constraint that its pydantic class has gained.

The rule is that of `hints.of_constrained`: reading records the violation, and writing refuses only those that are new.
A field's validator counts as a constraint. A validator of the whole class does not, as `__post_init__` does not.
"""

from __future__ import annotations

import sys
from collections.abc import Container, Sequence
from typing import Annotated, Any

from orbit_lite._values.base import ARGUMENT, Run
from orbit_lite._values.fields import Field


def problems_in(error: Exception) -> list[dict[str, Any]]:
    """Return the problems that pydantic's ValidationError lists; none for any other error."""
    is_pydantic = type(error).__module__.startswith("pydantic") and hasattr(error, "errors")
    return error.errors() if is_pydantic else []  # type: ignore[attr-defined]


def new_problems(
    problems: Sequence[dict[str, Any]], cls: type, fields: Sequence[Field], loaded: Container[str], run: Run
) -> list[dict[str, Any]]:
    """Record the violations that a saved value may keep, and return the other problems.

    Args:
        loaded: the fields that the value has, and that fit their types.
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
    """Run the validators of the whole object, which pydantic skips when a field is invalid. Raises as they do."""
    pydantic = sys.modules["pydantic"]
    for decorator in made.__pydantic_decorators__.model_validators.values():
        if decorator.info.mode == "after":
            pydantic.TypeAdapter(Annotated[Any, pydantic.AfterValidator(decorator.func)]).validate_python(made)
