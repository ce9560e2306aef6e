"""What a step that runs again late repeats. tests/node/test_keys.py tries keys on the real stores."""

import asyncio
from dataclasses import dataclass

import pytest

from orbit_lite import ActorContext, InvocationFailed, Jobs, actor, read_only, step_key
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
            raise InvocationFailed.because("closed")
        self.state.value += amount
        return self.state.value

    async def close(self, is_closed: bool) -> None:
        self.state.is_closed = is_closed

    async def pass_on(self, seconds: float) -> None:
        await self.context.actor(Till, "bob").add()
        await asyncio.sleep(seconds)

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
        object.__setattr__(self.node._wiring.hosting.actors._shared, "has_version_8", lambda: is_finished)

    async def launch(self, step):
        self._step = step
        return await self._job.launch()


@pytest.fixture
async def shop():
    shop = Shop()
    async with shop.node:
        yield shop


async def test_a_late_retry_makes_the_calls_again_that_its_step_has_undone(shop):
    async def transfer():
        await shop.till("ann", f"{step_key()} debit").add(-1)
        try:
            await shop.till("bob", f"{step_key()} credit").add(1)
        except InvocationFailed:
            await shop.till("ann", f"{step_key()} refund").add(1)
            raise

    await shop.till("bob").close(True)
    run = await shop.launch(transfer)
    with pytest.raises(InvocationFailed, match="closed"):
        await run.result()
    await shop.till("bob").close(False)
    await asyncio.sleep(HOUR)
    await run.retry()
    await run.result()
    assert [await shop.till(name).value() for name in ("ann", "bob")] == [-1, 1]


async def test_a_long_job_pays_once_after_a_restart_if_each_transaction_has_an_id(shop):
    names = [f"customer {number}" for number in range(8)]
    attempts = []

    async def pay(name: str) -> None:
        await shop.till(name).add()

    async def pay_all():
        attempts.append(step_key())
        for name in names:
            await shop.node.transact(pay, name, id=f"{step_key()} {name}")
            await asyncio.sleep(HOUR / 12)

    await shop.launch(pay_all)
    await asyncio.sleep(HOUR / 2 - 60)
    await shop.node.restart()
    await asyncio.sleep(2 * HOUR)
    assert len(attempts) == 2
    assert [await shop.till(name).value() for name in names] == [1] * len(names)


async def test_a_call_that_was_cut_off_before_an_upgrade_was_finished_repeats_none_of_its_calls(shop):
    shop.set_upgraded(False)
    with pytest.raises(TimeoutError):
        await shop.till("ann", "request", timeout=1).pass_on(2)
    shop.set_upgraded(True)
    await shop.till("ann", "request").pass_on(2)
    assert await shop.till().value() == 1
