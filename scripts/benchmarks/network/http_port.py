"""One caller's consecutive Connect calls on a kept connection: to `run --http-port`, and to uvicorn alone.

All servers have the same service, h11 and asyncio, and run on the same processors.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from benchmarks.processes import Process, available, environment, halves
from benchmarks.run import OURS, WARM_UP, Run, Step

SCENARIO = "http-port"
UVICORN = "uvicorn alone"
#: The cases of the command, with their options.
COMMANDS = {"--http-port": (), "--http-port with two workers": ("--workers", "2")}
_SIDE = "benchmarks.network.plain_http_side"


def http_port(run: Run) -> Iterator[Step]:
    yield SCENARIO, partial(measure, run)


def measure(run: Run) -> None:
    def median(case: str, seconds: float) -> float:
        request = {"port": ports[case], "content_type": "application/proto", "is_varied": False}
        return float(client.ask("post", in_flight=1, seconds=seconds, **request)["p50_us"])

    of_server, of_client = halves(available())
    with ExitStack() as running:
        client = Process(sys.executable, _SIDE, cpus=of_client)
        running.callback(client.end)
        uvicorn = Process(sys.executable, _SIDE, cpus=of_server)
        running.callback(uvicorn.end)
        ports = {UVICORN: uvicorn.ask("start", library=OURS)}
        for case, options in COMMANDS.items():
            ports[case] = running.enter_context(command(options, of_server))
        for case in ports:
            median(case, min(WARM_UP, run.seconds))
        for repeat in range(run.repeats):
            for case in reversed(ports) if repeat % 2 else ports:
                run.results.add(SCENARIO, case, OURS, {"p50_us": median(case, run.seconds)})


@contextmanager
def command(options: tuple[str, ...], cpus: list[int]) -> Iterator[int]:
    """Run the command during the block, and yield its HTTP port."""
    words = [sys.executable, "-m", "orbit_lite", "run", f"{_SIDE}:Echo", *options]
    words += ["--grpc-port", "0", "--http-port", "0", "--json", "--log-level", "error"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=environment()) as process:
        try:
            if cpus:  # the workers start later, and inherit this
                os.sched_setaffinity(process.pid, cpus)  # type: ignore[attr-defined, unused-ignore]
            ready = json.loads(process.stdout.readline() if process.stdout else "")
            yield int(ready["http_url"].rpartition(":")[2])
        finally:
            process.terminate()
