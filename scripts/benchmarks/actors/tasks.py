"""What a background task costs, beside Celery on Redis and procrastinate on PostgreSQL. It needs Linux.

A task is a plain function that appends its number to a file. A client enqueues a burst with 16 requests in flight, and
one worker runs 16 tasks at a time. Each system syncs every write to disk. The CPU is that of the client, the worker and
the database together. Celery keeps results and acknowledges late; procrastinate keeps no results. A "run" is the work
as a class with a workflow of one step, and a "job" is the same function with `@jobs.job`. Both have a queue, whose
limit holds for a whole cluster. Without a queue, only the node's threads limit a job, as in Celery.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec

from benchmarks.processes import Process
from benchmarks.run import OURS, Run, Step
from orbit_lite.testing.postgres import find_postgres

SCENARIO = "tasks"
CONCURRENCY = 16
#: The cases. `tasks_side.SYSTEMS` starts them.
ONE_NODE = "a run on one node"
JOB = "a job on one node"
UNQUEUED_JOB = "a job without a queue"
ON_POSTGRES = "a run on PostgreSQL"
CELERY = "Celery on Redis"
PROCRASTINATE = "procrastinate"
#: Each of our cases, with the case to which it is compared.
PAIRS = ((JOB, CELERY), (UNQUEUED_JOB, CELERY), (ON_POSTGRES, PROCRASTINATE))
#: The cases that measure the start of `orbit-lite serve` on a new folder, with their numbers of jobs.
EMPTY_START = "start of an empty node"
FULL_START = "start with 250 jobs"
STARTS = {EMPTY_START: 0, FULL_START: 250}
#: The metrics, with their headings.
METRICS = {"calls_per_s": "tasks/s", "cpu_ms": "CPU ms"}
#: Tasks before the first measurement. A new cluster reads all its runs once, after a hundred have ended.
WARM_UP = 120


def available() -> list[str]:
    """Return the cases whose programs are installed."""
    needs: dict[str, list[object]] = {
        ONE_NODE: [],
        JOB: [],
        UNQUEUED_JOB: [],
        CELERY: [find_spec("celery"), find_spec("redis"), shutil.which("redis-server")],
        ON_POSTGRES: [find_postgres(), find_spec("pg8000")],
        PROCRASTINATE: [find_postgres(), find_spec("procrastinate")],
    }
    return [case for case, found in needs.items() if all(found) and sys.platform == "linux"]


def tasks(run: Run) -> Iterator[Step]:
    cases = available()
    ending = ExitStack()
    run.closing.append(ending.close)
    sides: dict[str, Process] = {}

    def start(case: str) -> None:
        side = sides[case] = Process(sys.executable, "benchmarks.actors.tasks_side")
        ending.callback(side.end)
        side.ask("start", case=case)
        side.ask("burst", count=CONCURRENCY if run.quick else WARM_UP)

    def measure(case: str) -> None:
        run.results.add(SCENARIO, case, OURS, sides[case].ask("burst", count=50 if run.quick else 1_000))

    def measure_start(case: str) -> None:
        run.results.add(SCENARIO, case, OURS, sides[JOB].ask("time_start", job_count=STARTS[case]))

    missing = sorted({case for pair in PAIRS for case in pair} - {*cases})
    if missing:
        run.results.note(SCENARIO, OURS, f"not installed: what {' and '.join(missing)} needs")
    for case in cases:
        yield f"tasks: start {case}", partial(start, case)
    for repeat in range(run.repeats):
        for case in reversed(cases) if repeat % 2 else cases:
            yield f"tasks: {case}", partial(measure, case)
        for case in STARTS if JOB in cases else ():
            yield f"tasks: {case}", partial(measure_start, case)
    yield "tasks: end", ending.close
