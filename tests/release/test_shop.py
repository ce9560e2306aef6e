"""This version goes on with the collections, indexes, events and runs of each release, wherever it saved them."""

import sqlite3
import sys
from contextlib import closing, nullcontext
from decimal import Decimal

import pytest

from orbit_lite import IdempotencyKeyReused, OrbitClient, OrbitNode, UniqueViolation, WorkflowCancelled
from orbit_lite.converters.commands import load_command
from orbit_lite.errors import InvocationFailed
from orbit_lite.storage.tail import read_tail
from releases import RELEASES, VERSIONS, runs
from releases.bank import DAY, Account, Entry
from releases.depot import ONLY_IN_030, Calendar, Depot
from releases.kinds import Collector
from releases.office import Office
from releases.runs import STATUSES, Declined, Flow, run_of
from releases.shop import Order, Sale, Till, entry, events
from releases.writing import command
from tests.release import depot_checks
from tests.release.bank_checks import check_accounts
from tests.release.dumps import load_dump
from tests.release.gating import last_in_gate

#: ":old" marks what the release did and saved, and ":new" what is left to do.
RESULTS = {
    "sleeps": ["dusk:old", "dawn:new"],
    "signals": [1, "go", 2, 3],
    "signals_with_timeouts": [None, "go"],
    "overdue_signal": [None, "remind:new"],
    "gathers": [["book car:old", "pay car:old", "tip car:new"], ["book room:old", "pay room:old", "tip room:new"]],
    "task_group": [
        ["book bus:old", "pay bus:old", "tip bus:new"],
        ["book tent:old", "pay tent:old", "tip tent:new"],
        "go",
    ],
    "time_limits": ["quick:old", "late:old", "go"],
    "overdue_limit": ["give up:new"],
    "races": ["sprint:old", "go"],
    "loops": [
        *("round 0:old", "same:old", "round 1:old", "same:old"),
        *("round 2:new", "same:new", "round 3:new", "same:new"),
    ],
    "starts_over": ["lap:old", "go", "lap:new"],
    "children": [["a begins:old", "a ends:old"], ["b begins:old", "b ends:new"], ["c begins:old", "c ends:new"]],
    "retries": ["flaky:new"],
    "interrupted": ["before:old", "stuck:new"],
    "catches": ["card:old", "Decimal('9.50')", "no money", "Misuse", "timeout", "go"],
    "typed": Entry(DAY, Decimal("3.30")),
    "changes_actors": [["10", "3", ["note:old"]], "go", ["17", "6", ["note:old", "note:new"]]],
    "paused": ["first:old", "go", "second:new"],
    "completed": ["all:old"],
}
EFFECTS = [
    *("dawn", "remind", "tip car", "tip room", "tip bus", "tip tent", "give up", "round 2", "same", "round 3", "same"),
    *("lap", "b ends", "c ends", "flaky", "stuck", "note", "second", "apologize"),
]
#: Their time has come, so they need no signal.
DUE = ("sleeps", "overdue_signal", "gathers", "overdue_limit", "children", "retries", "interrupted")
#: Their recordings also have the runs of `releases.depot`.
WITH_DEPOT = RELEASES[3:]
#: Their recordings also have the runs of `releases.office`, and a cluster on PostgreSQL alone.
WITH_OFFICE = RELEASES[4:]
#: All releases that have left a recording of the shop.
WITH_SHOP = RELEASES[2:]


@pytest.fixture(params=WITH_SHOP)
def commit(request):
    return request.param


@pytest.fixture
def files(commit, files_of, monkeypatch):
    monkeypatch.setattr(runs, "outside", runs.Outside())
    return files_of(commit, "shop")


def shop_node(commit, *, has_schedules=True, **settings):
    actors = [Account, Collector, Order, Till, Flow, Office]
    if commit in WITH_DEPOT:
        actors += [Depot, depot_checks.Tariff]
        if has_schedules:
            actors.append(Calendar)
    return OrbitNode(node_id="one", port=0, actors=actors, **settings)


async def check_office(caller):
    """Finish the runs of `releases.office`. Return the effects that they must have had meanwhile."""
    office = caller.actor(Office, "main")
    bill = caller.get_run(office.write, "bill")
    assert await bill.result(30) == ["draft of bill to ann:old", "1 of bill to ann:new"]
    memo = caller.get_run(caller.actor(Office, "branch").write, "memo")
    assert await memo.result(30) == ["draft of memo to cy:old", "1 of memo to cy:new"]
    assert await caller.get_run(office.delegate, "boss").result(30) == "boss"
    assert await caller.get_run(office.sign_all, "papers").result(30) == ["deed:old", "lease:new", "will:new"]
    [fax] = [run async for run in caller.runs(Office.fax, status="failed")]
    await fax.retry()
    assert await fax.result(30) == "fax:new"
    return ["1 of bill to ann", "1 of memo to cy", "lease", "will", "fax"]


