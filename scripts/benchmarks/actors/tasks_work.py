"""The task of benchmarks/actors/tasks.py, and the workers of its peers: `python -m … celery|procrastinate URL`."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any

from benchmarks.actors.tasks import CONCURRENCY

#: In the worker's folder: a line of so many bytes for each task that has run.
EFFECTS, LINE_BYTES = "effects", 10


def work(number: int, text: str) -> int:
    with open(EFFECTS, "ab", buffering=0) as file:
        file.write(b"%*d\n" % (LINE_BYTES - 1, number))
    return number + len(text)


def celery_task(url: str) -> Any:
    app = import_module("celery").Celery("tasks", broker=url, backend=url)
    app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
    return app.task(name="work", lazy=False)(work)


def procrastinate_task(url: str) -> Any:
    procrastinate = import_module("procrastinate")
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url, min_size=8, max_size=8))
    return app.task(name="work")(work)


if __name__ == "__main__":
    peer, broker = sys.argv[1:]
    if peer == "celery":
        quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--hostname=worker@localhost"]
        celery_task(broker).app.worker_main(["worker", f"--concurrency={CONCURRENCY}", *quiet])
    else:
        procrastinate_task(broker).blueprint.run_worker(concurrency=CONCURRENCY)
