"""What metrics and traces cost a tiny call: the same two processes serve it with and without them, in short turns."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step

#: SDK is the least that traces can cost: each side makes as many spans by itself, and passes no context.
OFF, METRICS, TRACES, SDK = MODES = ("off", "metrics", "metrics and traces", "metrics and the SDK's spans alone")
IN_FLIGHT = 16
#: Turns of each mode in one repeat.
TURNS = 20


def telemetry(run: Run) -> Iterator[Step]:
    for contender in run.of_kind(OURS):
        text = f"tiny calls through the pool, {IN_FLIGHT} in flight; 1 % of the calls are traced, on both sides"
        run.results.note("telemetry", contender.name, text)
    for _, contender in run.interleaved(run.of_kind(OURS)):
        yield f"telemetry: {contender.name}", partial(measure, run, contender)


def measure(run: Run, contender: Contender) -> None:
    of_server, of_client = halves(available())
    server = Process(contender.python, "benchmarks.network.telemetry_side", "server", cpus=of_server)
    client = Process(contender.python, "benchmarks.network.telemetry_side", "client", cpus=of_client)
    try:
        client.ask("connect", ports=server.ask("start"))
        for mode in MODES:
            client.ask("run", mode=mode, in_flight=IN_FLIGHT, seconds=run.warm_up(contender))
        for side in (server, client):
            side.ask("flush")
        calls, cpu = dict.fromkeys(MODES, 0.0), dict.fromkeys(MODES, 0.0)
        took = dict.fromkeys(MODES, 0.0)
        for turn in range(TURNS):
            for mode in MODES if turn % 2 else (METRICS, OFF, SDK, TRACES):  # each follows traces as often
                before = server.ask("usage")["cpu"]
                found = client.ask("run", mode=mode, in_flight=IN_FLIGHT, seconds=run.seconds / TURNS)
                calls[mode] += found["calls"]
                took[mode] += found["calls"] / found["calls_per_s"]
                cpu[mode] += server.ask("usage")["cpu"] - before + found["client_us"] * found["calls"] / 1e6
                if mode in (TRACES, SDK):
                    exports = server.ask("flush"), client.ask("flush")
                    took[mode] += max(exports)
                    cpu[mode] += sum(exports)
        for mode in MODES:
            figures = {"calls_per_s": calls[mode] / took[mode], "cpu_us": cpu[mode] / calls[mode] * 1e6}
            run.results.add("telemetry", mode, contender.name, figures)
    finally:
        client.end()
        server.end()