async def check_runs(caller, commit):
    assert {name: await run_of(caller, name).result(30) for name in DUE} == {name: RESULTS[name] for name in DUE}
    for name in ("completed", "failed", "cancelled"):
        assert await run_of(caller, name).status() == name
    if commit in RELEASES[:5]:  # the paused run of a later release soon goes on by itself, since this code fits
        assert await run_of(caller, "paused").status() == "paused"
    await run_of(caller, "paused").resume()
    for name in STATUSES:
        is_late = name == "cancelled"  # its run has waited for the signal in vain
        with pytest.raises(InvocationFailed, match="too late") if is_late else nullcontext():
            await caller.actor(Flow, name).send("go", "go")
    assert {name: await run_of(caller, name).result(30) for name in RESULTS} == RESULTS
    for name in ("cleans_up", "cancelled"):
        with pytest.raises(WorkflowCancelled):
            await run_of(caller, name).result(30)
    with pytest.raises(Declined) as failed:
        await run_of(caller, "failed").result(30)
    assert (failed.value.effect, failed.value.amount) == ("cheque:old", Decimal("9.50"))
    again = await caller.launch(caller.actor(Flow, "completed").completed, id="run")
    assert await again.result(30) == ["all:old"]

    effects = list(EFFECTS)
    if commit in WITH_DEPOT:
        effects += await depot_checks.check_all(caller, without=ONLY_IN_030 if commit in WITH_OFFICE else ())
    if commit in WITH_OFFICE:
        effects += await check_office(caller)
    assert sorted(runs.outside.effects) == sorted(effects)
    assert [(await caller.actor(Account, name).show()).balance for name in ("erin", "fred")] == [14, 6]
    _, notes = await caller.actor(Till, "notes").show()
    assert runs.outside.keys == {name: key for name, key in notes.items() if name != "cursor"}


async def check_rows(caller):
    assert await caller.actor(Till, "main").ring(4) == 3
    entries = [*map(entry, (1, 2, 3, 4))]
    assert await caller.actor(Till, "main").show() == (entries, {"é": "kept"})
    assert [event for _, event in await events(caller, "main", 4)] == entries
    _, notes = await caller.actor(Till, "notes").show()
    assert [event for _, event in await events(caller, "main", 3, after=notes["cursor"])] == entries[1:]

    assert dict(await caller.find(Order, buyer="ann")) == {"a": Sale("ann", 120, "2020-1"), "b": Sale("ann", 80)}
    assert [key for key, _ in await caller.find(Order).order_by("total")] == ["b", 7, "a"]
    with pytest.raises(UniqueViolation):
        await caller.actor(Order, "c").place("cy", 1, "2020-2")


async def check_all(caller, commit):
    assert await caller.actor(Till, "main", idempotency_key="ring-2").ring(2) == 1
    with pytest.raises(IdempotencyKeyReused):
        await caller.actor(Till, "main", idempotency_key="ring-2").ring(9)
    await check_accounts(caller)
    await check_rows(caller)
    await check_runs(caller, commit)


@pytest.mark.pypy
@pytest.mark.skipif(sys.implementation.name == "cpython", reason="the next test includes it")
async def test_runs_go_on_under_pypy(commit, files):
    async with shop_node(commit, data_dir=files / "lone") as node:
        await check_runs(node, commit)


@pytest.mark.parametrize("commit", WITH_DEPOT)
def test_the_recorded_log_has_packed_entries_that_only_its_tail_holds(commit, files):
    version = 4 if VERSIONS[commit] in ("0.3.0", "0.4.0") else 5
    with closing(sqlite3.connect(files / "shop/raft/raft.db")) as log:
        [(state,)] = log.execute("SELECT body FROM state")
    _, entries = read_tail(files / "shop/raft/tail", state)
    commands = [load_command(stored) for _, _, _, stored, _ in entries]
    assert any(found.kind == "actors" and found.data[0] == version for found in commands)


@pytest.mark.slow
@pytest.mark.parametrize("commit", last_in_gate(WITH_SHOP))
async def test_a_lone_node_goes_on(commit, files):
    async with shop_node(commit, data_dir=files / "lone") as node:
        await check_all(node, commit)


@pytest.mark.slow
@pytest.mark.parametrize("source", [pytest.param("shop", marks=pytest.mark.gate), "shop.backup", "shop.backups"])
async def test_a_cluster_goes_on_from_its_folder_or_a_backup_and_clients_keep_their_files(source, commit, files):
    folder = files / source
    if source != "shop":
        folder = files / "restored"
        options = f"--passphrase-file={files}/passphrase", f"--data-dir={folder}", "--no-paused"
        await command("restore", str(files / source), *options)
    async with (
        shop_node(commit, data_dir=folder) as node,
        OrbitClient(node.url, cluster_file=files / "client.pem") as client,
    ):
        await check_all(client, commit)


@pytest.mark.slow
@pytest.mark.parametrize("commit", last_in_gate(WITH_SHOP))
async def test_an_export_goes_on_in_a_new_cluster(commit, files):
    async with shop_node(commit, has_schedules=False, data_dir=files / "new") as node:
        await command("actors", "import", str(files / "shop.jsonl"), "--endpoint", node.url)
        if commit in WITH_DEPOT:
            node.register(Calendar)  # before the import, its schedules would have saved rows of their own
        await check_rows(node)
        await check_runs(node, commit)


@pytest.mark.slow
@pytest.mark.parametrize("commit", last_in_gate(WITH_SHOP))
async def test_a_postgresql_schema_goes_on(commit, files, postgres):
    async with shop_node(commit, state=await load_dump(files, postgres)) as node:
        await check_all(node, commit)


@pytest.mark.slow
@pytest.mark.parametrize("commit", last_in_gate(WITH_OFFICE))
@pytest.mark.usefixtures("files")
async def test_a_cluster_on_postgresql_alone_goes_on(commit, files_of, postgres):
    url = await load_dump(files_of(commit, "cluster"), postgres)
    async with shop_node(commit, directory=url, state=url) as node:
        await check_all(node, commit)
