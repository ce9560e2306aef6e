"""Limit the running calls of a method whose calls queue inside their handlers until they expire. Without I/O.

Queue time shows only the wait before a handler. Calls can also queue inside it: for a database's pool, for a thread, or
for the event loop at each `await`. Expiries alone do not show that, since long polls and the calls of a hung dependency
expire, too. A queue leaves a longer trace: first quick answers, and then more running calls, a steady flow of late
answers, and mostly expiries. Only this trace cuts the limit. Otherwise a limit rises, or ends.

Calls that queue for the event loop overtake each other at every `await`, so their answers come at any time. But a late
loop is a sign of its own. With it, every late answer counts, except after a hang.

Workers that poll for jobs wait in a queue, too, when jobs become rare. But their expiries waste nothing, whereas the
calls of an overload expire after they have got their turn. And if jobs are quick, far fewer polls come than before.

A dependency that slows down by itself can leave the same trace. But then the cut brings no quick answers, so it ends
after `TRIAL`, and is not repeated. Nor is a cut that brings quick answers, but no more of them: see `LimitTrial`.
"""

from __future__ import annotations

from math import inf

from orbit_lite.rpc.server.limit_trial import TRIAL, LimitTrial

#: A trace has so many quick answers in a row, so many late answers, and so many more expiries than late answers.
RUN = 8
#: An answer is quick within this part of its timeout, and late after it.
QUICK = 0.5
#: While most calls expire, a queue answers only after this part of the timeout. A long poll is answered at any time.
LAST = 0.9
#: The late answers and wasted turns that an earlier answer outweighs. A limit also refuses calls that do not queue.
WEIGHT = 2
#: Late answers are steady once they have come for this part of a timeout. One event may answer many long polls at once.
STEADY = 0.25
#: A trace has so many expiries that have wasted a turn. `RUN` other expiries outweigh one of them.
WASTED = 4
#: The factor by which the running calls, and their seconds, must have grown since answers were quick.
#: Their rate must have fallen by less.
MORE = 1.5
#: Of the calls that ran when answers were last quick, a cut leaves this part.
CUT = 0.4
#: But it leaves as many calls as were answered late in this part of a timeout: few may have run at that time.
LEAST = 0.25
#: The least that a call adds to a limit that is in use when the call ends.
GROWTH = 0.125
#: So many quick answers in a row show that a cut has helped. Fewer also come from a dependency that is mostly slow.
HELPED = 3


