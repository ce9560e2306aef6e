"""Values of any annotation travel as JSON, and come out as they went in."""

from __future__ import annotations

import json
from collections import OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.actors.values.forms import Form, form_of
from orbit_lite.errors import ConfigurationError, SerializationError
from orbit_lite.model import Json

_T = TypeVar("_T")


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Tone(str, Enum):  # noqa: UP042  # the older form
    DARK = "dark"


class Point(NamedTuple):
    x: int
    y: Decimal


class Options(TypedDict):
    since: date


Cents = NewType("Cents", int)


@dataclass
class Item:
    price: Decimal
    count: int = 1


@dataclass(frozen=True)
class Refund:
    cents: int


@dataclass(slots=True)
class Slotted:
    cents: int = 0


@dataclass
class Page(Generic[_T]):
    entries: list[_T]


@dataclass
class Tree:
    name: str
    children: list[Tree] = field(default_factory=list)
    by_name: dict[str, Tree] = field(default_factory=dict)
    parent: Tree | None = None


def form(annotation: Any) -> Form:
    found = form_of(annotation)
    assert found is not None
    return found


def passed(annotation: Any, value: object) -> object:
    """Send a value as text, and read it."""
    text = json.dumps(form(annotation).dump(value, "value"), allow_nan=False)
    return form(annotation).load(json.loads(text), "value")


zones = st.none() | st.integers(-1439, 1439).map(lambda minutes: timezone(timedelta(minutes=minutes)))
decimals = st.decimals(allow_nan=False)
items = st.builds(Item, decimals, st.integers())
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    int: st.integers(),
    float: st.floats(allow_nan=False, allow_infinity=False),
    str: st.text(st.characters(exclude_categories=["Cs"])),
    bytes: st.binary(),
    datetime: st.datetimes(timezones=zones),
    date: st.dates(),
    time: st.times(),
    timedelta: st.timedeltas(),
    Decimal: decimals,
    UUID: st.uuids(),
    Color: st.sampled_from(Color),
    Level: st.sampled_from(Level),
    Tone: st.sampled_from(Tone),
    Cents: st.integers(),
    Literal["a", 1]: st.sampled_from(["a", 1]),
    Point: st.builds(Point, st.integers(), decimals),
    Options: st.fixed_dictionaries({"since": st.dates()}),
    Item: items,
    Page[Decimal]: st.builds(Page, st.lists(decimals)),
    list[Item]: st.lists(items, max_size=3),
    Sequence[Decimal]: st.lists(decimals, max_size=3).map(tuple),
    tuple[int, Decimal]: st.tuples(st.integers(), decimals),
    tuple[UUID, ...]: st.lists(st.uuids(), max_size=3).map(tuple),
    set[date]: st.sets(st.dates(), max_size=3),
    frozenset[Refund]: st.frozensets(st.builds(Refund, st.integers()), max_size=3),
    deque[Decimal]: st.lists(decimals, max_size=3).map(deque),
    dict[int, Item]: st.dictionaries(st.integers(), items, max_size=3),
    dict[Level, str]: st.dictionaries(st.sampled_from(Level), st.just("x")),
    Mapping[UUID, int]: st.dictionaries(st.uuids(), st.integers(), max_size=3),
    OrderedDict[str, date]: st.dictionaries(st.just("x"), st.dates()).map(OrderedDict),
    defaultdict[str, set[int]]: st.dictionaries(st.just("x"), st.sets(st.integers(), max_size=3)),
    Item | None: st.none() | items,
    Item | Refund | int | None: st.none() | st.integers() | items | st.builds(Refund, st.integers()),
    str | datetime | date: st.just("2024-01-01") | st.datetimes() | st.dates(),
}


@pytest.mark.parametrize("annotation", VALUES, ids=str)
@settings(max_examples=min(20, settings().max_examples))  # of each annotation
@given(data=st.data())
def test_values_come_out_as_they_went_in(annotation: Any, data: st.DataObject) -> None:
    value = data.draw(VALUES[annotation])
    result = passed(annotation, value)
    assert result == value
    assert type(result) is type(value) or isinstance(result, defaultdict)


def test_a_class_may_contain_itself() -> None:
    tree = Tree("a", [Tree("b")], {"c": Tree("c", parent=Tree("d"))})
    assert passed(Tree, tree) == tree


