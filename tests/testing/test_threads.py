"""The fixtures serve synchronous code and web applications, in virtual and in real time."""

import asyncio
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import ActorContext, IdempotencyKeyReused, actor, read_only
from orbit_lite.testing import threads, virtual_time
from orbit_lite.testing.clock import Deadlock

pytestmark = pytest.mark.repeated(by="oldest")


@dataclass
class Count:
    value: int = 0


@actor("Tally")
class Tally:
    state: Count
    context: ActorContext

    async def add(self, amount: int, seconds: float = 0.0) -> int:
        await asyncio.sleep(seconds)
        self.state.value += amount
        self.context.publish(amount)
        return self.state.value

    @read_only
    async def value(self) -> int:
        return self.state.value


@pytest.fixture(params=["orbit_node", "orbit_cluster"])
def stage(request):
    stage = request.getfixturevalue(request.param)
    stage.register(Tally)
    return stage


@pytest.fixture
def app(stage):
    fastapi = pytest.importorskip("fastapi")
    app, orbit = fastapi.FastAPI(), stage.blocking()

    @app.post("/add")
    def add(seconds: float = 0.0, idempotency_key: Annotated[str | None, fastapi.Header()] = None) -> int:
        time.sleep(0.01)
        return orbit.actor(Tally, "a", idempotency_key=idempotency_key).add(1, seconds)

    @app.post("/both")
    def both() -> list[int]:
        return orbit.transact(lambda: [orbit.actor(Tally, key).add(1) for key in "ab"])

    @app.get("/value")
    async def value() -> int:
        return await stage.actor(Tally, "a").value()

    return app


@virtual_time
async def test_def_endpoints_run_in_virtual_time(stage, app):
    httpx = pytest.importorskip("httpx2")
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as web:
        answers = await asyncio.gather(*(web.post("/add?seconds=5", headers={"Idempotency-Key": "k"}) for _ in "ab"))
        assert [answer.json() for answer in answers] == [1, 1]
        assert asyncio.get_running_loop().time() >= 5
        await asyncio.sleep(30)  # beside idle workers
        assert (await web.post("/both")).json() == [2, 1]
        assert (await web.get("/value")).json() == 2


def test_a_test_client_runs_in_real_time_although_each_request_has_its_own_loop(app):
    from fastapi.testclient import TestClient

    web = TestClient(app)
    answers = [web.get("/value"), web.post("/add"), web.get("/value"), web.post("/both")]
    assert [answer.json() for answer in answers] == [0, 1, 1, [2, 1]]


async def test_an_async_test_runs_in_real_time(stage):
    tally, began = stage.actor(Tally, "a"), time.monotonic()
    assert sorted(await asyncio.gather(tally.add(1, 0.05), stage.transact(tally.add, 1))) == [1, 2]
    assert time.monotonic() - began >= 0.04
    if not hasattr(stage, "kill"):
        await stage.restart()
    async with stage.watch(tally.value) as values:
        assert await anext(values) == 2
        assert await asyncio.to_thread(stage.blocking().actor(Tally, "a").add, 1) == 3
        assert await anext(values) == 3


async def test_an_update_wakes_a_subscriber_whose_loop_is_idle(stage):
    tally = stage.blocking().actor(Tally, "a")
    async with stage.watch(stage.actor(Tally, "a").value) as values:
        assert await anext(values) == 0
        for number in (1, 2, 3):
            adding = threading.Timer(0.05, tally.add, [1])  # its end does not wake the loop
            adding.start()
            assert await anext(values) == number
            await asyncio.to_thread(adding.join)


def test_a_plain_test_loses_a_node_in_real_time(orbit_cluster):
    orbit_cluster.register(Tally)
    tally = orbit_cluster.blocking().actor(Tally, "a", idempotency_key="k")
    assert tally.add(1) == 1
    orbit_cluster.restart("n2")
    with pytest.raises(IdempotencyKeyReused):
        tally.add(2)


def test_the_state_outlives_an_event_loop(orbit_node):
    orbit_node.register(Tally)
    assert [asyncio.run(orbit_node.actor(Tally, "a").add(1)) for _ in range(2)] == [1, 2]


