"""Steps in worker processes against steps on threads, on nodes with default settings.

A computing step parses JSON documents of 1.5 MB, which keeps the GIL for each whole document. The speed-up is that of a
queue with two slots, so it needs two idle cores. The CPU of an empty step is that of the node and of its worker.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.processes import Contender, Process
from benchmarks.run import Run, Step

SCENARIO = "steps"
SPEED_UP = "computing steps in two workers, against threads"
COST = "CPU of an empty step in a warm worker, against a thread"
PLACES = {False: "on threads", True: "in workers"}
REPEATED = {key: f"steps repeated among 100 that compute for 0.4 s, {place}" for key, place in PLACES.items()}
UPSETS = {key: f"leases lost and elections meanwhile, {place}" for key, place in PLACES.items()}


def steps(run: Run) -> Iterator[Step]:
    def compare(contender: Contender, side: Process, case: str, command: str, count: int) -> None:
        for repeat in range(run.repeats + 1):
            threads, workers = (side.ask(command, in_worker=in_worker, count=count) for in_worker in PLACES)
            if repeat:  # the first round has started the workers
                figures = {"figure": workers / threads, "ours": workers, "theirs": threads}
                run.results.add(SCENARIO, case, contender.name, figures)

    def measure(contender: Contender, nodes: int) -> None:
        side = Process(contender.python, "benchmarks.actors.steps_side")
        try:
            side.ask("start", nodes=nodes)
            if nodes == 1:
                compare(contender, side, COST, "empty", 100 if run.quick else 1_000)
                compare(contender, side, SPEED_UP, "pairs", 2 if run.quick else 10)
                return
            for in_worker in PLACES:
                repeated, upsets = side.ask("burst", in_worker=in_worker, count=6 if run.quick else 100)
                run.results.add(SCENARIO, REPEATED[in_worker], contender.name, {"figure": repeated})
                run.results.add(SCENARIO, UPSETS[in_worker], contender.name, {"figure": upsets})
        finally:
            side.end()

    for contender in run.ours_without_compiler():
        if run.quick:
            run.results.note(SCENARIO, contender.name, "a quick burst has only 6 steps")
        yield "steps: workers against threads", partial(measure, contender, 1)
        yield "steps: a burst on three nodes", partial(measure, contender, 3)
