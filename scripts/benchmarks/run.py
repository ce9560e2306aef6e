"""Everything that a scenario needs: contenders and their processes, the time to measure, and the results."""

from __future__ import annotations

import json
import math
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.processes import Contender, Pair, environment
from benchmarks.results import Results

#: A step of a scenario: its name on the progress line, and the function to call.
Step = tuple[str, Callable[[], None]]

OURS = "orbit-lite"
REFERENCE = "grpc.aio"
FLOOR = "asyncio echo"

#: Seconds of work before the first measurement of a scenario, with a just-in-time compiler and without one.
WARM_UP_PYPY, WARM_UP = 4.0, 0.3
#: Further seconds in which PyPy compiles the long path of a commit.
COMPILING = 60.0
#: PyPy compiles a function after 1,619 calls. So a cost may stand still before this many calls, and yet fall later.
FEWEST_CALLS = 3000
#: A cost is steady after this many rounds of a second in a row, of which none is below FALL times the lowest before it.
STEADY_ROUNDS = 4
FALL = 0.95


@dataclass(slots=True)
class Run:
    """One run of the benchmark."""

    contenders: Sequence[Contender]
    repeats: int = 5
    seconds: float = 1.0
    quick: bool = False
    results: Results = field(default_factory=Results)
    pairs: dict[str, Pair] = field(default_factory=dict)
    etcd: Path | None = None
    """The program, for the scenarios `raft` and `etcd`."""
    cases: Sequence[str] = ()
    tls: bool = False
    load_minutes: float = 1.0
    """These three are the options of the scenario `failover`."""
    megabytes: int = 1000
    """The size of the store in the scenario `join`."""
    against: str | None = None
    """The interpreter of another installation of orbit-lite."""
    closing: list[Callable[[], None]] = field(default_factory=list)
    """Functions that end scenarios which were interrupted; a second call must have no effect."""

    def of_kind(self, *kinds: str) -> list[Contender]:
        return [contender for contender in self.contenders if contender.kind in kinds]

    def ours_without_compiler(self) -> list[Contender]:
        """Return orbit-lite on all interpreters but PyPy, which would still get faster between two phases of work."""
        return [contender for contender in self.of_kind(OURS) if not contender.pypy]

    def pair(self, contender: Contender) -> Pair:
        """Return the contender's two processes with default settings, which live as long as the run."""
        if contender.name not in self.pairs:
            self.pairs[contender.name] = Pair(contender)
        return self.pairs[contender.name]

    def warm_up(self, contender: Contender) -> float:
        """Return the seconds of work before a measurement."""
        if self.quick:
            return self.seconds * (4 if contender.pypy else 1)
        return WARM_UP_PYPY if contender.pypy else WARM_UP

    def warm_until_steady(self, contender: Contender, work: Callable[[float], dict[str, float]]) -> None:
        """Repeat the work until its CPU for a call no longer falls. Without a compiler, one short round is enough.

        Args:
            work: works for the given seconds, and returns the figures of a `Pair`.
        """
        if not self.must_compile(contender):
            work(self.warm_up(contender))
            return
        lowest = math.inf
        calls = 0.0
        steady_rounds = 0
        while calls < FEWEST_CALLS or steady_rounds < STEADY_ROUNDS:
            figures = work(1.0)
            calls += figures["calls"]
            steady_rounds = 0 if figures["cpu_us"] < FALL * lowest else steady_rounds + 1
            lowest = min(lowest, figures["cpu_us"])

    def must_compile(self, contender: Contender) -> bool:
        """Return whether the contender's nodes need COMPILING seconds of work before they reach their speed."""
        return contender.pypy and not self.quick

    def interleaved(self, contenders: Sequence[Contender]) -> Iterator[tuple[int, Contender]]:
        """Yield each contender in turn for each repeat, and reverse the order in every second repeat."""
        for repeat in range(self.repeats):
            for contender in contenders if repeat % 2 == 0 else reversed(contenders):
                yield repeat, contender

    def end(self) -> None:
        while self.pairs:
            _, pair = self.pairs.popitem()
            pair.end()
        while self.closing:
            self.closing.pop()()


PROBE = """
import json, platform, sys
print(json.dumps([platform.python_implementation(), platform.python_version()]))
"""


def interpreter(python: str) -> tuple[str, str]:
    """Return the implementation and version. Raises OSError or subprocess.CalledProcessError when it does not run."""
    found = subprocess.run([python, "-c", PROBE], check=True, capture_output=True, text=True, env=environment())
    implementation, version = json.loads(found.stdout)
    return implementation, version
