"""`OutboxBackend` beside django-tasks-db, each with its own PostgreSQL and its default settings. It needs Linux.

The task appends the time of its start to a file. An `enqueue` is measured within a transaction, so no worker runs
meanwhile. The CPU of a backlog is that of the node and the database, from the commit until the last task has run.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec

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


def outbox(run: Run) -> Iterator[Step]:
    if not (sys.platform == "linux" and find_postgres() and find_spec("django_tasks_db") and find_spec("psycopg")):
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

    def measure(name: str, case: str, command: str, count: int) -> None:
        seconds = sides[name].ask(command, count=max(1, count // 100) if run.quick else count)
        run.results.add(SCENARIO, case, name, {"ms": seconds * 1e3})

    for name in (OURS, PEER):
        yield f"django: start {name}", partial(start, name)
    for repeat in range(run.repeats):
        for case, command, count in ((START, "delay", 10), (IDLE, "idle", 3), (ENQUEUE, "enqueue", 1_000)):
            for name in (PEER, OURS) if repeat % 2 else (OURS, PEER):
                yield f"django: {command}, {name}", partial(measure, name, case, command, count)
    for case, count in ((SMALL_BACKLOG, 2_000), (LARGE_BACKLOG, 20_000)):  # once, since that takes minutes
        yield f"django: {case}", partial(measure, OURS, case, "backlog", count)
    yield "django: end", ending.close
