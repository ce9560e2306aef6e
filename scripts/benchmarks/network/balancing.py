"""Balanced calls while one endpoint is slow, and while one is killed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step

IN_FLIGHT = 16
#: Seconds that a handler waits.
FAST, SLOW = 0.005, 0.5
ROUND_ROBIN, LEAST_REQUEST, HEDGED = (f"one of ten slow, {how}" for how in ("round_robin", "least_request", "hedged"))
KILLED = "one of three killed"
CASES: dict[str, dict[str, object]] = {
    ROUND_ROBIN: {"policy": "round_robin"},
    LEAST_REQUEST: {"policy": "least_request"},
    HEDGED: {"policy": "round_robin", "hedging_delay": 2 * FAST},
}


def balancing(run: Run) -> Iterator[Step]:
    for contender in run.of_kind(OURS):
        text = f"{IN_FLIGHT} idempotent calls in flight; handlers wait {FAST:g} s, the slow one {SLOW:g} s"
        run.results.note("balancing", contender.name, text)
    for _, contender in run.interleaved(run.of_kind(OURS)):
        yield f"balancing: {contender.name}", partial(measure, run, contender)


def measure(run: Run, contender: Contender) -> None:
    of_server, of_client = halves(available())
    with ExitStack() as stack:
        servers, victim, client = sides = [
            Process(contender.python, "benchmarks.network.balancing_side", cpus=cpus)
            for cpus in (of_server, of_server, of_client)
        ]
        for side in sides:
            stack.callback(side.end)
        urls = [servers.ask("start", delay=delay)["url"] for delay in [FAST] * 9 + [SLOW]]
        calls = partial(client.ask, "run", in_flight=IN_FLIGHT)
        calls(urls=urls[:9], seconds=run.warm_up(contender))
        for case, options in CASES.items():
            run.results.add("balancing", case, contender.name, calls(urls=urls, seconds=2 * run.seconds, **options))
        doomed = victim.ask("start", delay=FAST)
        found = calls(urls=[*urls[:2], doomed["url"]], seconds=run.seconds, kill=doomed["pid"])
        run.results.add("balancing", KILLED, contender.name, found)
