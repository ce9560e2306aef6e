"""An annotation means the same in each style. A name that is defined later, or never, changes nothing else."""

import asyncio
import re
from decimal import Decimal

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Server
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.loopback import connected_to
from tests.helpers.programs import run_python
from tests.laws.styles.styles import STYLES, restyled

pytestmark = [pytest.mark.pypy, pytest.mark.parametrize("style", STYLES)]

MONEY = """
from dataclasses import dataclass
from decimal import Decimal

@dataclass
class Money:
    amount: Decimal
"""
#: `Bank` is only for type checkers, and `Item`, `Basket` and `Sold` are defined after their use.
SHOP = """
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, NamedTuple, TypedDict

from orbit_lite import ActorContext, DurableDict, Indexed, Jobs, actor, blocking, workflow
from styled_money import Money

if TYPE_CHECKING:
    from bank import Bank

charges = []
jobs = Jobs("shop")

class SoldOut(Exception):
    def __init__(self, price: Decimal, bank: Bank | None = None) -> None:
        super().__init__()
        self.price = price

async def charge(bank: Bank | None, cents: int) -> tuple[Item, Money]:
    charges.append(cents)
    return Item("tea"), Money(Decimal(cents))

async def unknown() -> list[Bank]:
    charges.append("unknown")
    return []

async def measure(bank: Bank | None) -> tuple[int, int]:
    return 40, 60

@jobs.job
async def label(item: Item) -> Money:
    return Money(Decimal(len(item.name)))

@actor("Cart", errors=[SoldOut])
class Cart:
    state: Basket
    context: ActorContext
    sold: DurableDict[str, Sold]
    bank: Bank | None

    class Size(NamedTuple):
        width: int

    def __init__(self, bank: Bank | None) -> None:
        self.bank = bank

    async def add(self, item: Item, price: Money) -> Item:
        self.state.items.append(item)
        self.sold[item.name] = {"price": price}
        return item

    async def list(self) -> tuple[Item, ...]:
        return tuple(self.state.items)

    async def price(self, name: str) -> Money:
        return (await self.sold.get(name))["price"]

    @blocking
    def size(self, item: Item) -> Size:
        return self.Size(len(item.name))

    async def refuse(self) -> None:
        raise SoldOut(Decimal(3))

    async def _total(self, bank: Bank | None) -> Money:
        return Money(Decimal(7))

    async def total(self) -> str:
        return repr(await self.context.transact(self._total, None, id="total"))

    @workflow
    async def pay(self, item: Item) -> str:
        paid = await self.context.step("charge", charge, None, 5)
        size = await self.context.step("measure", measure, bank=None, retries=3)
        await self.context.sleep("1h")
        return repr((item, paid, size))

    @workflow
    async def audit(self) -> int:
        return len(await self.context.step("unknown", unknown))

@dataclass
class Basket:
    owner: Annotated[str, Indexed] = ""
    items: list[Item] = field(default_factory=list)

@dataclass
class Item:
    name: str

class Sold(TypedDict):
    price: Money
"""


def node_of(shop):
    return MemoryNode(actors=[shop.jobs, lambda registry: registry.register(shop.Cart, bank=None)])


@pytest.fixture
def shop(load, style):
    return load(style, styled_shop=SHOP, styled_money=MONEY)


@virtual_time
async def test_an_actor_keeps_the_types_of_its_arguments_results_state_and_errors(shop):
    async with node_of(shop) as node:
        cart, tea, price = node.actor(shop.Cart, "ann"), shop.Item("tea"), shop.Money(Decimal("4.50"))
        assert await cart.add(tea, price=price) == tea
        await node.restart()
        assert (await cart.list(), await cart.price("tea")) == ((tea,), price)
        assert type(await cart.size(tea)) is shop.Cart.Size
        with pytest.raises(shop.SoldOut) as refused:
            await cart.refuse()
        assert repr(refused.value.price) == "Decimal('3')"


