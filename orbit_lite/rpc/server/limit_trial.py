"""Judge a method's limit by what it is for: more answers a second. Without I/O.

Workers that poll for jobs in a lull can leave the very trace of a full pool. A limit makes their answers quicker, too,
but it cannot make more of them. In an overload, it multiplies them.

A cut does not change the fate of the calls at the head of the queue. So the answers just after it show the rate without
a limit. After one timeout, all older calls have ended, and the answers show the rate with it.
"""

from __future__ import annotations

from math import inf

#: The timeouts within which a cut must help: one for the old calls to end, and half for a new one.
TRIAL = 1.5
#: The part of a timeout for which a cut has no effect. Later, it may help old calls that queue several times.
UNCHANGED = 0.5
#: The factor by which a limit must raise the answers a second.
GAIN = 1.5
#: So many answers may be missing from a count by chance.
CHANCE = 2
#: The timeouts after a failure in which quick answers may still be due to the limit.
AFTERMATH = 2


class LimitTrial:
    """The answers of a method before a limit takes effect, under the limit, and after it has failed."""

    def __init__(self, cut_at: float, timeout: float) -> None:
        self._cut_at, self._timeout = cut_at, timeout
        self._failed_at = self._asked_at = inf
        self._first = self._before = self._under = self._after = 0  # `_first` is a part of `_before`

    def count_answer(self, now: float) -> None:
        if now > self._failed_at:
            self._after += now > self._asked_at
        elif self._age(now) > 1:
            self._under += 1
        else:
            self._before += 1
            self._first += self._age(now) < UNCHANGED

    def fails(self, now: float) -> bool:
        """Decide whether the limit must end now, since it has had its time and brings no more answers."""
        if self._age(now) < TRIAL or self._beats(self._first, UNCHANGED, now) or self._beats(self._before, 1, now):
            return False
        self._failed_at = now
        return True

    def forbids_a_limit(self, now: float) -> bool:
        """Decide about a new limit. After a failure, the answers must have collapsed since one was first asked for."""
        if now < self._failed_at:
            return False
        self._asked_at = min(self._asked_at, now)
        timeouts = (now - self._asked_at) / self._timeout
        return timeouts < 1 or not self._beats(self._after, timeouts, self._failed_at)

    def has_failed_long_before(self, when: float) -> bool:
        return when > self._failed_at + AFTERMATH * self._timeout

    def _age(self, now: float) -> float:
        return (now - self._cut_at) / self._timeout

    def _beats(self, answers: int, timeouts: float, until: float) -> bool:
        """Return whether the limit, up to `until`, has done better than so many answers in so many timeouts."""
        return self._under / (self._age(until) - 1) * timeouts >= GAIN * (answers + CHANCE)
