"""The CPU of client and server for calls and for a new channel, on each interpreter that `--python` names.

Before each row of gRPC but the first, PyPy repeats the work at least 3,000 times, and until its cost has not fallen for
four seconds. The node of the last row has worked for a minute, with 64 calls in flight. Only that node has the `--jit`
options of `orbit-lite serve`, with which the other rows would warm up sooner.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.actors import commit, durable
from benchmarks.contender import CERTIFICATES
from benchmarks.network import tls, unary
from benchmarks.processes import Contender, Pair
from benchmarks.run import OURS, Run, Step

SCENARIO = "pythons"
COLD = "a tiny call in the first second"
#: For each case of calls: the work, how many are in flight, and the bytes of the payload.
CALLS = {
    "a tiny call": ("tiny", 16, 0),
    "an echo of 1 KB": ("payload", 16, 1 << 10),
    "an echo of 64 KB": ("payload", 4, 1 << 16),
    "an echo of 1 MB": ("payload", 4, 1 << 20),
}
CHANNEL = "a new channel with its first call"
SECURE_CHANNEL = "the same with a full mutual TLS handshake"
DURABLE_CALL = "a durable call on one node"
CASES = (COLD, *CALLS, CHANNEL, SECURE_CHANNEL, DURABLE_CALL)


def pythons(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    for _, contender in run.interleaved(contenders):
        yield f"{SCENARIO}: {COLD}", partial(measure_cold, run, contender)
    for case, (work, in_flight, size) in CALLS.items():
        yield from unary.measured(run, SCENARIO, case, work, in_flight, size=size, contenders=contenders)
    yield f"{SCENARIO}: {CHANNEL}", partial(measure_channels, run, CHANNEL, {})
    yield f"{SCENARIO}: {SECURE_CHANNEL}", partial(measure_secure_channels, run)
    yield from commit.Sides(run, SCENARIO).steps(contenders, {DURABLE_CALL: (1, "call", durable.IN_FLIGHT)})


def measure_cold(run: Run, contender: Contender) -> None:
    with Pair(contender) as pair:
        pair.connect()
        run.results.add(SCENARIO, COLD, contender.name, pair.run("tiny", 16, run.seconds if run.quick else 1.0))


def measure_secure_channels(run: Run) -> None:
    with tempfile.TemporaryDirectory() as folder:
        tls.issue(Path(folder))
        measure_channels(run, SECURE_CHANNEL, {CERTIFICATES: folder, "OPENSSL_CONF": os.devnull})


def measure_channels(run: Run, case: str, variables: dict[str, str]) -> None:
    """Measure new channels, in processes that have these environment variables."""
    contenders = run.of_kind(OURS)
    pairs = {contender: Pair(contender, variables=variables) for contender in contenders}
    try:
        for contender, pair in pairs.items():
            run.warm_until_steady(contender, partial(pair.dial, 1, resume=False))
        for _, contender in run.interleaved(contenders):
            run.results.add(SCENARIO, case, contender.name, pairs[contender].dial(1, run.seconds, resume=False))
    finally:
        for pair in pairs.values():
            pair.end()
