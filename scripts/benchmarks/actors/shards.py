"""Actor calls at a node with one shard, and with one for each core of the server's half of the machine, at least two.

The short method shows what a call costs. The long one needs so little load that all cores are free for the node, so it
shows the speed-up even on a machine with two. ORBIT_SHARD_CARRIER chooses the carrier.

On two cores both shards share one, and each gets smaller batches of calls than a single shard would. "In turn" gives
all the load to one shard after the other, which shows the cost of a shard that has a core and a full load of its own.
"Separate nodes" splits the load between nodes of one shard that know nothing of each other. That is the least that so
many processes cost on these cores.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step

SCENARIO = "shards"
_OF_NODE, _OF_CLIENTS = halves(available())
MANY = max(2, len(_OF_NODE))


class Case(NamedTuple):
    """work: a key of `shards_side.WORKS`. caller: "client" or "peer". in_flight: open calls of all callers together.

    is_apart: each shard is a node of its own.
    """

    work: str
    caller: str
    shards: int
    in_flight: int
    in_turn: bool = False
    is_apart: bool = False

    def __str__(self) -> str:
        turn = ", in turn" if self.in_turn else ""
        who = f"{self.shards} separate nodes" if self.is_apart else f"shards={self.shards}"
        return f"{self.work}, from a {self.caller}, {who}, {self.in_flight} in flight{turn}"


def pair(work: str, caller: str = "client") -> tuple[Case, Case]:
    """Return the case with many shards and the one with one, under the same load."""
    return Case(work, caller, MANY, 32 * MANY), Case(work, caller, 1, 32 * MANY)


SHORT, LONG, DURABLE, PEER = pair("short"), pair("long"), pair("durable"), pair("short", "peer")
IN_TURN = SHORT[0]._replace(in_turn=True), SHORT[1]._replace(in_turn=True)
APART = SHORT[0]._replace(is_apart=True)


def shards(run: Run) -> Iterator[Step]:
    for contender in run.of_kind(OURS):
        state = State(run, contender)
        yield "shards: start", state.start
        for cases in ((APART, *SHORT), IN_TURN, PEER[:1], LONG, DURABLE):
            for repeat in range(run.repeats):
                for case in reversed(cases) if repeat % 2 else cases:
                    yield f"shards: {case}, {contender.name}", partial(state.measure, case, repeat == 0)
        yield "shards: end", state.end


class Usage(NamedTuple):
    """What some nodes have used so far. cpu: seconds of each shard. crossed: calls. rss: bytes."""

    cpu: list[float]
    crossed: int
    rss: int


def _usage(nodes: Iterable[Process]) -> Usage:
    told = [node.ask("usage") for node in nodes]
    cpu = [seconds for one in told for seconds in (one["cpu"] - sum(one["other_shards"]), *one["other_shards"])]
    return Usage(cpu, sum(one["crossed"] for one in told), sum(one["rss"] for one in told))


class State:
    """The processes of one contender: the nodes of each case, and a caller for each core of the load."""

    def __init__(self, run: Run, contender: Contender) -> None:
        self._run = run
        self._contender = contender
        #: By number of shards, and whether each is a node of its own: the nodes with their URLs.
        self._nodes: dict[tuple[int, bool], dict[str, Process]] = {}
        self._callers: list[Process] = []

    def start(self) -> None:
        self._run.closing.append(self.end)
        make = partial(Process, self._contender.python, "benchmarks.actors.shards_side")
        self._callers = [make("caller", cpus=_OF_CLIENTS) for _ in _OF_CLIENTS or [0]]
        for count, is_apart in ((1, False), (MANY, False), (MANY, True)):
            nodes = self._nodes[count, is_apart] = {}
            for _ in range(count if is_apart else 1):
                node = make("node")
                nodes[node.ask("start", shards=1 if is_apart else count)] = node

    def measure(self, case: Case, is_first: bool) -> None:
        nodes = self._nodes[case.shards, case.is_apart].values()
        for thread in (thread for node in nodes if _OF_NODE for thread in node.ask("threads")):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(thread, available() if case.work == "long" else _OF_NODE)  # type: ignore[attr-defined, unused-ignore]
        if is_first:
            self._load(case, self._run.warm_up(self._contender))
        before = _usage(nodes)
        loads = self._load(case, self._run.seconds)
        after = _usage(nodes)
        calls = sum(load["calls"] for load in loads)
        cpu = [new - old for new, old in zip(after.cpu, before.cpu, strict=True)]
        found = {
            "calls_per_s": sum(load["calls_per_s"] for load in loads),
            "client_us": sum(load["client_us"] * load["calls"] for load in loads) / calls,
            "server_us": sum(cpu) / calls * 1e6,
            "parallel": sum(cpu) / max(cpu),
            "crossed": (after.crossed - before.crossed) / calls * 100,
            "mib": after.rss / 2**20,
        }
        self._run.results.add(SCENARIO, str(case), self._contender.name, found)

    def _load(self, case: Case, seconds: float) -> list[dict[str, float]]:
        in_flight = max(1, case.in_flight // len(self._callers))
        urls = list(self._nodes[case.shards, case.is_apart])
        order = {"urls": urls, "work": case.work, "caller": case.caller, "in_flight": in_flight}
        order["turns"] = MANY if case.in_turn else 1
        with ThreadPoolExecutor(len(self._callers)) as pool:
            return list(pool.map(lambda caller: caller.ask("run", seconds=seconds, **order), self._callers))

    def end(self) -> None:
        for process in (*self._callers, *(node for nodes in self._nodes.values() for node in nodes.values())):
            process.end()
        self._callers, self._nodes = [], {}
