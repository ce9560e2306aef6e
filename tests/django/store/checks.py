"""The tests that run inside the project; see `test_backend.py`."""

import asyncio
import os
import time
from datetime import UTC, datetime, timedelta

import django
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.test import override_settings
from django.utils import timezone
from django.utils.functional import lazy
from django.utils.translation import gettext_lazy, override

from orbit_lite import (
    AddressableNotFound,
    ConfigurationError,
    InvocationFailed,
    Jobs,
    OrbitError,
    SerializationError,
    WorkflowCancelled,
)
from orbit_lite.actors import ActorRegistry
from orbit_lite.actors.state import BadState
from orbit_lite.django import Backend, setup
from orbit_lite.errors import ConnectionLost
from orbit_lite.testing import virtual_time
from store import tasks
from store.interface import TaskResultDoesNotExist, TaskResultMismatch, default_task_backend, signals, task
from tests.helpers.waiting import block_until

TIMES = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")


@pytest.fixture
def node(orbit_node):
    orbit_node.register(setup)
    return orbit_node


def facts(result):
    """Return all of a result that two backends can agree on."""
    times = [getattr(result, name) for name in TIMES]
    return {
        "task": result.task.using(backend="default"),
        "status": result.status,
        "arguments": (result.args, result.kwargs),
        "value": result.return_value if result.status == "SUCCESSFUL" else None,
        "errors": [(error.exception_class, error.traceback.splitlines()[-1]) for error in result.errors],
        "attempts": result.attempts,
        "times": [moment and abs(timezone.now() - moment) < timedelta(minutes=5) for moment in times],
    }


@pytest.fixture
def heard():
    """By the id of a result and the name of a signal, the facts that each sending had."""
    names = {getattr(signals, name): name for name in ("task_enqueued", "task_started", "task_finished")}
    sendings = {}

    def receive(signal, sender, task_result, **_):
        assert sender is type(task_result.task.get_backend())
        sendings.setdefault(task_result.id, {}).setdefault(names[signal], []).append(facts(task_result))

    for signal in names:
        signal.connect(receive)
    yield sendings
    for signal in names:
        signal.disconnect(receive)


def finished(result):
    while not result.is_finished:
        time.sleep(0.01)
        result.refresh()
    return result


async def after(seconds, result):
    await asyncio.sleep(seconds)
    await result.arefresh()
    return result


async def steer(node, action, result):
    """Do what `orbit-lite workflows` does."""
    await node.actor(result.task.module_path, result.id).invoke(f"run${action}", result.id)


@pytest.mark.parametrize(
    ("work", "args", "kwargs"),
    [
        (tasks.add, [2], {"second": 3}),
        (tasks.add, [], {"third": 3}),
        (tasks.echo, [(1, 2.5), b"tea", "zwölf\n", None], {"id": {"a": [True]}, "after": "1d"}),
        (tasks.echo.using(priority=-100, queue_name="default"), [], {}),
        (tasks.nap, [0], {}),
        (tasks.sell, [], {}),
        (tasks.sell_async, [], {}),
        (tasks.leave, [], {}),
        (tasks.no_json, [], {}),
        (tasks.look.using(priority=3), ["tea"], {}),
        (tasks.stubborn_async, [1], {}),
    ],
)
def test_results_and_signals_are_those_of_the_immediate_backend(node, heard, work, args, kwargs):
    ours = finished(work.enqueue(*args, **kwargs))
    theirs = work.using(backend="immediate").enqueue(*args, **kwargs)
    assert facts(ours) == facts(work.get_result(ours.id)) == facts(theirs)
    assert heard[ours.id] == heard[theirs.id]
    assert len(heard[ours.id]) == 3
    assert len(ours.id) < 64


def test_times_are_naive_without_use_tz(node):
    with override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
        result = finished(tasks.add.using(run_after=timezone.now()).enqueue(1))
        assert facts(result)["times"] == [True] * 4


def test_a_traceback_names_the_line_of_the_task(node):
    assert 'raise SoldOut("no tea")' in finished(tasks.sell.enqueue()).errors[0].traceback


