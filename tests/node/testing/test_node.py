"""Tests of actors as users write them: a node in memory, in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite import ActorContext, InvocationFailed, actor
from orbit_lite.errors import ConfigurationError
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.counter import Count

pytestmark = pytest.mark.quick

DAY = 86_400


@actor("Bill")
class Bill:
    state: Count
    context: ActorContext

    def __init__(self, greeting: str = "") -> None:
        self.greeting = greeting
        self.reads = 0

    async def send(self, every: str = "") -> None:
        self.context.later("remind", after=30 * DAY, every=every)

    async def remind(self) -> None:
        self.state.value += 1

    async def reminders(self) -> int:
        self.reads += 1
        return self.state.value

    async def times_read(self) -> int:
        return self.reads

    async def greet(self) -> str:
        return self.greeting


@virtual_time
async def test_a_call_recorded_for_later_is_made_in_time() -> None:
    async with MemoryNode(actors=[Bill]) as node:
        bill = node.actor(Bill, "77")
        await bill.send()
        await asyncio.sleep(30 * DAY - 1)
        assert await bill.reminders() == 0
        await asyncio.sleep(2)
        assert await bill.reminders() == 1


@virtual_time
async def test_daily_calls_are_made_every_day() -> None:
    async with MemoryNode(actors=[Bill]) as node:
        await node.actor(Bill, "77").send(every="1d")
        await asyncio.sleep(50 * DAY + 1)
        assert await node.actor(Bill, "77").reminders() == 21


@virtual_time
async def test_only_saved_state_survives_a_restart() -> None:
    async with MemoryNode(actors=[Bill]) as node:
        bill = node.actor(Bill, "77")
        await bill.remind()
        assert await bill.reminders() == 1
        assert await bill.times_read() == 1
        await node.restart()
        assert await bill.times_read() == 0
        assert await bill.reminders() == 1


@virtual_time
async def test_a_transaction_changes_all_or_nothing() -> None:
    async with MemoryNode(actors=[Bill]) as node:

        async def remind_both() -> None:
            await node.actor(Bill, "1").remind()
            await node.actor(Bill, "2").remind()
            raise InvocationFailed.because("no stamps")

        with pytest.raises(InvocationFailed, match="no stamps"):
            await node.transact(remind_both)
        assert await node.actor(Bill, "1").reminders() == 0


@virtual_time
async def test_a_class_gets_what_its_instances_need() -> None:
    async with MemoryNode() as node:
        node.register(Bill, greeting="Dear customer")
        assert await node.actor(Bill, "77").greet() == "Dear customer"


@virtual_time
async def test_a_node_that_does_not_run_says_so() -> None:
    with pytest.raises(ConfigurationError, match="async with"):
        await MemoryNode(actors=[Bill]).actor(Bill, "77").reminders()


@virtual_time
async def test_a_test_in_virtual_time_may_use_fixtures(tmp_path: object) -> None:
    assert tmp_path is not None