@virtual_time
async def test_virtual_time_waits_for_a_thread_that_works_but_not_for_one_that_rests():
    with ThreadPoolExecutor(1) as pool:
        for _ in range(3):
            async with asyncio.timeout(3600):
                await asyncio.wrap_future(pool.submit(time.sleep, 0.01))
            await asyncio.sleep(86_400)
    assert asyncio.get_running_loop().time() == pytest.approx(3 * 86_400)


def test_a_thread_that_never_rests_does_not_hide_a_deadlock(monkeypatch):
    monkeypatch.setattr(threads, "_LONGEST_WORK", 0.01)
    stop = threading.Event()

    @virtual_time
    async def scene():
        threading.Thread(target=stop.wait, args=(600,)).start()
        await asyncio.Event().wait()

    try:
        with pytest.raises(Deadlock):
            scene()
    finally:
        stop.set()


def test_a_worker_whose_code_is_unknown_counts_as_working():
    names = {"__name__": "concurrent.futures.thread", "sys": sys}
    exec("def _worker(jobs, work_item): return sys._getframe()", names)  # noqa: S102
    frame = names["_worker"]([], None)
    assert not threads._rests(frame, [frame])


def test_the_clock_waits_for_a_worker_of_anyio_that_an_earlier_loop_has_started():
    to_thread = pytest.importorskip("anyio.to_thread")

    @virtual_time
    async def work():
        await to_thread.run_sync(time.sleep, 0.2)

    work()
    work()


@virtual_time
async def test_the_clock_skips_while_a_worker_of_anyio_is_idle():
    to_thread = pytest.importorskip("anyio.to_thread")
    worker = await to_thread.run_sync(threading.current_thread)
    await asyncio.sleep(86_400)
    assert worker.is_alive()  # it ends after ten real seconds without a job


def test_the_clock_does_not_wait_for_a_job_of_anyio_that_began_before_the_test():
    anyio = pytest.importorskip("anyio")
    begun, released, ended = threading.Event(), threading.Event(), threading.Event()

    def job():
        begun.set()
        released.wait(30)
        ended.set()

    other_loop = threading.Thread(target=anyio.run, args=(anyio.to_thread.run_sync, job), daemon=True)
    other_loop.start()
    begun.wait()
    virtual_time(asyncio.sleep)(3600)
    assert not ended.is_set()
    released.set()
    other_loop.join()


def test_the_clock_does_not_wait_for_another_loops_job_on_an_earlier_worker_of_anyio():
    anyio = pytest.importorskip("anyio")
    ready, go_on, begun, released, ended = (threading.Event() for _ in range(5))

    def _run_job():  # as AnyIO's own method is called
        begun.set()
        released.wait(30)
        ended.set()

    async def serve():
        await anyio.to_thread.run_sync(int)
        ready.set()
        go_on.wait()
        await anyio.to_thread.run_sync(_run_job)

    @virtual_time
    async def test():
        go_on.set()
        begun.wait()
        await asyncio.sleep(3600)

    other_loop = threading.Thread(target=anyio.run, args=(serve,), daemon=True)
    other_loop.start()
    ready.wait()
    test()
    assert not ended.is_set()
    released.set()
    other_loop.join()


@virtual_time
async def test_the_clock_waits_while_a_thread_of_the_test_starts_a_worker_of_anyio(monkeypatch):
    anyio = pytest.importorskip("anyio")
    announce = threading.Thread._bootstrap_inner
    is_started, released = threading.Event(), threading.Event()

    def start_slowly(thread):
        if threads._is_anyios(thread):
            time.sleep(0.1)  # meanwhile the starter rests, and the worker has no job yet
            is_started.set()
        announce(thread)

    async def start_a_worker():
        async with anyio.create_task_group() as jobs:
            while not is_started.is_set():  # earlier tests may have left idle workers
                jobs.start_soon(anyio.to_thread.run_sync, released.wait)
                await anyio.sleep(0.01)
            released.set()

    monkeypatch.setattr(threading.Thread, "_bootstrap_inner", start_slowly)
    with ThreadPoolExecutor(1) as pool:
        async with asyncio.timeout(60):
            await asyncio.wrap_future(pool.submit(anyio.run, start_a_worker))
