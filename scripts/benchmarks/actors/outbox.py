"""`OutboxBackend` beside django-tasks-db, each with its own PostgreSQL and its default settings. It needs Linux.

The task appends the time of its start to a file. An `enqueue` is measured within a transaction, so no worker runs
meanwhile. The CPU of a backlog is that of the node and the database, from the commit until the last task has run.

One project works through a large backlog while its twin works through as many rows in small backlogs. So both see the
same machine, whose speed drifts, and both take the same snapshots.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from statistics import fmean

from benchmarks.processes import Process
from benchmarks.run import OURS, Run, Step
from orbit_lite.testing.postgres import find_postgres

SCENARIO = "django"
PEER = "django-tasks-db"
#: The cases. Each has the metric "ms".
ENQUEUE = "the caller's CPU for an `enqueue`"
START = "time from the commit to the start, when idle"
IDLE = "CPU of an idle worker and its database in a second"
SMALL_BACKLOG = "CPU for each row of 2,000"
LARGE_BACKLOG = "CPU for each row of 20,000"
_TWIN = "twin"


def outbox(run: Run) -> Iterator[Step]:
    is_linux = sys.platform == "linux"
    if not (is_linux and find_postgres() and find_spec("django_tasks_db") and find_spec("psycopg")):
        run.results.note(SCENARIO, OURS, f"not installed: PostgreSQL, psycopg or {PEER}")
        return
    ending = ExitStack()
    run.closing.append(ending.close)
    sides: dict[str, Process] = {}

    def start(name: str) -> None:
        side = Process(sys.executable, "benchmarks.actors.outbox_side")
        sides[name] = side
        ending.callback(side.end)
        side.ask("start", case=name)
        side.ask("backlog", count=5 if run.quick else 120)

    def milliseconds(name: str, command: str, count: int) -> float:
        return float(sides[name].ask(command, count=max(1, count // 100) if run.quick else count)) * 1e3

    def measure(name: str, case: str, command: str, count: int) -> None:
        run.results.add(SCENARIO, case, name, {"ms": milliseconds(name, command, count)})

    def measure_backlogs() -> None:
        with ThreadPoolExecutor() as threads:
            large = threads.submit(milliseconds, OURS, "backlog", 20_000)
            small = fmean(milliseconds(_TWIN, "backlog", 2_000) for _ in range(10))
        run.results.add(SCENARIO, SMALL_BACKLOG, OURS, {"ms": small})
        run.results.add(SCENARIO, LARGE_BACKLOG, OURS, {"ms": large.result()})

    for name in (OURS, PEER):
        yield f"django: start {name}", partial(start, name)
    for repeat in range(run.repeats):
        for case, command, count in ((START, "delay", 10), (IDLE, "idle", 3), (ENQUEUE, "enqueue", 1_000)):
            for name in (PEER, OURS) if repeat % 2 else (OURS, PEER):
                yield f"django: {command}, {name}", partial(measure, name, case, command, count)
    yield f"django: start {_TWIN}", partial(start, _TWIN)
    for _ in range(run.repeats):
        yield "django: backlogs", measure_backlogs
    yield "django: end", ending.close
