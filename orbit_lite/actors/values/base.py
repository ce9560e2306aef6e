"""The types and error helpers that all converters between Python values and JSON share."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from orbit_lite._base.caches import cached_property
from orbit_lite.actors.values.plain import Misfit, name_of, shown
from orbit_lite.errors import SerializationError, quote

#: The deepest nesting of recursive classes, and of JSON values.
DEEPEST = 200
#: Frames of Python's stack that writing a deep value must leave free, since it may be read from a deeper call.
_SPARE_FRAMES = 120


class Use(Enum):
    """What a value is converted for.

    The use decides which notes (details that JSON lacks, such as a time zone) are kept. A state keeps all kinds of
    notes, an argument some, and a result none.
    """

    ARGUMENT = "argument"
    RESULT = "result"
    STATE = "state"


ARGUMENT, RESULT, STATE = Use


class Gap(NamedTuple):
    """The differences between the fields of a JSON object and the fields of the class into which it was loaded.

    Attributes:
        cls: The name of the class.
        unknown: The fields that the JSON object has, and the class does not.
        missing: The fields that the JSON object lacks, and that were set to their defaults.
        problem: For a protobuf message, the text that `Run.loss` returns.
    """

    cls: str
    unknown: tuple[str, ...]
    missing: tuple[str, ...]
    problem: str = ""


class Run:
    """The context of one conversion of a value to or from JSON. Every converter receives it.

    It holds the conversion's options, and collects what the converters notice about the value.

    Attributes:
        is_verbatim: Loaded objects get exactly the field values in the JSON, even if their constructor changes them.
        is_forced: Loaded objects get those values even if their constructor refuses them.
        unknown: For each object of an actor's state, by its `id`: the object, and the saved fields that its class
            lacks.
        seen: The ids in `unknown` whose objects this conversion has written.
        has_notes: The JSON may have notes attached, which keep details such as a time zone.
        has_generated: Loading has used a default that differs from one run of the program to the next.
        stamp: The record of which classes wrote a saved value (see `changes.stamps`), or None if the value is only
            sent.
        gaps: The unknown and missing fields of the JSON objects that were loaded.
        doubts: Descriptions of what may have been misread.
        state: The JSON of the actor's state that is being loaded.
        upgraded: The JSON object to which its class's upgrade functions have already been applied.
        as_saved: The JSON objects as they were before an upgrade function ran, by their `id`, each with its text. None
            if no upgrade function has run.
        is_checking: If true, loading refuses a value that violates a constraint, unless `violations` already lists it.
            If false, loading accepts the value and adds it to `violations`.
        is_read_back: The value was just written, and is loaded only to check that it comes back equal.
        is_new: The JSON comes from a caller and is about to be saved. It must fit the current class, not an earlier
            one.
        is_for_work: A run or a scheduled call goes on with the value. So a saved message that may have lost the value
            of a field is refused, where other readers only warn.
        keeps_notes: The value is the result of a workflow step. Like an argument, it keeps time zones and deques'
            `maxlen`.
        has_protobuf_json: The value's Structs are known to be protobuf's JSON, although it has no stamp. False if the
            value has lost its stamp, so that the lack of a stamp proves nothing.
    """

    stamp: str | None = None
    state: object = None
    upgraded: object = None
    as_saved: dict[int, tuple[object, str]] | None = None
    is_checking = is_read_back = is_new = is_for_work = keeps_notes = False
    has_protobuf_json: bool | None = None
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
        """Whether the value comes from storage, so that an earlier version of its class may have written it."""
        return (self.stamp is not None or self.use is STATE) and not self.is_read_back

    @property
    def is_earlier(self) -> bool:
        """Whether the JSON being loaded was saved in the past, perhaps by an older version of its class.

        This is False for new JSON from a caller, even if that JSON is about to be saved.
        """
        return self.is_saved and not self.is_new

    def loss(self) -> str:
        """Return an error message if a field of a loaded object seems to have been renamed, or else an empty string.

        A rename is suspected if the same JSON object has a field that its class lacks, and lacks a field that its class
        has.
        """
        for cls, unknown, missing, problem in self.gaps:
            if problem:
                return problem
            if unknown and missing:
                lost, advice = quote(", ".join(unknown), 80), "add an upgrade, or keep the old field in the class"
                return f"would lose `{lost}`, while `{', '.join(missing)}` of {cls} takes its default: {advice}"
        return ""

    def descend(self) -> None:
        """Count one more level of nesting. The caller must do `depth -= 1` when it leaves the level.

        Raises:
            Misfit: The value is nested too deeply.
            RecursionError: Too little of Python's stack is left.
        """
        self.depth += 1
        if self.depth > DEEPEST:
            raise Misfit(f"is nested more than {DEEPEST} levels deep, or within itself")
        if self.depth > 20:
            with suppress(ValueError):  # the stack has fewer frames
                sys._getframe(sys.getrecursionlimit() - _SPARE_FRAMES)
                raise RecursionError


Load = Callable[[Any, Run], Any]


class Trial(NamedTuple):
    """The outcome of one attempt to convert a JSON value to Python. A caller can compare attempts, and `accept` one.

    The attempt works on a copy of the conversion's context (`Run`). So what it records there, such as unknown or
    missing fields, has no effect until the attempt is accepted.

    Attributes:
        value: The JSON value.
        run: The attempt's copy of the context.
        made: The Python value, if the attempt succeeded.
        error: The error, if it failed.
    """

    value: Any
    run: Run
    made: Any = None
    error: Exception | None = None

    @classmethod
    def of(cls, load: Load, value: Any, run: Run) -> Trial:
        """Try to read a JSON value with `load`, and return a `Trial` that holds the result or the error.

        The `Trial` is cached in `run`. In nested unions, each level tries several ways to read the same inner values,
        so without the cache the time would grow exponentially with the depth.
        """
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
        """How many fields of the JSON value are unknown to the classes that loaded it; infinite if loading failed."""
        return math.inf if self.error else sum(len(gap.unknown) for gap in self.run.gaps)

    @property
    def distance(self) -> float:
        """How badly the JSON value fits the classes that loaded it: the number of its unknown and missing fields."""
        return self.strays + sum(len(gap.missing) for gap in self.run.gaps)

    def accept(self, run: Run) -> Any:
        """Return the Python value that this attempt to load JSON has made, or raise the attempt's error.

        What the attempt has recorded, such as unknown or missing fields, is added to the conversion's context `run`.
        """
        if self.error:
            raise copy(self.error) from self.error.__cause__  # callers add their places to it
        run.unknown |= self.run.unknown
        run.gaps += self.run.gaps
        if self.run.doubts:  # each item of a long list may have the same doubt
            run.doubts = tuple(dict.fromkeys(run.doubts + self.run.doubts))
        run.has_generated |= self.run.has_generated
        return self.made


@dataclass(frozen=True, slots=True)
class Converter:
    """Writes the values of one annotation as JSON, and reads them back.

    Attributes:
        dump: Converts a value to JSON. Raises Misfit.
        load: Converts JSON to a value. Raises Misfit.
        cls: The class of the values that `load` returns, if they all have one class.
        as_is: The types whose values both functions return unchanged, so that callers can skip the call.
        is_text: Whether the JSON is always a string.
    """

    dump: Callable[[Any, Run], Any]
    load: Callable[[Any, Run], Any]
    cls: type | None = None
    as_is: frozenset[type] = frozenset()
    is_text: bool = False


def misfit(annotation: object, value: object) -> Misfit:
    """Return the error for a value whose type does not match the annotation."""
    return Misfit(f"must be {name_of(annotation)}, not {shown(value)}")


def placed(error: Exception, place: str) -> Misfit:
    """Turn an error in a part of a value into a Misfit that says where the part is.

    Args:
        place: The part's path, such as `.price` or `[3]`. It is put before the path that the error already has.
    """
    if not isinstance(error, Misfit):
        cause, problem = error, f"is refused: {str(error) or type(error).__name__}"
        error = Misfit("is nested too deeply" if isinstance(cause, RecursionError) else problem)
        error.__cause__ = cause
    error.place = place + error.place
    return error


def refused(name: str, error: Exception) -> SerializationError:
    """Turn a failed conversion into the SerializationError that users see.

    Args:
        name: What the message calls the whole value, such as "the result".
    """
    problem = placed(error, "")
    return SerializationError(f"{name}{quote(problem.place, 200)} {quote(str(problem), 400)}")
