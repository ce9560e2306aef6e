"""The pure parts of scripts/bench: statistics, ratios, and outputs."""

from __future__ import annotations

import asyncio
import json
import math
import re
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from itertools import islice
from pathlib import Path
from random import Random
from xml.etree import ElementTree

import pytest

from benchmarks import expectations, headline, ratios, report, summary, works
from benchmarks.actors import (
    durable,
    durable_side,
    live,
    outbox,
    postgres,
    rows,
    workflows,
)
from benchmarks.cluster import containers, deploy, raft, raft_side
from benchmarks.command import arguments
from benchmarks.load import open_loop, turns
from benchmarks.network import (
    cost_chart,
    costs,
    failed_calls,
    failed_calls_side,
    ladder,
    message_operations,
    pythons,
    starts,
)
from benchmarks.network.message_samples import SAMPLES
from benchmarks.operations import data
from benchmarks.plot import svg
from benchmarks.processes import Contender, environment, halves
from benchmarks.results import Results, Spread, percentile, ratio_of
from benchmarks.run import Run
from orbit_lite.testing.etcd import find_etcd
from tests import needs
from tests.helpers.programs import run_python

OURS, REFERENCE = "orbit-lite", "grpc.aio"
TINY = "tiny, 16 in flight"
QUIET = 0.1
PAGE = Path(__file__).parents[2] / "docs/contributing/performance.md"
PAGES = sorted(PAGE.parent.glob("performance*.md"))


def results(ours: Sequence[float], theirs: Sequence[float]) -> Results:
    found = Results()
    for contender, values in ((OURS, ours), (REFERENCE, theirs)):
        for value in values:
            found.add("unary", TINY, contender, {"calls_per_s": value})
    return found


def measured(run: Run, scenario: str, metric: str, contender: str = OURS) -> set[str]:
    """Return the cases for which the contender has this metric."""
    return {case for case in run.results.cases(scenario) if run.results.get(scenario, case, contender, metric)}


def facts(run: Run) -> report.Facts:
    return report.Facts.gather(run, ["--quick"], QUIET)


def test_a_spread_has_median_and_extremes() -> None:
    assert Spread.of([5, 1, 2]) == Spread(2, 1, 5)


def test_a_spread_of_nothing_is_an_error() -> None:
    with pytest.raises(ValueError, match="at least one"):
        Spread.of([])


@pytest.mark.parametrize(("values", "noisy"), [([100, 90, 110], False), ([100, 80, 120], True), ([0, 0], False)])
def test_a_figure_is_noisy_when_its_repeats_are_far_apart(values: list[float], noisy: bool) -> None:
    assert Spread.of(values).is_noisy is noisy


@pytest.mark.parametrize(("part", "value"), [(0.0, 1), (0.5, 50), (0.99, 99), (0.999, 100), (1.0, 100)])
def test_a_percentile_is_a_value_that_was_measured(part: float, value: int) -> None:
    assert percentile(range(1, 101), part) == value


def test_there_is_no_percentile_of_nothing() -> None:
    assert math.isnan(percentile([], 0.5))


def test_a_ratio_compares_repeat_with_repeat() -> None:
    # A disturbance that slows both sides of the last repeat leaves the ratio as it is.
    assert ratio_of([200, 200, 20], [100, 100, 10]) == Spread(2, 2, 2)


def test_a_ratio_needs_both_sides() -> None:
    assert ratio_of([1.0], []) is None
    assert ratio_of([1.0], [0.0]) is None


def test_repeats_are_interleaved_and_change_direction() -> None:
    first, second = Contender("a", "a"), Contender("b", "b")
    order = [
        (repeat, contender.name) for repeat, contender in Run((first, second), repeats=2).interleaved([first, second])
    ]
    assert order == [(0, "a"), (0, "b"), (1, "b"), (1, "a")]


