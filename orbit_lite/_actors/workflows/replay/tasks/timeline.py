"""Where a workflow's code stands. The replay moves it with each outcome, and its parts read it.

A position is the number of an outcome's row plus one, and 0 before the first outcome. Times are Unix milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


class Cause(NamedTuple):
    """An outcome that may reach the code after outcomes that came later."""

    #: The time at which it came.
    came: int
    #: The position at which the code has got it.
    position: int
    #: The position of the first cleanup that knew it.
    before: float
    #: False if release 0.3.0 has saved it, which took other `except` blocks for cleanup.
    by_structure: bool


@dataclass(slots=True)
class Timeline:
    """The time and the position of one replay."""

    #: The time that the code sees: when the run began, and then that of the last outcome.
    now: int
    #: Like `now`, but added outcomes and a retry of the run move it too. New timers count from here.
    latest: int
    #: The code does what no earlier execution has seen it do.
    is_live: bool
    #: The position of the newest outcome that the code has got.
    position: int = 0
    #: The code has got the outcome of an added request.
    has_added: bool = False
    #: The outcome to which the running code reacts, if that can be late.
    cause: Cause | None = None
