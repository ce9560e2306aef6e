"""Tiny calls to a handler with `in_thread`, and to grpcio's threaded server. grpcio's synchronous client calls both."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.network.unary import measured
from benchmarks.processes import Contender
from benchmarks.run import OURS, Run, Step

SCENARIO = "threads"
THEIRS = "grpcio"
CASES = {f"{count} in flight": count for count in (1, 16)}


def in_threads(run: Run) -> Iterator[Step]:
    if not run.of_kind(THEIRS):
        run.results.note(SCENARIO, OURS, "not measured: grpcio is not among the contenders")
        return
    own = replace(run, contenders=[Contender(OURS, "in_thread"), Contender(THEIRS, THEIRS)], pairs={}, closing=[])
    run.closing.append(own.end)
    for case, in_flight in CASES.items():
        yield from measured(own, SCENARIO, case, "tiny", in_flight)
    yield f"{SCENARIO}: end", own.end
