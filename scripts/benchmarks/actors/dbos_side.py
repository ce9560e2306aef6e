"""DBOS's side of benchmarks/actors/queues.py. It answers one request, and needs nothing but DBOS."""

from __future__ import annotations

import importlib
import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

#: Seconds between two polls of a queue. DBOS's default is 1.
INTERVALS = (0.1, 0.02, 0.005)


def rates(url: str, jobs: int, concurrency: int) -> Iterator[float]:
    dbos = importlib.import_module("dbos").DBOS
    dbos(config={"name": "bench", "system_database_url": url, "enable_otlp": False, "log_level": "ERROR"})

    def add_one(value: int) -> int:
        return value + 1

    def job() -> object:
        return step(1)

    step, flow = dbos.step()(add_one), dbos.workflow()(job)
    dbos.launch()
    try:
        with ThreadPoolExecutor(8) as threads:
            for interval in INTERVALS:  # the slowest first, since a queue goes on polling
                queue = dbos.register_queue(
                    f"q{interval}", global_concurrency=concurrency, polling_interval_sec=interval
                )
                queue.enqueue(flow).get_result(polling_interval_sec=0.02)
                began = time.perf_counter()
                handles = list(threads.map(queue.enqueue, [flow] * jobs))
                if any(handle.get_result(polling_interval_sec=0.02) != 2 for handle in handles):
                    raise SystemExit("a job has a wrong result")
                yield jobs / (time.perf_counter() - began)
    finally:
        dbos.destroy()


if __name__ == "__main__":
    asked = json.loads(sys.stdin.readline())
    print(json.dumps([*rates(asked["url"], asked["jobs"], asked["concurrency"])]), flush=True)
