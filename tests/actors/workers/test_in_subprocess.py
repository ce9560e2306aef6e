"""`in_subprocess` in the steps of a node, with real worker processes."""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import partial
from importlib.util import find_spec

import pytest

from orbit_lite import ConfigurationError, InvocationFailed, OrbitNode, actor, in_subprocess, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.workers import pool
from orbit_lite.testing import MemoryNode, virtual_time
from tests import needs
from tests.actors.workers import functions
from tests.actors.workers.functions import Declined, Page
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

#: The function, arguments and options of each step, and what its workflow has got.
STEPS = []
OUTCOMES = {}


class OnThread:
    def __init__(self, function):
        self.function = function


@actor("Runner")
class Runner:
    @workflow
    async def run(self, index: int) -> None:
        function, args, options = STEPS[index]
        try:
            work = function.function if isinstance(function, OnThread) else in_subprocess(function)
            OUTCOMES[index] = await self.context.step("work", work, *args, **options)
        except Exception as error:  # noqa: BLE001
            OUTCOMES[index] = error

    @workflow
    async def method(self) -> None:
        await self.context.step("work", in_subprocess(self._helper))

    @workflow
    async def no_step(self) -> None:
        await in_subprocess(os.getpid)()

    def _helper(self):
        pass

    @workflow
    async def many(self) -> str:
        with suppress(TimeoutError):
            await self.context.step("many", sleep_twice, timeout=1)
            return "slept"
        return "timed out"


async def sleep_twice():
    await asyncio.gather(*(in_subprocess(time.sleep)(120) for _ in range(2)))


async def launch(node, function, *args, **options):
    STEPS.append((function, args, options))
    index = len(STEPS) - 1
    return await node.launch(node.actor(Runner, index).run, index, id=str(index))


async def outcome_of(run):
    await run.result(100)
    return OUTCOMES[int(run.id)]


async def step(node, function, *args, **options):
    return await outcome_of(await launch(node, function, *args, **options))


def node_with(workers=1, **settings):
    return OrbitNode(port=0, actors=[Runner], actor_system=ActorConfig(subprocesses=workers), **settings)


@pytest.fixture
async def node():
    async with node_with() as node:
        yield node


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(170)
        yield listener


def accept_two(listener):
    return [listener.accept()[0] for _ in range(2)]


def have_ended(connections):
    received = b""
    for connection in connections:
        connection.settimeout(20)
        with connection, suppress(ConnectionResetError):
            received += connection.recv(1)
    return not received


async def occupy(node, gate):
    """Return a run that keeps a worker until the file exists."""
    run = await launch(node, functions.wait_for, gate)
    await until(gate.with_suffix(".begun").exists)
    return run


async def until_waiting(run):
    while (await run.status()).problem != "the step 'work' waits for a worker process":  # noqa: ASYNC110
        await asyncio.sleep(0.01)


@pytest.mark.slow
@pytest.mark.pypy
@pytest.mark.repeated(by="systems")
async def test_one_worker_runs_functions_of_all_kinds(node):
    worker = await step(node, os.getpid)
    assert worker != os.getpid()
    assert await step(node, functions.shout, Page(1, "é\r\n\x1a"), end="!") == Page(1, "É\r\n\x1a!")
    assert await step(node, partial(functions.shout, end="?"), Page(2, "a" * 200_000)) == Page(2, "A" * 200_000 + "?")
    assert await step(node, functions.double.function, 21) == 42
    assert await step(node, functions.negate, 1) == -1
    assert await step(node, os.getpid) == worker


@pytest.mark.pypy
@pytest.mark.repeated(by="systems")
async def test_exceptions_and_log_lines_arrive_as_from_a_thread(node, caplog):
    error = await step(node, functions.charge)
    assert (type(error), str(error), error.code, type(error.__cause__)) == (Declined, "visa was declined", 51, KeyError)
    assert 'raise Declined("visa", code=51) from error' in caplog.text

    caplog.set_level(logging.INFO, "shop")
    await step(node, functions.log)
    info, failure = (record for record in caplog.records if record.name == "shop")
    assert (info.getMessage(), info.order, info.funcName) == ("page 3", [7], "log")
    assert [frame.name for frame in traceback.extract_tb(failure.exc_info[2])] == ["log", "charge"]


@pytest.mark.pypy
async def test_a_step_returns_from_a_worker_what_it_returns_from_a_thread(node):
    for function in (functions.count_words, functions.title, functions.dated_page, functions.misfit):
        expected = await step(node, OnThread(function))
        assert isinstance(expected, Exception) == (function is functions.misfit)
        assert repr(await step(node, function)) == repr(expected)


@pytest.mark.slow
@needs.fork
async def test_the_lines_of_forked_children_arrive_whole_before_the_result(node, caplog):
    assert await step(node, functions.log_in_forks) is None
    lines = sorted(record.getMessage() for record in caplog.records if record.name == "shop")
    assert lines == [letter * 100_000 for letter in "abcdef"]