@pytest.mark.parametrize(
    ("cpus", "shares"),
    [
        ([], ([], [])),
        ([0], ([], [])),
        ([1, 0], ([0], [1])),
        ([0, 1, 2], ([0], [1, 2])),
        ([4, 5, 6, 7], ([4, 5], [6, 7])),
    ],
)
def test_server_and_client_share_no_cpu(cpus: list[int], shares: tuple[list[int], list[int]]) -> None:
    assert halves(cpus) == shares


@pytest.mark.parametrize(("callers", "workers"), [(1, 4), (4, 4), (10, 3), (3, 5)])
def test_the_workers_use_every_connection(callers: int, workers: int) -> None:
    used = set()
    for worker in range(workers):
        mine = turns(range(callers), workers, worker)
        used |= {next(mine) for _ in range(callers)}
    assert used == set(range(callers))


def test_the_works_are_the_same_bytes_in_betterproto_and_orbit_lite() -> None:
    from orbit_lite.codec import encode

    ours, plain = works.generated(), works.plain()
    for make in (works.make_tiny, works.make_typical, lambda schema: works.make_message(schema, 1000)):
        assert encode(make(ours)) == bytes(make(plain))


@pytest.mark.parametrize("name", ["tiny", "typical", "stream"])
def test_the_raw_echo_sends_as_many_bytes(name: str) -> None:
    from orbit_lite.codec import encode

    schema = works.generated()
    made = {"tiny": works.make_tiny(schema), "typical": works.make_typical(schema)}
    message = made.get(name) or works.make_message(schema, 1000)
    assert len(encode(message)) == works.SIZES[name]


def test_the_measured_machine_comes_back_from_its_snapshot() -> None:
    machine, other = raft_side.PutMachine(), raft_side.PutMachine()
    for key, value in ((b"", b""), (b"a", b"1"), (b"key2", b"v" * 300), (b"a", b"2")):
        machine.apply(1, raft_side.KEY_LENGTH.pack(len(key)) + key + value)
    other.apply(1, raft_side.KEY_LENGTH.pack(1) + b"zx")
    other.restore(machine.snapshot())
    assert (other.values, other.revision) == ({b"": b"", b"a": b"2", b"key2": b"v" * 300}, 4)


def test_without_etcd_the_cluster_is_measured_alone_with_a_note() -> None:
    run = Run((Contender(OURS, OURS),), repeats=2)
    labels = [label for label, _ in raft.raft(run)]
    assert labels[1:-1] == [f"raft: {count} in flight, {OURS}" for count in (1, 64, 256) for _ in range(2)]
    assert "no program etcd" in run.results.notes["raft", OURS]


def test_with_etcd_both_clusters_take_turns() -> None:
    run = Run((Contender(OURS, OURS),), repeats=2, etcd=Path("etcd"))
    turns_of = [label.rpartition(", ")[2] for label, _ in raft.raft(run)][1:5]
    assert turns_of == [OURS, "etcd", "etcd", OURS]


def test_a_transaction_has_accounts_of_two_homes() -> None:
    homes = (range(10), range(10, 20), range(20, 30))
    drawn = list(islice(durable_side.pairs(homes, 0.1, Random(1)), 2000))
    assert all(source // 10 != target // 10 for source, target in drawn)
    assert {account for pair in drawn for account in pair} == set(range(30))
    # One account has a tenth of all transactions, and its share of the others.
    assert sum(0 in pair for pair in drawn) / len(drawn) == pytest.approx(0.1 + 0.9 * 2 / 30, abs=0.03)


def test_transactions_on_one_hot_actor_are_compared_with_uniform_ones() -> None:
    found = Results()
    for case, speeds in ((durable.UNIFORM, (1000, 100)), (durable.HOT, (500, 50))):
        for speed in speeds:
            found.add("transactions", case, OURS, {"calls_per_s": speed})
    assert ratios.against("transactions", durable.HOT, durable.UNIFORM)(found) == Spread(0.5, 0.5, 0.5)


def test_figures_of_several_programs_become_one() -> None:
    parts = [{"calls": 100, "calls_per_s": 50, "p50_us": 10, "p99_us": 20, "p999_us": 30, "client_us": 5}]
    parts.append({"calls": 300, "calls_per_s": 150, "p50_us": 30, "p99_us": 90, "p999_us": 95, "client_us": 5})
    found = durable.together(parts)
    assert (found["calls"], found["calls_per_s"], found["p50_us"], found["p99_us"]) == (400, 200, 25, 90)


def test_without_postgres_transactions_are_measured_alone_with_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgres, "find_postgres", lambda: None)
    run = Run((Contender(OURS, OURS),), repeats=1)
    assert [label for label, _ in durable.transactions(run)][1:-1] == [
        f"transactions: {case}, {OURS}" for case in (durable.UNIFORM, durable.HOT, durable.BY_CLIENT)
    ]
    assert "no program postgres" in run.results.notes["transactions", OURS]


