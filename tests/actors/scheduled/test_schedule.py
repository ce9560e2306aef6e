"""`later` takes what a direct call takes, and refuses at once what could not work when it is due."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import pytest

from orbit_lite import ActorContext, OrbitError, actor
from orbit_lite.errors import ConfigurationError, TimeoutError
from orbit_lite.model import KeyKind
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.quick


@dataclass
class Line:
    price: Decimal


@dataclass
class Lines:
    lines: list[Line] = field(default_factory=list)


@actor("Bill", key=KeyKind.STRING, idle_timeout=timedelta(hours=1))
class Bill:
    state: Lines
    context: ActorContext

    def __init__(self, plans):
        self._plans = plans

    async def plan(self) -> str:
        try:
            self._plans.pop()(self.context)
        except (OrbitError, TypeError) as error:
            return str(error)
        return ""

    async def add(self, line: Line) -> None:
        self.state.lines.append(line)

    async def lines(self) -> list[Line]:
        return self.state.lines

    async def planned(self) -> list[str]:
        return [recorded.call.every for recorded in await self.context.recorded()]

    async def hang(self) -> None:
        await asyncio.sleep(3600)

    async def each(self) -> AsyncIterator[int]:
        yield 1


@actor("Elsewhere")
class Elsewhere:
    async def add(self, line: Line) -> None: ...


class Shop(MemoryNode):
    def __init__(self):
        super().__init__()
        self._plans = []
        self.register(Bill, plans=self._plans)
        self.bill = self.actor(Bill, "a")

    async def plan(self, plan):
        self._plans.append(plan)
        return await self.bill.plan()


@pytest.fixture
def shop():
    return Shop()


TEA = Line(Decimal("9.99"))


@virtual_time
async def test_typed_values_and_their_json_form_arrive_as_the_annotated_type(shop):
    def plan(context):
        context.later("add", TEA, after=timedelta(minutes=1))
        context.later("add", {"price": "9.99"}, after="1m")
        context.later("add", TEA, to=context.actor(Bill, "b"), after=60)
        context.later("add", TEA, to=context.actor("Bill", "b"), after=60)
        context.later("add", TEA, to=context.actor(Elsewhere), at=datetime(2999, 1, 1, tzinfo=UTC))

    assert await shop.plan(plan) == ""
    await asyncio.sleep(59)
    assert await shop.bill.lines() == []
    await asyncio.sleep(2)
    assert await shop.bill.lines() == await shop.actor(Bill, "b").lines() == [TEA, TEA]


@pytest.mark.parametrize(
    ("plan", "told"),
    [
        (lambda it: it.later("add"), "takes 1 argument"),
        (lambda it: it.later("add", 5), "line"),
        (lambda it: it.later("add", Line(object())), "line"),
        (lambda it: it.later("ad", TEA, to=it.actor("Bill", "b")), "did you mean add"),
        (lambda it: it.later("add", 5, to=it.actor(Elsewhere)), "line"),
        (lambda it: it.later(Bill.lines), "the name of a method"),
        (lambda it: it.later("each"), "returns a stream"),
        (lambda it: it.later("lines", to=it.actor("Bill", 7)), "keys of Bill are string"),
        (lambda it: it.later("any", to=it.actor("Unknown", "k" * 2000)), "at most 1024"),
        (lambda it: it.later("lines", to="bob"), "to= takes"),
        (lambda it: it.later("lines", at=datetime(2090, 1, 1, 9)), "time zone"),  # noqa: DTZ001
        (lambda it: it.later("lines", at=date(2090, 1, 1)), "time zone"),
        (lambda it: it.later("lines", after="soon"), "after="),
        (lambda it: it.later("lines", after=float("nan")), "after="),
        (lambda it: it.later("lines", after=float("inf")), "year 9999"),
        (lambda it: it.later("lines", every=timedelta(milliseconds=5)), "at least 1 s"),
        (lambda it: it.later("lines", every=-5), "at least 1 s"),
        (lambda it: it.later("lines", name=7), "is text"),
    ],
)
@virtual_time
async def test_a_call_that_cannot_work_is_refused_where_it_is_scheduled(shop, plan, told):
    assert told in await shop.plan(plan)
    assert await shop.bill.planned() == []


@pytest.mark.parametrize("duration", [90, 90.0, timedelta(seconds=90), "90s", "90 s", "1.5m"])
@virtual_time
async def test_every_duration_takes_seconds_a_timedelta_or_text(shop, duration):
    now = asyncio.get_running_loop().time
    await shop.plan(lambda it: it.later("add", TEA, every=duration))
    assert await shop.bill.planned() in (["90s"], ["1.5m"])  # nodes of every release read these
    await asyncio.sleep(200)
    assert await shop.bill.lines() == [TEA, TEA]
    for call in (
        lambda: shop.actor(Bill, "b", timeout=duration).hang(),
        lambda: shop.actor("Bill", "b").invoke("hang", timeout=duration),
    ):
        began = now()
        with pytest.raises(TimeoutError):
            await call()
        assert now() - began == pytest.approx(90)
    began = now()
    with pytest.raises(OrbitError, match="did not commit in 90 s"):
        await shop.transact(asyncio.sleep, 3600, timeout=duration)
    assert now() - began == pytest.approx(90)
    with pytest.raises(ConfigurationError, match="timeout='soon'"):
        shop.actor(Bill, "b", timeout="soon")


@virtual_time
async def test_a_call_whose_name_is_none_gets_a_new_one(shop):
    assert await shop.plan(lambda it: [it.later("lines", after=60, name=None) for _ in range(2)]) == ""
    assert len(await shop.bill.planned()) == 2
