"""How a workflow's code can differ from the saved steps of a run. A mismatch pauses the run before any effect."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final

from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.runs.states import StepKind, StepState
from orbit_lite.actors.workflows.replay.requests import Request, id_of, named

#: The advice at the end of most mismatches' texts.
ADVICE: Final = 'put new code under `if self.context.patched("a name"):`'
#: An alias for speed: a replay uses it for each row, and Python 3.11 is slow to look up a member of an enum.
_SLEEP: Final = StepKind.SLEEP


class MismatchKind(enum.Enum):
    """The kind of difference that has paused a run. It decides what lets the run continue."""

    #: The code asks for other things than the run has saved. Only code that fits helps.
    OTHER_CODE = enum.auto()
    #: A deploy has only changed the data of repeated steps, or added a step before saved ones. `resume` accepts that.
    OTHER_DATA = enum.auto()
    #: The run may have begun on a Python that orders its steps differently. It pauses for that only once.
    OTHER_PYTHON = enum.auto()
    #: A retried step has other arguments than the attempt that has read its key. `resume` lets it keep the key.
    USED_KEY = enum.auto()


@dataclass(frozen=True, slots=True)
class Mismatch:
    """A difference between a workflow's code and a run's saved steps, for which the run pauses."""

    #: The explanation that users see.
    text: str
    kind: MismatchKind = MismatchKind.OTHER_CODE

    def __str__(self) -> str:
        return self.text


OTHER_PYTHON: Final = Mismatch(
    "release 0.2.0 has saved equal steps in an order that Python 3.12 has changed. If the run began on 3.11, finish it "
    "there; otherwise resume it",
    MismatchKind.OTHER_PYTHON,
)
UNKNOWN_PYTHON: Final = Mismatch(
    "a late cancellation must spare `finally` blocks, and orbit-lite cannot find them on this Python, which it was not "
    "tested on. Use a tested Python, or a newer orbit-lite, and resume the run"
)
OTHER_UUID: Final = Mismatch(f"a `uuid()` would get another value, since one was added, removed or moved: {ADVICE}")


def other_arguments(row: StepRow) -> Mismatch:
    """Return the mismatch for a step that has other arguments, or calls another actor, than its saved row says."""
    return Mismatch(
        f"the {named(*id_of(row))} has other arguments than when it ran, or another actor: {ADVICE}. If the code is "
        "the same, they come from a clock, chance, the order of a set, or a shared object"
    )


def used_key(row: StepRow) -> Mismatch:
    """Return the mismatch that pauses a retried run because a failed step now has other arguments.

    It applies if the failed attempt has read its `step_key()`. An outside service may already know that key, so an
    operator must decide whether the step still does the same work.
    """
    return Mismatch(
        f"the {named(*id_of(row))} has other arguments than its failed attempt, which may have used its `step_key()`. "
        "If it is the same work, `resume` the run, and the step keeps that key. If it is other work, give the step "
        "another name, and it gets a new key",
        MismatchKind.USED_KEY,
    )


def unclear_place(step: Request | StepRow) -> Mismatch:
    """Return the reason for pausing a run if several places in the workflow's code could have made one saved step."""
    return Mismatch(
        f"it is unclear to which place in the code the saved {named(*id_of(step))} belongs: give a new step a new "
        f"name, or {ADVICE}"
    )


# ---------------------------------------------------------------- which rows bind the code


def is_required(row: StepRow) -> bool:
    """Return whether the workflow's code must still request a saved step after a deploy, or else the run pauses.

    That holds if the step may have had an effect, or has consumed a signal. Other rows, such as those of timers, may be
    left out by the new code.
    """
    if row.is_added or row.kind is _SLEEP:
        return False
    return row.is_outcome or row.kind is StepKind.CHILD or bool(row.attempts or row.calls)


def is_under_way(row: StepRow) -> bool:
    """Return whether a row shows a step, or a wait for a signal, that has begun and not finished.

    The result is False for two kinds of unfinished rows: a step that runs again because its failed run was retried, and
    a step or wait that a deploy has inserted before steps that the run had already saved.
    """
    is_open = row.status in (StepState.STARTED, StepState.RETRYING)
    return is_open and row.kind in (StepKind.STEP, StepKind.WAIT) and not row.spent and not row.is_added


def is_reopened(row: StepRow) -> bool:
    """Return whether a retry of a failed run has reset a step to run again, and the step has not ended since."""
    return bool(row.spent) and not row.is_outcome


def may_be_corrected(row: StepRow) -> bool:
    """Return whether a step may now have other arguments than its row.

    That is so if a retry of the run has reopened the step, since the old arguments may have caused the failure.
    """
    return is_reopened(row) and not is_required(row)
