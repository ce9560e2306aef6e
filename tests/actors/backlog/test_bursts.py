"""Load delays accepted work, and neither fails it nor holds up other work."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import InvocationFailed, OverloadedError, WorkflowCancelled, actor, workflow
from orbit_lite.actors.backlog import admission, pacing
from orbit_lite.errors import Executed
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.counter import Count

KINDS = ["call", "transaction", "method", "function"]
begun = Counter()


@actor("Stock", mailbox_size=3)
class Stock:
    state: Count

    async def take(self, seconds: float) -> int:
        begun["take"] += 1
        await asyncio.sleep(seconds)
        self.state.value += 1
        return self.state.value

    async def ring(self) -> None:
        begun["ring"] += 1

    async def plan(self, keys: list[int], method: str, *args: float) -> None:
        for number, key in enumerate(keys):
            self.context.later(method, *args, to=self.context.actor(Stock, key), name=f"{method} {number}")


@actor("Order", mailbox_size=3)
class Order:
    async def _take(self, key, seconds) -> int:
        begun["function"] += 1
        return await self.context.actor(Stock, key).take(seconds)

    @workflow
    async def buy(self, kind: str, seconds: float, limit: float | None = None, key: int = 0) -> int:
        stock = self.context.actor(Stock, key)

        async def take(seconds) -> int:
            return await stock.take(seconds)

        work = [stock.take], [self.context.transact, self._take, key], [self._take, key], [take]
        return await self.context.step("take", *work[KINDS.index(kind)], seconds, timeout=limit)

    @workflow
    async def fan_out(self, count: int) -> None:
        await asyncio.gather(*(self.context.step("take", self._take, 0, 1) for _ in range(count)))

    @workflow
    async def parent(self, count: int) -> list[int]:
        await self.context.wait("go")
        child = self.context.actor(Order, "children").buy
        return await asyncio.gather(*(self.context.step("child", child, kind, 1, 2) for kind in KINDS[:count]))

    async def go(self) -> None:
        self.context.signal("go", True)


@pytest.fixture(params=[MemoryNode, pytest.param(MemoryCluster, marks=pytest.mark.slow)])
def orbit(request):
    begun.clear()
    return request.param(actors=[Stock, Order])


async def buy(orbit, count, *args):
    runs = [await orbit.launch(orbit.actor(Order, number).buy, *args) for number in range(count)]
    return [await run.result() for run in runs]


@pytest.mark.parametrize("kind", KINDS)
@virtual_time
async def test_a_wait_uses_up_neither_the_mailbox_nor_a_timeout(orbit, kind):
    assert sorted(await buy(orbit, 12, kind, 1, 2)) == [*range(1, 13)]
    assert begun["take"] == 12 or kind == "transaction"  # which may yield to an older one
    assert begun["function"] <= 24


@pytest.mark.parametrize("kind", KINDS)
@virtual_time
async def test_a_wait_may_outlast_the_default_limit_of_a_call(orbit, kind):
    assert sorted(await buy(orbit, 10, kind, 9)) == [*range(1, 11)]


@pytest.mark.parametrize("kind", KINDS)
@virtual_time
async def test_a_step_that_is_slow_itself_still_times_out(orbit, kind):
    for error in await asyncio.gather(
        *(orbit.actor(Order, n).buy(kind, 3, 2) for n in range(3)), return_exceptions=True
    ):
        assert isinstance(error, InvocationFailed)
        assert "did not end in 2 s" in str(error)


@pytest.mark.parametrize("orbit", [MemoryNode], indirect=True)
@virtual_time
async def test_new_calls_are_still_refused(orbit):
    ends = await asyncio.gather(*(orbit.actor(Stock, 0).take(1) for _ in range(6)), return_exceptions=True)
    assert sum(isinstance(end, OverloadedError) for end in ends) == 2


@pytest.mark.parametrize("kind", KINDS[:2])
@virtual_time
async def test_slow_steps_of_different_actors_run_side_by_side(orbit, kind):
    for number in range(30):
        await orbit.launch(orbit.actor(Order, number).buy, kind, 5, None, number)
    await asyncio.sleep(1)
    assert begun["take"] == 30


@pytest.mark.parametrize("kind", KINDS[:2])
@pytest.mark.parametrize("orbit", [MemoryNode], indirect=True)
@virtual_time
async def test_a_long_queue_waits_on_disk(orbit, monkeypatch, kind):
    monkeypatch.setattr(admission, "_MOST_WAITING", 3)
    monkeypatch.setattr(admission, "_LONG_QUEUE", 3)
    results = asyncio.ensure_future(buy(orbit, 20, kind, 1))
    await asyncio.sleep(0.5)
    assert orbit.system._workflows.engine.recoveries.runs == 7
    assert sorted(await results) == [*range(1, 21)]


@virtual_time
async def test_a_cancellation_does_not_queue_behind_the_steps_that_it_cancels(orbit):
    run = await orbit.launch(orbit.actor(Order, 0).fan_out, 50)
    await asyncio.sleep(0.5)
    await run.cancel()
    with pytest.raises(WorkflowCancelled):
        await run.result()
    assert begun["take"] <= 4


@pytest.mark.parametrize("keys", [[0] * 300, [*range(300)]], ids=["one actor", "many"])
@virtual_time
async def test_slow_scheduled_calls_do_not_delay_other_timers(orbit, keys):
    await orbit.actor(Stock, "planner").plan(keys, "take", 5)
    await orbit.actor(Stock, "planner").plan([-1], "ring")
    await asyncio.sleep(1.5)
    assert begun["ring"] == 1


@virtual_time
async def test_scheduled_calls_for_a_slow_actor_need_one_attempt_each(orbit):
    await orbit.actor(Stock, "planner").plan([0, 1, 2] * 8, "take", 9)
    await asyncio.sleep(8 * 9 + 3)
    assert begun["take"] == 24
    assert [await orbit.actor(Stock, key).take(0) for key in range(3)] == [9, 9, 9]


@pytest.mark.slow
@virtual_time
async def test_one_signal_wakes_many_parents_whose_children_share_an_actor(orbit):
    runs = [await orbit.launch(orbit.actor(Order, 0).parent, 4) for _ in range(10)]
    await orbit.actor(Order, 0).go()
    results = await asyncio.gather(*(run.result() for run in runs))
    assert sorted(number for result in results for number in result) == [*range(1, 41)]


@pytest.mark.parametrize("orbit", [MemoryNode], indirect=True)
@virtual_time
async def test_launchers_give_way_to_other_calls_during_a_backlog(orbit, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.workflows.activation.intake._LONG_BACKLOG", 1)
    await asyncio.gather(*(orbit.launch(orbit.actor(Order, n).buy, "call", 1) for n in range(6)))
    await asyncio.sleep(0.5)
    launches = [asyncio.ensure_future(orbit.launch(orbit.actor(Order, n).buy, "call", 0)) for n in range(40)]
    await launches[0]
    await orbit.actor(Stock, 1).take(0)
    assert not launches[-1].done()
    await asyncio.gather(*launches)


@pytest.mark.slow
@pytest.mark.parametrize("waiting", [0, 150], ids=["only strain", "backlog"])
@pytest.mark.parametrize("orbit", [MemoryNode], indirect=True)
@virtual_time
async def test_only_a_backlog_refuses_launches_and_those_never_run(orbit, monkeypatch, waiting):
    for number in range(waiting):
        await orbit.launch(orbit.actor(Order, number).buy, "call", 1)
    await orbit.actor(Order, "first").buy("call", 0, None, 2)
    # Rounds take no virtual time, so let the node remember long rounds.
    monkeypatch.setattr(pacing, "_WEIGHT", 0)
    intake = orbit.system._workflows.engine.intake
    intake.strain._ends = float("inf")
    await orbit.launch(orbit.actor(Order, "second").buy, "function", 0)
    intake._launches["Order"]._mean_round = 1

    launches = [orbit.launch(orbit.actor(Order, f"new {n}").buy, "call", 0, None, 1) for n in range(30)]
    ends = await asyncio.gather(*launches, return_exceptions=True)
    errors = [(type(end), end.executed) for end in ends if isinstance(end, Exception)]
    assert set(errors) == ({(OverloadedError, Executed.NO)} if waiting else set())
    await asyncio.sleep(waiting + 1)
    assert await orbit.actor(Stock, 1).take(0) == len(ends) - len(errors) + 1
