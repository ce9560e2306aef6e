"""The CPU and the bytes of an echo without compression, with gzip and with zstd.

The client and the server run in one process, and both compress. They pass encoded messages on, so the codec costs
nothing. The bytes are those of one message on the wire, without its prefix.

The spans are OpenTelemetry's, with random ids, and the descriptors are those of three of protobuf's files.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from importlib.util import find_spec

from benchmarks.processes import Process, available
from benchmarks.run import OURS, WARM_UP, Run, Step

SCENARIO = "compression"
COMPRESSIONS = None, "gzip", "zstd"
RANDOM = "random"
#: The name in `message_samples.SAMPLES` and its scale, or RANDOM and a size, by the name in the table.
MESSAGES = {
    "10 spans": ("spans", 1),
    "1,000 spans": ("spans", 100),
    "descriptors": ("descriptors", 1),
    "random bytes": (RANDOM, 100_000),
}


def case(message: str, compression: str | None) -> str:
    return f"{message}, {compression or 'plain'}"


def compressions(run: Run) -> Iterator[Step]:
    if find_spec("_zstd") is None or find_spec("opentelemetry") is None:
        run.results.note(SCENARIO, OURS, "not installed: compression.zstd or opentelemetry-proto")
        return
    for message in MESSAGES:
        yield f"{SCENARIO}: {message}", partial(measure, run, message)


def measure(run: Run, message: str) -> None:
    process = Process(sys.executable, "benchmarks.network.compressions_side", cpus=available())
    run.closing.append(process.end)
    for compression in COMPRESSIONS:
        process.ask("echo", message=message, compression=compression, seconds=min(WARM_UP, run.seconds))
    for repeat in range(run.repeats):
        for compression in reversed(COMPRESSIONS) if repeat % 2 else COMPRESSIONS:
            figures = process.ask("echo", message=message, compression=compression, seconds=run.seconds)
            run.results.add(SCENARIO, case(message, compression), OURS, figures)
    process.end()
