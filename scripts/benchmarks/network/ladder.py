"""The CPU of a unary call, from a tiny call to a call as in production. Each rung adds to the rung before it.

Each library has a server process and a client process, with 16 calls in flight, and checks every reply.

The client builds an order with ten lines, and the server returns it with their sum. Timeouts lie between 2 and 10 s.
Each interceptor reads the request id. The client checks the server's certificate. No call needs a retry, and the
balancer has one server. grpc.aio gets its retries and `round_robin` from a service config. PyPy warms up first.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.contender import CERTIFICATES
from benchmarks.network import tls
from benchmarks.processes import Pair
from benchmarks.run import OURS, REFERENCE, Run, Step

SCENARIO = "ladder"
IN_FLIGHT = 16
#: The name of each rung in the code, and in the table.
RUNGS = {
    "tiny": "one number in each direction",
    "order": "an order of 500 bytes",
    "timeout": "a timeout that differs in each call",
    "token": "a constant token of 1,200 bytes",
    "id": "a new request id",
    "trace": "a new traceparent",
    "interceptors": "an interceptor on each side",
    "tls": "TLS",
    "retries": "a pool with retries",
    "balancer": "a `BalancedChannel`",
}
#: These variables tell a side its rung, and the folder of the generated modules and the certificates.
RUNG, FOLDER = "BENCH_RUNG", CERTIFICATES

SCHEMA = """
syntax = "proto3";
package shop;
message Money { string currency = 1; int64 units = 2; int32 nanos = 3; }
message Line { string sku = 1; int32 count = 2; Money price = 3; }
message Order {
  int64 number = 1; int64 total = 2; string customer_email = 3; string address = 4; repeated Line lines = 5;
  map<string, string> labels = 6;
}
service Shop { rpc Place(Order) returns (Order); rpc ShowMetadata(Order) returns (Order); }
"""
GENERATORS = ("orbit_lite generate --unset none -o ours", "grpc_tools.protoc -I. --python_out=. --grpc_python_out=.")


def ladder(run: Run) -> Iterator[Step]:
    if find_spec("grpc_tools") is None:
        run.results.note(SCENARIO, OURS, "not installed: grpc_tools")
        return
    folder = tempfile.TemporaryDirectory()
    run.closing.append(folder.cleanup)
    yield f"{SCENARIO}: generate", partial(prepare, Path(folder.name))
    for rung in RUNGS:
        yield f"{SCENARIO}: {rung}", partial(measure, run, rung, folder.name)


def prepare(folder: Path, name: str = "shop.proto", schema: str = SCHEMA) -> None:
    """Generate both libraries' modules for a schema, and issue certificates."""
    (folder / name).write_text(schema, encoding="utf-8")
    for command in GENERATORS:
        subprocess.check_output([sys.executable, "-m", *command.split(), name], cwd=folder)
    tls.issue(folder)


def measure(run: Run, rung: str, folder: str) -> None:
    contenders = run.of_kind(OURS, REFERENCE)
    with ExitStack() as stack:
        pairs = {}
        for contender in contenders:
            side = replace(contender, kind=f"{contender.kind} {SCENARIO}")
            pair = pairs[contender] = stack.enter_context(Pair(side, variables={RUNG: rung, FOLDER: folder}))
            pair.connect()
            run.warm_until_steady(contender, partial(pair.run, rung, IN_FLIGHT))
        for _, contender in run.interleaved(contenders):
            run.results.add(SCENARIO, RUNGS[rung], contender.name, pairs[contender].run(rung, IN_FLIGHT, run.seconds))