@pytest.mark.repeated(by="systems")
async def test_a_line_after_the_last_call_arrives(tmp_path, caplog):
    async with node_with() as node:
        await step(node, functions.log_afterwards, tmp_path / "gate")
        (tmp_path / "gate").touch()
        await until(lambda: not (tmp_path / "gate").exists())
    assert "late" in caplog.messages


async def test_the_end_of_a_worker_loses_nothing_that_it_has_printed(node, capfd, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    await step(node, functions.print_and_crash)
    assert capfd.readouterr().out == "half a line"


@pytest.mark.slow
def test_a_worker_has_the_flags_of_its_interpreter(pytestconfig):
    program = (
        "import asyncio, orbit_lite; from tests.actors.workers.functions import flags; "
        "print(asyncio.run(orbit_lite.in_subprocess(flags)()))"
    )
    output = subprocess.check_output([sys.executable, "-bb", "-B", "-s", "-c", program], cwd=pytestconfig.rootpath)
    assert output.strip() == b"[2, 1, 1, 0]"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "value", "kept"), [("_MAX_CALLS", 2, [True, False]), ("_MAX_WORK", 1e-9, [False] * 2)]
)
async def test_a_worker_is_replaced_when_it_has_done_its_share(node, monkeypatch, limit, value, kept):
    monkeypatch.setattr(pool, limit, value)
    first, second, third = [await step(node, os.getpid) for _ in range(3)]
    assert [first == second, second == third] == kept


@pytest.mark.slow
@pytest.mark.repeated(by="systems")
async def test_a_crash_is_retried_with_the_same_key(node, tmp_path, caplog):
    key = await step(node, functions.key_after_crash, tmp_path / "key", retries=1, backoff=0)
    assert key == (tmp_path / "key").read_text(encoding="ascii")
    assert "has ended with exit code 3" in caplog.text


@pytest.mark.slow
async def test_a_crash_is_retried_with_the_same_due_time(node, tmp_path):
    due = await step(node, functions.due_after_crash, tmp_path / "due", retries=1, backoff=0)
    assert due == (tmp_path / "due").read_text(encoding="ascii")


@pytest.mark.slow
@needs.signals
async def test_a_crash_names_its_signal_and_spares_the_neighbour(tmp_path):
    async with node_with(2) as node:
        neighbour = await occupy(node, tmp_path / "gate")
        error = await step(node, functions.kill_self)
        assert isinstance(error, InvocationFailed)
        assert "`kill_self` has ended with signal 9 (SIGKILL)" in str(error)
        (tmp_path / "gate").touch()
        worker = await outcome_of(neighbour)
    with pytest.raises(ProcessLookupError):  # it has ended with its node
        os.kill(worker, 0)


@pytest.mark.pypy
@pytest.mark.repeated(by="systems")
async def test_a_cancellation_ends_the_worker_with_its_child(node, listener):
    run = await launch(node, functions.hang_with_child, listener.getsockname()[1])
    connections = await asyncio.to_thread(accept_two, listener)
    await run.cancel()
    assert await asyncio.to_thread(have_ended, connections)


@pytest.mark.slow
async def test_a_timeout_frees_the_only_worker_even_if_the_step_waits_for_another(node):
    assert await node.actor(Runner, "a").many() == "timed out"
    assert await step(node, abs, -1) == 1


@pytest.mark.slow
async def test_the_wait_for_a_worker_does_not_count(node, tmp_path):
    await occupy(node, tmp_path / "gate")
    run = await launch(node, abs, -1, timeout=1)
    await until_waiting(run)
    await asyncio.sleep(1.5)
    (tmp_path / "gate").touch()
    assert await outcome_of(run) == 1


@pytest.mark.slow
async def test_a_drain_leaves_a_waiting_step_to_the_next_node(tmp_path):
    async with node_with(data_dir=tmp_path / "data", new_cluster=True) as node:
        await occupy(node, tmp_path / "gate")
        run = await launch(node, os.mkdir, tmp_path / "made")
        await until_waiting(run)
        asyncio.get_running_loop().call_later(0.1, (tmp_path / "gate").touch)
        await node.drain()
    assert not (tmp_path / "made").exists()
    async with node_with(data_dir=tmp_path / "data") as node:
        assert await outcome_of(node.get_run(node.actor(Runner, int(run.id)).run, run.id)) is None
    assert (tmp_path / "made").exists()


async def test_what_cannot_travel_is_refused_without_a_retry(node):
    retried = {"retries": 3, "backoff": "1h"}
    assert "top-level function" in str(await step(node, lambda: 1))
    assert "argument cannot travel" in str(await step(node, str, threading.Lock(), **retried))
    assert "result cannot leave" in str(await step(node, functions.make_lock, **retried))
    with pytest.raises(InvocationFailed, match="an actor stays in its node"):
        await node.actor(Runner, "a").method()
    with pytest.raises(InvocationFailed, match="outside a step"):
        await node.actor(Runner, "a").no_step()


