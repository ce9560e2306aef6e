"""On a loop with a task factory, an expected error reaches its waiter, but not the factory."""

import asyncio
import concurrent.futures
import gc

import pytest

from orbit_lite import ConnectError
from orbit_lite._base.runtime.outcomes import future_of, gather, run_from_thread


@pytest.fixture
async def tasks():
    """The tasks that the loop's factory has made."""

    def make_task(loop, work, **options):
        made.append(asyncio.Task(work, loop=loop, **options))
        return made[-1]

    made = []
    asyncio.get_running_loop().set_task_factory(make_task)
    return made


async def fail(kind):
    raise kind("no luck")


@pytest.mark.parametrize(("kind", "is_crash"), [(ConnectError, False), (OSError, False), (ZeroDivisionError, True)])
async def test_the_waiter_gets_each_error_and_only_a_bug_ends_the_task(tasks, kind, is_crash):
    with pytest.raises(kind):
        await future_of(fail(kind))
    assert isinstance(tasks[-1].exception(), kind) == is_crash


@pytest.mark.parametrize("kind", [ConnectError, ZeroDivisionError])
async def test_an_error_that_nobody_takes_reaches_the_loops_handler_once(tasks, kind):
    reported = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(type(context["exception"])))
    await asyncio.wait([future_of(fail(kind))])
    await asyncio.sleep(0)
    tasks.clear()
    gc.collect()
    assert reported == [kind]


@pytest.mark.parametrize("has_begun", [False, True])
async def test_a_cancelled_future_is_done_when_its_task_has_ended(tasks, has_begun):
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            cleanups.append("done")

    cleanups = []
    outcome = future_of(work())
    if has_begun:
        await asyncio.sleep(0)
    assert outcome.cancel()
    await asyncio.wait([outcome])
    assert outcome.cancelled()
    assert tasks[-1].cancelled()
    assert cleanups == ["done"] * has_begun


async def test_a_cancel_scope_of_anyio_recognizes_its_own_cancellation(tasks):
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            await gather(asyncio.sleep(0), asyncio.sleep(0), return_exceptions=True)  # as a hedged call does

    anyio = pytest.importorskip("anyio")
    with anyio.move_on_after(0.01) as scope:
        await future_of(work())
    assert scope.cancelled_caught


async def test_gather_returns_results_and_errors_in_order(tasks):
    tasks.clear()
    result, error = await gather(asyncio.sleep(0, 7), fail(ConnectError), return_exceptions=True)
    assert (result, type(error)) == (7, ConnectError)
    assert [task.exception() for task in tasks] == [None, None]


async def test_a_thread_gets_the_outcome_and_can_cancel_the_work(tasks):
    loop = asyncio.get_running_loop()
    assert await asyncio.to_thread(lambda: run_from_thread(asyncio.sleep(0, 7), loop).result()) == 7
    with pytest.raises(LookupError):
        await asyncio.to_thread(lambda: run_from_thread(fail(LookupError), loop).result())
    assert tasks[-1].exception() is None

    waiting = run_from_thread(asyncio.Event().wait(), loop)
    waiting.cancel()
    assert (await asyncio.to_thread(concurrent.futures.wait, [waiting], 20)).done
    assert tasks[-1].cancelled()