@pytest.mark.parametrize(
    ("stored", "kind"),
    [
        ("orbit_lite.rpc.client._dial_errors._DialRefused", ConnectionRefusedError),
        ("orbit_lite.rpc.client.channel._DialRefused", ConnectionRefusedError),
        ("orbit_lite.rpc.server._binding.ListenError", OSError),
        ("orbit_lite._actors.state.BadState", BadState),
        ("orbit_lite.http2._old_forms.OutOfRange", OrbitError),  # it is gone, and an RpcError has the same name
        ("orbit_lite.errors.ConnectionLost", ConnectionLost),
        ("orbit_lite.WorkflowCancelled", WorkflowCancelled),
        ("store.tasks.SoldOut", tasks.SoldOut),
    ],
)
def test_an_error_that_an_earlier_release_has_stored_has_its_class(node, monkeypatch, stored, kind):
    monkeypatch.setattr("orbit_lite.actors.workflows.execution.attempt.class_path", lambda _: stored)
    found = finished(tasks.sell.enqueue()).errors[0].exception_class
    assert found is kind or (kind in (ConnectionRefusedError, OSError) and issubclass(found, kind))


def test_a_return_value_that_is_too_large_fails_the_task_and_the_signal_says_so(node, heard):
    result = finished(tasks.pad.enqueue(1_000_000))
    assert [error.exception_class for error in result.errors] == [SerializationError]
    assert "past the limit of 900,000" in result.errors[0].traceback
    assert heard[result.id]["task_finished"] == [facts(result)]


@pytest.mark.parametrize(("work", "args"), [(tasks.pad, [1_000_000]), (tasks.no_json, [])])
@virtual_time
async def test_a_task_whose_return_value_cannot_be_saved_is_not_repeated(node, heard, work, args):
    result = await after(20_000, await work.using(backend="patient").aenqueue(*args))
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert [sent["status"] for sent in heard[result.id]["task_finished"]] == ["FAILED"]


def test_a_task_enqueues_a_task(node):
    result_id = finished(tasks.forward.enqueue(4)).return_value
    assert finished(tasks.add.get_result(result_id)).return_value == [5]


def test_each_async_task_has_its_own_thread_and_closes_its_connection(node, monkeypatch):
    closed = set()
    close = DatabaseWrapper.close

    def note_and_close(connection):
        closed.add(connection.connection)
        close(connection)

    monkeypatch.setattr(DatabaseWrapper, "close", note_and_close)
    results = [tasks.meet.enqueue(), tasks.meet.enqueue()]
    assert [finished(result).status for result in results] == ["SUCCESSFUL"] * 2
    assert len(closed - {None}) == 2  # Django also closes a wrapper that has not connected


@virtual_time
async def test_enqueue_in_a_coroutine_points_to_aenqueue(node):
    with pytest.raises(ConfigurationError, match="`aenqueue`"):
        tasks.add.enqueue(1)


def test_wrong_ids_and_arguments(node):
    known = tasks.add.enqueue(1).id
    for unknown in ("", "tea", None, 7, known[:-8] + "0" * 8, "0" * 8 + known[8:]):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(unknown)
    with pytest.raises(TaskResultMismatch):
        tasks.sell.get_result(known)
    with pytest.raises(TypeError):
        tasks.add.enqueue(object())


def test_enqueue_refuses_an_argument_that_is_nested_too_deeply(node):
    deep = []
    for _ in range(100_000):
        deep = [deep]
    with pytest.raises(ValueError, match="nested too deeply"):
        tasks.add.enqueue(deep)


def test_a_node_runs_only_the_tasks_that_its_modules_declare(node):
    with pytest.raises(AddressableNotFound, match=r"tasks\.py"):
        task(facts).enqueue(1)


def test_a_receiver_that_raises_fails_no_task(node):
    def refuse(**_):
        raise RuntimeError

    signals.task_started.connect(refuse)
    signals.task_finished.connect(refuse)
    try:
        assert finished(tasks.add.enqueue(1)).return_value == [2]
    finally:
        signals.task_started.disconnect(refuse)
        signals.task_finished.disconnect(refuse)


