"""A burst of runs against the same runs with 64 in flight: failures, rate, and the latency of other actors meanwhile.

A client launches all runs of the burst, 64 at a time, and only then asks for results. Its time includes both. The
runs with 64 in flight come before and after it, since a machine's speed drifts.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.actors.workflows import CLUSTERS
from benchmarks.processes import Contender, Process
from benchmarks.run import Run, Step

BURST = "burst"
HOT, MIXED = "one hot actor", "calls and transactions"
RUNS, STEADY_RUNS, QUICK_RUNS = {HOT: 10_000, MIXED: 10_000}, 750, 20


def case(nodes: int, work: str) -> str:
    return f"{CLUSTERS[nodes]}, {work}"


def burst(run: Run) -> Iterator[Step]:
    def measure(contender: Contender, nodes: int) -> None:
        side = Process(contender.python, "benchmarks.actors.burst_side")
        try:
            side.ask("start", nodes=nodes)
            for work, count in RUNS.items():
                ask = partial(side.ask, "run", work=work)
                ask(count=1 if run.quick else 100, is_burst=False)
                steady = partial(ask, count=QUICK_RUNS // 2 if run.quick else STEADY_RUNS, is_burst=False)
                before, found, after = steady(), ask(count=QUICK_RUNS if run.quick else count, is_burst=True), steady()
                for ratio, figure in ("rate", "runs_per_s"), ("p99", "p99_us"):
                    found[ratio] = 2 * found[figure] / (before[figure] + after[figure])
                run.results.add(BURST, case(nodes, work), contender.name, found)
        finally:
            side.end()

    for contender in run.ours_without_compiler():
        for nodes, text in CLUSTERS.items():
            yield f"burst: {text}", partial(measure, contender, nodes)
