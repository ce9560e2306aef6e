"""Streams whose readers are slow or absent, and what flow control costs the others.

`slow-streams`: failures among slowly read streams, and a server's growth under clients that never read.
`transport`: calls and messages for each second of CPU, beside another installation (`--against`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from benchmarks.cluster.failover import OTHER
from benchmarks.processes import ROOT, Contender, Pair, Process
from benchmarks.run import OURS, Run, Step

SLOW, TRANSPORT = "slow-streams", "transport"
SIDE = "benchmarks.network.slow_streams_side"
READERS = "1,000 streams on 10 connections, each read once a second"
SECONDS = 120
#: Measurements of each installation in one repeat.
TURNS = 6
#: By case: the connections, the method, and the bytes of each reply. Each connection makes as many calls as it may.
UNREAD = {
    f"{connections} connections that never read {text}": (connections, method, size)
    for connections in (10, 100)
    for text, method, size in (
        ("replies of 1 MB", "Get", 1_000_000),
        ("streams of 1 MB rows", "Export", 1_000_000),
        ("streams of 10 KB rows", "Export", 10_000),
    )
}
#: By case: the arguments of `Pair.run`, or None for the stream.
WORKS = {
    "tiny calls, 1 in flight": ("tiny", 1, 0),
    "tiny calls, 16 in flight": ("tiny", 16, 0),
    "a stream's messages": None,
    "1 MB messages": ("payload", 4, 1 << 20),
}


def slow_streams(run: Run) -> Iterator[Step]:
    for contender in run.of_kind(OURS):
        run.results.note(SLOW, contender.name, "default settings; one pool reads all slow streams, for two minutes")
        yield f"{SLOW}: {READERS}", partial(_read_slowly, run, contender)
        for case in list(UNREAD)[: 1 if run.quick else None]:
            yield f"{SLOW}: {case}", partial(_never_read, run, contender, case)


@contextmanager
def _side(contender: Contender) -> Iterator[Process]:
    process = Process(contender.python, SIDE)
    try:
        yield process
    finally:
        process.end()


def _read_slowly(run: Run, contender: Contender) -> None:
    streams, seconds = (20, 1) if run.quick else (1000, SECONDS)
    with _side(contender) as server, _side(contender) as client:
        found = client.ask("read_slowly", port=server.ask("start"), streams=streams, connections=10, seconds=seconds)
        run.results.add(SLOW, READERS, contender.name, found | server.ask("growth"))


def _never_read(run: Run, contender: Contender, case: str) -> None:
    connections, method, size = UNREAD[case]
    with _side(contender) as server, _side(contender) as client:
        client.ask("never_read", port=server.ask("start"), connections=connections, method=method, size=size)
        run.results.add(SLOW, case, contender.name, server.ask("growth"))


def transport(run: Run) -> Iterator[Step]:
    if run.against is None:
        run.results.note(TRANSPORT, OTHER, "not measured: name it with --against")
        return
    for _ in range(run.repeats):  # in new processes, since two of the same code differ by some percent for good
        yield TRANSPORT, partial(_compare, run, Contender(OTHER, OURS, run.against))


def _compare(run: Run, other: Contender) -> None:
    ours = Contender(OURS, OURS)
    its_own_code = {"PYTHONPATH": str(ROOT / "scripts"), "PYTHONSAFEPATH": "1"}
    with ExitStack() as ending:
        pairs = {
            ours: ending.enter_context(Pair(ours)),
            other: ending.enter_context(Pair(other, variables=its_own_code)),
        }
        for pair in pairs.values():
            pair.connect()
        for case in WORKS:
            for pair in pairs.values():
                _work(pair, case, run.warm_up(ours))
            for contender in (ours, other, other, ours) * (TURNS // 2):
                found = _work(pairs[contender], case, run.seconds / TURNS)
                run.results.add(TRANSPORT, case, contender.name, found | {"per_cpu_s": 1e6 / found["cpu_us"]})


def _work(pair: Pair, case: str, seconds: float) -> dict[str, float]:
    arguments = WORKS[case]
    if arguments is None:
        return pair.chat(seconds)
    work, in_flight, size = arguments
    return pair.run(work, in_flight, seconds, size)