def test_equal_sets_have_equal_texts() -> None:
    one, other = {"b", "a", "c"}, set()
    for letter in "cab":
        other.add(letter)
    assert form(set[str]).dump(one, "tags") == form(set[str]).dump(other, "tags") == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("annotation", "written"),
    [
        (timedelta, "-1.5s"),
        (bytes, "aGk="),
        (Item | None, {"price": "1.10", "count": 1}),
        (Item | Refund, {"Item": {"price": "1.10", "count": 1}}),
        (dict[int, str], {"5": "x"}),
    ],
)
def test_the_json_is_what_other_languages_expect(annotation: Any, written: object) -> None:
    assert form(annotation).dump(form(annotation).load(written, "value"), "value") == written  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (int, "5", "order must be int, not the text '5'"),
        (int, True, "order must be int, not True"),
        (int | None, 1.5, r"order must be int \| None, not 1.5"),
        (list[int], ["a"], r"order must be list\[int\], not a list"),
        (Decimal, "x", "order must be Decimal, not the text 'x'"),
        (Decimal, 5, "order must be Decimal, not 5"),
        (bytes, "?", "order must be bytes, not the text"),
        (timedelta, "1 day", "order must be timedelta, not"),
        (Color, "green", "order is refused: 'green' is not a valid Color"),
        (list[Decimal], "12", r"order must be list\[Decimal\], not the text '12'"),
        (set[str], {"a": 1}, r"order must be set\[str\], not an object"),
        (tuple[int, str], [1], r"order must be tuple\[int, str\], not a list"),
        (Item, [], "order must be Item, not a list"),
        (Item, {}, r"order\.price is missing"),
        (Item, {"price": "1", "count": "2"}, r"order\.count must be int, not the text '2'"),
        (
            Tree,
            {"name": "a", "children": [{"name": "b", "parent": {"name": 5}}]},
            r"order\.children\[0\]\.parent\.name must",
        ),
        (Options, {"since": 5}, r"order\.since must be date, not 5"),
        (list[Item], [{"price": "1"}, {"price": None}], r"order\[1\]\.price must be Decimal, not None"),
        (dict[str, Item], {"a": 5}, r"order\['a'\] must be Item, not 5"),
        (dict[int, str], {"a": "x"}, r"order\['a'\] must be int, not the text 'a'"),
        (Item | Refund, {"Order": {}}, r"order must be Item \| Refund, not an object"),
    ],
)
def test_a_value_that_does_not_fit_is_refused_with_its_place(annotation: Any, value: Any, problem: str) -> None:
    with pytest.raises(SerializationError, match=problem):
        form(annotation).load(value, "order")


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (int, "5"),
        (Item, Refund(5)),
        (Item, Item(5)),  # type: ignore[arg-type]
        (Item, Item(Decimal(5), "2")),  # type: ignore[arg-type]
        (date, datetime(2024, 1, 1, 12)),  # noqa: DTZ001
        (list[Decimal], "12"),
        (tuple[int, str], (1,)),
        (dict[str, Item], [1]),
        (Item | Refund, 5),
    ],
)
def test_a_value_that_could_not_be_read_again_is_not_written(annotation: Any, value: object) -> None:
    with pytest.raises(SerializationError, match=r"^order"):
        form(annotation).dump(value, "order")


@pytest.mark.parametrize(
    ("annotation", "problem"),
    [
        (object.__class__, "no JSON stands for"),
        (list[complex], "no JSON stands for"),
        (dict[Item, int], "keys in JSON are text, and no text stands for Item"),
        (dict[str, int] | Item, "JSON cannot tell the members of .* apart"),
        (list[Item] | list[Refund], "two members of .* look the same in JSON"),
    ],
)
def test_an_annotation_that_json_cannot_carry_is_refused_at_once(annotation: Any, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        form_of(annotation)


def test_an_object_keeps_the_fields_that_its_class_does_not_know() -> None:
    written: Json = {"entries": [{"price": "1", "count": 1, "discount": 5}], "next": "b"}
    page = form(Page[Item]).load(written, "page")
    page.entries[0].count = 2
    assert form(Page[Item]).dump(page, "page") == {
        "entries": [{"price": "1", "count": 2, "discount": 5}],
        "next": "b",
    }


def test_an_object_that_cannot_keep_them_is_refused() -> None:
    with pytest.raises(SerializationError, match="has fields that Slotted does not know, and cannot keep: next"):
        form(Slotted).load({"cents": 1, "next": "b"}, "page")
