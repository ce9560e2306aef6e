"""Only a true repeat of a launch may start nothing."""

import asyncio
import itertools
from dataclasses import dataclass, field, make_dataclass
from uuid import UUID, uuid4

import pytest

from orbit_lite import ActorContext, IdempotencyKeyReused, InvocationFailed, Jobs, actor, workflow
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

HOUR = 3600


@dataclass
class Item:
    cents: int
    tags: set[str] = field(default_factory=set)
    id: UUID = field(default_factory=uuid4)


ITEM = Item(5, {"a", "b"})


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def pay(self, item: Item, times: int = 1, *notes: str, **labels: str) -> None:
        pass

    @workflow
    async def count(self, page: int) -> None:
        if page < 3:
            self.context.start_over(page + 1)

    @workflow
    async def echo(self, text: str) -> str:
        return text

    async def launch_twice(self) -> None:
        for page in (1, 2):
            await self.context.launch(self.count, page, id="7")


@pytest.fixture
def node():
    return MemoryNode(actors=[Order])


@virtual_time
async def test_a_used_id_takes_only_the_same_arguments(node):
    order = node.actor(Order, "77")
    await (await node.launch(order.pay, ITEM, id="7")).result()
    await node.launch(order.pay, item=ITEM, id="7")
    await node.launch(order.pay, ITEM, 1, id="7")
    await node.launch(order.pay, {"cents": 5, "tags": ["b", "a"], "id": str(ITEM.id)}, id="7")
    for args, keywords in [
        ([Item(6, ITEM.tags, ITEM.id)], {}),
        ([ITEM, 2], {}),
        ([ITEM, 1, "x"], {}),
        ([ITEM], {"a": "b"}),
    ]:
        with pytest.raises(IdempotencyKeyReused, match="other arguments"):
            await node.launch(order.pay, *args, id="7", **keywords)
    assert len([run async for run in node.runs(order.pay)]) == 1


@virtual_time
async def test_a_request_that_leaves_out_a_random_field_may_be_repeated(node):
    order = node.actor("Order", "77")
    assert len({(await order.invoke("pay$start", "7", '[{"cents": 5}]'))["id"] for _ in range(2)}) == 1


@pytest.mark.parametrize(
    ("method", "first", "other"), [("count", 0, 3), ("echo", "a" * 500_000, "b")], ids=["start_over", "too large"]
)
@virtual_time
async def test_a_run_that_has_lost_its_arguments_still_knows_them(node, method, first, other):
    flow = getattr(node.actor(Order, "77"), method)
    for _ in range(2):
        await (await node.launch(flow, first, id="7")).result()
    with pytest.raises(IdempotencyKeyReused):
        await node.launch(flow, other, id="7")


@virtual_time
async def test_one_method_cannot_use_an_id_twice(node):
    with pytest.raises(InvocationFailed, match="other arguments"):
        await node.actor(Order, "77").launch_twice()


@virtual_time
async def test_a_repeat_after_a_deploy_is_compared_by_what_has_not_changed(node):
    def version(times, *names):
        parcel_class = make_dataclass("Parcel", [(name, int, 1) for name in names])

        async def ship(self, parcel: parcel_class, to: str, times: int = times):
            pass

        return actor("Post")(type("Post", (), {"ship": workflow(ship)})), parcel_class

    (old, old_parcel), (new, new_parcel) = version(1, "grams"), version(2, "grams", "pieces")
    node.register(old)
    await node.launch(node.actor(old, 1).ship, old_parcel(), "ann", id="7")
    await node.restart(actors=[new])
    await node.launch(node.actor(new, 1).ship, new_parcel(), "ann", id="7")
    with pytest.raises(IdempotencyKeyReused):
        await node.launch(node.actor(new, 1).ship, new_parcel(), "bob", id="7")


class Shop:
    """A job that notes its argument, takes two minutes, and then goes on with `then`."""

    def __init__(self, node, then=None, **options):
        self.jobs = Jobs("shop")
        self.begun = []

        async def digest(number: int) -> None:
            self.begun.append(number)
            await asyncio.sleep(120)
            if then is not None:
                await then(number)

        async def mail(at: int) -> None:
            self.begun.append("mail")

        self.digest = self.jobs.job(**options)(digest).using(id="ann")
        self.again = self.digest.using(rerun=True, after=0)
        self.mail = self.jobs.job(mail).using(id="mail")
        node.register(self.jobs)


@virtual_time
async def test_a_retried_job_finds_its_own_launch_but_no_other_job_does(node):
    clock = itertools.count()

    async def then(_):
        await shop.mail.launch(next(clock))
        if shop.begun.count(1) < 3:
            raise ConnectionError

    shop = Shop(node, then, retries=2)
    await shop.digest.run(1)
    with pytest.raises(InvocationFailed, match="other arguments"):
        await shop.digest.using(id="bob").run(2)
    assert shop.begun.count("mail") == 1


@virtual_time
async def test_a_rerun_of_a_running_job_raises_or_follows_it(node):
    shop = Shop(node)
    await shop.digest.launch(1)
    with pytest.raises(InvocationFailed, match="after=0"):
        await shop.digest.using(rerun=True).launch(1)
    with pytest.raises(InvocationFailed):
        await node.actor("shop.digest", "ann").invoke("run$start", "ann", '["x"]', False, {"rerun": True, "after": 0})
    for _ in range(3):
        await shop.again.launch(2)
    with pytest.raises(IdempotencyKeyReused):
        await shop.again.launch(3)
    await asyncio.sleep(100)
    assert shop.begun == [1]
    await asyncio.sleep(HOUR)
    assert shop.begun == [1, 2]


@virtual_time
async def test_a_launch_after_the_end_takes_the_place_of_the_one_that_follows(node):
    shop = Shop(node)
    run = await shop.digest.launch(1)
    await shop.again.launch(2)
    await run.result()
    with pytest.raises(IdempotencyKeyReused):
        await shop.again.launch(3)
    await shop.again.launch(2)
    await asyncio.sleep(HOUR)
    assert shop.begun == [1, 2]


@virtual_time
async def test_a_chain_outlasts_retries_and_restarts_and_ends_when_it_is_cancelled(node):
    async def then(number):
        await shop.digest.using(rerun=True, after="10m").launch(len(shop.begun) + 1)
        if number == 1 and len(shop.begun) == 1:
            raise ConnectionError
        await asyncio.sleep(60)

    shop = Shop(node, then, retries=1, backoff=100)
    run = await shop.digest.launch(1)
    await asyncio.sleep(600)
    await node.restart()
    await until(lambda: len(shop.begun) >= 4, every=1, within=None)
    await asyncio.sleep(150)  # it has launched the next run
    await run.cancel()
    await asyncio.sleep(HOUR)
    assert shop.begun == [1, 1, 2, 4]