class MethodLimit:
    """How many unary calls of one method may run at once. Only calls with a deadline count.

    Times are monotonic seconds. A call's *crowd* is the number of running calls when it began, itself included.

    Attributes:
        running: the calls that have begun, and not ended.
        most: the limit. Ask `refuses` about a call that finds so many running.
        late: the late answers that no earlier answer has outweighed.
        is_loop_late: whether the event loop is late in every turn. Set it before `end`.
    """

    def __init__(self) -> None:
        self.running = 0
        self.most = inf
        self.late = 0
        self.is_loop_late = False
        self._quick = 0  # quick answers in a row
        self._quick_crowd = inf  # the crowd at the end of the last run of quick answers; inf: no run since the last cut
        self._quick_took = 0.0  # the seconds of that run's last answer
        self._quick_rate = 0.0  # the answers a second in such runs, averaged over about the timeout before `_quick_at`
        self._quick_at = -inf
        self._expiries = 0  # less late answers, from 0 to RUN
        self._wasted = 0.0  # the wasted turns that nothing has outweighed, from 0 to RUN
        self._mostly_expire = False  # from when `_expiries` reaches RUN until it is 0 again
        self._has_hung = False  # whether late answers have paused while most calls expired
        self._late_took = self._timeout = 0.0  # of the last late answer
        self._first_late_at = self._last_late_at = -inf
        self._cut_at = self._ends_at = -inf
        self._loop_late_until = -inf  # a late loop counts for one timeout, since a busy one is punctual now and then
        self._trial: LimitTrial | None = None  # of the last limit

    def refuses(self, timeout: float, now: float) -> bool:
        """Decide about a new call that finds the limit reached. A limit ends if it has refused none for a timeout."""
        if now > self._ends_at or (self._trial is not None and self._trial.fails(now)):
            self.most, self._ends_at = inf, -inf
            return False
        if timeout > 2 * self._timeout:  # it can outwait the queue
            return False
        if self._quick >= HELPED or self._quick_crowd < inf:  # the cut has helped
            self._ends_at = max(self._ends_at, now + self._timeout)
        return True

    def begin(self) -> int:
        """Count a call as running, and return its crowd."""
        self.running += 1
        return self.running

    def outweigh(self) -> None:
        """Weigh an answer that has not queued against the late answers, and against the wasted turns.

        A poll may be woken for a job that a new poll takes first. That wastes nothing.
        """
        self.late = max(0, self.late - WEIGHT)
        self._wasted = max(0.0, self._wasted - WEIGHT)

    def note_wasted_turn(self) -> None:
        """Record that a call is about to expire, although it has had its turn in a queue."""
        self._wasted = min(RUN, self._wasted + 1)

    def end(self, crowd: int, started: float, timeout: float, now: float, is_answered: bool) -> None:
        """Record the end of a call. A caller who leaves late counts as an expiry: a proxy hides a part of the wait."""
        self.running -= 1
        if self.is_loop_late:  # polls do not cause that, and a cut relieves it at once, so that a trial cannot compare
            self._loop_late_until, self._trial = now + timeout, None
        elif self._trial is not None and is_answered:
            self._trial.count_answer(now)
        if started <= self._cut_at:  # it says nothing about the last cut
            return
        used = (now - started) / timeout
        if self.running + 1 >= self.most:  # by Little's law, a quick answer has left room for QUICK / used calls
            self.most += max(GROWTH, QUICK / max(used, QUICK / 2) - 1) if is_answered else GROWTH
        if used < QUICK:
            if is_answered:
                self._count_quick(crowd, started, timeout, now)
            return
        self._quick = 0
        if is_answered:
            self._count_late(started, timeout, now)
        else:
            self._expiries = min(RUN, self._expiries + 1)
            self._wasted = max(0.0, self._wasted - 1 / RUN)
        if self._shows_a_queue(now):
            if now < self._ends_at or self._may_begin(now):
                self._cut(now)
        elif self._expiries == RUN:
            self._has_hung = self._has_hung or now - self._last_late_at > QUICK * timeout
            self._mostly_expire = self._has_hung or now >= self._loop_late_until

    def _count_quick(self, crowd: int, started: float, timeout: float, now: float) -> None:
        self._quick += 1
        if self._quick < RUN:
            self.outweigh()
            return
        self._quick_crowd, self._quick_took = crowd, now - started
        kept = max(0.0, 1 - (now - self._quick_at) / timeout)
        self._quick_rate, self._quick_at = kept * self._quick_rate + 1 / timeout, now
        self._forget_trace()
        if self._trial is not None and self._trial.has_failed_long_before(started):
            self._trial = None

    def _forget_trace(self) -> None:
        self.late = self._expiries = 0
        self._wasted = 0.0
        self._mostly_expire = self._has_hung = False

    def _count_late(self, started: float, timeout: float, now: float) -> None:
        self._expiries = max(0, self._expiries - 1)
        if not self._mostly_expire:
            if started > self._last_late_at:  # a queue that moves answers other calls while one waits
                self.late = 0
        elif not self._expiries:
            self._mostly_expire = False
            self.late = 0
        elif now - started < LAST * timeout:
            self.outweigh()
            return
        if not self.late:
            self._first_late_at = now
        self.late += 1
        self._last_late_at = now
        self._late_took, self._timeout = now - started, timeout

    def _shows_a_queue(self, now: float) -> bool:
        steady = self._timeout * (1 if self._mostly_expire else STEADY)  # the queue that a hang leaves may clear itself
        if self.late < RUN or self._last_late_at - self._first_late_at < steady:
            return False
        if self._late_took < MORE * self._quick_took:  # only the timeouts have become shorter
            return False
        have_grown = self.running > MORE * self._quick_crowd
        do_expire = self._expiries >= RUN
        if now < self._ends_at:  # a limit that helps need not wait for both signs
            return have_grown or (do_expire and self._quick_crowd < inf)
        keep_coming = MORE * self.running / self._late_took > self._quick_rate  # by Little's law
        return have_grown and do_expire and keep_coming

    def _may_begin(self, now: float) -> bool:
        return self._wasted >= WASTED and not (self._trial is not None and self._trial.forbids_a_limit(now))

    def _cut(self, now: float) -> None:
        if now >= self._ends_at:
            self._trial = None if now < self._loop_late_until else LimitTrial(now, self._timeout)
        rate = self.late / (self._last_late_at - self._first_late_at)
        self.most = max(1, CUT * self._quick_crowd, rate * LEAST * self._timeout)
        self._quick_crowd = inf
        self._forget_trace()
        self._cut_at = now
        self._ends_at = now + TRIAL * self._timeout
