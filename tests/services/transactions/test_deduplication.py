"""A message is handled once: a repetition gets the first answer or waits for it; a caller that leaves harms nobody."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import InvocationFailed, NetworkError, OverloadedError
from orbit_lite.services.transactions import deduplication
from orbit_lite.services.transactions.deduplication import DeduplicationWindow
from tests.helpers.waiting import settle

AGE = 10.0


class Work:
    """Counts its runs, ends when the test lets it, and then does what the test says."""

    def __init__(self, *errors: Exception | None, gate: asyncio.Event | None = None) -> None:
        self.runs = 0
        self.cancelled = 0
        self._errors = list(errors)
        self._gate = gate

    async def __call__(self) -> None:
        self.runs += 1
        try:
            if self._gate is not None:
                await self._gate.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        error = self._errors.pop(0) if self._errors else None
        if error is not None:
            raise error


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def window(clock: Clock) -> DeduplicationWindow:
    return DeduplicationWindow(size=3, age=AGE, clock=clock)


@pytest.fixture(autouse=True)
async def _nothing_is_left() -> AsyncIterator[None]:
    yield
    await settle(5)
    assert asyncio.all_tasks() <= {asyncio.current_task()}


def start(window: DeduplicationWindow, handle: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
    return asyncio.create_task(window.once("key", handle))


async def test_a_repeated_key_gets_the_first_answer_without_a_second_run(window: DeduplicationWindow) -> None:
    work = Work()
    for _ in range(3):
        await window.once("key", work)
    assert (work.runs, window.duplicates) == (1, 2)
    await window.once("other", work)
    assert (work.runs, window.duplicates) == (2, 2)


async def test_a_repeated_key_joins_the_run_that_is_still_going_on(window: DeduplicationWindow) -> None:
    gate = asyncio.Event()
    work = Work(gate=gate)
    callers = [start(window, work) for _ in range(3)]
    await settle(5)
    assert not any(caller.done() for caller in callers)
    gate.set()
    await asyncio.gather(*callers)
    assert (work.runs, window.duplicates) == (1, 2)


async def test_everybody_who_joined_hears_of_the_failure(window: DeduplicationWindow) -> None:
    gate = asyncio.Event()
    work = Work(InvocationFailed("locked"), gate=gate)
    callers = [start(window, work) for _ in range(3)]
    await settle(5)
    gate.set()
    errors = await asyncio.gather(*callers, return_exceptions=True)
    assert [str(error) for error in errors] == ["locked"] * 3
    assert work.runs == 1


async def test_a_failure_that_may_pass_is_forgotten(window: DeduplicationWindow) -> None:
    work = Work(OverloadedError("busy"))
    with pytest.raises(OverloadedError):
        await window.once("key", work)
    await window.once("key", work)
    assert (work.runs, window.duplicates) == (2, 0)


async def test_any_other_failure_is_an_answer(window: DeduplicationWindow) -> None:
    work = Work(InvocationFailed("locked"))
    for _ in range(3):
        with pytest.raises(InvocationFailed, match="locked"):
            await window.once("key", work)
    assert (work.runs, window.duplicates) == (1, 2)


async def test_an_error_that_is_not_an_orbit_error_passes_through_and_is_not_kept(window: DeduplicationWindow) -> None:
    work = Work(ValueError("defect"))
    with pytest.raises(ValueError, match="defect"):
        await window.once("key", work)
    await window.once("key", work)
    assert work.runs == 2


async def test_an_answer_is_kept_for_its_age_and_no_longer(window: DeduplicationWindow, clock: Clock) -> None:
    work = Work()
    await window.once("key", work)
    clock.now = AGE - 0.001
    await window.once("key", work)
    assert work.runs == 1
    clock.now = AGE  # counted from the first answer: being asked for does not make it younger
    await window.once("key", work)
    assert work.runs == 2


async def test_the_age_of_an_answer_is_counted_from_the_end_of_its_run(
    window: DeduplicationWindow, clock: Clock
) -> None:
    gate = asyncio.Event()
    work = Work(gate=gate)
    caller = start(window, work)
    await settle(5)
    clock.now = 3 * AGE
    joined = start(window, work)  # what runs is never too old
    await settle(5)
    gate.set()
    await asyncio.gather(caller, joined)
    clock.now = 4 * AGE - 0.001
    await window.once("key", work)
    assert work.runs == 1


async def test_runs_do_not_count_for_the_windows_size() -> None:
    window = DeduplicationWindow(size=0, age=AGE, clock=Clock())
    gate = asyncio.Event()
    work = Work(gate=gate)
    callers = [start(window, work), start(window, work)]
    await settle(5)
    gate.set()
    await asyncio.gather(*callers)
    assert work.runs == 1
    await window.once("key", work)
    assert work.runs == 2


@given(keys=st.lists(st.integers(0, 5), max_size=30), size=st.integers(0, 4))
def test_exactly_the_latest_answers_are_kept(keys: list[int], size: int) -> None:
    async def scenario() -> None:
        window, kept = DeduplicationWindow(size=size, age=AGE, clock=Clock()), list[int]()
        for key in keys:
            work = Work()
            await window.once(key, work)
            assert work.runs == (key not in kept)
            if key not in kept:
                kept = [*kept, key][-size:] if size else []

    asyncio.run(scenario())


async def test_the_run_outlives_its_first_caller_as_long_as_another_waits(window: DeduplicationWindow) -> None:
    gate = asyncio.Event()
    work = Work(gate=gate)
    first, second = start(window, work), start(window, work)
    await settle(5)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    gate.set()
    await second
    await window.once("key", work)
    assert (work.runs, work.cancelled) == (1, 0)


async def test_a_run_goes_on_without_callers_and_the_next_caller_joins_it(window: DeduplicationWindow) -> None:
    gate = asyncio.Event()
    work = Work(gate=gate)
    first = start(window, work)
    await settle(5)
    first.cancel()
    await settle(5)
    second = start(window, work)
    await settle(5)
    gate.set()
    await second
    assert (work.runs, work.cancelled, window.duplicates) == (1, 0, 1)
    assert (window.tasks, window._callers) == ([], {})


async def test_only_new_keys_are_refused_and_only_while_too_many_runs_are_abandoned(window, monkeypatch) -> None:
    monkeypatch.setattr(deduplication, "MAX_ABANDONED", 2)
    gate = asyncio.Event()
    work = Work(gate=gate)
    callers = [asyncio.create_task(window.once(key, work)) for key in "abc"]
    await settle(5)
    callers[0].cancel()
    await settle(5)
    await window.once("d", Work())
    callers[1].cancel()
    await settle(5)
    with pytest.raises(OverloadedError):
        await window.once("e", Work())
    asyncio.get_running_loop().call_soon(gate.set)
    await window.once("a", work)
    await window.once("e", Work())
    assert (work.runs, work.cancelled) == (3, 0)


async def test_the_caller_of_a_cancelled_run_may_retry(window: DeduplicationWindow) -> None:
    caller = start(window, Work(gate=asyncio.Event()))
    await settle(1)
    window.tasks[0].cancel()  # before it has begun
    with pytest.raises(NetworkError) as caught:
        await caller
    assert caught.value.retryable
    await window.once("key", work := Work())
    assert work.runs == 1


async def test_a_server_gets_real_tasks_also_on_a_loop_with_a_task_factory():
    asyncio.get_running_loop().set_task_factory(lambda loop, work, **options: asyncio.Task(work, loop=loop, **options))
    window = DeduplicationWindow(size=10, age=AGE, clock=Clock())
    gate = asyncio.Event()
    handling = asyncio.create_task(window.once("key", Work(gate=gate)))
    await asyncio.sleep(0)
    names = [task.get_name() for task in window.tasks]  # as the server's warning about a late task does
    gate.set()
    await handling
    assert names == ["a transaction message"]