@virtual_time
async def test_steps_transactions_and_jobs_keep_the_types_of_their_results(shop):
    async with node_of(shop) as node:
        cart = node.actor(shop.Cart, "ann")
        run = await node.launch(cart.pay, shop.Item("jam"))
        await asyncio.sleep(60)
        await node.restart()
        paid = shop.Item("tea"), shop.Money(Decimal(5))
        assert await run.result() == repr((shop.Item("jam"), paid, (40, 60)))
        assert shop.charges == [5]
        assert [await cart.total(), await cart.total()] == [repr(shop.Money(Decimal(7)))] * 2
        assert await shop.label.run(shop.Item("tea")) == shop.Money(Decimal(3))


@virtual_time
async def test_a_step_whose_result_type_is_unknown_waits_for_a_deploy_and_has_not_run(shop):
    async with node_of(shop) as node:
        run = await node.launch(node.actor(shop.Cart, "ann").audit)
        await asyncio.sleep(60)
        status = await run.status()
        assert (status, shop.charges) == ("paused", [])
        assert re.search("return annotation of `unknown`.*'Bank' is not defined", status.problem)
        shop.Bank = int
        await run.resume()
        assert (await run.result(), shop.charges) == (0, ["unknown"])


@virtual_time
async def test_a_transaction_whose_result_type_is_unknown_is_refused_before_it_runs(shop):
    async with node_of(shop) as node:
        with pytest.raises(ConfigurationError, match="return annotation of `unknown`"):
            await node.transact(shop.unknown, id="audit")
        assert shop.charges == []


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("item: Item, price: Money", "item: Bank, price: Money"),
        ("name: str) -> Money", "name: str) -> Bank"),
        ("items: list[Item]", "items: list[Bank]"),
        ("DurableDict[str, Sold]", "DurableDict[str, Bank]"),
        ("label(item: Item)", "label(item: Bank)"),
        ("label(item: Item) -> Money", "label(item: Item) -> Bank"),
    ],
)
@virtual_time
async def test_a_needed_name_that_is_undefined_is_refused_at_the_start(old, new, load, style):
    shop = load(style, styled_shop=SHOP.replace(old, new), styled_money=MONEY)
    with pytest.raises(ConfigurationError, match="'Bank' is not defined"):
        async with node_of(shop):
            pass


SERVICE = """
from typing import TYPE_CHECKING

from orbit_lite.rpc import in_thread
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckResponse

if TYPE_CHECKING:
    from orbit_lite.rpc import ServerCall
    from orbit_proto.grpc.health.v1 import HealthCheckRequest

def guard(call: ServerCall) -> bool:
    return "token" in call.metadata

class Health(HealthBase):
    __guard__ = staticmethod(guard)

    @in_thread
    def check(self, request: HealthCheckRequest) -> HealthCheckResponse:
        return HealthCheckResponse(status=1)
"""


async def test_a_guard_and_a_handler_in_a_thread_need_no_names_at_run_time(load, style):
    from orbit_lite.rpc import RpcError
    from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub

    async with connected_to(Server([load(style, styled_service=SERVICE).Health()])) as channel:
        assert (await HealthStub(channel).check(HealthCheckRequest(), metadata={"token": "1"})).status == 1
        with pytest.raises(RpcError, match=r"PERMISSION_DENIED|UNAUTHENTICATED"):
            await HealthStub(channel).check(HealthCheckRequest())


SIMULATED = """
from typing import TYPE_CHECKING

from orbit_lite import actor
from orbit_lite.testing import simulate

if TYPE_CHECKING:
    from pathlib import Path
    from orbit_lite.testing import SimulatedCluster

@actor("Echo")
class Echo:
    async def say(self, text: str) -> str:
        return text

@simulate(Echo, seeds=1)
async def test_echo(cluster: SimulatedCluster, tmp_path: Path) -> None:
    assert tmp_path.is_dir()
"""


@pytest.mark.slow
def test_a_simulated_test_needs_no_names_at_run_time(style, tmp_path):
    (tmp_path / "test_styled.py").write_text(restyled(SIMULATED, style), encoding="utf-8")
    done = run_python("-m", "pytest", "-q", status=None, cwd=tmp_path)
    assert "1 passed" in done.stdout, done.stdout