@pytest.mark.bench
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_quick_run_of_message_operations_measures_each_on_each_sample():
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.001, quick=True)
    try:
        for _, step in message_operations.message_operations(run):
            step()
    finally:
        run.end()
    if run.results.notes:
        pytest.skip(run.results.notes[message_operations.SCENARIO, OURS])
    cases = {message_operations.case(name, sample) for name in message_operations.OPERATIONS for sample in SAMPLES}
    assert measured(run, message_operations.SCENARIO, "growth") == cases


@pytest.mark.bench
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_quick_run_of_starts_fills_each_row_of_its_table():
    pytest.importorskip("grpc_tools")
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.001, quick=True)
    try:
        for _, step in starts.starts(run):
            step()
    finally:
        run.end()
    assert all(figure.of(run.results).median > 0 for figure in summary.TABLES["start"])


@pytest.mark.bench
@pytest.mark.slow
def test_a_quick_run_of_rows_measures_each_case() -> None:
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.01, quick=True)
    try:
        for _, step in rows.rows(run):
            step()
    finally:
        run.end()
    assert measured(run, rows.SCENARIO, "figure") == {*(case.text for case in rows.CASES), rows.MEMORY}


@pytest.mark.bench
@pytest.mark.slow
def test_a_quick_run_of_django_measures_each_case():
    run = Run((Contender(OURS, OURS),), repeats=1, quick=True)
    try:
        for _, step in outbox.outbox(run):
            step()
    finally:
        run.end()
    if run.results.notes:
        pytest.skip(run.results.notes[outbox.SCENARIO, OURS])
    assert measured(run, outbox.SCENARIO, "ms") >= {
        outbox.ENQUEUE,
        outbox.START,
        outbox.SMALL_BACKLOG,
        outbox.LARGE_BACKLOG,
    }
    assert measured(run, outbox.SCENARIO, "ms", outbox.PEER) >= {outbox.ENQUEUE, outbox.START}


@pytest.mark.slow
def test_the_work_of_a_lone_durable_call_is_bounded() -> None:
    # The clock stands still: a transfer that waits for a timer never ends.
    stages = json.loads(run_python("-m", "benchmarks.actors.stages_side", env=environment(), timeout=120).stdout)
    transfer, first = stages["all, for a transfer"], stages["all, for a first call"]
    assert transfer["entries"] <= 1.2
    assert transfer["messages"] <= 15
    assert first["entries"] <= 2.2
    assert first["messages"] <= 13  # two rounds of consensus, and no forwarding
    assert first["syncs"] <= 9
    found = stages["all"]
    assert 1 <= found["entries"] <= 1.2
    assert found["messages"] <= 7  # with the client's request
    assert found["syncs"] <= 4.5
    assert found["hand_overs"] <= 2.5
    assert found["tasks"] <= 1.5
    assert found["python_calls"] <= 2_000 or sys.implementation.name != "cpython"


@pytest.mark.bench
@pytest.mark.slow
def test_a_quick_run_of_live_updates_measures_each_case() -> None:
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.01, quick=True)
    for _, step in live.live(run):
        step()
    assert measured(run, live.SCENARIO, "figure") == {live.WAY, *live.DELIVERIES.values()}


