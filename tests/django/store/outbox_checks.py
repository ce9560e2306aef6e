"""The tests of `OutboxBackend` that run inside the project; see `test_outbox.py`."""

import asyncio
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

import django
import pytest
from asgiref.sync import async_to_sync
from django.apps import apps
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connections, transaction
from django.db.backends.signals import connection_created
from django.utils import timezone

from orbit_lite import AddressableNotFound, OrbitNode, OverloadedError, SerializationError
from orbit_lite.actors.jobs.runs import Start
from orbit_lite.django import claims, feeder, setup
from orbit_lite.django.claims import new_claim
from orbit_lite.django.table import Table
from orbit_lite.model import NodeId
from orbit_lite.testing import MemoryNode
from store import tasks
from store.checks import finished
from store.interface import TaskResultDoesNotExist, signals, task
from tests.helpers.nodes import in_thread
from tests.helpers.waiting import block_until

django.setup()
call_command("migrate", database="outbox", verbosity=0)
rows = apps.get_model("orbit_lite", "PendingTask").objects.db_manager("outbox")
connection = connections["outbox"]
NODE = NodeId("gone")


@pytest.fixture(autouse=True)
def _empty_table():
    rows.all().delete()
    yield
    connections.close_all()


@pytest.fixture
def started():
    """The id of each attempt."""
    ids = []

    def receive(task_result, **_):
        ids.append(task_result.id)

    signals.task_started.connect(receive)
    yield ids
    signals.task_started.disconnect(receive)


def running(make_node=lambda: MemoryNode(actors=[setup])):
    return in_thread(make_node)


def elsewhere(function):
    """Call a function with another connection."""
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(function)
        pool.submit(connections.close_all)
    return outcome.result()


def test_the_migration_makes_the_model():
    call_command("makemigrations", check=True, dry_run=True)


@pytest.mark.parametrize("mode", [None, "DEFERRED", "immediate", "EXCLUSIVE"])
def test_a_check_warns_of_deferred_transactions_on_sqlite(mode, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"transaction_mode": mode})
    hints = [message.hint for message in run_checks(databases=[]) if message.id == "orbit_lite.W001"]
    assert len(hints) == (connection.vendor == "sqlite" and mode in (None, "DEFERRED"))
    assert all('DATABASES["outbox"]' in hint for hint in hints)


def test_a_task_waits_in_the_table_for_any_kind_of_node():
    args = ["\0 zwölf 🍵 %s \\", {"b": 1e100, "a": 2**70}]
    result = tasks.echo.enqueue(*args)
    assert tasks.echo.get_result(result.id) == result
    assert result.status == "READY"
    with running(lambda: OrbitNode(actors=[setup], port=0)):
        block_until(lambda: not rows.exists())
        assert repr(finished(result).return_value) == repr([args, {}])
    block_until(lambda: "Django's outbox" not in [thread.name for thread in threading.enumerate()])


def test_reading_a_result_starts_the_fixture(orbit_node):
    orbit_node.register(setup)
    assert finished(tasks.add.using(backend="patient").enqueue(1)).return_value == [2]


def test_a_task_begins_after_its_commit_and_never_after_a_rollback(started):
    with running():
        with transaction.atomic("outbox"):
            kept = tasks.add.enqueue(1)
            with transaction.atomic("outbox"):
                dropped = tasks.add.enqueue(2)
                transaction.set_rollback(True, "outbox")
            time.sleep(0.3)
            assert (tasks.add.get_result(kept.id).status, started) == ("READY", [])
        finished(kept)
        with pytest.raises(TaskResultDoesNotExist):
            dropped.refresh()
    assert started == [kept.id]


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer at a time")
def test_an_open_transaction_holds_up_no_other_task(caplog):
    tasks.add.enqueue(0)
    with transaction.atomic("outbox"):
        slow = tasks.add.enqueue(1)
        elsewhere(lambda: [tasks.add.enqueue(number) for number in range(20)])
        with running():
            block_until(lambda: rows.count() == 1)
    with running():
        assert finished(slow).return_value == [2]
    assert "outbox" not in caplog.text


def test_async_code_and_tasks_enqueue():
    async def forward():
        result = await tasks.forward.aenqueue(4)
        while not result.is_finished:
            await result.arefresh()
        return result.return_value

    with running():
        assert finished(tasks.add.get_result(async_to_sync(forward)())).return_value == [5]


def test_wrong_arguments_leave_no_row_and_spare_the_transaction():
    with transaction.atomic("outbox"):
        with pytest.raises(SerializationError, match="past the limit of 900,000"):
            tasks.echo.enqueue("ä" * 450_000)
        with pytest.raises(SerializationError, match="surrogate"):
            tasks.echo.enqueue("\ud800")
        with pytest.raises(TypeError):
            tasks.echo.enqueue(object())
        largest = tasks.note.enqueue("ä" * 449_000)
    assert rows.count() == 1
    with running():
        assert finished(largest).status == "SUCCESSFUL"


