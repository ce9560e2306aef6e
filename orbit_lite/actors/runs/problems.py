"""Reads the facts that a row has only as a part of its `problem`, which is a sentence for people.

Stored rows have these phrases for good, so the phrases are part of the format. No other module looks into a saved
sentence. If a message is reworded, add its new phrase here, and keep the old one.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import RunState

_UNKNOWN_UPGRADE: Final = "if it has, `resume` the run; if not, let the run end under code without that upgrade"
_RETRYING_STEP: Final = "the step"
_ADDED_STEP: Final = " is new, and would run after the steps that follow it"

#: A method step has this in its error if an earlier attempt has made one of its calls with other arguments.
MIGHT_REPEAT: Final = "with other arguments, so this call might repeat it"
_REPEATED_CALL: Final = ("IdempotencyKeyReused", "has called it with other arguments before", MIGHT_REPEAT)
#: Follows the advice to deploy other code. A change of another package than the actor's own wakes no run.
RESUME_ADVICE: Final = (
    "If a run stays paused, as after a change of only an installed package, use `orbit-lite workflows resume`"
)


class Problem(Enum):
    """The kind of problem that has paused a run. It is derived from the message in the run's saved row."""

    #: A saved value may or may not have had an upgrade. To resume the run is to say that it has.
    UNKNOWN_UPGRADE = auto()
    OTHER = auto()


def problem_of_paused(run: RunRow) -> Problem:
    """Return why a run is paused."""
    return Problem.UNKNOWN_UPGRADE if _UNKNOWN_UPGRADE in run.problem else Problem.OTHER


def added_step_in(problem: str) -> str:
    """Return the added step that a pause's message is about, as the message names it; "" for any other pause."""
    step, phrase, _ = problem.partition(_ADDED_STEP)
    return step if phrase else ""


def needs_only_code(run: RunRow) -> bool:
    """Return whether a run is paused only until code fits it. To resume such a run decides nothing, so it is safe."""
    if run.status is not RunState.PAUSED or not run.unfit:
        return False
    return not run.disputed and not run.blocked_by and problem_of_paused(run) is Problem.OTHER


def is_retrying_step(run: RunRow) -> bool:
    """Return whether the saved problem of a waiting run says that a step waits for its next attempt."""
    return run.problem.startswith(_RETRYING_STEP)


def is_about_child(problem: str, step_key: str) -> bool:
    """Return whether a run's problem message mentions the child run that one of its steps has started.

    A child's id ends with the key of the step that started it. So it is enough to look for `step_key` in the message.
    """
    return step_key in problem


def exception_name(step: StepRow) -> str:
    """Return the class name of the exception with which the step's last attempt has failed."""
    return step.problem.partition(":")[0]


def has_repeated_call(step: StepRow) -> bool:
    """Return whether a step has failed after it had repeated a call with other arguments.

    The refusal of that call may be the cause of the step's exception, or a member of its group.
    """
    has_refused_call = any(not made.digest for made in step.calls)
    return has_refused_call or any(phrase in step.problem or phrase in step.error for phrase in _REPEATED_CALL)


def has_failed_like(run: RunRow, step: StepRow) -> bool:
    """Return whether a run's error message contains the name of the exception class with which a step has failed.

    Release 0.2.0 did not save which step made a run fail. For its rows, this match is the only evidence.
    """
    return exception_name(step) in run.problem
