"""The idempotent calls that fail in spite of retries, and the attempts that reach the server, in everyday faults.

Our clients have their default settings, and grpcio has the same retries. Each measurement has a new server and a new
client, which share one process. `--seconds` has no effect, since the outcome depends on the length of a fault.

grpcio's `aio` channel gets its retries from a service config, and redials after 0.1 to 1 s, as our pool does. Client
and server are connected before the fault. In a restart, the server stops while its handlers hold 80 calls, and starts
again at once. In the other faults, 200 calls begin each second, or 100 if all attempts fail. A call fails if all its
four attempts fail, so by chance 1 call in 256 fails if a quarter of the attempts do.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from functools import partial

from benchmarks.processes import Contender, Process
from benchmarks.run import OURS, REFERENCE, Run, Step

SCENARIO = "failed-calls"
POOL, BALANCED, GRPCIO = "pool", "balanced channel", "grpcio"
#: The clients of each kind of contender.
CLIENTS = {OURS: (POOL, BALANCED), REFERENCE: (GRPCIO,)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A series of calls, and what happens to their server.

    Attributes:
        calls: the length of the series.
        interval: seconds between the starts of two calls.
        after: the calls that reach the server before the fault begins.
        holds_calls: the server answers none of these calls, so they are open when the fault begins.
        down: seconds after which the stopped server starts again. None: it does not stop.
        refused: the fraction of attempts that get UNAVAILABLE.
        refused_for: seconds after which the refusals end. None: they never end.
    """

    calls: int
    interval: float = 0.005
    after: int = 0
    holds_calls: bool = False
    down: float | None = None
    refused: float = 0.0
    refused_for: float | None = None

    def shortened(self) -> Fault:
        """Return the same fault with a twentieth of the calls."""
        return replace(self, calls=self.calls // 20, after=self.after // 20)


RESTART = "a restart under open calls"
FAULTS = {
    RESTART: Fault(calls=80, interval=0, after=80, holds_calls=True, down=0),
    "down for 300 ms": Fault(calls=400, after=60, down=0.3),
    "`UNAVAILABLE` for 300 ms": Fault(calls=400, after=60, refused=1, refused_for=0.3),
    "a tenth of the attempts fail": Fault(calls=1000, refused=0.1),
    "a quarter of the attempts fail": Fault(calls=1000, refused=0.25),
    "all attempts fail": Fault(calls=1000, interval=0.01, refused=1),
}
#: The first three faults use every field of `Fault`.
QUICK_FAULTS = {name: FAULTS[name].shortened() for name in list(FAULTS)[:3]}


def case(fault: str, client: str) -> str:
    return f"{fault}, {client}"


def failed_calls(run: Run) -> Iterator[Step]:
    for repeat, contender in run.interleaved(run.of_kind(*CLIENTS)):
        yield f"{SCENARIO}: {contender.name}", partial(measure, run, contender, seed=repeat)


def measure(run: Run, contender: Contender, seed: int) -> None:
    faults = QUICK_FAULTS if run.quick else FAULTS
    side = Process(contender.python, "benchmarks.network.failed_calls_side")
    try:
        for name, fault in faults.items():
            for client in CLIENTS[contender.kind]:
                figures = side.ask("measure", client=client, seed=seed, **asdict(fault))
                run.results.add(SCENARIO, case(name, client), contender.name, figures)
    finally:
        side.end()
