"""The servers alone: h2load, a client written in C, calls each of them over one connection."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks import works
from benchmarks.processes import Contender, SideFailed, available, halves
from benchmarks.results import percentile
from benchmarks.run import Run, Step
from orbit_lite.codec import encode

SCENARIO = "foreign"
PROGRAM = "h2load"
KINDS = ("orbit-lite", "grpc.aio")
IN_FLIGHT = 64
PATHS = {"tiny": works.CHECK, "typical": works.SEND}
#: Calls that a first, short run makes: it warms the server up and tells how many fill the time.
FIRST = 2000


def foreign(run: Run) -> Iterator[Step]:
    program = shutil.which(PROGRAM)
    contenders = run.of_kind(*KINDS)
    if program is None:
        for contender in contenders:
            run.results.note(SCENARIO, contender.name, f"not measured: there is no program {PROGRAM}")
        return
    for work in PATHS:
        for repeat, contender in run.interleaved(contenders):
            step = partial(measure, run, program, contender, work, repeat == 0)
            yield f"{SCENARIO}: {work}, {contender.name}", step


def measure(run: Run, program: str, contender: Contender, work: str, is_first: bool) -> None:
    pair = run.pair(contender)
    speed = load(program, pair.port, work, FIRST)["calls_per_s"]
    if is_first:
        speed = load(program, pair.port, work, calls(speed, run.warm_up(contender)))["calls_per_s"]
    before = pair.server.ask("usage")["cpu"]
    found = load(program, pair.port, work, calls(speed, run.seconds))
    found["server_us"] = (pair.server.ask("usage")["cpu"] - before) / found["calls"] * 1e6
    run.results.add(SCENARIO, f"{work}, {IN_FLIGHT} in flight", contender.name, found)


def calls(speed: float, seconds: float) -> int:
    return max(FIRST, int(speed * seconds))


def load(program: str, port: int, work: str, count: int) -> dict[str, float]:
    """Let h2load make so many calls. Raises SideFailed unless all of them succeed."""
    schema = works.generated()
    message = encode(works.make_tiny(schema) if work == "tiny" else works.make_typical(schema))
    _, of_client = halves(available())
    placed = ["taskset", "-c", ",".join(map(str, of_client))] if of_client and shutil.which("taskset") else []
    with tempfile.TemporaryDirectory() as folder:
        body, log = Path(folder, "body"), Path(folder, "log")
        body.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
        options = ["-c1", f"-m{IN_FLIGHT}", f"-n{count}", f"--data={body}", f"--log-file={log}"]
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        address = f"http://127.0.0.1:{port}{PATHS[work]}"
        ended = subprocess.run(
            [*placed, program, *options, *headers, address], check=False, capture_output=True, text=True
        )
        if f" {count} succeeded" not in ended.stdout:
            raise SideFailed(f"{PROGRAM}: {ended.stderr or ended.stdout}")
        return figures(log.read_text(encoding="ascii"))


def figures(log: str) -> dict[str, float]:
    """Read h2load's log: each call's start, HTTP status and duration, all times in µs."""
    rows = [(int(began), int(took)) for began, _, took in (line.split() for line in log.splitlines())]
    wall = max(began + took for began, took in rows) - min(began for began, _ in rows)
    ordered = sorted(took for _, took in rows)
    return {
        "calls": len(rows),
        "calls_per_s": len(rows) / wall * 1e6,
        "p50_us": percentile(ordered, 0.5),
        "p99_us": percentile(ordered, 0.99),
        "p99_ms": percentile(ordered, 0.99) / 1000,
        "p999_us": percentile(ordered, 0.999),
    }
