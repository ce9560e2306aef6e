"""A repeating call keeps its `due_time()` while that round is retried. Otherwise the next time has its own."""

import asyncio

import pytest

from orbit_lite import ActorContext, OrbitNode, actor, due_time, retryable
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.counter import Count

pytestmark = pytest.mark.real_loop

HOUR = 3600


@actor("Account")
class Account:
    state: Count

    async def charge(self) -> None:
        self.state.value += 1


@actor("Billing")
class Billing:
    state: Count
    context: ActorContext

    def __init__(self, seen, failing):
        self.seen = seen
        self.failing = failing

    async def begin(self, method: str, every: str) -> None:
        self.context.later(method, every=every)

    async def mail(self) -> None:
        self.seen.append(due_time())
        if len(self.seen) in self.failing:
            raise ConnectionError("the mail server is down")

    async def bill(self) -> None:
        await self.context.actor(Account, "ann").charge()
        await self.mail()

    @retryable
    async def bill_harmlessly(self) -> None:
        await self.bill()


@pytest.mark.parametrize("every", ["1h", "0 * * * *"])
@pytest.mark.parametrize(
    ("method", "failing", "hours"),
    [
        ("bill", {2}, [0, 1, 2, 3]),
        ("bill", {1, 2, 3, 4}, [0, 1, 2, 3]),
        ("mail", {2, 3}, [0, 1, 1, 1, 2, 3]),
        ("bill_harmlessly", {2, 3}, [0, 1, 1, 1, 2, 3]),
    ],
)
def test_only_a_retry_has_the_time_of_a_failed_round(every, method, failing, hours):
    seen = []
    node = MemoryNode(actors=[Account])
    node.register(Billing, seen=seen, failing=failing)

    @virtual_time
    async def play(node):
        await node.actor(Billing, "shop").begin(method, every)
        while len(seen) < len(hours):
            await asyncio.sleep(HOUR / 2)
            await node.restart()

    play(node)
    assert [(time - seen[0]).total_seconds() / HOUR for time in seen] == hours


async def test_the_metrics_name_the_exception_of_a_round_that_is_not_retried():
    node = OrbitNode(port=0, actors=[Account])
    node.register(Billing, seen=[], failing={1})
    async with node:
        await node.actor(Billing, "shop").begin("bill", "1s")
        failed = []
        while not failed:
            await asyncio.sleep(0.05)
            failed = [sample.labels for sample in node.actors.samples() if "error_type" in sample.labels]
    assert failed == [{"method": "Billing.bill", "error_type": "ORB-1400", "exception_type": "ConnectionError"}]
