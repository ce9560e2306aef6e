"""The first step runs at once, and everything else happens as in an ordinary task."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import gc
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

from orbit_lite._runtime.old_forms import ParkedTask
from orbit_lite._runtime.wakeup import Wakeup
from tests import needs

pytestmark = needs.fast_paths

marker: contextvars.ContextVar[str] = contextvars.ContextVar("marker", default="")


@pytest.fixture
async def parked() -> AsyncIterator[ParkedTask]:
    task = ParkedTask(asyncio.get_running_loop(), lambda _: False)
    await asyncio.sleep(0)
    yield task
    task.task.cancel()
    await asyncio.wait([task.task])


async def lend(parked: ParkedTask, coroutine: Coroutine[Any, Any, None]) -> bool:
    """Run a coroutine from a callback of the loop, where no task runs."""
    done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def call() -> None:
        assert parked.enter()
        done.set_result(parked.run(coroutine))

    asyncio.get_running_loop().call_soon(call)
    return await done


async def test_a_coroutine_that_waits_for_nothing_is_over_at_once(parked: ParkedTask) -> None:
    seen = []

    async def work() -> None:
        seen.append(asyncio.current_task())

    assert await lend(parked, work())
    assert await lend(parked, work()), "the task can be lent again"
    assert seen == [parked.task, parked.task]
    assert not parked.task.done()


async def test_a_coroutine_that_waits_goes_on_in_the_task(parked: ParkedTask) -> None:
    gate: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    seen: list[object] = []

    async def work() -> None:
        seen.append(asyncio.current_task())
        seen.append(await gate)
        await asyncio.sleep(0)
        seen.append(asyncio.current_task())

    assert not await lend(parked, work())
    assert not parked.enter()
    gate.set_result("went on")
    await parked.task
    assert seen == [parked.task, "went on", parked.task]


async def test_the_task_can_be_lent_again_after_a_coroutine_that_waited() -> None:
    left = [True, True, False]
    again: asyncio.Queue[ParkedTask] = asyncio.Queue()

    def park(parked: ParkedTask) -> bool:
        again.put_nowait(parked)
        return left.pop(0)

    async def work() -> None:
        await asyncio.sleep(0)

    parked = ParkedTask(asyncio.get_running_loop(), park)
    await asyncio.sleep(0)
    for _ in range(3):
        assert not await lend(parked, work())
        assert await again.get() is parked
    await parked.task


async def test_a_cancelled_task_is_not_lent_again() -> None:
    async def work() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    task = ParkedTask(asyncio.get_running_loop(), lambda _: True)
    await asyncio.sleep(0)
    assert not await lend(task, work())
    task.task.cancel()
    await task.task


async def test_it_is_not_ready_before_it_waits_nor_inside_another_task() -> None:
    parked = ParkedTask(asyncio.get_running_loop(), lambda _: False)
    assert not parked.enter()
    await asyncio.sleep(0)
    assert not parked.enter(), "this test is a task itself"
    parked.task.cancel()
    await asyncio.wait([parked.task])
    assert not parked.enter()


async def test_each_coroutine_has_a_context_of_its_own_in_all_its_steps(parked: ParkedTask) -> None:
    seen = []

    async def work(name: str, wait: bool) -> None:
        seen.append(marker.get())
        marker.set(name)
        if wait:
            await asyncio.sleep(0)
        seen.append(marker.get())

    assert await lend(parked, work("first", False))
    assert not await lend(parked, work("second", True))
    await parked.task
    assert seen == ["", "first", "", "second"]
    assert not marker.get()


async def test_a_timeout_inside_it_ends_its_waiting(parked: ParkedTask) -> None:
    ended = []

    async def work() -> None:
        try:
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        except TimeoutError:
            ended.append("timeout")

    assert not await lend(parked, work())
    await parked.task
    assert ended == ["timeout"]
    assert parked.task.cancelling() == 0


@pytest.mark.parametrize("turns", [0, 1, 2, 3], ids="after {} turns".format)
@pytest.mark.parametrize("kind", ["future", "sleep", "task", "message"])
async def test_cancelling_it_cancels_what_it_waits_for(parked: ParkedTask, turns: int, kind: str) -> None:
    loop = asyncio.get_running_loop()
    inner: asyncio.Future[None] = loop.create_future()
    seen = []

    async def wait() -> None:
        await inner

    waits: dict[str, Callable[[], Any]] = {
        "future": lambda: inner,
        "task": lambda: loop.create_task(wait()),
        "message": lambda: Wakeup(loop),
        "sleep": lambda: asyncio.sleep(3600),
    }

    async def work() -> None:
        try:
            await waits[kind]()
        except asyncio.CancelledError:
            seen.append("cancelled")
            await asyncio.sleep(0)
            seen.append("cleaned up")
            raise

    done = loop.create_future()

    def call() -> None:
        assert parked.enter()
        assert not parked.run(work())
        if not turns:
            parked.task.cancel()
        done.set_result(None)

    loop.call_soon(call)
    await done
    for _ in range(turns - 1):
        await asyncio.sleep(0)
    if turns:
        parked.task.cancel()
    await asyncio.wait([parked.task])
    assert seen == ["cancelled", "cleaned up"]
    assert parked.task.cancelled()
    assert (
        inner.cancelled() or kind in ("sleep", "message") or (kind == "task" and not turns)
    )  # that task had not begun


async def test_being_cancelled_in_the_first_step_shows_at_the_first_wait(parked: ParkedTask) -> None:
    seen = []

    async def work() -> None:
        parked.task.cancel()
        seen.append("goes on")
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise

    assert not await lend(parked, work())
    await asyncio.wait([parked.task])
    assert seen == ["goes on", "cancelled"]


async def test_being_cancelled_in_an_only_step_leaves_a_task_that_cannot_be_lent(parked: ParkedTask) -> None:
    async def work() -> None:
        parked.task.cancel()

    assert await lend(parked, work())
    await asyncio.wait([parked.task])
    assert parked.task.cancelled()


async def test_a_task_that_is_dropped_closes_its_coroutine() -> None:
    closed = []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        except GeneratorExit:
            closed.append(True)
            raise

    def lend_and_drop() -> None:
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda loop, context: None)  # which is told of the task that was dropped
        parked = ParkedTask(loop, lambda _: False)
        loop.call_soon(loop.call_soon, lambda: parked.enter() and parked.run(work()))
        for _ in range(5):
            loop.call_soon(loop.stop)
            loop.run_forever()
        loop.close()

    await asyncio.to_thread(lend_and_drop)
    for _ in range(3):  # PyPy finalizes step by step
        gc.collect()
    assert closed == [True]


async def test_what_its_waits_raise_reaches_it(parked: ParkedTask) -> None:
    failing: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    seen = []

    async def work() -> None:
        try:
            await failing
        except ValueError as error:
            seen.append(str(error))

    assert not await lend(parked, work())
    failing.set_exception(ValueError("no"))
    await parked.task
    assert seen == ["no"]


async def fire(wakeup: Wakeup) -> None:
    """End a wait from a callback of the loop, as a connection does."""
    asyncio.get_running_loop().call_soon(wakeup.fire)
    await asyncio.sleep(0)


async def test_a_coroutine_that_waits_for_messages_goes_on_as_the_task_in_its_own_context() -> None:
    loop, seen = asyncio.get_running_loop(), []
    parked, messages = ParkedTask(loop, lambda _: True), [Wakeup(loop), Wakeup(loop)]
    await asyncio.sleep(0)

    async def work() -> None:
        marker.set("mine")
        for message in messages:
            await message
            seen.append((asyncio.current_task(), marker.get()))

    assert not await lend(parked, work())
    for message in messages:
        await fire(message)
    assert seen == [(parked.task, "mine")] * 2
    assert not await lend(parked, asyncio.sleep(0)), "the task can be lent again"
    parked.task.cancel()
    await asyncio.wait([parked.task])


@pytest.mark.parametrize("then_sleeps", [False, True])
async def test_a_task_that_is_not_needed_ends_with_a_coroutine_that_waited_for_a_message(
    parked: ParkedTask, then_sleeps: bool
) -> None:
    message, seen = Wakeup(asyncio.get_running_loop()), []

    async def work() -> None:
        await message
        if then_sleeps:
            await asyncio.sleep(0)
        seen.append("ended")

    assert not await lend(parked, work())
    await fire(message)
    await parked.task
    assert seen == ["ended"]


@pytest.mark.parametrize("order", ["cancel, fire", "cancel, fire_soon", "fire_soon, cancel"])
async def test_a_message_does_not_hide_a_cancellation_at_the_same_moment(parked: ParkedTask, order: str) -> None:
    message, seen = Wakeup(asyncio.get_running_loop()), []

    async def work() -> None:
        try:
            await message
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise

    def both() -> None:
        for name in order.split(", "):
            getattr(parked.task if name == "cancel" else message, name)()

    assert not await lend(parked, work())
    asyncio.get_running_loop().call_soon(both)
    await asyncio.wait([parked.task])
    assert seen == ["cancelled"]


async def test_a_task_that_is_cancelled_in_the_step_after_a_message_is_not_parked_again() -> None:
    loop, asked = asyncio.get_running_loop(), []

    def park(task: ParkedTask) -> bool:
        asked.append(task)
        return True

    parked, message = ParkedTask(loop, park), Wakeup(loop)
    await asyncio.sleep(0)

    async def work() -> None:
        await message
        parked.task.cancel()

    assert not await lend(parked, work())
    await fire(message)
    await asyncio.wait([parked.task])
    assert asked == []


async def test_a_late_message_for_one_coroutine_does_not_wake_the_next() -> None:
    loop, seen = asyncio.get_running_loop(), []
    parked, first, second = ParkedTask(loop, lambda _: True), Wakeup(loop), Wakeup(loop)
    await asyncio.sleep(0)

    async def work(message: Wakeup) -> None:
        try:
            await message
            seen.append(message)
        except asyncio.CancelledError:
            parked.task.uncancel()  # as `asyncio.timeout` does

    def in_this_order() -> None:
        parked.task.cancel()
        loop.call_soon(lambda: parked.enter() and parked.run(work(second)))
        first.fire_soon()

    assert not await lend(parked, work(first))
    loop.call_soon(in_this_order)
    for _ in range(3):  # turns of the loop
        await asyncio.sleep(0)
    assert seen == []
    await fire(second)
    assert seen == [second]
    parked.task.cancel()
    await asyncio.wait([parked.task])
