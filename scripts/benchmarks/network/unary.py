"""Unary calls: two works at several numbers in flight, and payloads of four sizes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from benchmarks.processes import Contender, Pair
from benchmarks.run import Run, Step

WORKS = ("tiny", "typical")
IN_FLIGHT = (1, 16, 128)
#: Most loads of RAMP seconds until a pool has opened all its connections, since it dials them one after the other.
RAMPS, RAMP = 100, 0.1
PAYLOADS = {"0 B": 0, "1 KB": 1 << 10, "64 KB": 1 << 16, "1 MB": 1 << 20}
PAYLOADS_IN_FLIGHT = 4


def case(work: str, in_flight: int) -> str:
    return f"{work}, {in_flight} in flight"


def unary(run: Run) -> Iterator[Step]:
    for work in WORKS:
        for in_flight in IN_FLIGHT:
            yield from measured(run, "unary", case(work, in_flight), work, in_flight)
    for contender in run.of_kind("grpclib"):
        run.results.note("unary", contender.name, "h2 lets 100 of 128 calls run at once")


def payload(run: Run) -> Iterator[Step]:
    for contender in run.contenders:
        run.results.note("payload", contender.name, f"both ways, {PAYLOADS_IN_FLIGHT} calls in flight")
    for name, size in PAYLOADS.items():
        yield from measured(run, "payload", name, "payload", PAYLOADS_IN_FLIGHT, size=size)


def ramp_up(pair: Pair, work: str, in_flight: int, connections: int) -> None:
    for _ in range(RAMPS):
        if pair.connections() in {None, connections}:
            return
        pair.run(work, in_flight, RAMP)


def measured(
    run: Run,
    scenario: str,
    name: str,
    work: str,
    in_flight: int,
    *,
    size: int = 0,
    connections: int = 1,
    contenders: Sequence[Contender] | None = None,
) -> Iterator[Step]:
    """Yield the steps that measure one case, by default for all contenders."""

    def measure(contender: Contender, repeat: int) -> None:
        pair = run.pair(contender)
        pair.connect(connections)
        try:
            if repeat == 0:
                run.warm_until_steady(contender, partial(pair.run, work, in_flight, size=size))
            else:
                pair.run(work, in_flight, run.seconds / 5, size)
            found = pair.run(work, in_flight, run.seconds, size)
            pair.expect(connections)
        finally:
            pair.close()
        if size:
            found["mb_per_s"] = found["calls_per_s"] * size * 2 / 1e6
        run.results.add(scenario, name, contender.name, found)

    for repeat, contender in run.interleaved(run.contenders if contenders is None else contenders):
        label = f"{scenario}: {name}, {contender.name}"
        yield label, lambda contender=contender, repeat=repeat: measure(contender, repeat)  # type: ignore[misc]
