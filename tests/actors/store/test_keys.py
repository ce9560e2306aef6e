"""Keys sort like their values, come back equal, and never change."""

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from typing import Annotated, Any, Literal, NamedTuple, NewType
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.actors.store.keys import after, keys_of
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.errors import ConfigurationError

pytestmark = pytest.mark.same_everywhere


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Size(IntEnum):
    LARGE = 10
    SMALL = -1


class Stage(StrEnum):
    OPEN = "open"
    DONE = "done"


class Right(Flag):
    READ = 1
    WRITE = 2


class Odd(Enum):
    ONE = frozenset({1})
    PAIR = (1, "a")


class Point(NamedTuple):
    x: int
    name: str


class Name(str):
    __slots__ = ()


UserId = NewType("UserId", int)

TEXTS = st.text("\x00\x01\x02aé\uffff😀", max_size=4) | st.text(max_size=8)
BYTES = st.lists(st.sampled_from([0, 1, 2, 255]), max_size=5).map(bytes)
INTEGERS = st.integers(-120, 120) | st.integers() | st.integers(2**53 - 3, 2**53 + 3) | st.just(-(10**3000))
ZONES = st.timedeltas(timedelta(hours=-23), timedelta(hours=23)).map(timezone)
EDGES = st.sampled_from([datetime.min, datetime.max])  # noqa: DTZ901
ORDERED = [
    (str, TEXTS),
    (Name, TEXTS.map(Name)),
    (bytes, BYTES),
    (bool, st.booleans()),
    (int, INTEGERS),
    (UserId, INTEGERS),
    (float, st.floats(allow_nan=False) | INTEGERS | st.sampled_from([1e22, 1e23, 10**23, 2.0**53])),
    (Decimal, st.decimals(allow_nan=False) | st.decimals(-2, 2, places=1) | st.decimals(-2, 2, places=3)),
    (UUID, st.uuids()),
    (date, st.dates()),
    (datetime, st.datetimes()),
    (datetime, st.builds(lambda time, zone: time.replace(tzinfo=zone), st.datetimes() | EDGES, ZONES)),
    (timedelta, st.timedeltas()),
    (Size, st.sampled_from(Size)),
    (Stage, st.sampled_from(Stage)),
    (Literal["b", "a", "ab"], st.sampled_from(["b", "a", "ab"])),
    (tuple[str, int], st.tuples(TEXTS, INTEGERS)),
    (tuple[bytes, ...], st.lists(BYTES, max_size=3).map(tuple)),
    (tuple[tuple[int, ...], str], st.tuples(st.lists(st.integers(-1, 1), max_size=2).map(tuple), TEXTS)),
    (Point, st.builds(Point, st.integers(-1, 1), TEXTS)),
]


