"""What all converters share."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Any

from orbit_lite._values.plain import Misfit, name_of, shown
from orbit_lite.errors import SerializationError, quote

#: How often a class may contain itself, and a JSON value another.
DEEPEST = 200
#: Frames of Python's stack that writing a deep value must leave free, since it may be read from a deeper call.
_SPARE_FRAMES = 120


class Use(Enum):
    """What a value is converted for. A state has all kinds of notes, an argument some, a result none."""

    ARGUMENT = "argument"
    RESULT = "result"
    STATE = "state"


ARGUMENT, RESULT, STATE = Use


class Run:
    """The conversion of one value.

    is_verbatim: objects get the fields that were written, even if their constructor changes them. is_forced: even if
    it refuses them.
    unknown: by the `id` of an object of a state, that object and the fields that its class does not know. seen: those
    of them that were written.
    has_notes: the JSON may have notes. has_generated: reading has used a default that differs from run to run.
    """

    __slots__ = ("depth", "has_generated", "has_notes", "is_forced", "is_verbatim", "seen", "unknown", "use")

    def __init__(self, use: Use, is_verbatim: bool = False) -> None:
        self.use = use
        self.is_verbatim = is_verbatim
        self.unknown: dict[int, tuple[object, Any]] = {}
        self.seen: set[int] = set()
        self.has_notes = self.has_generated = self.is_forced = False
        self.depth = 0

    def descend(self) -> None:
        """Count a level of nesting; follow with `depth -= 1`. Raises Misfit."""
        self.depth += 1
        if self.depth > DEEPEST:
            raise Misfit(f"is nested more than {DEEPEST} levels deep, or within itself")
        if self.depth > 20:
            with suppress(ValueError):  # the stack has fewer frames
                sys._getframe(sys.getrecursionlimit() - _SPARE_FRAMES)
                raise RecursionError


@dataclass(frozen=True, slots=True)
class Converter:
    """Writes the values of one annotation as JSON, and reads them. Both functions raise Misfit.

    cls: the class of the values that it reads, if they have one. as_is: types whose values both functions return
    unchanged, so that callers can skip them. is_text: the JSON is always text.
    """

    dump: Callable[[Any, Run], Any]
    load: Callable[[Any, Run], Any]
    cls: type | None = None
    as_is: frozenset[type] = frozenset()
    is_text: bool = False


def misfit(annotation: object, value: object) -> Misfit:
    """Return the error for a value of another type."""
    return Misfit(f"must be {name_of(annotation)}, not {shown(value)}")


def placed(error: Exception, place: str) -> Misfit:
    """Convert an error in a part to an error of the whole value. place: the part's path."""
    if not isinstance(error, Misfit):
        cause, problem = error, f"is refused: {str(error) or type(error).__name__}"
        error = Misfit("is nested too deeply" if isinstance(cause, RecursionError) else problem)
        error.__cause__ = cause
    error.place = place + error.place
    return error


def refused(name: str, error: Exception) -> SerializationError:
    """Return the error for users. name: that of the whole value."""
    problem = placed(error, "")
    return SerializationError(f"{name}{quote(problem.place, 200)} {quote(str(problem), 400)}")
