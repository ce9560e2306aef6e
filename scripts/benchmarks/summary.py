"""The tables of docs/contributing/performance.md: a few figures of each scenario. Pure.

Each table stands between two marks of the page. A run replaces the tables whose scenarios it has all measured.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from benchmarks.actors import actors, durable, live, rows, shards, workflows
from benchmarks.actors.commit import CALLS, COMMIT, COUNTS, RELEASE, STAGES, WORKS
from benchmarks.cluster import etcd, failover, raft
from benchmarks.network import balancing, drop_in, first_reply, memory, stream, telemetry, tls, unary
from benchmarks.network import table as echo_table
from benchmarks.operations import data, following
from benchmarks.results import Results
from benchmarks.run import OURS, REFERENCE, Run


@dataclass(frozen=True, slots=True)
class Figure:
    """A row. peers: the contenders to show beside ours. has_ratio: with ours divided by theirs."""

    text: str
    scenario: str
    case: object
    metric: str = "calls_per_s"
    peers: tuple[str, ...] = ()
    has_ratio: bool = False


_GRPC, _RAY = (REFERENCE, "grpclib"), (actors.RAY,)
_DIRECT, _ALONE, _WAITING, _, _FORWARDED = (case.text for case in actors.CASES)
_DATABASE = (durable.ON_DATABASE,)

TABLES = {
    "calls": (
        Figure("tiny gRPC calls/s", "unary", unary.case("tiny", 16), peers=_GRPC),
        Figure("typical gRPC calls/s", "unary", unary.case("typical", 16), peers=_GRPC),
        Figure("a tiny call alone, p50 in µs", "unary", unary.case("tiny", 1), "p50_us", _GRPC),
        Figure("messages/s on one stream", "stream", stream.CASE, peers=_GRPC),
        Figure(
            "a typical message through the codec, µs", "codec", "typical", "all_us", ("betterproto", "protobuf upb")
        ),
        Figure("a server's memory per idle connection, KB", "memory", memory.CONNECTIONS, "kb", _GRPC),
    ),
    echo_table.SCENARIO: (
        Figure(
            f"CPU of an {echo_table.CASE}, µs",
            echo_table.SCENARIO,
            echo_table.CASE,
            "cpu_us",
            (REFERENCE,),
            has_ratio=True,
        ),
    ),
    "grpcio": tuple(
        Figure(f"{case.name}, calls/s", drop_in.SCENARIO, case.name, peers=(drop_in.THEIRS,), has_ratio=True)
        for case in drop_in.CASES
    ),
    "start": tuple(
        Figure(f"`{case}`, ms of CPU", first_reply.SCENARIO, case, "cpu_ms", ("grpclib",), has_ratio=True)
        for case in first_reply.CASES
    ),
    "actors": (
        Figure("actor calls/s", "actors", _DIRECT, peers=_RAY),
        Figure("actor calls/s of a method that awaits", "actors", _WAITING, peers=_RAY),
        Figure("actor calls/s, each forwarded by another node", "actors", _FORWARDED),
        Figure("an actor call alone, p50 in µs", "actors", _ALONE, "p50_us", _RAY),
    ),
    "durable": (
        Figure("durable calls/s", "durable", durable.DIFFERENT),
        Figure("durable calls/s of one actor", "durable", durable.ONE),
        Figure("a durable call alone, p50 in µs", "durable", durable.ALONE, "p50_us"),
        Figure("transactions/s across two nodes", "transactions", durable.UNIFORM, peers=(durable.POSTGRES,)),
        Figure("transactions/s with 10 % on one hot actor", "transactions", durable.HOT, peers=(durable.POSTGRES,)),
    ),
    "workflows": tuple(
        Figure(f"five-step workflows/s on {case}", workflows.SPEED, case, peers=(workflows.RESTATE,))
        for case in (workflows.case(nodes, count) for nodes in workflows.CLUSTERS for count in workflows.IN_FLIGHT)
    ),
    "runs": (
        Figure(f"{workflows.MEMORY}, MiB", workflows.SIZE, workflows.MEMORY, "figure"),
        Figure(f"{workflows.SECOND_HALF}, MiB", workflows.SIZE, workflows.SECOND_HALF, "figure"),
        Figure(workflows.STEP_COST, workflows.SIZE, workflows.STEP_COST, "figure"),
    ),
    data.SCENARIO: (
        *(
            Figure(f"{command}: {text}, growth for 10 times the actors", data.SCENARIO, data.compared(command), metric)
            for command in data.COMMANDS
            for metric, text in data.RATIOS.items()
        ),
        *(Figure(f"{case}, s", data.SCENARIO, case, "s") for case in map(data.sized, data.COMMANDS)),
    ),
    "live": tuple(Figure(case, live.SCENARIO, case, "figure") for case in (live.WAY, *live.DELIVERIES.values())),
    "rows": (
        *(Figure(case.text, rows.SCENARIO, case.text, "figure") for case in rows.CASES),
        Figure(f"{rows.MEMORY}, MiB", rows.SCENARIO, rows.MEMORY, "figure"),
    ),
    COMMIT: tuple(
        Figure(f"durable calls/s, {case}", COMMIT, case, peers=(durable.POSTGRES,), has_ratio=True) for case in CALLS
    ),
    RELEASE: tuple(Figure(f"{case}, per s", RELEASE, case) for case in WORKS),
    following.FOLLOW: tuple(
        Figure(f"durable calls/s, {case}", following.FOLLOW, case, peers=(following.NONE,), has_ratio=True)
        for case in following.CASES
    ),
    STAGES: (Figure("all", STAGES, "all", "python_calls"),),
    "failover": (
        *(Figure(f"{case}, s", "failover", case, "s") for case in failover.WAITS),
        Figure("calls that failed, in all trials", "failover", failover.ALL, "failed"),
    ),
    "leases": (
        Figure(f"minutes of {failover.LOAD}", "failover", failover.LOAD, "minutes"),
        Figure("leases lost meanwhile", "failover", failover.LOAD, "lost"),
    ),
    "idle": (Figure("CPU of an idle cluster, % of a core", "idle", failover.IDLE, "percent"),),
    "raft": (
        Figure("puts/s, 64 in flight", "raft", raft.case(64), peers=(raft.ETCD,)),
        Figure("a put alone, p50 in µs", "raft", raft.case(1), "p50_us", (raft.ETCD,)),
    ),
    "state": (
        Figure("durable calls/s on the Raft log", "state", durable.DIFFERENT, peers=_DATABASE),
        Figure("transactions/s on the Raft log", "state", durable.UNIFORM, peers=_DATABASE),
    ),
    "shards": tuple(
        Figure(f"{text}, {case.shards} shard{'s' * (case.shards > 1)}", "shards", case, metric)
        for text, cases, metric in (
            ("calls/s of a method that computes", shards.LONG, "calls_per_s"),
            ("node's CPU per short call, µs", shards.SHORT, "server_us"),
            ("node's CPU per durable call, µs", shards.DURABLE, "server_us"),
            ("node's memory, MiB", shards.SHORT, "mib"),
        )
        for case in reversed(cases)
    ),
    "balancing": (
        *(Figure(f"{case}: p99 in µs", "balancing", case, "p99_us") for case in (*balancing.CASES, balancing.KILLED)),
        Figure(f"{balancing.KILLED}: lost calls", "balancing", balancing.KILLED, "lost"),
    ),
    "overhead": (
        Figure("tiny calls/s with mutual TLS", "tls", tls.CALLS, peers=(REFERENCE,)),
        Figure("new connections/s that resume a TLS session", "tls", tls.CONNECTIONS, peers=(REFERENCE,)),
        Figure("new connections/s with a full handshake", "tls", tls.WHOLE, peers=(REFERENCE,)),
        Figure("tiny calls/s without metrics", "telemetry", telemetry.OFF),
        Figure("tiny calls/s with metrics", "telemetry", telemetry.METRICS),
        Figure("tiny calls/s with metrics, 1 % traced", "telemetry", telemetry.TRACES),
    ),
    "etcd": (
        Figure("client's CPU per put, 64 in flight, µs", "etcd", "put, 64 in flight", "client_us", (etcd.PEER,)),
        Figure("client's CPU per put alone, µs", "etcd", "put, 1 in flight", "client_us", (etcd.PEER,)),
        Figure("events/s of a watch that replays history", "etcd", etcd.WATCH, peers=(etcd.PEER,)),
    ),
}

_MARKED = re.compile(r"(<!-- scripts/bench writes (\w+) -->\n).*?(<!-- to here -->)", re.DOTALL)


def renewed(page: str, run: Run, caption: str) -> str:
    """Return the page with the tables of this run. caption: the command and the machine."""

    def replace(marked: re.Match[str]) -> str:
        figures = TABLES[marked[2]]
        if not {figure.scenario for figure in figures} <= {key.scenario for key in run.results.values}:
            return marked[0]
        if not any(run.results.get(each.scenario, str(each.case), OURS, each.metric) for each in figures):
            return marked[0]  # --case has left them out
        others = [each.name for each in run.of_kind(OURS) if each.name != OURS]
        cells = _stage_rows(run.results) if marked[2] == STAGES else _rows(figures, run.results, others)
        lines = "".join(f"| {' | '.join(row)} |\n" for row in cells)
        return f"{marked[1]}\n{lines}\n{_caption_of(figures, caption)}\n\n{marked[3]}"

    return _MARKED.sub(replace, page)


def _caption_of(figures: Sequence[Figure], caption: str) -> str:
    """Return the caption with only what the command needs to measure these figures."""
    scenarios = " ".join(dict.fromkeys(figure.scenario.replace("idle", failover.SCENARIO) for figure in figures))
    shortened = re.sub(r" --(against|contender|markdown) [^ `]+", "", caption)
    return re.sub(r"(?<=scripts/bench )[a-z ]+(?= --|`)", scenarios, shortened)


def _rows(figures: Sequence[Figure], results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    """Yield the heading, its rule, and the figures. others: orbit-lite on further interpreters."""

    def medians(figure: Figure, contenders: Sequence[str]) -> Iterator[tuple[str, str]]:
        for name in contenders:
            if found := results.spread(figure.scenario, str(figure.case), name, figure.metric):
                yield name, _rounded(found.median)

    def beside(figure: Figure) -> Iterator[str]:
        for name, median in medians(figure, figure.peers):
            ratio = results.ratio(figure.scenario, str(figure.case), figure.metric, OURS, name)
            yield f"{name}: {median}" + (f" (ratio {ratio.median:.2f})" if figure.has_ratio and ratio else "")

    def spread(figure: Figure) -> str:
        found = results.spread(figure.scenario, str(figure.case), OURS, figure.metric)
        return f"{_rounded(found.low)}–{_rounded(found.high)}" if found and found.low != found.high else ""

    varies = any(map(spread, figures))
    compares = any(figure.peers for figure in figures)
    interpreters = (name.removeprefix(f"{OURS}, ") for name in others)
    yield ["figure", "median", *["range"] * varies, *interpreters, *["beside"] * compares]
    yield ["---", *["---:"] * (1 + varies + len(others)), *["---"] * compares]
    for figure in figures:
        if ours := results.spread(figure.scenario, str(figure.case), OURS, figure.metric):
            elsewhere = dict(medians(figure, others))
            yield [
                figure.text,
                _rounded(ours.median),
                *[spread(figure)] * varies,
                *(elsewhere.get(name, "") for name in others),
                *[", ".join(beside(figure))] * compares,
            ]


def _stage_rows(results: Results) -> Iterator[list[str]]:
    yield ["stage", *COUNTS.values()]
    yield ["---", *["---:"] * len(COUNTS)]
    for stage in results.cases(STAGES):
        counts = (results.get(STAGES, stage, OURS, metric)[0] for metric in COUNTS)
        yield [stage, *(_rounded(round(count, 1)) for count in counts)]


def _rounded(value: float) -> str:
    """Return three significant digits: repeats differ by more than that."""
    value = float(f"{value:.3g}")
    return f"{value:,.0f}" if value >= 100 else f"{value:g}"
