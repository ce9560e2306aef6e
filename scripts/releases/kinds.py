"""An actor whose state has a value of each kind that release c440b405 can save."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

from orbit_lite import actor
from orbit_proto.orbit import lite


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


class Point(NamedTuple):
    x: int
    y: float


class Row(TypedDict):
    day: date


@dataclass
class Cat:
    lives: int


@dataclass
class Dog:
    tricks: list[str]


@dataclass
class Kinds:
    text: str = ""
    numbers: tuple[int, float, bool, Decimal] | None = None
    times: tuple[datetime, datetime, datetime, date, time, timedelta] | None = None
    binary: tuple[bytes, UUID] | None = None
    choices: tuple[Colour, Level, Literal["a", "b"]] | None = None
    records: tuple[Point, Row, lite.ActorHome] | None = None
    sets: tuple[set[int], frozenset[str]] | None = None
    maps: tuple[dict[int, str], dict[date, Decimal], dict[Colour, list[int]], dict[UUID, int]] | None = None
    unions: list[Cat | Dog] = field(default_factory=list)
    plain: list[int | str | None] = field(default_factory=list)
    anything: dict[str, Any] = field(default_factory=dict)


def example() -> Kinds:
    day, id, moment = date(2020, 2, 29), UUID(int=7), datetime(2020, 2, 29, 1, 2, 3, 4, UTC)
    moments = moment, moment.replace(tzinfo=None), moment.replace(tzinfo=timezone(timedelta(hours=-3)))
    return Kinds(
        text='é "\0\U0001f600',
        numbers=(-(2**70), 0.1, True, Decimal("1.10")),
        times=(*moments, day, time(23, 59, 1, 5), timedelta(days=-1, microseconds=7)),
        binary=(b"\0\xfb\xff", id),
        choices=(Colour.RED, Level.HIGH, "b"),
        records=(Point(1, 2.0), Row(day=day), lite.ActorHome("one", "http://localhost:1")),
        sets=({3, 1, 20}, frozenset({"a"})),
        maps=({2: "b", 1: "a"}, {day: Decimal(1)}, {Colour.RED: [1]}, {id: 1}),
        unions=[Cat(9), Dog(["sit"])],
        plain=[1, "1", None],
        anything={"a": [1, 2.5, None, {"b": "c"}]},
    )


@actor("Collector")
class Collector:
    state: Kinds

    async def collect(self) -> None:
        self.state = example()

    async def show(self) -> Kinds:
        return self.state
