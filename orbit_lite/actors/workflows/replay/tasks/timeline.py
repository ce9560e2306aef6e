"""The time and the position of a workflow's code in a replay. Each outcome that the code gets moves both forward.

A position is the number of an outcome's row plus one, and 0 before the first outcome. Times are Unix milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


class Cause(NamedTuple):
    """The timing of an outcome, such as a step's result: when it arrived, and when the workflow's code received it.

    The code may receive an outcome later than it arrived, and may react by cancelling a task. This timing then decides
    whether the cancellation waits until that task has left a cleanup block, such as `finally`.
    """

    #: The time at which it came.
    came: int
    #: The position at which the code has got it.
    position: int
    #: Cleanup that was entered from this position on knew of the outcome, and so defers no cancellation.
    before: float
    #: False if release 0.3.0 has saved it, which took other `except` blocks for cleanup.
    by_structure: bool


@dataclass(slots=True)
class Timeline:
    """The clock that a workflow's code sees during one replay, and how far the replay has come.

    Progress is measured as a *position* in the run's saved outcomes, such as the results of its steps. Each outcome
    that the code gets moves the clock and the position forward.
    """

    #: The time that the code sees: when the run began, and then that of the last outcome.
    now: int
    #: Like `now`, but added outcomes and a retry of the run move it too. New timers count from here.
    latest: int
    #: Whether the code is past all that earlier executions of the run have seen it do.
    is_live: bool
    #: The position of the newest outcome that the code has got.
    position: int = 0
    #: Whether the code has got the outcome of an added request.
    has_added: bool = False
    #: The outcome to which the running code reacts, if that can be late.
    cause: Cause | None = None
    #: Whether a late cancellation may have cut a cleanup block short, on a Python whose blocks cannot be found.
    is_undecided: bool = False