@pytest.mark.parametrize(("name", "value"), [("frozen", True), ("executable", ""), ("executable", os.devnull)])
async def test_a_host_without_processes_is_refused(node, monkeypatch, name, value):
    monkeypatch.setattr(sys, name, value, raising=False)
    monkeypatch.setattr(sys, "_base_executable", sys.executable, raising=False)
    error = await step(node, abs, 1, retries=3, backoff="1h")
    assert isinstance(error, ConfigurationError)
    assert "needs a worker process" in str(error)


async def test_it_works_without_a_node():
    assert await in_subprocess(os.getpid)() != os.getpid()


@virtual_time
async def test_virtual_time_waits_for_a_worker():
    async with MemoryNode(actors=[Runner]) as node:
        assert await step(node, abs, -1, timeout=30) == 1


KILLED = """
import asyncio, os, sys
from orbit_lite import in_subprocess
from tests.actors.workers.functions import hang_with_child

print(os.getpid(), flush=True)
asyncio.run(in_subprocess(hang_with_child)(int(sys.argv[1]), keeps_gil=sys.platform != "darwin"))
"""


@pytest.mark.slow
@pytest.mark.pypy
@pytest.mark.repeated(by="systems")
def test_a_worker_and_its_child_end_after_kill_9_of_their_parent(listener, pytestconfig):
    command = [sys.executable, "-c", KILLED, str(listener.getsockname()[1])]
    with subprocess.Popen(command, cwd=pytestconfig.rootpath, stdout=subprocess.PIPE) as parent:
        connections = accept_two(listener)
        os.kill(int(parent.stdout.readline()), 9)
    assert have_ended(connections)


SCRIPT = """
import asyncio, dataclasses, logging, time
from orbit_lite import OrbitNode, actor, workflow
from orbit_lite import in_subprocess

logging.basicConfig(format="%(name)s says %(message)s")
if __name__ != "__main__":
    time.sleep(2.5)

@dataclasses.dataclass
class Sum:
    value: int

@in_subprocess
def add(before: Sum) -> Sum:
    logging.getLogger(__name__).warning("hello")
    print("printed")
    return Sum(before.value + 1)

@actor("Adder")
class Adder:
    @workflow
    async def run(self) -> Sum:
        return await self.context.step("add", add, Sum(1), timeout=2)

async def main():
    async with OrbitNode(port=0, actors=[Adder]) as node:
        print(await node.actor(Adder, "a").run())

"""


def run_script(folder, text):
    (folder / "app.py").write_text(text, encoding="utf-8")
    return subprocess.run([sys.executable, "app.py"], cwd=folder, capture_output=True, text=True)


@pytest.mark.slow
@pytest.mark.repeated(by="systems")
def test_a_worker_imports_the_script_outside_of_the_time_limit(tmp_path):
    done = run_script(tmp_path, SCRIPT + "if __name__ == '__main__': asyncio.run(main())")
    assert done.stdout.split() == ["printed", "Sum(value=2)"], done.stderr
    assert [line for line in done.stderr.splitlines() if "hello" in line] == ["__main__ says hello"]


@pytest.mark.slow
def test_a_script_without_a_guard_is_told_so(tmp_path):
    done = run_script(tmp_path, SCRIPT + "asyncio.run(main())")
    assert 'starts a node: move that code below `if __name__ == "__main__":`' in done.stderr.splitlines()[-1]


DJANGO = """
import asyncio, os, django
from django.conf import settings
from django.db import connection, models
from orbit_lite import in_subprocess

%s
django.setup()

class Member(models.Model):
    class Meta:
        app_label = "shop"

def find(number):
    return Member.objects.get(id=number).id

if __name__ == "__main__":
    settings.DATABASES["default"]["NAME"] = "test.db"  # as the test runner does
    with connection.schema_editor() as editor:
        editor.create_model(Member)
    Member.objects.create(id=7)
    print(asyncio.run(in_subprocess(find)(7)))
    try:
        asyncio.run(in_subprocess(find)(8))
    except Member.DoesNotExist:
        print("missing")
"""
DATABASES = "DATABASES={'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'real.db'}}"


@pytest.mark.slow
@pytest.mark.skipif(find_spec("django") is None, reason="Django is not installed")
@pytest.mark.parametrize(
    "how", [f"settings.configure({DATABASES})", "os.environ['DJANGO_SETTINGS_MODULE'] = 'conf'"], ids=["call", "module"]
)
def test_the_orm_uses_the_database_of_the_node(tmp_path, how):
    (tmp_path / "conf.py").write_text(DATABASES, encoding="utf-8")
    done = run_script(tmp_path, DJANGO % how)
    assert done.stdout.split() == ["7", "missing"], done.stderr