def test_rows_that_cannot_start_are_reported_and_hold_up_no_other(caplog):
    with transaction.atomic("outbox"):
        unknown = [task(elsewhere, priority=100).enqueue(number) for number in range(100)]
        damaged = tasks.sell.enqueue()
        rows.filter(result_id=damaged.id).update(payload="{")
        good = tasks.add.enqueue(1)
    with running():
        assert finished(good).return_value == [2]
        block_until(lambda: not rows.filter(problem="").exists())
        assert rows.count() == 101
        unknown[0].refresh()
        assert (unknown[0].status, unknown[0].errors[0].exception_class) == ("READY", AddressableNotFound)
        reported = {record.args[0] for record in caplog.records if record.levelname == "ERROR"}
        assert reported == {"store.outbox_checks.elsewhere", "store.tasks.sell"}
        rows.filter(result_id=unknown[0].id).update(task_path="store.tasks.add")  # as if it were deployed
        block_until(lambda: rows.count() == 100)


def test_a_row_that_outlives_the_start_of_its_run_starts_no_second_run(started):
    result = tasks.add.enqueue(1)
    row = rows.get()
    with running():
        finished(result)
        block_until(lambda: not rows.exists())
        row.save()
        block_until(lambda: not rows.exists())
        last = finished(tasks.add.enqueue(2))
    assert started == [result.id, last.id]


def test_the_claim_of_a_killed_node_expires():
    result = tasks.add.enqueue(1)
    assert len(Table().claim(10, 0.5, (), new_claim(NODE))) == 1
    with running():
        assert finished(result).return_value == [2]


def test_nodes_share_the_rows(started, monkeypatch):
    monkeypatch.setattr(feeder, "_CLAIM", 600)
    with running(), running():  # they have no runs in common, so only the claims keep them apart
        with transaction.atomic("outbox"):
            ids = [tasks.add.enqueue(number).id for number in range(100)]
        block_until(lambda: set(started) == set(ids))
    assert len(started) == 100


@pytest.fixture
def slow_starts(monkeypatch):
    """Each claim stays in the table until all nodes have looked at it."""
    save = Start.save

    async def save_slowly(start, caller):
        await asyncio.sleep(0.3)
        await save(start, caller)

    monkeypatch.setattr(Start, "save", save_slowly)
    monkeypatch.setattr(claims, "_JOINING", 0)


def test_nodes_that_form_no_cluster_warn(slow_starts, caplog):
    def warners():
        return {record.thread for record in caplog.records if "outside this node's cluster" in record.getMessage()}

    def make_node():
        return OrbitNode(actors=[setup], port=0)

    with running(make_node), running(make_node):
        while len(warners()) < 2:
            tasks.add.enqueue(1)
            time.sleep(0.05)


def test_members_and_the_claims_of_a_former_node_or_an_earlier_release_cause_no_warning(slow_starts, caplog, tmp_path):
    @asynccontextmanager
    async def cluster():
        async with (
            OrbitNode(actors=[setup], port=0, data_dir=tmp_path / "first", new_cluster=True) as first,
            OrbitNode(actors=[setup], port=0, data_dir=tmp_path / "second", join=[first.url]) as second,
        ):
            await first.wait_for_members(2)
            await second.wait_for_members(2)
            yield

    with running(cluster):
        with transaction.atomic("outbox"):
            for number in range(40):  # more than one node claims at a time
                tasks.add.enqueue(number)
            assert Table().claim(1, 1, (), new_claim(NODE))  # as if it were four seconds old
            assert Table().claim(1, feeder._CLAIM, (), 2**63 - 1)
        block_until(lambda: not rows.exclude(claim=2**63 - 1).exists())
    assert "outside this node's cluster" not in caplog.text


def test_a_node_that_joins_soon_after_its_claim_is_no_stranger():
    new, foreign = NodeId("new"), NodeId("foreign")
    strangers = claims.Strangers(NODE)
    strangers.see([new_claim(new)], 0)
    assert not strangers.are_found([], 1)
    assert not strangers.are_found([new], 2)
    assert not strangers.are_found([], 60)
    strangers.see([new_claim(foreign)], 60)
    assert strangers.are_found([new], 65)


@pytest.mark.parametrize(("seconds", "least", "most"), [(0.03, 0.3, 2), (0.3, 2, 2)])
def test_an_idle_feeder_rests_longer_after_a_slow_look(monkeypatch, seconds, least, most):
    rests = []
    monkeypatch.setattr(Table, "seconds_until_due", lambda _: time.sleep(seconds))
    monkeypatch.setattr(feeder._OutboxFeeder, "_rest", lambda _, rest: rests.append(rest))
    with running():
        block_until(lambda: rests)
    assert least <= rests[0] <= most