@pytest.mark.bench
@pytest.mark.slow
@pytest.mark.timeout(400)  # it starts about 30 processes, one after the other
@needs.linux
def test_a_quick_run_of_data_measures_each_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data, "QUICK_MANY", 100)
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.01, quick=True)
    try:
        for _, step in data.data(run):
            step()
    finally:
        run.end()
    for metric in data.RATIOS:
        assert measured(run, data.SCENARIO, metric) >= set(map(data.compared, data.COMMANDS))


@pytest.mark.bench
@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("postgres")
def test_a_quick_run_of_containers_measures_each_case() -> None:
    etcd = find_etcd() or pytest.skip("etcd is not installed")
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.01, quick=True, etcd=Path(etcd))
    for _, step in containers.containers(run):
        step()
    compared = {containers.CALLS, containers.KILL, containers.DEPLOY}
    assert measured(run, containers.SCENARIO, "figure") == {*compared, containers.IDLE}
    assert measured(run, containers.SCENARIO, "figure", containers.ON_ETCD) == compared
    assert containers.failed_in_deploys(run.results).median == 0


@pytest.mark.slow
@pytest.mark.timeout(600)  # it starts several nodes, and waits for whole runs
def test_without_restate_workflows_are_measured_alone_with_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workflows, "find_restate", lambda: None)
    monkeypatch.setattr(workflows, "CLUSTERS", {1: "one node"})
    run = Run((Contender(OURS, OURS),), repeats=1, seconds=0.01, quick=True)
    try:
        for _, step in workflows.workflows(run):
            step()
    finally:
        run.end()
    monkeypatch.undo()
    assert run.results.get(workflows.SPEED, workflows.case(1, 64), OURS, "calls_per_s")
    assert "Restate is not installed" in run.results.notes[workflows.SPEED, OURS]


@pytest.mark.bench
@pytest.mark.slow
def test_a_quick_run_fills_the_comparisons_with_orbit_rs_and_of_interpreters():
    run = Run((Contender(OURS, OURS), Contender(f"{OURS}, Other", OURS)), repeats=1, seconds=0.05, quick=True)
    try:
        for _, step in (*expectations.expectations(run), *pythons.pythons(run)):
            step()
    finally:
        run.end()
    for name, count in (("expectations", len(expectations.EXPECTATIONS)), ("pythons", len(pythons.CASES))):
        table = summary.renewed(f"<!-- scripts/bench writes {name} -->\n<!-- to here -->", run, "")
        assert len(re.findall(r"\d\** \| \**[\d.,e-]+\** \|$", table, re.MULTILINE)) == count


@pytest.mark.parametrize(
    ("calls", "costs"),
    [(10_000, [80, 40, 41, 30, 20, 21, 19.5, 25, 20]), (400, [80, 80, 80, 80, 80, 80, 30, 30, 30, 30, 30])],
    ids=["a falling cost", "few calls"],
)
def test_pypy_is_warmed_until_its_cost_is_steady(calls, costs):
    rounds = iter(costs)
    pypy = Contender(OURS, OURS, pypy=True)
    Run((pypy,)).warm_until_steady(pypy, lambda _: {"calls": calls, "cpu_us": next(rounds)})
    assert list(rounds) == []


def test_a_figure_that_misses_its_expectation_is_bold():
    run = Run((Contender(OURS, OURS),))
    for row in expectations.EXPECTATIONS:
        run.results.add(expectations.SCENARIO, row.case, OURS, {row.metric: 20_000 if row.least else 2000})
    table = summary.renewed("<!-- scripts/bench writes expectations -->\n<!-- to here -->", run, "")
    assert [line.split(" | ")[0] for line in table.splitlines() if "**" in line] == [
        "| 100,000–500,000 on a pool of ten",
        "| about 80,000 at 1 KB",
        "| 0.5–1 ms at the median",
        "| 100–500 KB for a connection",
        "| under 1 % of CPU when idle",
    ]


async def test_a_pause_of_the_client_counts_for_all_calls_that_were_due_meanwhile():
    pauses = [0.05]

    async def call():
        if pauses:
            time.sleep(pauses.pop())  # noqa: ASYNC251
        await asyncio.sleep(0)

    found = await open_loop(call, rate=1000, seconds=0.02)
    assert found["calls"] == 20
    assert found["p50_us"] >= 30_000


