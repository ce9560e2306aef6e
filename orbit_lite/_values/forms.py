"""How arguments and results travel as JSON, by their annotations.

Plain JSON values are only checked (`plain`). All others are converted (`build`).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import Any

from orbit_lite._values.base import ARGUMENT, RESULT, Run, placed, refused
from orbit_lite._values.build import Conversion, conversion_of
from orbit_lite._values.notes import difference, note_of, noted
from orbit_lite._values.plain import ANYTHING, Misfit, Plain, plain_of
from orbit_lite.model import Json

__all__ = ["Form", "form_of"]


@dataclass(frozen=True, slots=True)
class Form:
    """How the values of one annotation travel. plain: set if they are JSON as they are.

    An argument is input: the constructors and validators of its classes have the last word. A result arrives as it was.
    """

    plain: Plain | None
    conversion: Conversion

    @property
    def is_known_by_type(self) -> bool:
        """Whether checking a value's type is enough to validate it."""
        return self.plain is not None and not self.plain.items

    def dump(self, value: object, name: str, *, is_argument: bool = False) -> Json:
        """Return the value as JSON. Raises SerializationError, which begins with `name`, if it would not come back."""
        use, conversion = ARGUMENT if is_argument else RESULT, self.conversion
        try:
            written: Json = conversion.dump(value, run := Run(use))
            if conversion.has_hooks:
                copy = conversion.dump(value, Run(use))  # a constructor may change what it is given
                back = conversion.load(copy, Run(use, is_verbatim=not is_argument))
                if places := difference(written, conversion.dump(back, Run(use))):
                    raise placed(Misfit("would be changed by its class when it is read"), places[0])
        except Exception as error:  # a value of another class may raise anything
            raise refused(name, error) from error
        if run.has_notes and not note_of(written):
            written = noted(written, {"inside": True}, run)  # so `render_arguments` looks for them
        return written

    def load(self, value: Json, name: str, *, is_argument: bool = False) -> Any:
        """Convert JSON to a value. Raises SerializationError, which begins with `name`."""
        try:
            if self.plain is not None:
                return self.plain.check(value)
            return self.conversion.load(value, Run(ARGUMENT) if is_argument else Run(RESULT, is_verbatim=True))
        except Exception as error:  # the constructors of users' classes may raise anything
            raise refused(name, error) from error


@cache
def form_of(annotation: Any) -> Form | None:
    """Return how values of the annotation travel; None: every JSON value fits.

    Raises ConfigurationError for an annotation whose values JSON cannot carry.
    """
    plain = plain_of(annotation)
    return None if plain is ANYTHING else Form(plain, conversion_of(annotation))
