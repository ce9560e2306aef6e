"""On every store, keys and call ids belong to one actor."""

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.rpc import Channel
from orbit_proto.orbit import lite
from tests.helpers.counter import Count


@actor("Counter")
class Counter:
    state: Count
    context: ActorContext

    async def add(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value

    async def pass_on(self, other: str) -> int:
        return await self.context.actor(Counter, other).add(1)

    @workflow
    async def add_slowly(self, amount: int) -> None:
        await self.context.step("add", self.add, amount)


@actor("Order")
class Order:
    state: Count
    context: ActorContext

    async def ship(self) -> int:
        self.state.value = await self.context.actor(Counter, "office").pass_on("invoices")
        return self.state.value

    async def reward(self) -> None:
        amount = len(str(self.context.reference))
        await self.context.launch(self.context.actor(Counter, "rewards").add_slowly, amount, id="reward")


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
async def node(request, tmp_path):
    place = {} if request.param == "Raft" else {"state": request.getfixturevalue("database_url")}
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Counter, Order], **place) as node:
        yield node


async def test_one_key_on_several_actors_skips_none_of_their_calls_and_repeats_none(node):
    async with OrbitClient(node.url) as client:
        for access in (client, node):
            orders = [access.actor(Order, name, idempotency_key="request") for name in ("ann", "bob", "cem")]
            assert [await order.ship() for order in orders] == [1, 2, 3]


async def test_so_it_is_with_one_call_id(node):
    async with Channel("127.0.0.1", node.port) as channel:
        for attempt in (lite.Attempt.FIRST, lite.Attempt.IF_DURABLE):
            requests = [
                lite.InvokeRequest(type="Order", key=name, method="ship", call_id="request", attempt=attempt)
                for name in ("ann", "bob")
            ]
            assert [(await lite.ActorsStub(channel).invoke(request)).value for request in requests] == ["1", "2"]


async def test_another_actors_launch_under_the_same_key_is_no_repeat(node):
    await node.actor(Order, "ann", idempotency_key="request").reward()
    with pytest.raises(InvocationFailed, match="launched with other arguments"):
        await node.actor(Order, "robert", idempotency_key="request").reward()