@pytest.mark.slow
@pytest.mark.parametrize("client", failed_calls_side.OPENERS)
@pytest.mark.parametrize(
    ("fault", "failed", "attempts"),
    [(failed_calls.QUICK_FAULTS[failed_calls.RESTART], 0, 2), (failed_calls.Fault(calls=2, refused=1), 2, 4)],
    ids=["a restart", "refusals"],
)
async def test_all_clients_of_failed_calls_make_the_same_attempts(client, fault, failed, attempts):
    if client == failed_calls.GRPCIO:
        pytest.importorskip("grpc")
    found = await failed_calls_side.measure(client, seed=0, **asdict(fault))
    assert (found["failed"], found["attempts"]) == (failed, attempts)


def test_a_wrong_reply_ends_the_measurement() -> None:
    schema = works.generated()
    with pytest.raises(works.WrongMessage):
        works.read_tiny(schema.HealthCheckResponse())


def test_a_plot_is_xml_with_a_bar_for_each_contender() -> None:
    root = ElementTree.fromstring(svg(results([100, 120], [50])))  # noqa: S314  # our own
    assert [element.text for element in root.iter() if element.text in {OURS, REFERENCE}] == [OURS, REFERENCE]


def test_the_chart_and_the_table_of_costs_show_each_ratio_and_mark_losses():
    run = Run((Contender(OURS, OURS),))
    assert cost_chart.chart(run.results) is None
    for api in costs.APIS:
        for shape in costs.SIZED:
            for size in costs.SIZES:
                name = costs.case(api, shape, size)
                run.results.add(costs.SCENARIO, name, OURS, {"cpu_us": 120 if size == 4_000_000 else 50})
                run.results.add(costs.SCENARIO, name, costs.THEIRS, {"cpu_us": 100})
    table = summary.renewed("<!-- scripts/bench writes costs -->\n<!-- to here -->", run, "")
    assert "| aio, unary echo | 0.50 | 0.50 | 0.50 | 0.50 | **1.20** |" in table
    root = ElementTree.fromstring(cost_chart.chart(run.results))  # noqa: S314  # our own
    lines = root.findall("{*}g/{*}polyline")
    heights = {tuple(point.split(",")[1] for point in line.get("points").split()) for line in lines}
    assert len(lines) == 6
    assert heights == {("132.0", "132.0", "132.0", "132.0", "8.8")}


def test_the_table_of_failed_calls_shows_the_loss_of_a_single_round():
    run = Run((Contender(OURS, OURS),))
    losses = {(OURS, "pool"): (0, 7, 0), (OURS, "balanced channel"): (0, 0, 0), (REFERENCE, "grpcio"): (1, 1, 1)}
    for fault in failed_calls.FAULTS:
        for (contender, client), rounds in losses.items():
            for failed in rounds:
                figures = {"calls": 400, "failed": failed, "attempts": 1 + failed / 10}
                run.results.add(failed_calls.SCENARIO, failed_calls.case(fault, client), contender, figures)
    table = summary.renewed("<!-- scripts/bench writes retries -->\n<!-- to here -->", run, "")
    assert "| fault | calls | pool | balanced channel | grpcio |" in table
    assert "| down for 300 ms | 1,200 | 7 (1.23) | 0 (1.00) | 3 (1.10) |" in table


def test_the_table_of_a_deploy_shows_the_loss_of_a_single_round():
    run = Run((Contender(OURS, OURS),))
    for contender in (OURS, raft.ETCD):
        for pause, lost in ((0.1, 0), (0.3, 2), (0.05, 0)):
            run.results.add("deploy", deploy.ROLLING, contender, {"s": pause, "puts": 500, "failed": 0, "lost": lost})
    table = summary.renewed("<!-- scripts/bench writes deploy -->\n<!-- to here -->", run, "")
    assert "| a rolling restart | 0.10 (0.05–0.30) | 0.10 (0.05–0.30) | 1,500 | 0 | 2 |" in table


