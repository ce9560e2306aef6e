"""Signals take the types that arguments take."""

from collections import deque
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import pytest

from orbit_lite.testing import virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]

T = TypeVar("T")
DAY = date(2030, 1, 1)


@dataclass
class Yes:
    by: str


@dataclass
class No:
    by: str


@dataclass
class Box(Generic[T]):
    item: T


class Colour(Enum):
    RED = 1


class Pair(NamedTuple):
    day: date
    cents: int


class Offer(TypedDict):
    day: date
    price: Decimal
    notes: dict[str, int]


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (No("a"), Yes | No),
        (DAY, date | str),
        (Colour.RED, Colour | int),
        (b"\xff", bytes | None),
        (Pair(DAY, 1), Pair),
        ([Yes("a")], list[Yes]),
        ([No("a")], list[Yes | No]),
        ([Yes("a"), No("b"), None], list[Yes | No | None]),
        ([[], [DAY]], list[list[date]]),
        ((DAY, Decimal(1), 2), tuple[date, Decimal, int]),
        ((DAY, DAY), tuple[date, ...]),
        ({UUID(int=1)}, set[UUID]),
        (frozenset({1}), frozenset[int]),
        (deque([DAY]), deque[date]),
        ({1: "a"}, dict[int, str]),
        ({DAY: [Yes("a")]}, dict[date, list[Yes]]),
        ({"a": Yes("a"), "b": No("b")}, dict[str, Yes | No]),
        ({"day": DAY, "price": Decimal(1), "notes": {"a": 1}}, Offer),
        (Box(DAY), Box[date]),
    ],
    ids=repr,
)
@virtual_time
async def test_a_run_gets_the_value_that_was_sent(node, value, annotation):
    async def flow(me):
        return repr(await me.context.wait("go", type=annotation))

    async def send(me):
        me.context.signal("go", value, **({"type": annotation} if isinstance(value, Box) else {}))

    run = await node.start(flow)
    await node.call(send)
    assert await run.result() == repr(value)
