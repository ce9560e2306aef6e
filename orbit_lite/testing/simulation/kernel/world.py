"""Virtual time: a queue of events, and random numbers that a seed repeats.

Nothing here waits or reads a clock. Each part of a run draws its random numbers from its own named stream. So a change
in one part, such as one message less, leaves the draws of the others alone, which shrinking relies on.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any

from orbit_lite.errors import InternalError


class Violation(InternalError):
    """The error for a rule that a simulation has found broken.

    Attributes:
        rule: the rule's name.
        time: the virtual seconds since the run began.
    """

    def __init__(self, rule: str, message: str, *, time: float = 0.0) -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule
        self.time = time


class World:
    """The virtual clock, the event queue and the random numbers of one simulation run.

    Attributes:
        now: the time in virtual seconds.
        steps: the number of events that had an effect.
        digest: a hash of all steps, which is equal in equal runs.
        trace: a readable line for each event, or None if the run is not traced.
        coverage: how often each fault took effect.
        broken: the violations of rules found so far. `run_until` raises the first of them. They are not raised where
            they are found, because the code under test would catch them there.
        clean_ups: functions that free the processes after the run.
    """

    __slots__ = ("_number", "_queue", "broken", "clean_ups", "coverage", "digest", "now", "seed", "steps", "trace")

    def __init__(self, seed: int, *, traced: bool = False) -> None:
        self.seed = seed
        self.now = 0.0
        self.steps = 0
        self.digest = 0
        self.trace: list[str] | None = [] if traced else None
        self.coverage: Counter[str] = Counter()
        self.broken: list[Exception] = []
        self.clean_ups: list[Callable[[], None]] = []
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._number = 0

    def stream(self, name: str) -> Random:
        """Return a new random generator for the part of the simulation called `name`.

        The generator's numbers depend only on `name` and on the run's seed.
        """
        return Random(f"{self.seed}/{name}")

    def at(self, time: float, call: Callable[..., object], *arguments: Any) -> None:
        """Schedule an event. Events at the same time happen in the order of these calls."""
        self._number += 1
        heappush(self._queue, (time, self._number, call, arguments))

    def after(self, delay: float, call: Callable[..., object], *arguments: Any) -> None:
        self._number += 1
        heappush(self._queue, (self.now + delay, self._number, call, arguments))

    @property
    def until_next(self) -> float:
        """Seconds until the next event; 0 if there is none."""
        return self._queue[0][0] - self.now if self._queue else 0.0

    def advance(self) -> bool:
        """Run the next event. Return False if there is none."""
        if not self._queue:
            return False
        self.now, _, call, arguments = heappop(self._queue)
        call(*arguments)
        return True

    def run_until(self, is_over: Callable[[], bool]) -> bool:
        """Run events until `is_over()` is true, and return True. Return False if the events run out before that.

        Raises Violation as soon as a rule is broken.
        """
        while not self.broken and not is_over():
            if not self.advance():
                return False
        if self.broken:
            raise self.broken[0]
        return True

    def sleep(self, seconds: float) -> None:
        """Let time pass. Raises Violation."""
        self.at(end := self.now + seconds, lambda: None)
        self.run_until(lambda: self.now >= end)

    def wait(self, missing: Callable[[], str], seconds: float, *, every: float = 0.1, rule: str = "liveness") -> None:
        """Advance time until `missing()` returns "". Raises Violation with its text if that takes over `seconds`."""
        end = self.now + seconds
        while problem := missing():
            if self.now > end:
                self.fail(rule, f"after {seconds:g} s without faults: {problem}")
            self.sleep(every)

    def clean_up(self) -> None:
        """Free the simulated processes after the run, by calling the functions in `clean_ups` in reverse order."""
        while self.clean_ups:
            self.clean_ups.pop()()

    def fail(self, rule: str, problem: str) -> None:
        """Note a broken rule, which ends the run after this event."""
        self.broken.append(Violation(rule, problem, time=self.now))

    def step(self, what: int, *facts: float) -> None:
        """Count an event that had an effect, and mix it into the digest.

        Args:
            what: the kind of event.
            facts: details of the event. Only numbers are allowed, because their hash is the same in every process.
        """
        self.steps += 1
        self.digest = hash((self.digest, self.now, what, facts))

    def note(self, who: object, what: str) -> None:
        """Add a line to the trace, if the run is traced.

        Formatting the text `what` takes longer than simulating an event. So callers should check `trace is not None`
        before they format it.
        """
        if self.trace is not None:
            self.trace.append(f"{self.now:9.4f}  {who!s:<6} {what}")
