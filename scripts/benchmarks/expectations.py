"""The figures that Orbit-RS expects of its network layer, measured for orbit-lite on each interpreter.

A tiny call has 7 bytes. The actor stream is `ConnectionService.OpenStream`, whose handler answers each invocation
itself here, so a node's actors are slower. A latency counts from the moment at which the call was due, and the client
polls until then. Memory is the server's growth by 1,000 idle connections, without the kernel's buffers. PyPy first
fills memory that its collector has freed, so its figure is only a lower bound. The idle pool is watched for a minute.
The single channel and the pool take turns, each in processes of its own. At 1 KB, Orbit-RS's figure is the limit of a
network with 1 Gbit/s.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial

from benchmarks.network import memory, stream, unary
from benchmarks.processes import Contender, Pair
from benchmarks.results import Spread
from benchmarks.run import OURS, Run, Step

SCENARIO = "expectations"
#: Calls in flight on each connection.
IN_FLIGHT = 64
POOL_SIZE = 10
#: The rate at which latency is measured, as a share of the rate that the case TINY has reached.
SHARE = 0.25
#: How long a pool is watched while it is idle.
IDLE_SECONDS = 60.0

TINY = "tiny calls"
STREAM = "the actor stream"
POOL = "a pool"
KILOBYTE = "1 KB"
PACED = "a steady rate"
IDLE = "an idle pool"


@dataclass(frozen=True, slots=True)
class Expectation:
    """A row of the comparison.

    Attributes:
        expected: what Orbit-RS expects. Empty if the row belongs to the expectation above it.
        measure: what we measure for it.
        least: the lowest figure that meets the expectation.
        most: the highest figure that meets the expectation.
    """

    expected: str
    measure: str
    case: str
    metric: str = "calls_per_s"
    least: float | None = None
    most: float | None = None

    def is_missed(self, found: Spread) -> bool:
        """Return whether the median is outside the bounds."""
        is_too_low = self.least is not None and found.median < self.least
        is_too_high = self.most is not None and found.median > self.most
        return is_too_low or is_too_high


EXPECTATIONS = (
    Expectation("10,000–50,000 calls/s on one connection", "tiny calls/s", TINY, least=10_000),
    Expectation("", "round trips/s on the actor stream", STREAM, least=10_000),
    Expectation("100,000–500,000 on a pool of ten", "tiny calls/s", POOL, least=100_000),
    Expectation("", "the client's CPU for a call, µs", POOL, "client_us"),
    Expectation("", "the server's CPU for a call, µs", POOL, "server_us"),
    Expectation("about 80,000 at 1 KB", "calls/s with 1 KB each way", KILOBYTE, least=80_000),
    Expectation("0.5–1 ms at the median", f"µs, at {SHARE * 100:g} % of the first row", PACED, "p50_us", most=1000),
    Expectation("2–5 ms at p99", "µs, at the same rate", PACED, "p99_us", most=5000),
    Expectation("100–500 KB for a connection", "KB in the server", memory.CONNECTIONS, "kb", most=500),
    Expectation("under 1 % of CPU when idle", "% of a core, for a pool of ten and its server", IDLE, "percent", most=1),
)


def expectations(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    for contender in contenders:
        yield f"{SCENARIO}: {TINY} and {POOL}, {contender.name}", partial(measure_channel_and_pool, run, contender)
    for repeat, contender in run.interleaved(contenders):
        yield f"{SCENARIO}: {PACED}", partial(measure_latency, run, contender, repeat)
    for repeat, contender in run.interleaved(contenders):
        yield f"{SCENARIO}: {STREAM}", partial(stream.measure, run, contender, repeat, SCENARIO, STREAM)
    yield from unary.measured(run, SCENARIO, KILOBYTE, "payload", IN_FLIGHT, size=1024, contenders=contenders)
    count = memory.QUICK_COUNT if run.quick else memory.COUNT
    for contender in contenders:
        yield f"{SCENARIO}: memory", partial(memory.connections, run, contender, count, SCENARIO)
    yield f"{SCENARIO}: {IDLE}", partial(measure_idle, run, contenders)


def measure_channel_and_pool(run: Run, contender: Contender) -> None:
    """Measure a channel and a pool in turns, so that a change in the machine's speed affects both.

    Each has its own processes, because PyPy compiles for the work that it sees first. The connections stay open between
    rounds, because the start of a pool takes PyPy longer than a short warm-up.
    """
    single = run.pair(contender)
    with Pair(contender) as pooled, closing(single), closing(pooled):
        single.connect()
        pooled.connect(POOL_SIZE, pool=POOL_SIZE * IN_FLIGHT)
        unary.ramp_up(pooled, "tiny", POOL_SIZE * IN_FLIGHT, POOL_SIZE)
        cases = [(TINY, single, 1), (POOL, pooled, POOL_SIZE)]
        for _, pair, connections in cases:
            run.warm_until_steady(contender, partial(pair.run, "tiny", connections * IN_FLIGHT))
        for case, pair, connections in cases * run.repeats:
            run.results.add(SCENARIO, case, contender.name, pair.run("tiny", connections * IN_FLIGHT, run.seconds))
            pair.expect(connections)


def measure_latency(run: Run, contender: Contender, repeat: int) -> None:
    top_rate = Spread.of(run.results.get(SCENARIO, TINY, contender.name, "calls_per_s")).median
    pair = run.pair(contender)
    pair.connect()
    try:
        pair.pace(SHARE * top_rate, run.warm_up(contender) if repeat == 0 else run.seconds / 5)
        run.results.add(SCENARIO, PACED, contender.name, pair.pace(SHARE * top_rate, run.seconds))
    finally:
        pair.close()


def measure_idle(run: Run, contenders: list[Contender]) -> None:
    """Watch the idle pools of all contenders at the same time."""
    seconds = run.seconds if run.quick else IDLE_SECONDS
    with ExitStack() as stack:
        pairs = [stack.enter_context(Pair(contender)) for contender in contenders]
        for pair in pairs:
            pair.connect(POOL_SIZE, pool=POOL_SIZE * IN_FLIGHT)
            unary.ramp_up(pair, "tiny", POOL_SIZE * IN_FLIGHT, POOL_SIZE)
        before = [pair.cpu() for pair in pairs]
        time.sleep(seconds)
        for pair, cpu in zip(pairs, before, strict=True):
            run.results.add(SCENARIO, IDLE, pair.contender.name, {"percent": 100 * (pair.cpu() - cpu) / seconds})
            pair.expect(POOL_SIZE)
