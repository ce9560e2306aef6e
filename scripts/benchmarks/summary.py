"""The tables of docs/contributing/performance*.md: a few figures of each scenario. Pure.

Each table stands between two comments of its page, with its command and machine below it. A run replaces the tables
whose scenarios it has all measured.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from statistics import fmean

from benchmarks import expectations, headline
from benchmarks.actors import actors, durable, shards, tasks, workflows
from benchmarks.actors.commit import CALLS, COMMIT
from benchmarks.cluster import containers, deploy, distance, failover, raft
from benchmarks.network import (
    compressions,
    costs,
    failed_calls,
    first_reply,
    ladder,
    large,
    messages,
    plain_http,
    pythons,
    starts,
    streams,
    telemetry,
    threads,
    tls,
)
from benchmarks.ratios import against, faster, times
from benchmarks.results import Results, Spread
from benchmarks.run import OURS, REFERENCE, Run

#: The name of the table of CPU against size.
COSTS = "costs"
#: The name of the table of failed calls.
RETRIES = "retries"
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


def _of_messages(case: str, dividend: str, divisor: str) -> Figure:
    return Figure(
        case, messages.SCENARIO, case, "cpu_us", quotient=times(messages.SCENARIO, case, "cpu_us", dividend, divisor)
    )


def _of_start(text: str, case: str, peer: str) -> Figure:
    scenario = first_reply.SCENARIO
    return Figure(text, scenario, case, "cpu_ms", quotient=times(scenario, case, "cpu_ms", theirs=peer))


_POSTGRES = (durable.POSTGRES,)
#: The cases of the scenario `failover` that the page shows.
FAULTS = (failover.LEADER, failover.FROZEN, failover.DEAF, *failover.LOSSES, failover.ON_ETCD)

TABLES = {
    expectations.SCENARIO: tuple(
        Figure(row.measure, expectations.SCENARIO, row.case, row.metric) for row in expectations.EXPECTATIONS
    ),
    headline.SCENARIO: tuple(
        _ratio(f"{case} ÷ {peer}", headline.SCENARIO, case, peer) for case, peer in headline.RATIOS
    ),
    ladder.SCENARIO: tuple(Figure(case, ladder.SCENARIO, case, "cpu_us") for case in ladder.RUNGS.values()),
    streams.SCENARIO: tuple(
        Figure(
            row.ratio,
            streams.SCENARIO,
            row.text,
            row.metric,
            quotient=faster(streams.SCENARIO, row.text, row.metric, row.peer),
        )
        for row in streams.ROWS
    ),
    large.SCENARIO: tuple(Figure(row.text, large.SCENARIO, row.text, "cpu_us") for row in large.ROWS),
    compressions.SCENARIO: tuple(
        Figure(message, compressions.SCENARIO, compressions.case(message, None), "cpu_us")
        for message in compressions.MESSAGES
    ),
    pythons.SCENARIO: tuple(Figure(case, pythons.SCENARIO, case, "cpu_us") for case in pythons.CASES),
    "start": (
        *(_of_start(f"`{case}` ÷ grpclib's channel", case, "grpclib") for case in first_reply.CASES),
        *(_of_start(f"{row.text} ÷ {row.peer}", row.text, row.peer) for row in starts.ROWS),
    ),
    "replies": (_of_messages(messages.GRPC_CALL, messages.PEER, OURS),),
    "messages": tuple(_of_messages(case, OURS, messages.PEER) for case in (*messages.OPERATIONS, messages.JSON_CALL)),
    "web": tuple(
        Figure(
            f"{case} ÷ {plain_http.THEIRS}",
            plain_http.SCENARIO,
            case,
            "cpu_us",
            quotient=times(plain_http.SCENARIO, case, "cpu_us", theirs=plain_http.THEIRS),
        )
        for case in (*plain_http.SERVERS, plain_http.CLIENT)
    ),
    "threads": tuple(
        Figure(
            f"server CPU, {case} ÷ {threads.THEIRS}",
            threads.SCENARIO,
            case,
            "server_us",
            quotient=times(threads.SCENARIO, case, "server_us", theirs=threads.THEIRS),
        )
        for case in threads.CASES
    ),
    COSTS: (Figure("", costs.SCENARIO, costs.case(costs.APIS[0], costs.SIZED[0], costs.SMALL), "cpu_us"),),
    "overhead": (
        Figure("full TLS handshakes/s", "tls", tls.WHOLE, peers=(REFERENCE,)),
        _against("tiny calls/s with metrics ÷ without", "telemetry", telemetry.METRICS, telemetry.OFF),
        _against("tiny calls/s with 1 % traced ÷ without", "telemetry", telemetry.TRACES, telemetry.OFF),
    ),
    RETRIES: tuple(
        Figure(fault, failed_calls.SCENARIO, failed_calls.case(fault, failed_calls.POOL), "failed")
        for fault in failed_calls.FAULTS
    ),
    "durable": (
        Figure("calls/s of actors without a state, 16 in flight", actors.SCENARIO, actors.CASES[0].text),
        Figure(
            "calls/s of actors without a state whose method awaits, 16 in flight", actors.SCENARIO, actors.CASES[2].text
        ),
        Figure(
            "calls/s of actors without a state on Orbit-RS's stream, 64 in flight",
            actors.SCENARIO,
            actors.ON_STREAM.text,
        ),
        *(
            # PostgreSQL is one server in every case, so its figures stand only beside those of one node.
            Figure(f"durable calls/s, {case}", COMMIT, case, peers=_POSTGRES if nodes == 1 else ())
            for case, (nodes, *_) in CALLS.items()
        ),
        Figure("transfers/s, three nodes, 64 in flight", "transactions", durable.UNIFORM, peers=_POSTGRES),
        Figure("transfers/s with 10 % on one hot actor", "transactions", durable.HOT, peers=_POSTGRES),
    ),
    "update": (
        _ratio(f"{headline.DURABLE} ÷ {durable.POSTGRES}", headline.SCENARIO, headline.DURABLE, durable.POSTGRES),
    ),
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
    "tasks": tuple(
        _against(f"{ours} ÷ {theirs}: {text}", tasks.SCENARIO, ours, theirs, metric)
        for ours, theirs in tasks.PAIRS
        for metric, text in (("cpu_ms", "CPU"), ("calls_per_s", "rate"))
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
    deploy.SCENARIO: tuple(Figure(day, deploy.SCENARIO, day, "s") for day in deploy.DAYS),
    "distance": tuple(
        Figure(f"{case}: {heading}", distance.SCENARIO, case, metric, (raft.ETCD,))
        for case in distance.CASES
        for metric, heading in distance.METRICS.items()
    ),
}
SCENARIOS = list(dict.fromkeys(figure.scenario for figures in TABLES.values() for figure in figures))

_MARKED = re.compile(r"(<!-- scripts/bench writes (\w+) -->\n).*?(<!-- to here -->)", re.DOTALL)


def scenarios_of(page: str) -> list[str]:
    """Return the scenarios that the page's tables need."""
    return list(dict.fromkeys(figure.scenario for marked in _MARKED.finditer(page) for figure in TABLES[marked[2]]))