@virtual_time
async def test_queues_priorities_and_run_after(node):
    nap = tasks.nap.using(queue_name="slow mail")
    due = datetime.fromtimestamp(time.time() + 600, UTC)
    late = await nap.using(run_after=due, priority=100).aenqueue(1)
    first = await after(5, await nap.aenqueue(60))
    low = await nap.aenqueue(1)
    high = await after(5, await nap.using(priority=1).aenqueue(1))
    elsewhere = await after(5, await tasks.nap.aenqueue(1))
    assert [result.status for result in (first, high, elsewhere)] == ["RUNNING", "READY", "SUCCESSFUL"]
    assert (first.worker_ids, high.worker_ids) == (["(default:memory)"], [])
    await node.restart()
    starts = [(await after(300, result)).started_at for result in (first, high, low, late)]
    assert starts == sorted(starts)
    assert late.started_at >= due == (await nap.aget_result(late.id)).task.run_after


@pytest.mark.parametrize("work", [tasks.stubborn, tasks.stubborn_async])
@pytest.mark.parametrize(("needed", "status", "errors"), [(3, "SUCCESSFUL", 2), (4, "FAILED", 3)])
@virtual_time
async def test_retries(node, heard, work, *, needed, status, errors):
    result = await after(60, await work.using(backend="patient").aenqueue(needed))
    assert (result.status, result.attempts, len(result.errors)) == ("READY", 1, 1)
    await after(20_000, result)
    assert (result.status, result.worker_ids, len(result.errors)) == (status, ["(default:memory)"] * 3, errors)
    assert result.started_at < result.last_attempted_at <= result.finished_at
    assert [sent["attempts"] for sent in heard[result.id]["task_started"]] == [1, 2, 3]
    assert [sent["status"] for sent in heard[result.id]["task_finished"]] == [status]
    with pytest.raises(TaskResultDoesNotExist):
        await after(90_000, result)


@virtual_time
async def test_an_operator_retries_and_cancels(node):
    failed = await after(10, await tasks.stubborn.aenqueue(2))
    running = await after(10, await tasks.nap.aenqueue(1_000))
    await steer(node, "retry", failed)
    await steer(node, "cancel", running)
    assert ((await after(10, failed)).return_value, failed.attempts) == (1, 2)
    assert ((await after(10, running)).status, running.errors[0].exception_class) == ("FAILED", WorkflowCancelled)


def with_options(*works, **options):
    """Return the settings in which these tasks have their own options."""
    entry = settings.TASKS["default"] | {"OPTIONS": {"tasks": {work.module_path: options for work in works}}}
    return override_settings(TASKS=settings.TASKS | {"default": entry})


def test_a_task_has_its_own_retries(node):
    with with_options(tasks.stubborn, retries=2, backoff=0):
        results = [finished(work.enqueue(3)) for work in (tasks.stubborn, tasks.stubborn_async)]
    assert [(result.status, result.attempts) for result in results] == [("SUCCESSFUL", 3), ("FAILED", 1)]


@pytest.mark.parametrize(
    ("work", "seconds", "subprocess"), [(tasks.nap, 600, False), (tasks.doze, 2, False), (tasks.doze, 600, True)]
)
def test_a_timeout_fails_a_task_and_the_signal_says_so(node, heard, work, seconds, subprocess):
    with with_options(work, timeout=0.5, retries=1, backoff=0, subprocess=subprocess):
        result = finished(work.enqueue(seconds))
        assert [error.exception_class for error in result.errors] == [TimeoutError] * 2
        block_until(lambda: heard[result.id].get("task_finished"))
    [sent] = heard[result.id]["task_finished"]
    assert (sent["status"], sent["attempts"], sent["errors"][-1][0]) == ("FAILED", 2, TimeoutError)