@pytest.mark.parametrize(("annotation", "values"), ORDERED, ids=lambda item: getattr(item, "__name__", ""))
@settings(max_examples=max(40, settings().max_examples // 3))
@given(st.data())
def test_keys_compare_like_their_values_and_come_back_equal(annotation, values, data):
    keys = keys_of(annotation)
    one, other = data.draw(values), data.draw(values)
    key, other_key = keys.encode(one), keys.encode(other)
    assert (key < other_key, key == other_key) == (one < other, one == other)
    assert key == other_key or not other_key.startswith(key)
    assert keys.decode(key) == one
    assert annotation is float or type(keys.decode(key)) is type(one)


@given(TEXTS, TEXTS, st.lists(BYTES, max_size=3).map(tuple), st.lists(BYTES, max_size=2).map(tuple))
def test_a_prefix_bounds_exactly_the_values_that_begin_with_it(text, start, items, first):
    texts, tuples = keys_of(str | None), keys_of(tuple[bytes, ...])
    assert (texts.prefix(start) <= texts.encode(text) < after(texts.prefix(start))) == text.startswith(start)
    is_within = tuples.prefix(first) <= tuples.encode(items) < after(tuples.prefix(first))
    assert is_within == (items[: len(first)] == first)


@pytest.mark.parametrize(
    ("annotation", "value", "key"),
    [
        (None, None, "08"),
        (bool, True, "1004 8000 31 00"),
        (int, 0, "1003"),
        (int, 1200, "1004 8003 3132 00"),
        (int, -1200, "1002 7ffc cecd ff"),
        (float, 0.1, "1004 7fff 31 00"),
        (float, float("-inf"), "1001"),
        (Decimal, Decimal("12.50"), "1004 8001 313235 00"),
        (str, "é\x00\x01", "20 c3a9 0101 0102 00"),
        (bytes, b"\xff", "28 ff 00"),
        (UUID, UUID(int=1), "30" + "00" * 15 + "01"),
        (date, date(1, 1, 2), "40 000002"),
        (datetime, datetime(1, 1, 1, 0, 0, 1), "44 8000000000000f4240"),  # noqa: DTZ001
        (datetime, datetime(1, 1, 1, 0, 0, 1, tzinfo=UTC), "48 8000000000000f4240"),
        (timedelta, timedelta(microseconds=-1), "4c 7fffffffffffffffff"),
        (Colour, Colour.RED, "20 726564 00"),
        (Right, Right.READ | Right.WRITE, "1004 8000 33 00"),
        (Odd, Odd.ONE, "20 4f4e45 00"),
        (Odd, Odd.PAIR, "60 1004800031 00 206100 00"),
        (Annotated[tuple[Colour | None, int | str], "x"], (None, "a"), "60 08 206100 00"),
        (Literal["auto"] | int | float, "auto", "20 6175746f 00"),
    ],
)
def test_the_format_stays_as_it_is(annotation, value, key):
    keys = keys_of(annotation)
    assert keys.encode(value) == bytes.fromhex(key)
    assert keys.decode(bytes.fromhex(key)) == value


@pytest.mark.parametrize(
    ("annotation", "one", "other"),
    [
        (float, 0.0, -0.0),
        (float, 3, 3.0),
        (float, 10**22, 1e22),
        (int, 1, True),
        (Decimal, Decimal("1.50"), Decimal("15E-1")),
        (Decimal, Decimal("1E+2"), 100),
        (Stage, Stage.OPEN, "open"),
        (str, Stage.OPEN, "open"),
        (datetime, datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 1, 1, 2, tzinfo=timezone(timedelta(hours=2)))),
    ],
)
def test_equal_values_have_one_key(annotation, one, other):
    assert keys_of(annotation).encode(one) == keys_of(annotation).encode(other)


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (str, 1, "must be str"),
        (str, "\ud800", "surrogate"),
        (int, 1.5, "must be int"),
        (int | None, "1", "must be int"),
        (bool, 2, "must be bool"),
        (float, float("nan"), "NaN"),
        (Decimal, Decimal("sNaN"), "NaN"),
        (Decimal, Decimal("1E+40000"), "limit"),
        (date, datetime(2020, 1, 1, tzinfo=UTC), "must be date"),
        (Colour, "green", "must be Colour"),
        (Colour, [], "must be Colour"),
        (Right, 8, "must be Right"),
        (tuple[int, int], (1,), "tuple of 1"),
        (tuple[int, ...], [1], "must be tuple"),
    ],
)
def test_a_value_that_does_not_fit_is_refused(annotation, value, problem):
    with pytest.raises(Misfit, match=problem):
        keys_of(annotation).encode(value)


@pytest.mark.parametrize(
    ("before", "value", "now"),
    [(str, "1", int), (float, 1.5, int), (int, 2, bool), (str, "green", Colour), (Decimal, Decimal("1E-400"), float)],
)
def test_a_key_of_another_annotation_is_not_misread(before, value, now):
    with pytest.raises(Misfit):
        keys_of(now).decode(keys_of(before).encode(value))


def test_the_shape_changes_only_if_the_keys_do():
    assert {keys_of(annotation).shape for annotation in (str, str | None, Stage, Colour, Literal["a"])} == {"str"}
    assert keys_of(tuple[int, UUID | None, tuple[datetime, ...]] | None).shape == "(number, UUID, (datetime, ...))"


@pytest.mark.parametrize("annotation", [Any, list[str], tuple, tuple[str, dict], Colour | str, Decimal | float])
def test_an_annotation_without_keys_is_refused(annotation):
    with pytest.raises(ConfigurationError):
        keys_of(annotation)
