"""What belongs to a call and what does not, seen from methods that start tasks, wait, and are cut off."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from orbit_lite.actors import ActorContext, ActorSystem, actor
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.call_ids import call_ids
from orbit_lite.errors import TimeoutError
from orbit_lite.model import AddressableReference, Attempt, Json

pytestmark = [pytest.mark.pypy, pytest.mark.quick]

Host = Callable[..., ActorSystem]


@actor("Clock")
class Clock:
    """Starts tasks that call actors, as programs do that count, poll or clean up."""

    context: ActorContext
    tasks: list[asyncio.Task[Any]]

    def __init__(self) -> None:
        self.ticks = 0

    async def on_activate(self) -> None:
        if self.context.key.value == "restless":
            self.leave(self.keep_ticking(3))
            await asyncio.sleep(0.5)  # the first call is made while this runs

    def leave(self, work: Any) -> None:
        Clock.tasks.append(asyncio.create_task(work))

    async def keep_ticking(self, times: int) -> int:
        for _ in range(times):
            await self.context.actor("Clock", self.context.key).invoke("tick")
            await asyncio.sleep(60.0)
        return self.ticks

    async def begin(self) -> None:
        self.leave(self.keep_ticking(3))
        await asyncio.sleep(1.0)

    async def tick(self) -> int:
        self.ticks += 1
        return self.ticks

    async def start_slow(self) -> None:
        self.leave(self.context.actor("Clock", "other").invoke("slow"))
        await asyncio.sleep(0.5)

    async def slow(self) -> str:
        await asyncio.sleep(20.0)
        return "done"

    async def gather(self, *keys: str) -> Json:
        return await asyncio.gather(*(self.context.actor("Clock", key).invoke("tick") for key in keys))

    async def patient(self) -> str:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(1000.0)
        return "ended all the same"


@pytest.fixture(autouse=True)
def no_tasks() -> None:
    Clock.tasks = []


async def test_a_task_that_a_method_leaves_behind_goes_on_without_the_methods_deadline(host: Host) -> None:
    await host(Clock).ref("Clock", "a").invoke("begin", timeout=2.0)
    assert await Clock.tasks[0] == 3


async def test_a_call_that_such_a_task_made_before_the_method_returned_goes_on_too(host: Host) -> None:
    await host(Clock).ref("Clock", "a").invoke("start_slow", timeout=1.0)
    assert await Clock.tasks[0] == "done"


async def test_a_task_that_a_hook_leaves_behind_may_call_its_own_actor(host: Host) -> None:
    assert await host(Clock).ref("Clock", "restless").invoke("tick") in (1, 2)
    assert await Clock.tasks[0] == 4


async def test_calls_that_a_method_waits_for_in_other_tasks_end_with_it(host: Host) -> None:
    system = host(Clock)
    assert await system.ref("Clock", "a").invoke("gather", "b", "c") == [1, 1]
    busy = asyncio.create_task(system.ref("Clock", "b").invoke("slow"))
    await asyncio.sleep(0)
    with pytest.raises(TimeoutError, match="gather on Clock:a ran out of time while it ran"):
        await system.ref("Clock", "a").invoke("gather", "b", timeout=1.0)
    assert system.in_flight == 1
    await busy
    assert await system.ref("Clock", "b").invoke("tick") == 2


async def test_a_method_that_waits_for_a_task_that_waits_for_it_ends_with_its_time(host: Host) -> None:
    """Nobody can see that a method waits for a task, so the call is not refused as one in a circle."""
    ref = host(Clock).ref("Clock", "a")
    with pytest.raises(TimeoutError, match="gather on Clock:a ran out of time while it ran"):
        await ref.invoke("gather", "a", timeout=1.0)
    assert await ref.invoke("tick") == 1


async def test_a_method_that_ends_well_in_spite_of_its_cancellation_has_its_result(host: Host) -> None:
    ref = host(Clock).ref("Clock", "a")
    assert await ref.invoke("patient", timeout=1.0) == "ended all the same"
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


# ---------------------------------------------------------------- ids


def made_by(caller: ActorCall | None, key: str, method: str = "pay") -> ActorCall:
    call = ActorCall(None, AddressableReference.of("Account", key), method, caller)
    call.caller = caller
    return call


def test_a_method_that_runs_again_makes_its_calls_under_the_same_ids_in_any_order() -> None:
    id = next(call_ids())
    ids = []
    for keys in ("aab", "baa"):
        caller = made_by(None, "shop")
        caller.id, caller.attempt = id, Attempt.AGAIN
        calls = [made_by(made_by(caller, key), "tax") for key in keys]
        ids.append({call.identify() for call in calls})
        assert {call.attempt for call in calls} == {Attempt.AGAIN}
    assert ids[0] == ids[1]
    assert len(ids[0]) == 3


def test_a_call_that_nobody_can_repeat_needs_no_id() -> None:
    assert made_by(made_by(None, "shop"), "a").identify() == ""


def test_two_programs_never_make_the_same_id() -> None:
    ids, others = call_ids(), call_ids()
    assert len({next(ids), next(ids), next(others)}) == 3