def test_a_task_in_a_worker_has_the_result_of_the_immediate_backend(node, caplog):
    caplog.set_level("INFO")
    calls = {tasks.add: [2], tasks.look: ["tea"], tasks.nap: [0], tasks.sell: [], tasks.sell_async: [], tasks.leave: []}
    with with_options(*calls, tasks.process_id, subprocess=True):
        assert finished(tasks.process_id.enqueue()).return_value != os.getpid()
        for work, args in calls.items():
            ours = finished(work.enqueue(*args))
            assert facts(ours) == facts(work.using(backend="immediate").enqueue(*args))
            logged = [line.rpartition("=")[2] for line in caplog.messages if line.startswith(f"Task id={ours.id}")]
            assert logged == ["RUNNING", ours.status]  # by Django's own receivers
        assert 'raise SoldOut("no tea")' in finished(tasks.sell.enqueue()).errors[0].traceback


@pytest.mark.parametrize("subprocess", [False, True])
def test_a_keyboard_interrupt_fails_only_its_task(node, heard, subprocess):
    with with_options(tasks.interrupt, tasks.interrupt_async, subprocess=subprocess):
        for work, *args in [(tasks.interrupt,), (tasks.interrupt_async, False), (tasks.interrupt_async, True)]:
            result = finished(work.enqueue(*args))
            assert [error.exception_class for error in result.errors] == [RuntimeError]
            assert "raise KeyboardInterrupt" in result.errors[0].traceback
            if not subprocess:
                assert heard[result.id]["task_finished"] == [facts(result)]
        assert finished(tasks.add.enqueue(1)).return_value == [2]


def test_a_worker_is_retried_after_a_crash_but_not_after_its_task_has_returned(node, heard):
    with with_options(tasks.crash, tasks.no_json, subprocess=True, retries=1, backoff=0):
        assert [error.exception_class for error in finished(tasks.no_json.enqueue()).errors] == [TypeError]
        crashed = finished(tasks.crash.enqueue())
    assert [error.exception_class for error in crashed.errors] == [InvocationFailed] * 2
    assert [sent["status"] for sent in heard[crashed.id]["task_finished"]] == ["FAILED"]


async def test_a_deploy_moves_an_open_task_into_a_worker(node):
    with with_options(tasks.doze):
        result = await tasks.doze.aenqueue(2)
        while result.status == "READY":
            await after(0.01, result)
    with with_options(tasks.doze, subprocess=True, timeout="5m"):
        await node.restart(actors=[setup])
        while not result.is_finished:
            await after(0.05, result)
    assert result.status == "SUCCESSFUL"


def test_options_for_a_path_that_is_no_task_stop_the_node():
    with (
        with_options(task(facts), retries=1),
        pytest.raises(ConfigurationError, match=r"no task: store\.checks\.facts"),
    ):
        setup(ActorRegistry())


def test_a_lazy_translation_travels_as_its_text_in_the_callers_language(node):
    jobs = Jobs("mail")

    @jobs.job
    def send(anything, subject: str, lines: tuple[str | None, ...]):
        return [anything, subject, *lines]

    django.setup()
    node.register(jobs)
    day = gettext_lazy("Monday")
    with override("de"):
        assert finished(tasks.echo.enqueue({day: [day]})).return_value == [[{"Montag": ["Montag"]}], {}]
        assert send.launch_sync({"day": day}, day, (day,)).result() == [{"day": "Montag"}, "Montag", "Montag"]
    with pytest.raises(SerializationError):
        send.launch_sync(lazy(int, int)(), "", ())


@pytest.mark.parametrize(
    "entry",
    [
        {"QUEUES": []},
        {"QUEUES": ["a$b"]},
        {"OPTIONS": {"RETRIES": 1}},
        {"OPTIONS": {"retries": 10}},
        {"OPTIONS": {"timeout": 0}},
        {"OPTIONS": {"subprocess": "no"}},
        {"OPTIONS": {"tasks": ["a.b"]}},
        {"OPTIONS": {"tasks": {"a.b": {"keep": "1d"}}}},
        {"OPTIONS": {"tasks": {"a.b": {"retries": -1}}}},
        {"OPTIONS": {"keep": "long"}},
        {"OPTIONS": {"concurrency": 0}},
        {"OPTIONS": {"concurrency": {"mail": 1}}},
    ],
)
def test_a_wrong_entry_is_refused(entry):
    with pytest.raises(ImproperlyConfigured, match=r"TASKS\['other'\]"):
        Backend("other", entry)
