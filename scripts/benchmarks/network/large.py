"""The CPU of large messages beside grpcio, with the allocator as it comes, and with one that never returns memory.

Each library has a server process and a client process. They are new for each row, because what a process has freed
before decides what glibc does next. Senders make each payload anew, as if they read a file, and receivers check it.

A message has a `bytes` field between a number and a name. A stream moves 16 MB. In threads, the peer is synchronous
grpcio, and otherwise grpc.aio. A fresh page costs about ten times as much as copying it. Without page faults, both
libraries mostly copy bytes: we copy a whole message once to send it, and twice to receive it, and its pieces once more
on each side.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import geometric_mean
from typing import NamedTuple

from benchmarks.network import ladder
from benchmarks.processes import Pair
from benchmarks.results import Results, Spread
from benchmarks.run import OURS, REFERENCE, Run, Step

SCENARIO = "large"
#: The peer of `BlockingChannel` and `in_thread`.
THREADED = "grpcio"
#: The variable that tells both sides to use TLS.
TLS = "BENCH_TLS"
KB, MB = 1 << 10, 1 << 20
USUAL, KEPT = "as it comes", "without page faults"
#: The variables of each allocator. Only glibc reads them.
HEAPS = {USUAL: {}, KEPT: {"MALLOC_MMAP_THRESHOLD_": str(32 * MB), "MALLOC_TRIM_THRESHOLD_": str(1024 * MB)}}
#: The client's method and the size of its messages, by the name in the table.
WORKS = {
    "echo of 1 MB": ("echo", MB),
    "echo of 16 MB": ("echo", 16 * MB),
    "upload in 64 KB": ("upload", 64 * KB),
    "download in 1 MB": ("download", MB),
}

SCHEMA = """
syntax = "proto3";
package files;
message Chunk { int64 number = 1; bytes data = 2; string name = 3; }
message Wish { int64 count = 1; int64 size = 2; }
service Files {  // in lower case, so that the methods have the same names in both libraries
  rpc echo(Chunk) returns (Chunk);
  rpc upload(stream Chunk) returns (Wish);
  rpc download(Wish) returns (stream Chunk);
}
"""


class Row(NamedTuple):
    """A row of the table.

    Attributes:
        work: a key of `WORKS`.
    """

    work: str
    peer: str
    has_tls: bool

    @property
    def text(self) -> str:
        return f"{'in threads: ' if self.peer == THREADED else ''}{self.work}{', TLS' if self.has_tls else ''}"

    def case(self, heap: str) -> str:
        return self.text if heap == USUAL else f"{self.text}, {heap}"


ROWS = tuple(Row(work, peer, tls) for peer in (REFERENCE, THREADED) for tls in (False, True) for work in WORKS)


def large(run: Run) -> Iterator[Step]:
    if find_spec("grpc_tools") is None:
        run.results.note(SCENARIO, OURS, "not installed: grpc_tools")
        return
    folder = tempfile.TemporaryDirectory()
    run.closing.append(folder.cleanup)
    yield f"{SCENARIO}: generate", partial(ladder.prepare, Path(folder.name), "files.proto", SCHEMA)
    for row in ROWS:
        for heap in (USUAL,) if run.quick else HEAPS:
            yield f"{SCENARIO}: {row.case(heap)}", partial(measure, run, row, heap, folder.name)


def measure(run: Run, row: Row, heap: str, folder: str) -> None:
    contenders = run.of_kind(OURS, row.peer)
    work, size = WORKS[row.work]
    variables = {ladder.FOLDER: folder, TLS: "1" if row.has_tls else "", **HEAPS[heap]}
    with ExitStack() as stack:
        pairs = {}
        for contender in contenders:
            side = replace(contender, kind=f"{contender.kind} {'threaded ' if row.peer == THREADED else ''}{SCENARIO}")
            pair = pairs[contender] = stack.enter_context(Pair(side, variables=variables))
            pair.connect()
            pair.run(work, 1, run.warm_up(contender), size)
        for _, contender in run.interleaved(contenders):
            run.results.add(SCENARIO, row.case(heap), contender.name, pairs[contender].run(work, 1, run.seconds, size))


def lead(results: Results, row: Row, heap: str, ours: str) -> Spread | None:
    """Return the peer's CPU divided by that of the contender `ours`."""
    return results.ratio(SCENARIO, row.case(heap), "cpu_us", row.peer, ours)


def mean_lead(results: Results, heap: str, ours: str) -> float | None:
    """Return the geometric mean of `lead` over all rows, or None if a row was not measured."""
    medians = [found.median for row in ROWS if (found := lead(results, row, heap, ours))]
    return geometric_mean(medians) if len(medians) == len(ROWS) else None