def test_a_run_renews_the_tables_that_it_has_measured_and_nothing_else() -> None:
    page = "Before.\n<!-- scripts/bench writes raft -->\nold\n<!-- to here -->\nAfter.\n"
    other = "<!-- scripts/bench writes shards -->\nkept\n<!-- to here -->\n"
    run = Run((Contender(OURS, OURS), Contender(f"{OURS}, PyPy", OURS)))
    for contender, speeds in ((OURS, (5503, 3540, 5845)), (f"{OURS}, PyPy", (2486,)), ("etcd", (10_460,))):
        for speed in speeds:
            run.results.add("raft", "64 in flight", contender, {"calls_per_s": speed})
    table = (
        "\n| figure | median | range | PyPy | beside |\n| --- | ---: | ---: | ---: | --- |\n"
        "| puts/s, 64 in flight | 5,500 | 3,540–5,840 | 2,490 | etcd: 10,500 |\n\nBy a command.\n\n"
    )
    assert summary.renewed(page + other, run, "By a command.") == page.replace("old\n", table) + other


@pytest.mark.parametrize("names", ["", " first-reply raft"])
def test_a_caption_has_the_command_for_its_own_table(names):
    run = Run((Contender(OURS, OURS),))
    run.results.add("raft", "64 in flight", OURS, {"calls_per_s": 7})
    caption = f"`scripts/bench{names} --repeats 3 --markdown page.md` on a machine."
    table = summary.renewed("<!-- scripts/bench writes raft -->\n<!-- to here -->", run, caption)
    assert "\n`scripts/bench raft --repeats 3` on a machine.\n" in table


def test_a_table_of_single_samples_has_no_ranges():
    run = Run((Contender(OURS, OURS),))
    run.results.add("raft", "64 in flight", OURS, {"calls_per_s": 7})
    table = summary.renewed("<!-- scripts/bench writes raft -->\n<!-- to here -->", run, "")
    assert "| figure | median | beside |\n| --- | ---: | --- |\n| puts/s, 64 in flight | 7 |  |\n" in table


def test_a_table_has_no_column_for_an_interpreter_that_did_not_run_its_scenario():
    run = Run((Contender(OURS, OURS), Contender(f"{OURS}, PyPy", OURS)))
    run.results.add("raft", "64 in flight", OURS, {"calls_per_s": 7})
    table = summary.renewed("<!-- scripts/bench writes raft -->\n<!-- to here -->", run, "")
    assert "| figure | median | beside |\n" in table


@pytest.mark.slow
def test_a_run_that_would_drop_the_column_of_another_interpreter_is_refused(tmp_path):
    page = tmp_path / "page.md"
    page.write_bytes(PAGE.read_bytes())
    arguments = [PAGE.parents[2] / "scripts/bench", "pythons", "tls", "--quick", "--markdown", page]
    ended = run_python(*arguments, status=None, timeout=120)
    assert ended.returncode == 2
    assert ended.stderr.endswith("add --python, or these tables would lose a column: pythons\n")
    assert page.read_bytes() == PAGE.read_bytes()


def all_pages():
    return "".join(page.read_text("utf-8") for page in PAGES)


def test_the_pages_have_one_place_for_each_table() -> None:
    assert sorted(re.findall(r"<!-- scripts/bench writes (\w+) -->", all_pages())) == sorted(summary.TABLES), (
        "give each name of `summary.TABLES` one `<!-- scripts/bench writes NAME -->` on the benchmarks' pages"
    )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_command_below_each_table_is_accepted_for_its_page(page, monkeypatch):
    named = set()
    for line in re.findall(r"^`(scripts/bench [^`]+)` on ", page.read_text("utf-8"), re.MULTILINE):
        monkeypatch.setattr(sys, "argv", [*line.split(), "--markdown", str(page)])
        named.update(arguments().scenario)
    monkeypatch.setattr(sys, "argv", ["bench", "--python", "pypy3", "--markdown", str(page)])
    assert sorted(arguments().scenario) == sorted(named)


