"""The tables of docs/contributing/performance.md: a few figures of each scenario. Pure.

Each table stands between two marks of the page. A run replaces the tables whose scenarios it has all measured.
If it has measured only a part of the page, each of those tables says so by a caption of its own.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from benchmarks import headline
from benchmarks.actors import actors, burst, durable, live, outbox, queued_jobs, queues, shards, steps, tasks, workflows
from benchmarks.actors.commit import CALLS, COMMIT, COUNTS, STAGES
from benchmarks.cluster import containers, distance, etcd, failover, raft
from benchmarks.network import balancing, costs, drop_in, first_reply, links, memory, stream, telemetry, tls, unary
from benchmarks.network import table as echo_table
from benchmarks.operations import following
from benchmarks.results import Results, Spread
from benchmarks.run import OURS, REFERENCE, Run
from benchmarks.targets import against, times

#: The mark of the table of CPU against size.
COSTS = "costs"
#: Follows the name of a row that is not to be quoted.
DISTURBED = "(disturbed)"


@dataclass(frozen=True, slots=True)
class Figure:
    """A row. peers: the contenders to show beside ours.

    quotient: finds a row that is only a ratio, since other rows have its parts.
    """

    text: str
    scenario: str
    case: object
    metric: str = "calls_per_s"
    peers: tuple[str, ...] = ()
    quotient: Callable[[Results], Spread | None] | None = None

    def of(self, results: Results) -> Spread | None:
        if self.quotient is not None:
            return self.quotient(results)
        return results.spread(self.scenario, str(self.case), OURS, self.metric)


def _ratio(text: str, scenario: str, case: str, theirs: str, ours: str = OURS) -> Figure:
    return Figure(text, scenario, case, quotient=times(scenario, case, ours=ours, theirs=theirs))


def _against(text: str, scenario: str, case: object, other: object, metric: str = "calls_per_s") -> Figure:
    return Figure(text, scenario, case, metric, quotient=against(scenario, str(case), str(other), metric))


_GRPC, _POSTGRES = (REFERENCE, "grpclib"), (durable.POSTGRES,)
_DIRECT, _, _WAITING, _, _FORWARDED = (case.text for case in actors.CASES)
_TOTALS = {"all": "durable call", "all, for a transfer": "transfer", "all, for a first call": "first call"}
#: The cases of the scenario `failover` that the page shows.
FAULTS = (failover.LEADER, failover.FROZEN, failover.DEAF, failover.LOSSY, failover.ON_ETCD)

TABLES = {
    headline.SCENARIO: tuple(
        _ratio(f"{case} ÷ {peer}", headline.SCENARIO, case, peer) for case, peer in headline.PEERS.items()
    ),
    "calls": (
        Figure("tiny gRPC calls/s, 1 in flight", "unary", unary.case("tiny", 1), peers=_GRPC),
        Figure("tiny gRPC calls/s, 16 in flight", "unary", unary.case("tiny", 16), peers=_GRPC),
        Figure("typical gRPC calls/s, 16 in flight", "unary", unary.case("typical", 16), peers=_GRPC),
        Figure("messages/s on one stream", "stream", stream.CASE, peers=_GRPC),
        Figure(
            "a typical message through the codec, µs", "codec", "typical", "all_us", ("betterproto", "protobuf upb")
        ),
        Figure(f"CPU of an {echo_table.CASE}, µs", echo_table.SCENARIO, echo_table.CASE, "cpu_us", (REFERENCE,)),
        Figure("server memory per idle connection, KB", "memory", memory.CONNECTIONS, "kb", _GRPC),
    ),
    "start": tuple(
        Figure(f"CPU from start to first reply, `{case}`, ms", first_reply.SCENARIO, case, "cpu_ms", ("grpclib",))
        for case in first_reply.CASES
    ),
    COSTS: (Figure("", costs.SCENARIO, costs.case(costs.APIS[0], costs.SIZED[0], costs.SMALL), "cpu_us"),),
    "grpcio": tuple(
        Figure(f"{case.name}, calls/s", costs.SCENARIO, case.name, peers=(costs.THEIRS,)) for case in drop_in.CASES
    ),
    "overhead": (
        Figure("tiny calls/s with mutual TLS", "tls", tls.CALLS, peers=(REFERENCE,)),
        Figure("full TLS handshakes/s", "tls", tls.WHOLE, peers=(REFERENCE,)),
        _against("tiny calls/s with metrics ÷ without", "telemetry", telemetry.METRICS, telemetry.OFF),
        _against("tiny calls/s with 1 % traced ÷ without", "telemetry", telemetry.TRACES, telemetry.OFF),
    ),
    links.LINKS: tuple(
        Figure(f"{transfer.at(delay)}, ms", links.LINKS, transfer.at(delay), "ms", (REFERENCE,))
        for delay in links.DELAYS
        for transfer in links.TRANSFERS
    ),
    "balancing": tuple(Figure(f"{case}: p99, µs", "balancing", case, "p99_us") for case in balancing.CASES),
    "actors": (
        Figure("calls/s of actors without a state", "actors", _DIRECT),
        Figure("calls/s of actors without a state, if the method awaits", "actors", _WAITING),
        Figure("calls/s through a node that forwards them", "actors", _FORWARDED),
        Figure(live.DELIVERIES[False, 1], live.SCENARIO, live.DELIVERIES[False, 1], "figure"),
    ),
    "durable": (
        *(
            # PostgreSQL is one server in every case, so its figures stand only beside those of one node.
            Figure(f"durable calls/s, {case}", COMMIT, case, peers=_POSTGRES if nodes == 1 else ())
            for case, (nodes, *_) in CALLS.items()
        ),
        Figure("transfers/s, three nodes, 64 in flight", "transactions", durable.UNIFORM, peers=_POSTGRES),
        Figure("transfers/s with 10 % on one hot actor", "transactions", durable.HOT, peers=_POSTGRES),
        _ratio("calls/s with `backup --follow` ÷ without", following.FOLLOW, "64 in flight", following.NONE),
    ),
    STAGES: (Figure("all", STAGES, "all", "python_calls"),),
    "state": tuple(
        _ratio(f"{text}/s ÷ those on the Raft log", "state", case, OURS, durable.ON_DATABASE)
        for text, case in (("durable calls", durable.DIFFERENT), ("transfers", durable.UNIFORM))
    ),
    "shards": (
        _against("calls/s of a method that computes", "shards", *shards.LONG),
        _against("CPU per short call", "shards", *shards.SHORT, "server_us"),
        _against("CPU per durable call", "shards", *shards.DURABLE, "server_us"),
        _against("memory", "shards", *shards.SHORT, "mib"),
    ),
    "workflows": tuple(
        Figure(f"five-step workflows/s, {case}", workflows.SPEED, case, peers=(workflows.RESTATE,))
        for case in (workflows.case(nodes, count) for nodes in workflows.CLUSTERS for count in workflows.IN_FLIGHT)
    ),
    "backlogs": (
        *(
            Figure(f"a burst, {case}: {text}", burst.BURST, case, metric)
            for case in (burst.case(nodes, work) for nodes in workflows.CLUSTERS for work in burst.RUNS)
            for text, metric in (("rate", "rate"), ("others' p99", "p99"))
        ),
        *(Figure(case, queues.SCENARIO, case, "figure") for case in (*queues.COST.values(), queues.RATE)),
        *(Figure(f"{case}, MiB", queues.SCENARIO, case, "figure") for case in queues.MEMORY.values()),
    ),
    "steps": tuple(
        Figure(case, steps.SCENARIO, case, "figure")
        for case in (steps.SPEED_UP, steps.COST, *steps.REPEATED.values(), *steps.UPSETS.values())
    ),
    "jobs": tuple(
        Figure(f"{case}: {heading}", queued_jobs.SCENARIO, case, metric)
        for case in queued_jobs.CASES
        for metric, heading in queued_jobs.METRICS.items()
    ),
    "tasks": (
        *(
            _against(f"{ours} ÷ {theirs}: {text}", tasks.SCENARIO, ours, theirs, metric)
            for ours, theirs in tasks.PAIRS
            for metric, text in (("cpu_ms", "CPU"), ("calls_per_s", "rate"))
        ),
        _against(
            f"{tasks.FULL_START} ÷ {tasks.EMPTY_START}",
            tasks.SCENARIO,
            tasks.FULL_START,
            tasks.EMPTY_START,
            "start_ms",
        ),
    ),
    "django": (
        *(
            Figure(f"{case}, ms", outbox.SCENARIO, case, "ms", (outbox.PEER,))
            for case in (outbox.ENQUEUE, outbox.START, outbox.IDLE)
        ),
        _against(
            f"{outbox.LARGE_BACKLOG} ÷ of 2,000", outbox.SCENARIO, outbox.LARGE_BACKLOG, outbox.SMALL_BACKLOG, "ms"
        ),
    ),
    "failover": (
        *(Figure(f"{case}, s", "failover", case, "s") for case in FAULTS),
        Figure("failed calls, in all trials", "failover", failover.ALL, "failed"),
    ),
    "containers": (
        *(
            Figure(case, containers.SCENARIO, case, "figure", (containers.ON_ETCD,))
            for case in (containers.CALLS, containers.KILL, containers.DEPLOY, containers.IDLE)
        ),
        Figure(
            "calls that failed while nodes were replaced",
            containers.SCENARIO,
            containers.DEPLOY,
            "failed",
            quotient=containers.failed_in_deploys,
        ),
    ),
    "raft": (
        Figure("puts/s, 64 in flight", "raft", raft.case(64), peers=(raft.ETCD,)),
        Figure("puts/s, 1 in flight", "raft", raft.case(1), peers=(raft.ETCD,)),
    ),
    "distance": tuple(
        Figure(f"{case}: {heading}", distance.SCENARIO, case, metric, (raft.ETCD,))
        for case in distance.CASES
        for metric, heading in distance.METRICS.items()
    ),
    "etcd": (
        Figure("CPU per put, 64 in flight, µs", "etcd", "put, 64 in flight", "client_us", (etcd.PEER,)),
        Figure("events/s of a watch that replays history", "etcd", etcd.WATCH, peers=(etcd.PEER,)),
    ),
}
SCENARIOS = list(dict.fromkeys(figure.scenario for figures in TABLES.values() for figure in figures))
#: The mark of the command and the machine.
CAPTION = "caption"

_MARKED = re.compile(r"(<!-- scripts/bench writes (\w+) -->\n).*?(<!-- to here -->)", re.DOTALL)


def renewed(page: str, run: Run, caption: str) -> str:
    """Return the page with the tables of this run. caption: the command and the machine."""

    measured = {key.scenario for key in run.results.values}
    is_whole = measured.issuperset(SCENARIOS)

    def replace(marked: re.Match[str]) -> str:
        if marked[2] == CAPTION:
            return f"{marked[1]}\n{caption}\n\n{marked[3]}" if is_whole else marked[0]
        figures = TABLES[marked[2]]
        if not {figure.scenario for figure in figures} <= measured:
            return marked[0]
        if not any(run.results.get(each.scenario, str(each.case), OURS, each.metric) for each in figures):
            return marked[0]  # --case has left them out
        others = [each.name for each in run.of_kind(OURS) if each.name != OURS]
        special = {STAGES: _stage_rows, COSTS: _cost_rows}.get(marked[2])
        cells = special(run.results) if special else _rows(figures, run.results, others)
        lines = "".join(f"| {' | '.join(row)} |\n" for row in cells)
        below = "" if is_whole else f"{_caption_of(figures, caption)}\n\n"
        return f"{marked[1]}\n{lines}\n{below}{marked[3]}"

    return _MARKED.sub(replace, page)


def _caption_of(figures: Sequence[Figure], caption: str) -> str:
    """Return the caption with only what the command needs to measure these figures."""
    scenarios = " ".join(dict.fromkeys(figure.scenario for figure in figures))
    shortened = re.sub(r" --(against|contender|markdown) [^ `]+", "", caption)
    return re.sub(r"(?<=scripts/bench )[a-z][a-z -]*?(?= --|`)", scenarios, shortened)


def _rows(figures: Sequence[Figure], results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    """Yield the heading, its rule, and the figures. others: orbit-lite on further interpreters."""

    def medians(figure: Figure, contenders: Sequence[str]) -> Iterator[tuple[str, str]]:
        for name in contenders:
            if found := results.spread(figure.scenario, str(figure.case), name, figure.metric):
                yield name, _rounded(found.median)

    def beside(figure: Figure) -> Iterator[str]:
        for name, median in medians(figure, figure.peers):
            yield f"{name}: {median}"

    def spread(figure: Figure) -> str:
        found = figure.of(results)
        return f"{_rounded(found.low)}–{_rounded(found.high)}" if found and found.low != found.high else ""

    def elsewhere(figure: Figure) -> dict[str, str]:
        return {} if figure.quotient else dict(medians(figure, others))

    varies = any(map(spread, figures))
    compares = any(figure.peers for figure in figures)
    measured = [name for name in others if any(name in elsewhere(figure) for figure in figures)]
    interpreters = (name.removeprefix(f"{OURS}, ") for name in measured)
    yield ["figure", "median", *["range"] * varies, *interpreters, *["beside"] * compares]
    yield ["---", *["---:"] * (1 + varies + len(measured)), *["---"] * compares]
    for figure in figures:
        ours = figure.of(results)
        if ours is not None and not (figure.metric == "calls_per_s" and ours.says_nothing):
            is_disturbed = results.is_disturbed(figure.scenario, str(figure.case))
            yield [
                f"{figure.text} {DISTURBED}" if is_disturbed else figure.text,
                _rounded(ours.median),
                *[spread(figure)] * varies,
                *(elsewhere(figure).get(name, "") for name in measured),
                *[", ".join(beside(figure))] * compares,
            ]


def _stage_rows(results: Results) -> Iterator[list[str]]:
    yield ["one", *COUNTS.values()]
    yield ["---", *["---:"] * len(COUNTS)]
    for stage, text in _TOTALS.items():
        counts = (results.get(STAGES, stage, OURS, metric)[0] for metric in COUNTS)
        yield [text, *(_rounded(round(count, 1)) for count in counts)]


def _cost_rows(results: Results) -> Iterator[list[str]]:
    yield ["CPU ÷ grpcio's", *costs.SIZES.values()]
    yield ["---", *["---:"] * len(costs.SIZES)]
    for api in costs.APIS:
        for shape in costs.SHAPES:
            ratios = (costs.ratio(results, api, shape, size) for size in costs.SIZES)
            yield [f"{api}, {shape.name}", *("" if ratio is None else _cost(ratio.median) for ratio in ratios)]


def _cost(ratio: float) -> str:
    """Return a ratio of costs, in bold if it is a loss."""
    return f"**{ratio:.2f}**" if round(ratio, 2) > 1 else f"{ratio:.2f}"


def _rounded(value: float) -> str:
    """Return three significant digits: repeats differ by more than that."""
    value = float(f"{value:.3g}")
    return f"{value:,.0f}" if value >= 100 else f"{value:g}"
