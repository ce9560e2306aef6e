"""Tiny calls to `orbit-lite run` and to a bare `Server`. One client calls both, in short turns."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from statistics import mean

from benchmarks.processes import Contender, Pair, available, environment, halves
from benchmarks.run import OURS, Run, Step

BARE = "a bare Server"
COMMAND = "orbit-lite run"
IN_FLIGHT = 16
#: Turns of each server in one repeat.
TURNS = 10


def run_command(run: Run) -> Iterator[Step]:
    for _, contender in run.interleaved(run.of_kind(OURS)):
        yield f"run: {contender.name}", partial(measure, run, contender)


def measure(run: Run, contender: Contender) -> None:
    words = [contender.python, "-m", "orbit_lite", "run", "benchmarks.network.orbit_side:Health"]
    words += ["--grpc-port", "0", "--json", "--log-level", "error"]
    with Pair(contender) as pair, subprocess.Popen(words, stdout=subprocess.PIPE, env=environment()) as command:
        try:
            cpus, _ = halves(available())
            if cpus:
                os.sched_setaffinity(command.pid, cpus)  # type: ignore[attr-defined, unused-ignore]
            ready = json.loads(command.stdout.readline() if command.stdout else "")
            ports = {BARE: pair.port, COMMAND: ready["port"]}
            for port in ports.values():
                rate(pair, port, run.warm_up(contender))
            turns = [{case: rate(pair, ports[case], run.seconds / TURNS) for case in ports} for _ in range(TURNS)]
        finally:
            command.terminate()
    for case in ports:
        run.results.add("run", case, contender.name, {"calls_per_s": mean(turn[case] for turn in turns)})


def rate(pair: Pair, port: int, seconds: float) -> float:
    pair.client.ask("connect", port=port, connections=1, pool=None)
    found = pair.run("tiny", IN_FLIGHT, seconds)
    pair.close()
    return found["calls_per_s"]