@pytest.mark.skipif(connection.vendor != "sqlite" or sys.platform == "win32", reason="it deletes an open file")
@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_a_node_follows_a_file_that_is_deleted_or_replaced(journal, monkeypatch, caplog, request):
    def set_journal(connection, **_):  # Django leaves the cursor of an `init_command` open, which blocks PyPy's commits
        if connection.alias == "outbox":
            with connection.cursor() as cursor:
                cursor.execute(f"PRAGMA journal_mode={journal}")

    connection_created.connect(set_journal)
    request.addfinalizer(lambda: connection_created.disconnect(set_journal))
    file = Path(f"{journal}.sqlite3")
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "NAME", f"file:{file}?cache=private" if journal == "WAL" else file)
    call_command("migrate", database="outbox", verbosity=0)
    connection.close()
    shutil.copy(file, "backup")
    with running():
        finished(tasks.add.enqueue(1))
        block_until(lambda: not rows.exists())
        connection.close()
        for part in Path().glob(f"{file}*"):
            part.unlink()
        block_until(lambda: "FileNotFoundError" in caplog.text)
        assert not file.exists()
        call_command("migrate", database="outbox", verbosity=0)
        assert finished(tasks.add.enqueue(2)).return_value == [3]
        block_until(lambda: not rows.exists())
        connection.close()
        for part in Path().glob(f"{file}-*"):
            part.unlink()
        Path("backup").replace(file)
        assert finished(tasks.add.enqueue(3)).return_value == [4]


def test_a_start_that_hangs_or_is_refused_loses_nothing(monkeypatch):
    save = Start.save
    faults = ["refuse", "hang"]

    async def save_with_faults(start, caller):
        fault = faults.pop() if faults else None
        if fault == "hang":
            await asyncio.Event().wait()
        if fault == "refuse":
            raise OverloadedError("too busy")
        await save(start, caller)

    monkeypatch.setattr(Start, "save", save_with_faults)
    hanging, refused = tasks.add.enqueue(1), tasks.add.enqueue(2)
    with running():
        assert (finished(refused).return_value, refused.errors) == ([3], [])
    assert rows.filter(result_id=hanging.id).exists()


def test_a_silent_connection_is_reported_and_replaced(monkeypatch, caplog):
    seconds_until_due = Table.seconds_until_due
    answered = threading.Event()
    silent = []

    def hang_once(table):
        if not silent:
            silent.append(threading.current_thread())
            answered.wait()
        return seconds_until_due(table)

    monkeypatch.setattr(Table, "seconds_until_due", hang_once)
    monkeypatch.setattr(feeder, "_PATIENCE", 0.5)
    with running():
        assert finished(tasks.add.enqueue(1)).return_value == [2]
        assert "has not answered" in caplog.text
        answered.set()
        silent[0].join()


def test_urgent_rows_go_first_and_old_claims_get_half():
    old = [tasks.add.enqueue(number).id for number in range(4)]
    Table().claim(4, -1, (), new_claim(NODE))
    new = [tasks.add.using(priority=priority).enqueue(1).id for priority in (-1, 0, 5, 0)]
    assert [row.result_id for row in Table().claim(4, 600, (), new_claim(NODE))] == [*old[:2], new[2], new[1]]


def test_a_delayed_task_begins_no_earlier():
    due = timezone.now() + timedelta(seconds=1)
    with running():
        assert finished(tasks.add.using(run_after=due).enqueue(1)).started_at >= due


def test_a_node_waits_for_the_migration(caplog):
    call_command("migrate", "orbit_lite", "zero", database="outbox", verbosity=0)
    with running():
        block_until(lambda: "is its database up and migrated?" in caplog.text)
        call_command("migrate", database="outbox", verbosity=0)
        assert finished(tasks.add.enqueue(1)).return_value == [2]


def work_of_a_round():
    """Return what the database does for one round of a node, by its own count."""

    def count(statement):
        with connection.cursor() as cursor:
            cursor.execute(statement)
            return sum(int(row[-1]) for row in cursor.fetchall())

    steps = []
    counter = {
        "sqlite": lambda: len(steps),
        "mysql": lambda: count("show session status like 'Handler_read%'"),
        "postgresql": lambda: count("select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables"),
    }[connection.vendor]
    table = Table()
    with transaction.atomic("outbox"):
        if connection.vendor == "sqlite":
            connection.connection.set_progress_handler(lambda: steps.append(1), 10)
        before = counter()
        assert table.seconds_until_due() == 0
        table.claims_ending(4, 6)
        table.delete(table.claim(32, 5, (), new_claim(NODE)))
        work = counter() - before
    connection.close()
    return work


def test_a_round_costs_the_same_under_any_backlog():
    work = []
    for numbers in (range(2_000), range(2_000, 20_000)):
        rows.bulk_create((rows.model(result_id=number, due=number % 2 << 50) for number in numbers), batch_size=1_000)
        work.append(work_of_a_round())
    assert 0 < work[1] <= 1.1 * work[0]
