"""Calls of actors: a client, the node that it asks, and the actors' home are three processes.

An actor's method adds a number. In one case it first waits for a turn of the event loop. The client is an OrbitClient,
which calls the actors' home directly once it knows it, or a plain gRPC client, which cannot do so. If Ray can be
imported, we measure one of its actors beside each case, as a yardstick for the machine. Ray never forwards a call.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step

SCENARIO, RAY = "actors", "ray"


class Case(NamedTuple):
    """asked: the node that the client calls. follows: it then calls the home. beside: nodes on its processor."""

    text: str
    asked: str = "home"
    follows: bool = True
    in_flight: int = 16
    beside: tuple[str, ...] = ()
    method: str = "add"
    on_stream: bool = False


CASES = (
    Case("at the node that is asked, 16 in flight"),
    Case("at the node that is asked, 1 in flight", in_flight=1),
    Case("a method that waits, 16 in flight", method="wait_and_add"),
    Case("after the first call to another node, 16 in flight", "desk", beside=("desk",)),
    Case("forwarded every time, 16 in flight", "desk", follows=False, beside=("home",)),
)
#: The same calls in both protocols.
OWN_PROTOCOL = Case("orbit.lite.Actors, 64 in flight", in_flight=64)
ON_STREAM = Case("Orbit-RS's stream, 64 in flight", in_flight=64, on_stream=True)


def actors(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    for contender in contenders:
        run.results.note(SCENARIO, contender.name, "4 actors in turn; server CPU is that of both nodes")
    if importlib.util.find_spec(RAY) is not None:
        contenders = [*contenders, Contender(RAY, RAY)]
        run.results.note(SCENARIO, RAY, "1 actor")
    state = State()
    yield "actors: start", partial(state.start, run, contenders)
    for case in CASES:
        for repeat, contender in run.interleaved(contenders):
            yield f"actors: {case.text}, {contender.name}", partial(state.measure, run, contender, case, repeat == 0)
    for repeat, contender in run.interleaved(run.of_kind(OURS)):
        for case in (OWN_PROTOCOL, ON_STREAM):
            yield f"actors: {case.text}, {contender.name}", partial(state.measure, run, contender, case, repeat == 0)
    yield "actors: end", state.end


class State:
    """The processes of the scenario."""

    def __init__(self) -> None:
        self._processes: dict[tuple[str, str], Process] = {}
        self._ports: dict[tuple[str, str], int] = {}

    def start(self, run: Run, contenders: list[Contender]) -> None:
        run.closing.append(self.end)
        for contender in contenders:
            name, python = contender.name, contender.python
            if contender.kind == RAY:
                self._add(name, "client", Process(sys.executable, "benchmarks.actors.actors_side", "ray")).ask(
                    "connect"
                )
                continue
            seed = None
            for node in ("home", "desk"):
                process = self._add(name, node, Process(python, "benchmarks.actors.actors_side", "node"))
                seed = self._ports[name, node] = process.ask("start", name=node, seed=seed)
            self._add(name, "client", Process(python, "benchmarks.actors.actors_side", "client"))

    def _add(self, contender: str, role: str, process: Process) -> Process:
        self._processes[contender, role] = process
        return process

    def measure(self, run: Run, contender: Contender, case: Case, is_first: bool) -> None:
        name, (text, asked, follows, in_flight, beside_client, method, on_stream) = contender.name, case
        client = self._processes[name, "client"]
        nodes = [self._processes[name, node] for node in ("home", "desk") if (name, node) in self._processes]
        if nodes:
            of_nodes, of_client = halves(available())
            client.place(of_client)
            for node in ("home", "desk"):
                self._processes[name, node].place(of_client if node in beside_client else of_nodes)
            client.ask("connect", port=self._ports[name, asked], follows=follows, method=method, on_stream=on_stream)
        else:
            client.ask("choose", method=method)
        if is_first:
            client.ask("run", in_flight=in_flight, seconds=run.warm_up(contender))
        before = sum(node.ask("usage")["cpu"] for node in nodes)
        found: dict[str, float] = client.ask("run", in_flight=in_flight, seconds=run.seconds)
        if nodes:
            found["server_us"] = (sum(node.ask("usage")["cpu"] for node in nodes) - before) / found["calls"] * 1e6
            client.ask("close")
        run.results.add(SCENARIO, text, name, found)

    def end(self) -> None:
        for (name, role), process in self._processes.items():
            if (name, role) == (RAY, "client"):
                process.ask("close")  # else Ray's own processes go on
            process.end()
        self._processes.clear()
