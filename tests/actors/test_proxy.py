"""Actors as objects of their class."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import pytest

from orbit_lite.actors import ActorContext, ActorSystem, actor
from orbit_lite.errors import ConfigurationError, Executed, InvocationFailed, SerializationError, Status
from orbit_lite.model import AddressableReference, Int32Key, KeyKind, NodeId
from tests.actors.recorders import RecordingCaller

if TYPE_CHECKING:
    from pathlib import Undefined  # type: ignore[attr-defined]

pytestmark = [pytest.mark.pypy, pytest.mark.quick]


@dataclass
class Order:
    price: Decimal
    count: int = 1


class InsufficientFundsError(Exception):
    def __init__(self, missing: int) -> None:
        super().__init__(f"{missing} cents are missing")
        self.missing = missing


class Unknown(Exception):
    pass


@actor("Shop", errors=[InsufficientFundsError, KeyError])
class Shop:
    context: ActorContext

    def __init__(self, discount: int) -> None:
        self.discount = discount

    async def total(self, *orders: Order) -> Decimal:
        return sum((order.price * order.count for order in orders), Decimal(-self.discount))

    async def add(self, a: int, b: int = 2, c: int = 3, *, d: int = 4) -> int:
        return a * 1000 + b * 100 + c * 10 + d

    async def orders(self, count: int) -> AsyncIterator[Order]:
        for number in range(count):
            yield Order(Decimal(number))
        raise InsufficientFundsError(count)

    async def ask(self, other: str) -> Decimal:
        return await self.context.actor(Shop, other).total(Order(Decimal(3)))

    async def fail(self, kind: str) -> None:
        raise {"funds": InsufficientFundsError(5), "key": KeyError("x", 1)}.get(kind) or Unknown(kind)


@pytest.fixture
def shop(host: Callable[..., ActorSystem]) -> Shop:
    system = host()
    system.registry.register(Shop, discount=1)
    return ActorContext(AddressableReference.of("Test", "a"), NodeId("node-1"), system, lambda: None).actor(Shop, "a")


async def test_arguments_and_results_are_what_the_annotations_say(shop: Shop) -> None:
    assert await shop.total(Order(Decimal("1.5"), 3), Order(Decimal(1))) == Decimal("4.5")
    assert await shop.ask("b") == Decimal(2)


@pytest.mark.parametrize(
    ("args", "named", "result"),
    [((1,), {}, 1234), ((1, 5), {}, 1534), ((), {"a": 1}, 1234), ((1,), {"c": 7}, 1274), ((), {"b": 1, "a": 2}, 2134)],
)
async def test_arguments_may_be_named(shop: Shop, args: Any, named: Any, result: int) -> None:
    assert await shop.add(*args, **named) == result


async def test_a_call_that_python_would_refuse_is_refused(shop: Shop) -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'a'"):
        await shop.add(b=1)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="cannot take 'd' from a caller: arguments travel by position"):
        await shop.add(1, d=1)


async def test_an_argument_that_does_not_fit_is_refused_before_the_method_runs(shop: Shop) -> None:
    with pytest.raises(InvocationFailed, match="add on Shop - a must be int, not the text 'x'") as refused:
        await shop.add("x")  # type: ignore[arg-type]
    assert (refused.value.executed, refused.value.code) == (Executed.NO, Status.INVALID_ARGUMENT)
    with pytest.raises(SerializationError, match="orders must be Order, not the text 'x'") as unsent:
        await shop.total("x")  # type: ignore[arg-type]
    assert unsent.value.executed is Executed.NO


async def test_registered_exceptions_arrive_as_they_were_raised(shop: Shop) -> None:
    with pytest.raises(InsufficientFundsError, match="5 cents are missing") as raised:
        await shop.fail("funds")
    assert raised.value.missing == 5
    assert isinstance(raised.value.__cause__, InvocationFailed)
    with pytest.raises(KeyError) as key:
        await shop.fail("key")
    assert key.value.args == ("x", 1)


async def test_any_other_exception_is_a_failed_invocation(shop: Shop) -> None:
    with pytest.raises(InvocationFailed, match=r"fail on Shop - Unknown \(reference"):
        await shop.fail("other")


async def test_async_generators_give_their_values_and_their_exception(shop: Shop) -> None:
    orders = aiter(shop.orders(2))
    assert [await anext(orders), await anext(orders)] == [Order(Decimal(0)), Order(Decimal(1))]
    with pytest.raises(InsufficientFundsError):
        await anext(orders)


def test_callers_see_only_the_methods(shop: Shop) -> None:
    with pytest.raises(AttributeError, match="'discount' stays with the actor; callers of Shop can use: add, ask"):
        _ = shop.discount
    assert repr(shop) == "<Shop Shop:a>"
    assert shop.add.__doc__ == Shop.add.__doc__


@actor("Numbered", key=KeyKind.INT32)
class Numbered:
    async def get(self, name: str) -> Decimal:
        return Decimal(name)


def context(caller: Any) -> ActorContext:
    return ActorContext(AddressableReference.of("Test", "a"), NodeId("node-1"), caller, lambda: None)


async def test_calls_have_the_time_limit_and_the_key_of_their_actor() -> None:
    caller = RecordingCaller()
    numbered = context(caller).actor(Numbered, 5, timeout=1.5)
    with pytest.raises(SerializationError, match="the result must be Decimal, not the text 'result'") as raised:
        await numbered.get("a")
    assert raised.value.executed is Executed.YES
    assert caller.calls == [(AddressableReference("Numbered", Int32Key(5)), "get", ("a",), 1.5)]
    with pytest.raises(InvocationFailed, match="keys of Numbered are int32, got string"):
        context(caller).actor(Numbered, "five")


def test_proxies_are_equal_when_they_lead_to_the_same_actor_the_same_way() -> None:
    here, there = context(RecordingCaller()), context(RecordingCaller())
    assert here.actor(Numbered, 5) == here.actor(Numbered, 5)
    assert len({here.actor(Numbered, 5), here.actor(Numbered, 5)}) == 1
    assert here.actor(Numbered, 5) != there.actor(Numbered, 5)
    assert here.actor(Numbered, 5) != here.actor(Numbered, 6)


@actor("Hidden")
class Hidden:
    async def get(self, what: Undefined) -> int:
        return 1


def test_a_class_that_cannot_be_called_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="int is not an actor: decorate it"):
        context(RecordingCaller()).actor(int, 5)
    with pytest.raises(
        ConfigurationError, match=r"actor Hidden: get: name 'Undefined' is not defined; its annotations"
    ):
        context(RecordingCaller()).actor(Hidden, 5)
