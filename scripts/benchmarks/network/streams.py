"""Streams as they are deployed: with TLS, a token and a timeout; paced or at full speed; on a loop or in threads.

Each library has a server process and a client process, which are new for each row. The client checks every reply.

Paced replies come every 20 ms on each of 100 streams. A round is a small message and its answer. A used connection has
moved 1 MB each way, and counts with the memory of both processes. In threads, the peer is synchronous grpcio. With
retries, `BlockingChannel` has `retry=`, and grpcio a `retryPolicy`. Balanced, both have that policy and `round_robin`
over one server.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from benchmarks.network import ladder
from benchmarks.processes import Contender, Pair
from benchmarks.run import OURS, REFERENCE, Run, Step

SCENARIO = "streams"
#: The peer of `BlockingChannel` and `in_thread`.
THREADED = "grpcio"
#: The variable that passes `Row.channel` to the client.
CHANNEL = "BENCH_CHANNEL"
#: Connections whose memory is measured in each round.
CONNECTIONS = 50

SCHEMA = """
syntax = "proto3";
package feed;
message Wish { int32 count = 1; double pause = 2; }
message Piece { int64 number = 1; bytes data = 2; }
message Address { string street = 1; string city = 2; string country = 3; }
message Customer {
  int64 number = 1; string name = 2; string email = 3; int64 since = 4; double credit = 5; bool is_active = 6;
  repeated string groups = 7; Address address = 8; string remark = 9;
}
message Page { repeated Customer customers = 1; }
service Feed {  // in lower case, so that the methods have the same names in both libraries
  rpc ping(Wish) returns (Wish);
  rpc mirror(Piece) returns (Piece);
  rpc words(Wish) returns (stream Piece);
  rpc echo(stream Piece) returns (stream Piece);
  rpc customers(Wish) returns (stream Customer);
  rpc pages(Wish) returns (stream Page);
  rpc download(Wish) returns (stream Piece);
  rpc upload(stream Piece) returns (Wish);
}
"""


class Row(NamedTuple):
    """A row of the table.

    Attributes:
        work: the method of the client that makes one call.
        metric: the cost that the row compares.
        channel: "retried" or "balanced", for a blocking client with those settings.
    """

    text: str
    work: str
    in_flight: int = 1
    peer: str = REFERENCE
    metric: str = "cpu_us"
    channel: str = ""

    @property
    def ratio(self) -> str:
        """The name of the peer's cost divided by ours."""
        rate = {"cpu_us": "{} per CPU second", "p50_us": "speed of {}", "kb": "{} per MB of memory"}[self.metric]
        return f"{rate.format(self.text)} ÷ {self.peer}"


ROWS = (
    Row("paced replies", "paced", 100),
    Row("rounds on a two-way stream", "rounds"),
    Row("streamed records", "records"),
    Row("pages of 100 records", "pages"),
    Row("uploaded MB", "upload"),
    Row("downloaded MB", "download"),
    Row("a small call beside an export in pages", "beside", metric="p50_us"),
    Row("used connections", "memory", metric="kb"),
    Row("in threads: paced replies", "paced", 100, THREADED),
    Row("in threads: rounds on a two-way stream", "rounds", 1, THREADED),
    Row("in threads: streamed records", "records", 1, THREADED),
    Row("in threads: uploaded MB", "upload", 1, THREADED),
    Row("in threads: downloaded MB", "download", 1, THREADED),
    Row("in threads: small calls with retries", "small", 1, THREADED, channel="retried"),
    Row("in threads: calls of 1 MB with retries", "large", 1, THREADED, channel="retried"),
    Row("in threads: small balanced calls", "small", 1, THREADED, channel="balanced"),
    Row("in threads: balanced calls of 1 MB", "large", 1, THREADED, channel="balanced"),
)


def streams(run: Run) -> Iterator[Step]:
    if find_spec("grpc_tools") is None:
        run.results.note(SCENARIO, OURS, "not installed: grpc_tools")
        return
    folder = tempfile.TemporaryDirectory()
    run.closing.append(folder.cleanup)
    yield f"{SCENARIO}: generate", partial(ladder.prepare, Path(folder.name), "feed.proto", SCHEMA)
    for row in ROWS:
        yield f"{SCENARIO}: {row.text}", partial(measure, run, row, folder.name)


def measure(run: Run, row: Row, folder: str) -> None:
    contenders = run.of_kind(OURS, row.peer)
    with ExitStack() as stack:
        pairs = {}
        for contender in contenders:
            side = side_of(contender, row)
            pair = pairs[contender] = stack.enter_context(
                Pair(side, variables={ladder.FOLDER: folder, CHANNEL: row.channel})
            )
            pair.connect()
            if row.work != "memory":
                run.warm_until_steady(contender, partial(pair.run, row.work, row.in_flight))
        for _, contender in run.interleaved(contenders):
            pair = pairs[contender]
            figures = memory(pair) if row.work == "memory" else pair.run(row.work, row.in_flight, run.seconds)
            run.results.add(SCENARIO, row.text, contender.name, figures)


def side_of(contender: Contender, row: Row) -> Contender:
    return replace(contender, kind=f"{contender.kind} {'threaded ' if row.peer == THREADED else ''}{SCENARIO}")


def memory(pair: Pair) -> dict[str, float]:
    """Open more connections, each of which moves 1 MB each way. Return what each adds to both processes."""

    def resident() -> float:
        return pair.server_memory() + float(pair.client.ask("usage", collect=True)["rss"])

    before = resident()
    pair.connect(CONNECTIONS)
    return {"kb": (resident() - before) / CONNECTIONS / 1024}