@pytest.mark.parametrize(
    ("page", "message"),
    [(PAGE, "another page has the tables of raft"), (PAGE.with_name("benchmarks.md"), "has no table to renew")],
    ids=["another page", "no tables"],
)
def test_a_run_for_the_wrong_page_is_refused(page, message, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["bench", "threads", "raft", "--markdown", str(page)])
    with pytest.raises(SystemExit):
        arguments()
    assert capsys.readouterr().err.endswith(f"{message}\n")


def test_each_table_of_the_pages_names_its_command_and_may_be_quoted():
    for table in re.findall(r"<!-- scripts/bench writes .*?<!-- to here -->", all_pages(), re.DOTALL):
        assert re.search(r"^`scripts/bench [^`]+` on \d+ × ", table, re.MULTILINE), table
        assert not re.search("not to be quoted|other work|disturbed", table), table


def test_the_figures_of_the_readme_are_those_of_the_page() -> None:
    def two_digits(number):
        return f"{float(format(float(number[0].replace(',', '')), '.2g')):,g}"

    page = re.sub(r"\d(?:[\d,]*\d)?(?:\.\d+)?", two_digits, PAGE.read_text("utf-8"))
    readme = (PAGE.parents[2] / "README.md").read_text("utf-8").partition("## Speed")[2].partition("\n## ")[0]
    page = page.replace(ladder.RUNGS["retries"], "production gRPC calls per CPU second ÷ grpc.aio")
    lines = [{cell.strip() for cell in line.split("|")} for line in page.splitlines()]
    _, _, *rows = (line for line in readme.splitlines() if line.startswith("|"))
    assert rows
    for row in rows:
        assert any({cell.strip() for cell in row.split("|")} <= cells for cells in lines), (
            f"copy this row of README from {PAGE.name}, rounded to two digits: {row}"
        )


def test_noisy_figures_are_named() -> None:
    assert list(report.warnings(results([100, 200], [100, 100]))) == [
        f"unary: {TINY}, {OURS}: repeats differ by 67% of the median"
    ]


def test_a_disturbed_run_says_so() -> None:
    found = results([100, 100], [100, 100])
    found.add("unary", TINY, "quiet", {"calls_per_s": 100.0, "others": 0.05})
    assert list(report.warnings(found)) == []
    found.add("unary", TINY, "disturbed", {"calls_per_s": 100.0, "others": 0.9})
    (warning,) = report.warnings(found)
    assert warning.startswith("other processes took more than 0.15 cores during 1 of 2 figures, up to 0.90")


def test_a_caption_names_a_quick_run_and_a_busy_machine():
    assert "other work" not in report.Facts.gather(Run(()), [], QUIET).caption()
    assert "other work" in report.Facts.gather(Run(()), [], 2.0).caption()
    assert "not to be quoted" in report.Facts.gather(Run((), quick=True), [], QUIET).caption()


def test_noise_is_judged_row_by_row():
    run = Run((Contender(OURS, OURS),))
    (quiet, _), (wide, _), (disturbed, _) = headline.RATIOS
    for case, rates, others in ((quiet, (30, 40), 0.0), (disturbed, (30, 40), 0.5), (wide, (8, 22), 0.0)):
        for rate in rates:
            run.results.add("headline", case, OURS, {"calls_per_s": rate, "others": 0.0})
            run.results.add("headline", case, dict(headline.RATIOS)[case], {"calls_per_s": 10, "others": others})
    table = summary.renewed("<!-- scripts/bench writes headline -->\n<!-- to here -->", run, "")
    assert [line for line in table.splitlines() if "÷" in line] == [
        f"| {quiet} ÷ grpc.aio | 3.5 | 3–4 |",
        f"| {disturbed} ÷ grpc.aio (disturbed) | 3.5 | 3–4 |",
    ]


def test_a_busy_machine_is_reported() -> None:
    run = Run(())
    busy = report.Facts.gather(run, [], 1.0)
    assert any("not quiet" in line for line in busy.lines())
    assert not any("not quiet" in line for line in facts(run).lines())
