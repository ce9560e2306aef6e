"""Decides whether a scheduled call that has met crashes rests or is parked.

`Probation` refuses one attempt of such a call, and gives its verdict on the last crash. The first crash has no verdict,
and may not even have happened: an overdue call is only presumed lost. So a user's call is parked at the second verdict
that does not clear it. Any other call *rests*: it is tried again after a long pause.

The history stands at the start of the call's saved `problem`, since it must outlast the records of `Probation`.

Waiting for its thread, its tasks or `on_activate` counts as running. A rest lasts at most about an hour, skips a
repeating call's times, and is one of the call's 20 attempts. A call to a queue never rests. A scheduled call is parked
at once if a call that it makes has taken down two other nodes. If a step's call is lost with its run, only the run
counts the crash.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from orbit_lite.actors.scheduled.problems import read_problem
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.model.retries import GIVEN_UP, is_given_up

#: The reasons for a refusal by `Probation`, in the words of all releases.
_INNOCENT: Final = re.compile(rf"\d+ attempts were lost with their nodes, so {GIVEN_UP}")
_NOT_CLEARED: Final = ("after one attempt was lost, ", "two attempts were lost, ")
#: These phrases are part of the stored format.
_HISTORY: Final = re.compile(r"it (rests|has rested) after crashes \(rest (\d+)(, as a suspect)?\)")


class Crashes(NamedTuple):
    """The crashes that a scheduled call has met since its receiver last answered it.

    Attributes:
        rests: how often the call has begun to rest.
        is_resting: whether its current pause is such a rest.
        is_suspect: whether it is a user's call that was running in a crash, or of which nobody can tell.
    """

    rests: int = 0
    is_resting: bool = False
    is_suspect: bool = False

    @classmethod
    def read(cls, problem: str) -> Crashes:
        """Return the history that `write` has put into a call's `problem`."""
        found = _HISTORY.match(problem)
        return cls() if found is None else cls(int(found[2]), found[1] == "rests", bool(found[3]))

    def write(self, problem: str) -> str:
        """Return the text to save for an attempt that has failed with `problem`."""
        if not self.rests:
            return problem
        history = f"after crashes (rest {self.rests}{', as a suspect' if self.is_suspect else ''})"
        return f"it rests {history}" if self.is_resting else f"it has rested {history}, and then failed: {problem}"

    def after(self, error: OrbitError, *, is_driver: bool) -> Crashes:
        """Return the history after a failed attempt. A call that is refused, and does not rest, is to be parked.

        Args:
            is_driver: whether it is one of the library's own calls.
        """
        if not is_given_up(error):
            return self._replace(is_resting=False) if read_problem(str(error)).is_unanswered else Crashes()
        rest = self._replace(rests=self.rests + 1, is_resting=True)
        if is_driver or _INNOCENT.search(error.message):
            return rest
        # A refused call of its method has been lost in two crashes, and another attempt would allow it two more.
        is_own_refusal = isinstance(error, InvocationFailed) and error.reason.startswith(_NOT_CLEARED)
        return rest._replace(is_suspect=True) if is_own_refusal and not self.is_suspect else Crashes()