def tables_with_other_interpreter(page: str, scenarios: Collection[str]) -> list[str]:
    """Return the names of the page's tables that these scenarios renew, and whose command has `--python`."""
    return [
        marked[2]
        for marked in _MARKED.finditer(page)
        if " --python " in marked[0] and all(figure.scenario in scenarios for figure in TABLES[marked[2]])
    ]


def renewed(page: str, run: Run, caption: str) -> str:
    """Return the page with the tables of this run. `caption` names the run's command and machine."""
    measured = {key.scenario for key in run.results.values}
    others = [each.name for each in run.of_kind(OURS) if each.name != OURS]

    def replace(marked: re.Match[str]) -> str:
        figures = TABLES[marked[2]]
        if not {figure.scenario for figure in figures} <= measured:
            return marked[0]
        if not any(run.results.get(each.scenario, str(each.case), OURS, each.metric) for each in figures):
            return marked[0]  # --case has left them out
        cells = {
            expectations.SCENARIO: _expectation_rows(run.results, others),
            ladder.SCENARIO: _ladder_rows(run.results, others),
            large.SCENARIO: _large_rows(run.results, others),
            compressions.SCENARIO: _compression_rows(run.results),
            pythons.SCENARIO: _python_rows(run.results, others),
            COSTS: _cost_rows(run.results),
            RETRIES: _retry_rows(run.results),
            deploy.SCENARIO: _deploy_rows(run.results),
        }.get(marked[2], _rows(figures, run.results, others))
        lines = "".join(f"| {' | '.join(row)} |\n" for row in cells)
        return f"{marked[1]}\n{lines}\n{_caption_of(figures, caption)}\n\n{marked[3]}"

    return _MARKED.sub(replace, page)


