"""Live updates: how soon a subscriber has an event, and how many events one actor delivers to 1,000 of them.

A node with a Raft log and a client are two processes. Streams of their own show what as many clients would cost.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from functools import partial

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step

SCENARIO = "live"
SUBSCRIBERS, QUICK_SUBSCRIBERS = 1_000, 20
WAY = "an event's way to a subscriber, against the reply of its call"
#: By whether the subscribers have their own streams, and the publishing calls in flight.
DELIVERIES = {
    (False, 1): "deliveries to 1,000 subscribers in a client, against plain actor calls",
    (True, 1): "the same if each has its own gRPC stream",
    (True, 16): "the same with 16 publishing calls in flight",
}


def live(run: Run) -> Iterator[Step]:
    for contender in run.of_kind(OURS):
        yield f"live: {contender.name}", partial(measure, run, contender)


def measure(run: Run, contender: Contender) -> None:
    def add(case: str, ours: float, theirs: float) -> None:
        run.results.add(SCENARIO, case, contender.name, {"figure": ours / theirs, "ours": ours, "theirs": theirs})

    subscribers = QUICK_SUBSCRIBERS if run.quick else SUBSCRIBERS
    run.results.note(
        SCENARIO, contender.name, f"µs for the way, and the others per second; {subscribers:,} subscribers"
    )
    with tempfile.TemporaryDirectory(prefix="bench-live-") as folder:
        node, client = (
            Process(contender.python, "benchmarks.actors.live_side", cpus=cpus) for cpus in halves(available())
        )
        try:
            client.ask("connect", url=node.ask("start", folder=folder))
            client.ask("subscribe", count=subscribers)
            for repeat in range(-1, run.repeats):
                seconds = run.seconds if repeat >= 0 else run.warm_up(contender)
                way, calls = client.ask("way", seconds=seconds), client.ask("plain", seconds=seconds)
                rates = {
                    text: client.ask("deliver", own=own, in_flight=many, seconds=seconds)
                    for (own, many), text in DELIVERIES.items()
                }
                if repeat >= 0:
                    add(WAY, *way)
                    for text, rate in rates.items():
                        add(text, rate, calls)
        finally:
            client.end()
            node.end()
