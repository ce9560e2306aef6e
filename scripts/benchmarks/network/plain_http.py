"""The CPU time of a unary call over plain HTTP, beside connectrpc with its compiled parts.

Both servers run under the same uvicorn, with h11 and asyncio, and get the same requests. Both clients call connectrpc's
server by gRPC-Web. Nothing is compressed. The message has four fields and about 80 bytes. With "varied headers", each
request has an id of its own, so that no cache of headers helps.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from importlib.util import find_spec

from benchmarks.processes import Process, available, halves
from benchmarks.run import OURS, WARM_UP, Run, Step

SCENARIO = "plain-http"
THEIRS = "connectrpc"
IN_FLIGHT = 16
CLIENT = "client"
#: The cases of servers: their content type, and whether the headers vary.
SERVERS = {
    "server, gRPC-Web": ("application/grpc-web+proto", False),
    "server, Connect": ("application/proto", False),
    "server, JSON": ("application/json", False),
    "server, JSON, varied headers": ("application/json", True),
}


def plain_http(run: Run) -> Iterator[Step]:
    if find_spec(THEIRS) is None:
        run.results.note(SCENARIO, THEIRS, "not installed")
    else:
        yield SCENARIO, partial(measure, run)


def measure(run: Run) -> None:
    def start(cpus: list[int]) -> Process:
        process = Process(sys.executable, "benchmarks.network.plain_http_side", cpus=cpus)
        run.closing.append(process.end)
        return process

    def cost(case: str, name: str, seconds: float) -> float:
        load = {"in_flight": IN_FLIGHT, "seconds": seconds}
        if case == CLIENT:
            return float(clients[name].ask("call", library=name, port=ports[THEIRS], **load)["client_us"])
        content_type, is_varied = SERVERS[case]
        before = servers[name].ask("usage")["cpu"]
        found = clients[OURS].ask("post", port=ports[name], content_type=content_type, is_varied=is_varied, **load)
        return float((servers[name].ask("usage")["cpu"] - before) / found["calls"] * 1e6)

    names = OURS, THEIRS
    of_server, of_client = halves(available())
    servers = {name: start(of_server) for name in names}
    clients = {name: start(of_client) for name in names}
    ports = {name: server.ask("start", library=name) for name, server in servers.items()}
    for case in (*SERVERS, CLIENT):
        for name in names:
            cost(case, name, min(WARM_UP, run.seconds))
        for repeat in range(run.repeats):
            for name in reversed(names) if repeat % 2 else names:
                run.results.add(SCENARIO, case, name, {"cpu_us": cost(case, name, run.seconds)})
    for process in (*clients.values(), *servers.values()):
        process.end()
