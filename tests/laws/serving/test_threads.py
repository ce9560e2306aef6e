"""The laws of serving hold for handlers with `in_thread`."""

import asyncio
from urllib.request import urlopen

import pytest

from tests import needs
from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import UNARY, Cell
from tests.laws.serving.ways import Served

APP = "threaded:app"
SLOW_WAYS = {"run", "workers"}


async def texts(cell, kind, text, **options):
    outcome = await cell.call(kind, [Note(text)] * (1 + kind.client_streaming), **options)
    assert outcome.status == "OK", outcome
    assert len(outcome.replies) == 1 + kind.server_streaming
    return {Note().parse(reply).text for reply in outcome.replies}


async def leave_a_thread(cell, name):
    """Let a call expire while its handler waits for the file `name`."""
    timeout = 0.05
    while f"began {name}" not in cell.served.events:  # on a busy machine, a call may expire before it begins
        assert (await cell.call(UNARY, [Note(name)], timeout=timeout)).status == "DEADLINE_EXCEEDED"
        timeout *= 2


def skip_grpclib(way):
    if way == "grpclib":
        pytest.skip("grpclib's server has no ServerConfig, guard, current call or drain")


async def test_a_call_stays_on_one_thread(cell, kind):
    (text,) = await texts(cell, kind, "a")
    assert text.startswith("a in_thread ")


async def test_the_thread_has_the_context_of_its_call(cell, kind):
    skip_grpclib(cell.served.way)
    path = f"/laws.Probe/{kind.name}"
    assert await texts(cell, kind, "context", metadata={"user": "ada"}, timeout=60) == {f"{path} ada True"}
    assert await texts(cell, kind, "context", timeout=60) == {f"{path} None True"}


async def test_a_crash_in_a_thread_is_logged(cell, kind):
    before = len(cell.served.log)
    assert (await cell.call(kind, [Note("crash")])).status == "UNKNOWN"
    await cell.served.until(lambda: " answer" in cell.served.log[before:])


async def test_the_log_names_in_thread_if_a_plain_def_returns_a_message(cell):
    skip_grpclib(cell.served.way)
    before = len(cell.served.log)
    assert (await cell.call(path="/laws.Bare/UNARY_UNARY")).status == "UNKNOWN"
    await cell.served.until(lambda: "@in_thread" in cell.served.log[before:])


async def test_a_call_above_max_threads_waits_and_never_begins_if_it_expires(cell):
    served, name = cell.served, f"wait-{cell.caller}"
    skip_grpclib(served.way)
    if served.way == "workers" and cell.caller != "native":
        pytest.skip("each worker has its own threads, and each of these calls may reach another worker")
    await leave_a_thread(cell, name)
    patient = asyncio.create_task(cell.call())
    assert (await cell.call(UNARY, [Note("wait-late")], timeout=0.05)).status == "DEADLINE_EXCEEDED"
    assert not patient.done()
    (served.folder / name).touch()
    assert (await patient).status == (await cell.call()).status == "OK"
    assert "began wait-late" not in served.events


@pytest.mark.parametrize("app", ["threaded:guarded"])
async def test_a_guard_in_a_thread_gets_its_call(cell, kind):
    skip_grpclib(cell.served.way)
    assert await texts(cell, kind, "a", metadata={"user": "ada"})
    assert (await cell.call(kind, metadata={"user": "eve"})).status == "PERMISSION_DENIED"


@pytest.mark.parametrize("app", ["threaded:guarded"])
async def test_a_call_is_shed_after_max_thread_wait_unless_it_is_critical(cell):
    served, name, ada = cell.served, f"wait-{cell.caller}", {"user": "ada"}
    skip_grpclib(served.way)
    if served.way == "workers" and cell.caller != "native":
        pytest.skip("each worker has its own threads, and each of these calls may reach another worker")
    first = asyncio.create_task(cell.call(UNARY, [Note(name)], metadata=ada))
    await served.until(lambda: f"began {name}" in served.events)
    critical = asyncio.create_task(cell.call(metadata=ada | {"orbit-critical": "1"}))
    assert (await cell.call(UNARY, [Note("wait-late")], metadata=ada)).status == "UNAVAILABLE"
    await served.until(lambda: "max_thread_wait" in served.log)
    if served.way in ("run", "workers"):
        await served.until(lambda: metric(served, "orbit_server_calls_waiting_for_thread") == 1)
        assert metric(served, "orbit_server_busy_threads") == 1
        await served.until(lambda: metric(served, "orbit_server_running_calls") == 2)
        assert metric(served, "orbit_server_connections") >= 2  # of the calls, and of this request
        assert metric(served, "orbit_server_shed_total") >= 1
    (served.folder / name).touch()
    assert (await first).status == (await critical).status == "OK"
    assert "began wait-late" not in served.events


@pytest.mark.parametrize("app", ["threaded:short_of_memory"])
async def test_requests_that_wait_for_a_thread_stay_within_the_budget(cell):
    served, name = cell.served, f"wait-{cell.caller}"
    skip_grpclib(served.way)
    if served.way == "workers" and cell.caller != "native":
        pytest.skip("each worker has its own threads, and each of these calls may reach another worker")
    first = asyncio.create_task(cell.call(UNARY, [Note(name)]))
    await served.until(lambda: f"began {name}" in served.events)
    calls = []
    while not any(call.done() for call in calls):  # one by one, so that no unfinished requests fill the budget
        assert len(calls) < 100
        calls.append(asyncio.create_task(cell.call(UNARY, [Note("x" * 400_000)])))
        await asyncio.wait(calls, timeout=0.1, return_when=asyncio.FIRST_COMPLETED)
    (served.folder / name).touch()
    statuses = [outcome.status for outcome in await asyncio.gather(first, *calls)]
    assert set(statuses) == {"OK", "RESOURCE_EXHAUSTED"}


def metric(served, name):
    with urlopen(f"http://127.0.0.1:{served.http_port}/metrics") as response:
        return sum(float(line.split()[-1]) for line in response if line.startswith(name.encode()))


@pytest.mark.slow
@needs.signals
async def test_a_stuck_thread_does_not_keep_the_process_alive(way, tmp_path):
    options = ["--drain-timeout=0.2"] if way in ("run", "workers") else []
    with Served(way, APP, tmp_path, options=options, env={"DRAIN_TIMEOUT": "0.2"}) as served:
        async with Cell(served, "web" if way == "uvicorn" else "native") as cell:
            await leave_a_thread(cell, "wait")
        assert served.stop() == 0
    assert way == "grpclib" or served.log.count("Threaded.unary_unary still runs in its thread") == 1
    assert "did not end when cancelled" not in served.log


@pytest.mark.slow
@needs.signals
async def test_a_drain_waits_for_a_thread_whose_caller_has_left(way, tmp_path):
    skip_grpclib(way)
    with Served(way, "threaded:patient" if way == "uvicorn" else APP, tmp_path) as served:
        async with Cell(served, "web" if way == "uvicorn" else "native") as cell:
            await leave_a_thread(cell, "wait")
        served.process.terminate()
        await asyncio.sleep(1)
        (tmp_path / "wait").touch()
        assert served.process.wait(60) == 0
    assert "ended wait" in served.events
