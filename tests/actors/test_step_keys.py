"""Which keys last a day, and what lasts with them. tests/node/test_keys.py tries the real stores and the clients."""

import asyncio
from dataclasses import dataclass

import pytest

from orbit_lite import ActorContext, IdempotencyKeyReused, InvocationFailed, Jobs, actor, read_only, step_key, workflow
from orbit_lite.testing import MemoryNode

HOUR = 3600


@dataclass
class Count:
    value: int = 0
    is_closed: bool = False


@actor("Till")
class Till:
    state: Count
    context: ActorContext

    async def add(self, amount: int = 1) -> int:
        if self.state.is_closed:
            raise InvocationFailed.because("closed\r")
        self.state.value += amount
        return self.state.value

    async def close(self, is_closed: bool) -> None:
        self.state.is_closed = is_closed

    async def pass_on(self, seconds: float) -> None:
        await self.context.actor(Till, "bob").add()
        await asyncio.sleep(seconds)

    async def pass_on_with_key(self, seconds: float = 0) -> None:
        await self.context.actor(Till, "bob", idempotency_key=step_key()).add()
        await asyncio.sleep(seconds)

    async def transfer(self, source: str, target: str) -> None:
        await self.context.actor(Till, source).add(-1)
        try:
            await self.context.actor(Till, target).add(1)
        except InvocationFailed:
            await self.context.actor(Till, source).add(1)
            raise

    async def add_later(self) -> None:
        self.context.later("add", to=self.context.actor(Till, "bob", idempotency_key=step_key()))

    async def launch_later(self) -> None:
        self.context.later("add_slowly", to=self.context.actor(Till, "bob", idempotency_key=step_key()))

    async def launch_here(self) -> None:
        await self.context.launch(self.context.actor(Till, "bob", idempotency_key=step_key()).add_slowly)

    async def commit_and_fail(self) -> None:
        await self.context.transact(self.add)
        raise InvocationFailed.because("too late")

    async def add_and_talk(self) -> str:
        await self.add()
        return "x" * 2_000_000

    @workflow
    async def add_slowly(self) -> None:
        await self.context.step("add", self.add)

    @read_only
    async def value(self) -> int:
        return self.state.value


class Shop:
    """A node with a job, whose one step is the function that a test gives it."""

    def __init__(self):
        jobs = Jobs("shop")

        @jobs.job
        async def work() -> None:
            await self._step()

        self._job = work
        self.node = MemoryNode(actors=[jobs, Till])

    def till(self, name="bob", key=None, **options):
        return self.node.actor(Till, name, idempotency_key=key, **options)

    def set_upgraded(self, is_finished):
        self.node._wiring.hosting.actors._shared.has_version_8 = lambda: is_finished

    async def as_step(self, step):
        self._step = step
        await (await self._job.launch()).result()


@pytest.fixture
async def shop():
    shop = Shop()
    async with shop.node:
        yield shop


async def test_other_arguments_are_refused_for_as_long(shop):
    async def step():
        await shop.till(key=step_key()).add(1)
        await asyncio.sleep(HOUR)
        with pytest.raises(IdempotencyKeyReused):
            await shop.till(key=step_key()).add(2)

    await shop.as_step(step)


async def test_the_key_of_another_step_lasts_ten_minutes(shop):
    keys = []

    async def step():
        keys.append(step_key())
        await shop.till(key=keys[0]).add()

    async def other_step():
        for _ in range(2):
            await shop.till("ann", keys[0]).add()
            await asyncio.sleep(HOUR)

    await shop.as_step(step)
    await shop.as_step(other_step)
    assert await shop.till("ann").value() == 2


async def test_an_exception_lasts_ten_minutes_so_that_a_later_retry_can_succeed(shop):
    async def step():
        await shop.till().close(True)
        for _ in range(2):
            with pytest.raises(InvocationFailed, match="closed"):
                await shop.till(key=step_key()).add()
            await shop.till().close(False)
        await asyncio.sleep(HOUR)
        assert await shop.till(key=step_key()).add() == 1

    await shop.as_step(step)


async def test_it_lasts_a_day_if_a_transaction_of_the_method_has_committed(shop):
    async def step():
        for _ in range(2):
            with pytest.raises(InvocationFailed, match=r"too late$"):
                await shop.till(key=step_key()).commit_and_fail()
            await asyncio.sleep(HOUR)

    await shop.as_step(step)
    assert await shop.till().value() == 1


async def test_a_call_whose_result_is_too_large_to_keep_does_not_run_again(shop):
    async def step():
        await shop.till(key=step_key()).add_and_talk()
        await asyncio.sleep(HOUR)
        with pytest.raises(InvocationFailed, match="too large to keep"):
            await shop.till(key=step_key()).add_and_talk()

    await shop.as_step(step)


async def test_a_method_that_has_failed_and_undone_its_calls_makes_them_again_in_a_later_retry(shop):
    async def step():
        await shop.till("cem").close(True)
        with pytest.raises(InvocationFailed, match="closed"):
            await shop.till("ann", step_key()).transfer("bob", "cem")
        await shop.till("cem").close(False)
        await asyncio.sleep(HOUR)
        await shop.till("ann", step_key()).transfer("bob", "cem")

    await shop.as_step(step)
    assert [await shop.till(name).value() for name in ("bob", "cem")] == [-1, 1]


async def test_the_calls_of_a_method_that_was_cut_off_last_a_day_if_they_have_such_a_key_too(shop):
    async def step():
        with pytest.raises(TimeoutError):
            await shop.till("ann", step_key(), timeout=1).pass_on_with_key(2)
        await asyncio.sleep(HOUR)
        await shop.till("ann", step_key()).pass_on_with_key(2)

    await shop.as_step(step)
    assert await shop.till().value() == 1


@pytest.mark.parametrize(
    ("name", "method"),
    [("ann", "pass_on_with_key"), ("ann", "add_later"), ("ann", "launch_later"), ("bob", "launch_here")],
)
async def test_the_steps_key_counts_in_the_actors_that_the_step_calls(shop, name, method):
    async def step():
        for _ in range(2):
            await getattr(shop.till(name), method)()
            await asyncio.sleep(HOUR)

    await shop.as_step(step)
    assert await shop.till().value() == 1


async def test_an_hourly_call_with_one_key_counts_each_hour_even_if_its_method_uses_step_key(shop):
    async def step():
        await shop.till("ann", "fee").pass_on_with_key()

    for _ in range(3):
        await shop.as_step(step)
        await asyncio.sleep(HOUR)
    assert await shop.till().value() == 3


async def test_a_key_lasts_ten_minutes_until_an_upgrade_is_finished(shop):
    async def step():
        for _ in range(2):
            await shop.till("ann", step_key()).add()
            await shop.till("cem").add_later()
            await asyncio.sleep(HOUR)

    shop.set_upgraded(False)
    await shop.as_step(step)
    assert [await shop.till(name).value() for name in ("ann", "bob")] == [2, 2]


async def test_a_call_that_was_cut_off_before_an_upgrade_was_finished_repeats_none_of_its_calls(shop):
    shop.set_upgraded(False)
    with pytest.raises(TimeoutError):
        await shop.till("ann", "request", timeout=1).pass_on(2)
    shop.set_upgraded(True)
    await shop.till("ann", "request").pass_on(2)
    assert await shop.till().value() == 1