def _caption_of(figures: Sequence[Figure], caption: str) -> str:
    """Return the caption with only what the command needs to measure these figures."""
    scenarios = " ".join(dict.fromkeys(figure.scenario for figure in figures))
    shortened = re.sub(r" --(against|contender|json|markdown) [^ `]+", "", caption)
    return re.sub(r"(?<=`scripts/bench)( [a-z][a-z-]*)*", f" {scenarios}", shortened)


def _interpreter(contender: str) -> str:
    """Return the heading for orbit-lite on an interpreter that `--python` has added."""
    return contender.removeprefix(f"{OURS}, ")


def _with_range(found: Spread) -> str:
    median = _rounded(found.median)
    return median if found.low == found.high else f"{median} ({_rounded(found.low)}–{_rounded(found.high)})"


def _expectation_rows(results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    """Yield the comparison with Orbit-RS. A figure that misses its expectation is bold."""
    yield ["Orbit-RS expects", "measured", "CPython", *map(_interpreter, others)]
    yield ["---", "---", *["---:"] * (1 + len(others))]
    for row in expectations.EXPECTATIONS:
        cells = []
        for contender in (OURS, *others):
            found = Spread.of(results.get(expectations.SCENARIO, row.case, contender, row.metric))
            cells.append(f"**{_with_range(found)}**" if row.is_missed(found) else _with_range(found))
        yield [row.expected, _judged(row.measure, results, expectations.SCENARIO, row.case), *cells]


def _ladder_rows(results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    """Yield our CPU for each rung, and its ratios to grpc.aio and to further interpreters."""
    elsewhere = [f"{_interpreter(name)} ÷ CPython" for name in others]
    yield ["each rung adds", "our CPU, µs", f"{REFERENCE} ÷ ours", "range", *elsewhere]
    yield ["---", *["---:"] * (3 + len(others))]
    for case in ladder.RUNGS.values():
        ours = Spread.of(results.get(ladder.SCENARIO, case, OURS, "cpu_us"))
        lead = results.ratio(ladder.SCENARIO, case, "cpu_us", REFERENCE, OURS)
        cells = ["", ""] if lead is None else [_rounded(lead.median), f"{_rounded(lead.low)}–{_rounded(lead.high)}"]
        ratios = (results.ratio(ladder.SCENARIO, case, "cpu_us", name, OURS) for name in others)
        cells += ["" if ratio is None else _with_range(ratio) for ratio in ratios]
        yield [_judged(case, results, ladder.SCENARIO, case), _rounded(ours.median), *cells]


def _large_rows(results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    """Yield grpcio's CPU divided by ours, with each allocator and on further interpreters, and then their means."""
    columns = {heap: (heap, OURS) for heap in large.HEAPS}
    columns |= {_interpreter(name): (large.USUAL, name) for name in others}
    yield ["grpcio's CPU ÷ ours", *columns]
    yield ["---", *["---:"] * len(columns)]
    for row in large.ROWS:
        leads = (large.lead(results, row, *column) for column in columns.values())
        cells = ("" if lead is None else _with_range(lead) for lead in leads)
        yield [_judged(row.text, results, large.SCENARIO, row.text), *cells]
    means = (large.mean_lead(results, *column) for column in columns.values())
    yield ["geometric mean", *("" if mean is None else _rounded(mean) for mean in means)]


def _python_rows(results: Results, others: Sequence[str]) -> Iterator[list[str]]:
    yield ["CPU for", "CPython, µs", *(f"{_interpreter(name)} ÷ CPython" for name in others)]
    yield ["---", *["---:"] * (1 + len(others))]
    for case in pythons.CASES:
        cpython = Spread.of(results.get(pythons.SCENARIO, case, OURS, "cpu_us"))
        ratios = (results.ratio(pythons.SCENARIO, case, "cpu_us", name, OURS) for name in others)
        cells = ("" if ratio is None else _with_range(ratio) for ratio in ratios)
        yield [_judged(case, results, pythons.SCENARIO, case), _rounded(cpython.median), *cells]


def _judged(text: str, results: Results, scenario: str, case: str) -> str:
    """Return the name of a row, with a warning if other processes have disturbed its measurement."""
    return f"{text} {DISTURBED}" if results.is_disturbed(scenario, case) else text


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
    yield ["figure", "median", *["range"] * varies, *map(_interpreter, measured), *["beside"] * compares]
    yield ["---", *["---:"] * (1 + varies + len(measured)), *["---"] * compares]
    for figure in figures:
        ours = figure.of(results)
        if ours is not None and not (figure.metric == "calls_per_s" and ours.says_nothing):
            yield [
                _judged(figure.text, results, figure.scenario, str(figure.case)),
                _rounded(ours.median),
                *[spread(figure)] * varies,
                *(elsewhere(figure).get(name, "") for name in measured),
                *[", ".join(beside(figure))] * compares,
            ]


def _compression_rows(results: Results) -> Iterator[list[str]]:
    """Yield each message's bytes and CPU in each compression."""

    def cell(message: str, compression: str | None, metric: str) -> str:
        found = results.spread(compressions.SCENARIO, compressions.case(message, compression), OURS, metric)
        return "" if found is None else _rounded(found.median)

    units = {"bytes": "bytes", "cpu_us": "CPU µs"}
    columns = [(compression, metric) for metric in units for compression in compressions.COMPRESSIONS]
    yield ["message", *(f"{units[metric]}, {compression or 'plain'}" for compression, metric in columns)]
    yield ["---", *["---:"] * len(columns)]
    for message in compressions.MESSAGES:
        yield [message, *(cell(message, *column) for column in columns)]


def _retry_rows(results: Results) -> Iterator[list[str]]:
    """Yield the failed calls of all rounds together, since a median would hide a loss."""
    measured = results.contenders(failed_calls.SCENARIO)
    contenders = {client: name for name in measured for client in failed_calls.CLIENTS.get(name, ())}

    def rounds(fault: str, client: str, metric: str) -> list[float]:
        return results.get(failed_calls.SCENARIO, failed_calls.case(fault, client), contenders[client], metric)

    def cell(fault: str, client: str) -> str:
        failed = sum(rounds(fault, client, "failed"))
        attempts = fmean(rounds(fault, client, "attempts"))
        return f"{failed:,.0f} ({attempts:.2f})"

    yield ["fault", "calls", *contenders]
    yield ["---", *["---:"] * (1 + len(contenders))]
    for fault in failed_calls.FAULTS:
        calls = sum(rounds(fault, failed_calls.POOL, "calls"))
        if calls:  # a quick run leaves faults out
            yield [fault, f"{calls:,.0f}", *(cell(fault, client) for client in contenders)]


def _deploy_rows(results: Results) -> Iterator[list[str]]:
    """Yield each day's pauses, and the puts that orbit-lite has failed or lost in all rounds together."""
    contenders = results.contenders(deploy.SCENARIO)

    def pause(day: str, contender: str) -> str:
        found = Spread.of(results.get(deploy.SCENARIO, day, contender, "s"))
        return f"{found.median:.2f} ({found.low:.2f}–{found.high:.2f})"

    yield ["day", *contenders, "our puts", "failed", "lost"]
    yield ["---", *["---:"] * (len(contenders) + 3)]
    for day in results.cases(deploy.SCENARIO):
        counts = (sum(results.get(deploy.SCENARIO, day, OURS, metric)) for metric in ("puts", "failed", "lost"))
        yield [day, *(pause(day, contender) for contender in contenders), *(f"{count:,.0f}" for count in counts)]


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
