"""On real nodes with each store, a signal that comes too late raises, and a deploy does not move the end of a sleep."""

import asyncio

import pytest

from orbit_lite import ActorContext, AddressableReference, InvocationFailed, OrbitNode, actor, workflow
from tests.helpers.waiting import until_status


@pytest.fixture(params=["raft", pytest.param("postgres", marks=pytest.mark.server)])
def node_with(request, tmp_path):
    """Return a function that makes a node. All such nodes use one store."""
    store = {"data_dir": tmp_path} if request.param == "raft" else {"state": request.getfixturevalue("database_url")}
    return lambda cls: OrbitNode(node_id="one", port=0, actors=[cls], **store)


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def fulfil(self, seconds: float) -> bool:
        return bool(await self.context.wait("paid", timeout=seconds))

    async def pay(self) -> None:
        self.context.signal("paid")


async def test_a_late_signal_raises_and_a_duplicate_does_not(node_with):
    async with node_with(Order) as node:
        assert not await node.actor(Order, "late").fulfil(0.01)
        run = await node.launch(node.actor(Order, "paid").fulfil, 1000)
        await node.actor(Order, "paid").pay()
        assert await run.result()
    async with node_with(Order) as node:
        await node.actor(Order, "paid").pay()
        with pytest.raises(InvocationFailed, match="the signal 'paid' is too late"):
            await node.actor(Order, "late").pay()


async def test_an_added_step_does_not_move_the_end_of_a_sleep(node_with):
    has_charged = asyncio.Event()

    async def fee() -> int:
        has_charged.set()
        return 7

    def version(has_fee):
        @actor("Plan")
        class Plan:
            context: ActorContext

            @workflow
            async def bill(self) -> int:
                total = 100 + (await self.context.step("fee", fee) if has_fee else 0)
                await self.context.sleep("30d")
                return total

            async def comment(self) -> None:
                self.context.signal("comment")

        return Plan

    async def time_of_waking(node, cls):
        run = node.get_run(node.actor(cls, "ann").bill, "may")
        await until_status(run, "waiting")
        [call] = await node.actors.transactions.records.recorded(AddressableReference.of("Plan", "ann"))
        return call.at

    async with node_with(old := version(False)) as node:
        await node.launch(node.actor(old, "ann").bill, id="may")
        end = await time_of_waking(node, old)
    async with node_with(new := version(True)) as node:
        await node.actor(new, "ann").comment()
        await has_charged.wait()
        assert await time_of_waking(node, new) == end
