"""Law 20 for an error that an actor lists: its NO is about the actor's method, and not about a handler."""

import asyncio
from dataclasses import dataclass

import pytest

from orbit_lite import ConnectionPool, Executed, OrbitClient, OrbitError, OrbitNode, actor, workflow
from orbit_lite.actors.raised import read_exception, write_exception
from orbit_lite.rpc import Unauthenticated, Unavailable, current_call
from tests.laws.passing.scene import WAYS, Service, failure_of, nothing

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES


@dataclass(frozen=True)
class SoldOut(OrbitError):
    message: str

    def __str__(self):
        return self.message


def refusal(says):
    if says == "status":
        return Unauthenticated("no van is free")
    return Unavailable("no van is free", executed=Executed(says))


@actor("Courier", errors=[Unavailable, Unauthenticated, SoldOut])
class Courier:
    async def send(self, says: str) -> None:
        raise refusal(says)

    async def track(self, says: str):
        yield "on its way"
        raise refusal(says)

    @workflow
    async def deliver(self, says: str) -> None:
        raise refusal(says)

    async def sell(self) -> None:
        raise SoldOut("no tea")


async def by_call(caller, says):
    await caller.actor(Courier, "north").send(says)


async def by_stream(caller, says):
    async for _ in caller.actor(Courier, "north").track(says):
        pass


async def by_workflow(caller, says):
    await caller.actor(Courier, "north").deliver(says)


async def by_result(caller, says):
    run = await caller.launch(caller.actor(Courier, "north").deliver, says)
    await run.result()


@pytest.fixture
async def node(scene):
    return await scene.enter_async_context(OrbitNode(port=0, actors=[Courier]))


@pytest.fixture(params=["node", "client"])
async def caller(request, scene, node):
    return node if request.param == "node" else await scene.enter_async_context(OrbitClient(node.url))


@pytest.mark.parametrize("says", ["no", "status"])
@pytest.mark.parametrize("call", [by_call, by_stream, by_workflow, by_result])
async def test_the_no_of_a_listed_error_is_not_sent(scene, caller, call, says):
    orders = Service(lambda: call(caller, says))
    error = await scene.failure(orders)
    assert (error.executed, orders.runs) == (MAYBE, 1)
    assert (type(error), error.message) == (type(refusal(says)), "no van is free")


@pytest.mark.parametrize("way", WAYS)
async def test_no_way_of_serving_sends_an_actors_no(scene, node, way):
    orders = Service(lambda: by_call(node, "no"), way=way)
    error = await scene.failure(orders)
    assert (error.executed, orders.runs) == (MAYBE, 1)


async def test_a_call_from_a_task_outside_the_handler_is_no_exception(scene, node):
    batch = asyncio.create_task(by_call(node, "status"))
    assert (await scene.failure(Service(lambda: batch))).executed is MAYBE


@pytest.mark.parametrize("executed", [MAYBE, YES])
async def test_maybe_and_yes_are_sent(scene, node, executed):
    assert (await scene.failure(Service(lambda: by_call(node, executed.value)))).executed is executed


async def test_a_guard_keeps_the_no(scene, node):
    error = await scene.failure(Service(nothing), retries=False, guard=lambda _: by_call(node, "no"))
    assert error.executed is NO


async def test_a_handler_that_catches_the_error_sees_its_no_and_may_refuse(scene, node):
    async def work():
        with pytest.raises(Unavailable) as raised:
            await by_call(node, "no")
        assert raised.value.executed is NO
        raise current_call().refuse(Unavailable("nothing was booked")) from raised.value

    assert (await scene.failure(Service(work), retries=False)).executed is NO


@pytest.mark.parametrize("says", ["no", "yes"])
async def test_listed_refusals_open_no_breaker(scene, node, says):
    orders = Service(lambda: by_call(node, says))
    pool = await scene.enter_async_context(ConnectionPool())
    channel = pool.channel(await scene.serve(orders), retry=False)
    for _ in range(20):
        await failure_of(channel, orders)
    assert orders.runs == 20


async def test_a_frozen_error_keeps_its_class(caller):
    with pytest.raises(SoldOut):
        await caller.actor(Courier, "north").sell()


def test_a_callers_copy_is_sent_and_saved_in_the_same_form_as_the_original():
    text = write_exception(refusal("no"))
    assert write_exception(read_exception(text, [Unavailable])) == text
