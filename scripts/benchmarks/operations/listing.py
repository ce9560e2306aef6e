"""Listing the failed and paused runs: its time beside many completed runs, against that beside few.

A client asks `ListRuns` of one node, as the command does. The admin page reads through the same code.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.processes import Contender, Process
from benchmarks.run import OURS, Run, Step
from orbit_lite.testing.postgres import LocalPostgres, find_postgres

SCENARIO = "listing"
FEW = 200
MANY = 20_000
QUICK_MANY = 300
#: By the store, and by whether all runs belong to one actor.
CASES = {
    (store, has_one_actor): f"listing failed runs among {MANY:,} of {owners} on {store}, against among {FEW}"
    for store in ("Raft", "PostgreSQL")
    for has_one_actor, owners in ((True, "one actor"), (False, "as many actors"))
}


def listing(run: Run) -> Iterator[Step]:
    many = QUICK_MANY if run.quick else MANY

    def compare(contender: Contender, store: str, has_one_actor: bool) -> None:
        with ExitStack() as stack:
            url = stack.enter_context(LocalPostgres()).url if store == "PostgreSQL" else None
            side = Process(contender.python, "benchmarks.operations.listing_side")
            stack.callback(side.end)
            side.ask("start", url=url, has_one_actor=has_one_actor)
            few_us, many_us = (side.ask("time_listing", completed=count) for count in (FEW, many))
        figures = {"figure": many_us / few_us, "ours_us": many_us, "theirs_us": few_us}
        run.results.add(SCENARIO, CASES[store, has_one_actor], contender.name, figures)

    for contender in run.of_kind(OURS):
        run.results.note(SCENARIO, contender.name, f"one run has failed, and up to {many:,} have completed")
        for store, has_one_actor in CASES:
            if store == "Raft" or (not run.quick and find_postgres()):
                yield f"listing: {store}", partial(compare, contender, store, has_one_actor)
