"""Everything that a scenario needs: contenders and their processes, the time to measure, and the results."""

from __future__ import annotations

import json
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
