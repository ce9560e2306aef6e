"""How values travel as JSON, by their annotations.

Plain JSON values are only checked (`plain`). All others need `conversion`, which is loaded when the first annotation
asks for it: that takes a tenth of a second.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

from orbit_lite.actors.plain import ANYTHING, Misfit, Plain, name_of, placed, plain_of, shown
from orbit_lite.errors import ConfigurationError, SerializationError
from orbit_lite.model import Json

__all__ = ["Form", "form_of"]


@dataclass(frozen=True, slots=True)
class Form:
    """How the values of one annotation travel. plain: set if they are JSON as they are."""

    annotation: Any
    plain: Plain | None
    to_json: Callable[[Any], Any]
    from_json: Callable[[Any, Any], Any]

    @property
    def is_known_by_type(self) -> bool:
        """Whether checking a value's type is enough to validate it."""
        return self.plain is not None and not self.plain.items

    def dump(self, value: object, name: str) -> Json:
        """Return the value as JSON. Raises SerializationError, which begins with `name`, if it does not fit."""
        try:
            done: Json = self.to_json(value)
        except Exception as error:  # a value of another class may raise anything
            problem = error if isinstance(error, Misfit) else f"must be {name_of(self.annotation)}, not {shown(value)}"
            raise SerializationError(f"{name} {problem}") from error
        return done

    def load(self, value: Json, name: str) -> Any:
        """Convert JSON to a value. Raises SerializationError, which begins with `name`."""
        try:
            return self.from_json(value, self.annotation)
        except Exception as error:  # the constructors of users' classes may raise anything
            misfit = placed(error, name)
            raise SerializationError(f"{misfit.place} {misfit}") from error


@cache
def form_of(annotation: Any) -> Form | None:
    """Return how values of the annotation travel; None: every JSON value fits.

    Raises ConfigurationError for an annotation whose values JSON cannot carry.
    """
    plain = plain_of(annotation)
    if plain is ANYTHING:
        return None
    if plain is not None:
        check = plain.check
        return Form(annotation, plain, check, lambda value, _: check(value))
    from orbit_lite.actors.conversion import converter  # noqa: PLC0415  # see above

    try:
        load = converter.get_structure_hook(annotation)
        return Form(annotation, None, converter.get_unstructure_hook(annotation), load)
    except ConfigurationError:
        raise
    except Exception as error:
        culprit = name_of(getattr(error, "type_", annotation))  # cattrs names the inner type that it does not know
        problem = f"no JSON stands for {culprit}, so it can be no argument, result or field of a state"
        raise ConfigurationError(f"{name_of(annotation)}: {problem}") from error
