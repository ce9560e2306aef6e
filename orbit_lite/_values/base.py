"""What all converters share."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Any, NamedTuple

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


class Gap(NamedTuple):
    """How an object differs from its class. unknown: fields that only it has. missing: those that take defaults."""

    cls: str
    unknown: tuple[str, ...]
    missing: tuple[str, ...]


class Run:
    """The conversion of one value.

    is_verbatim: objects get the fields that were written, even if their constructor changes them. is_forced: even if
    it refuses them.
    unknown: by the `id` of an object of a state, that object and the fields that its class does not know. seen: those
    of them that were written.
    has_notes: the JSON may have notes. has_generated: reading has used a default that differs from run to run.

    stamp: that of a saved value (`changes.stamps`); None if it only travels. gaps: of the objects that were read.
    doubts: what may have been misread. state, upgraded: the JSON of a state, and that which has had its own upgrades.
    as_saved: once an upgrade has run, the objects from before by their `id`, each with its text.
    is_checking: reading refuses what violates a constraint, unless it is among the `violations`; else it adds to them.
    is_read_back: the value is read only to see whether it comes back.
    is_new: it is a caller's JSON that is about to be saved, so no change of its class excuses a misfit.
    keeps_notes: it is the result of a step, which has time zones and bounds as an argument has them.
    """

    stamp: str | None = None
    state: object = None
    upgraded: object = None
    as_saved: dict[int, tuple[object, str]] | None = None
    is_checking = is_read_back = is_new = keeps_notes = False
    doubts: tuple[str, ...] = ()

    def __init__(self, use: Use, is_verbatim: bool = False) -> None:
        self.use = use
        self.is_verbatim = is_verbatim
        self.unknown: dict[int, tuple[object, Any]] = {}
        self.seen: set[int] = set()
        self.has_notes = self.has_generated = self.is_forced = False
        self.depth = 0
        self.gaps: list[Gap] = []

    @cached_property
    def violations(self) -> set[tuple[str, str]]:
        return set()

    @cached_property
    def trials(self) -> dict[tuple[Load, int], Trial]:
        return {}

    @property
    def is_saved(self) -> bool:
        """Whether an earlier class may have written the value."""
        return (self.stamp is not None or self.use is STATE) and not self.is_read_back

    @property
    def is_earlier(self) -> bool:
        """Whether the value may have been valid for an earlier class."""
        return self.is_saved and not self.is_new

    def loss(self) -> str:
        """Return how an object has lost a field while another took its default, as after a rename; empty: none has."""
        for cls, unknown, missing in self.gaps:
            if unknown and missing:
                lost, advice = quote(", ".join(unknown), 80), "add an upgrade, or keep the old field in the class"
                return f"would lose `{lost}`, while `{', '.join(missing)}` of {cls} takes its default: {advice}"
        return ""

    def descend(self) -> None:
        """Count a level of nesting; follow with `depth -= 1`. Raises Misfit."""
        self.depth += 1
        if self.depth > DEEPEST:
            raise Misfit(f"is nested more than {DEEPEST} levels deep, or within itself")
        if self.depth > 20:
            with suppress(ValueError):  # the stack has fewer frames
                sys._getframe(sys.getrecursionlimit() - _SPARE_FRAMES)
                raise RecursionError


Load = Callable[[Any, Run], Any]


class Trial(NamedTuple):
    """One way to read a JSON value, in a run of its own."""

    value: Any
    run: Run
    made: Any = None
    error: Exception | None = None

    @classmethod
    def of(cls, load: Load, value: Any, run: Run) -> Trial:
        """Read the value, but only once: trials within trials would take exponential time."""
        if (key := (load, id(value))) not in run.trials:
            own = copy(run)
            own.unknown, own.gaps, own.doubts, own.violations = {}, [], (), run.violations
            try:
                run.trials[key] = cls(value, own, load(value, own))
            except Exception as error:  # noqa: BLE001  # `accept` raises it
                run.trials[key] = cls(value, own, error=placed(error, ""))
        return run.trials[key]

    @property
    def strays(self) -> float:
        """How many fields its classes do not know; infinite if it has failed."""
        return math.inf if self.error else sum(len(gap.unknown) for gap in self.run.gaps)

    @property
    def distance(self) -> float:
        """The same, plus the fields that took defaults."""
        return self.strays + sum(len(gap.missing) for gap in self.run.gaps)

    def accept(self, run: Run) -> Any:
        """Return or raise as if that run had read the value."""
        if self.error:
            raise copy(self.error) from self.error.__cause__  # callers add their places to it
        run.unknown |= self.run.unknown
        run.gaps += self.run.gaps
        run.doubts += self.run.doubts
        run.has_generated |= self.run.has_generated
        return self.made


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
