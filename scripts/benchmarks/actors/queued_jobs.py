"""A workload that is near to real use: queued jobs on three nodes, beside the installation that `--against` names.

Each job has a new actor, one outside step, and two steps that call an actor which all jobs share. Their queue has a
concurrency of 12. A client launches each job and waits for its result. With more jobs in flight, the others wait in the
queue.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.cluster.failover import OTHER
from benchmarks.processes import Contender, Process
from benchmarks.run import COMPILING, OURS, Run, Step

SCENARIO = "jobs"
CONCURRENCY = 12
#: By case, the jobs in flight.
CASES = {f"{in_flight} in flight": in_flight for in_flight in (CONCURRENCY, 64)}
#: The metrics, with their headings.
METRICS = {
    "calls_per_s": "jobs/s",
    "cpu_ms": "nodes' CPU ms",
    "entries": "log entries",
    "messages": "messages between nodes",
}
#: A measurement takes so many times `--seconds`, since its first and last jobs have the nodes to themselves.
LENGTH = 4


def queued_jobs(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    if run.against:
        contenders.append(Contender(OTHER, OTHER, run.against))
    ending = ExitStack()
    run.closing.append(ending.close)
    sides: dict[Contender, Process] = {}

    def start(contender: Contender) -> None:
        is_other = contender.kind == OTHER  # then only the nodes are the other installation's
        side = Process(sys.executable if is_other else contender.python, "benchmarks.actors.queued_jobs_side")
        ending.callback(side.end)
        sides[contender] = side
        side.ask("start", python=contender.python if is_other else None)
        if run.must_compile(contender):
            side.ask("run", in_flight=CONCURRENCY, seconds=COMPILING)
        side.ask("run", in_flight=CONCURRENCY, seconds=run.warm_up(contender) * LENGTH)

    def measure(contender: Contender, case: str) -> None:
        figures = sides[contender].ask("run", in_flight=CASES[case], seconds=run.seconds * LENGTH)
        run.results.add(SCENARIO, case, contender.name, figures)

    run.results.note(SCENARIO, OURS, "CPU, log entries and messages are those of all three nodes, for one job")
    for contender in contenders:
        yield f"jobs: start {contender.name}", partial(start, contender)
    for case in CASES:
        for _, contender in run.interleaved(contenders):
            yield f"jobs: {case}, {contender.name}", partial(measure, contender, case)
    yield "jobs: end", ending.close
