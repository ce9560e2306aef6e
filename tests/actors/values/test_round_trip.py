"""For any annotation: a value that is acknowledged comes back alike after a restart, or it is refused by its field."""

import asyncio
import dataclasses
import tempfile
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from orbit_lite import InvocationFailed, OrbitNode, actor

attrs = pydantic = None
with suppress(ImportError):
    import attrs
with suppress(ImportError):
    import pydantic

T = TypeVar("T")


class Size(Enum):
    SMALL = (1, 1)
    LARGE = (4, (3, 2))
    PRICE = Decimal("1.5")
    NAMED = "named"


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Tone(StrEnum):
    DARK = "dark"
    ONE = "1"


class Rights(Flag):
    READ = 1
    WRITE = 2


@dataclass
class Tree(Generic[T]):
    value: T
    children: list["Tree[T]"] = field(default_factory=list)


@dataclass(frozen=True)
class Positive:
    number: int

    def __post_init__(self):
        if self.number < 0:
            raise ValueError("negative")


@dataclass(frozen=True)
class Doubled:
    number: int

    def __post_init__(self):
        object.__setattr__(self, "number", self.number * 2)


def negative():
    made = Positive(0)
    object.__setattr__(made, "number", -1)
    return made


@dataclass
class Kind:
    """An annotation, values that fit it, and values that just miss it. is_key: the values are hashable."""

    annotation: Any
    fits: st.SearchStrategy = field(repr=False)
    misses: st.SearchStrategy = field(repr=False)
    is_key: bool = True


def leaf(annotation, fits, *misses, is_key=True):
    return Kind(annotation, fits, st.sampled_from(misses), is_key)


def only(*values):
    return st.sampled_from(values)


NAMED_ZONES = [ZoneInfo(name) for name in {"Europe/Berlin"} & available_timezones()]
zones = only(None, UTC, timezone(timedelta(hours=-3), "BRT"), *NAMED_ZONES)
texts = only("", "1", "null", '"a"', "$upgrades") | st.text(st.characters(exclude_categories=["Cs"]), max_size=3)
numbers = st.floats(allow_nan=False, allow_infinity=False)
TWICE, NEVER = datetime.fromisoformat("2027-10-31T02:30"), datetime.fromisoformat("2027-03-28T02:30")  # in Berlin
moments = only(TWICE, NEVER) | st.datetimes(TWICE.replace(year=2), TWICE.replace(year=9998))
anything = st.recursive(
    st.none() | st.booleans() | st.integers() | numbers | texts,
    lambda inner: st.lists(inner, max_size=2) | st.tuples(inner) | st.dictionaries(texts, inner, max_size=2),
    max_leaves=3,
)
LEAVES = [
    leaf(int, st.integers(), "1", 1.5, 10**5000),
    leaf(bool, st.booleans(), 2, "true"),
    leaf(float, numbers, "1.5", float("nan"), float("inf")),
    leaf(str, texts, 1, b"a", "\ud800"),
    leaf(bytes, st.binary(max_size=3), "YQ=="),
    leaf(Decimal, st.decimals(allow_nan=False, allow_infinity=False), 0, "1", 0.5),
    leaf(UUID, st.uuids(), str(UUID(int=1))),
    leaf(Path, only(Path("a/b"), Path()), "a"),
    leaf(date, st.dates(), datetime(2027, 1, 1, tzinfo=UTC), "2027-01-01"),
    leaf(
        datetime,
        st.builds(lambda at, zone, fold: at.replace(tzinfo=zone, fold=fold), moments, zones, only(0, 1)),
        date.min,
    ),
    leaf(time, st.times(timezones=zones), "09:00"),
    leaf(timedelta, st.timedeltas(), 5),
    leaf(Size, st.sampled_from(Size), (1, 1), "named"),
    leaf(Level, st.sampled_from(Level), 3),
    leaf(Tone, st.sampled_from(Tone), "light"),
    leaf(Rights, only(Rights(0), Rights.READ, Rights.READ | Rights.WRITE), 1),
    leaf(Literal["open", 1, True], only("open", 1, True), "shut", 2),
    leaf(Literal[Size.SMALL], only(Size.SMALL), Size.LARGE),
    leaf(int | str | None, st.none() | only(1) | texts, 1.5),
    leaf(Positive, st.builds(Positive, st.integers(0)), negative()),
    leaf(Doubled, st.builds(Doubled, st.integers()), Positive(1)),
    leaf(Any, anything, Decimal(1), {1: 2}, [{1}], is_key=False),
]


def holding(inner, annotation, make, *, is_key=False):
    """Return the kind of an object with one value in it."""
    return Kind(annotation, inner.fits.map(make), inner.misses.map(make), is_key and inner.is_key)


def collection(inner, annotation, *makers, is_key=False):
    def values(items):
        return st.builds(lambda make, items: make(items), only(*makers), items)

    misses = values(inner.misses.map(lambda item: [item])) | only("ab", 5)
    return Kind(annotation, values(st.lists(inner.fits, max_size=3)), misses, is_key and inner.is_key)


def mapping(keys, inner, annotation, *makers):
    pairs = Kind(
        None, st.tuples(keys.fits, inner.fits), st.tuples(keys.fits, inner.misses) | st.tuples(keys.misses, inner.fits)
    )
    return collection(pairs, annotation, *makers)


def with_factory(pairs):
    """Return a defaultdict whose factory makes None, or a value that the map holds."""
    first = next((value for _, value in pairs if type(value) in (int, str, Decimal, Level)), None)
    return defaultdict(None if first is None else lambda: first, pairs)


def either(inner, other):
    annotation = inner.annotation | other.annotation | None
    return Kind(annotation, inner.fits | other.fits | st.none(), only(1j), inner.is_key and other.is_key)


def record(inner, **options):
    cls = make_dataclass("Record", [("item", inner.annotation)], **options)
    return holding(inner, cls, cls, is_key="frozen" in options)


def named_tuple(inner):
    cls = NamedTuple("cls", [("item", inner.annotation)])  # noqa: UP014
    return holding(inner, cls, cls, is_key=True)


def typed_dict(inner):
    cls = TypedDict("cls", {"item": inner.annotation, "more": NotRequired[int]})  # noqa: UP013
    kind = holding(inner, cls, lambda item: {"item": item})
    return dataclasses.replace(kind, misses=kind.misses | only({"more": 1}))


def of_attrs(inner):
    cls = attrs.make_class("Attrs", {"_item": attrs.field(type=inner.annotation)}, slots=True)
    return holding(inner, cls, cls)


def of_pydantic(inner):
    try:
        cls = pydantic.create_model("Model", item=(inner.annotation, pydantic.Field(alias="Item")), count=(int, 0))
    except pydantic.PydanticUserError:  # it has no schema for some annotations
        return inner
    return holding(inner, cls, lambda item: cls.model_construct(Item=item))


WRAPPERS = [
    lambda x, _: collection(x, list[x.annotation], list),
    lambda x, _: collection(x, tuple[x.annotation, ...], tuple, is_key=True),
    lambda x, _: collection(x, Sequence[x.annotation], list, tuple),
    lambda x, _: collection(x, deque[x.annotation], deque, lambda items: deque(items, 3)),
    lambda x, key: collection(x if x.is_key else key, set[(x if x.is_key else key).annotation], set),
    lambda _, key: collection(key, AbstractSet[key.annotation], set, frozenset),
    lambda x, key: mapping(key, x, dict[key.annotation, x.annotation], dict, OrderedDict, with_factory),
    lambda x, key: mapping(key, x, Mapping[key.annotation, x.annotation], dict),
    lambda x, key: mapping(key, x, defaultdict[key.annotation, x.annotation], with_factory),
    lambda x, key: collection(x if x.is_key else key, Counter[(x if x.is_key else key).annotation], Counter),
    lambda x, _: holding(x, tuple[x.annotation, int], lambda item: (item, 1), is_key=True),
    lambda x, _: holding(x, Tree[x.annotation], lambda item: Tree(item, [Tree(item)])),
    lambda x, _: dataclasses.replace(x, annotation=NewType("Named", x.annotation)),
    lambda x, _: dataclasses.replace(x, annotation=Annotated[x.annotation, "a remark"]),
    lambda x, _: dataclasses.replace(x, annotation=x.annotation | None, fits=x.fits | st.none()),
    lambda x, key: either(dataclasses.replace(key), holding(x, tuple[x.annotation], lambda item: (item,), is_key=True)),
    lambda x, _: record(x),
    lambda x, _: record(x, frozen=True, slots=True),
    lambda x, _: named_tuple(x),
    lambda x, _: typed_dict(x),
    *([lambda x, _: of_attrs(x)] if attrs else []),
    *([lambda x, _: of_pydantic(x)] if pydantic else []),
]


@st.composite
def cases(draw):
    """Draw an annotation, a value that fits, and one that misses."""
    kind = draw(st.sampled_from(LEAVES))
    for wrap in draw(st.lists(st.sampled_from(WRAPPERS), max_size=4)):
        kind = wrap(kind, draw(st.sampled_from([key for key in LEAVES if key.is_key])))
    return kind.annotation, draw(kind.fits), draw(kind.misses)


def seen(value):
    """Return all that a program can see of a value, in a form that compares."""
    if isinstance(value, dict):
        factory = getattr(value, "default_factory", None)
        inside = [[seen(part) for part in pair] for pair in value.items()], factory and seen(factory())
    elif isinstance(value, set | frozenset):
        inside = sorted(map(repr, map(seen, value)))
    elif isinstance(value, list | tuple | deque):
        inside = list(map(seen, value)), getattr(value, "maxlen", None)
    elif dataclasses.is_dataclass(value):
        inside = [seen(getattr(value, part.name)) for part in dataclasses.fields(value)]
    elif attrs and attrs.has(type(value)):
        inside = seen(value._item)
    elif pydantic and isinstance(value, pydantic.BaseModel):
        inside = seen(value.item), sorted(value.model_fields_set)
    else:
        inside = repr(value)
    return type(value), inside


def box(number, annotation, fit, miss):
    """Return an actor class whose state has a field of that annotation."""

    @actor(f"Box{number}")
    class Box:
        state: make_dataclass("State", [("held", list[annotation], field(default_factory=list))])

        async def put(self, is_fit: bool) -> None:
            self.state.held = [fit if is_fit else miss]

        async def look(self) -> str:
            return repr([seen(item) for item in self.state.held])

    return Box


async def write_and_restart(drawn, folder):
    boxes = [(box(number, *case), repr([seen(case[1])])) for number, case in enumerate(drawn)]

    async def write(box, expected):
        await box.put(True)
        (error,) = await asyncio.gather(box.put(False), return_exceptions=True)
        assert isinstance(error, InvocationFailed)
        assert "the state.held[0]" in str(error)
        assert await box.look() == expected

    async with OrbitNode(port=0, data_dir=folder, actors=[cls for cls, _ in boxes]) as node:
        for cls, expected in boxes:
            await write(node.actor(cls, "a"), expected)
    async with OrbitNode(port=0, data_dir=folder, actors=[cls for cls, _ in boxes]) as node:
        for cls, expected in boxes:
            assert await node.actor(cls, "a").look() == expected


@pytest.mark.slow
@settings(max_examples=settings.default.max_examples // 5, suppress_health_check=list(HealthCheck))
@given(st.lists(cases(), min_size=20, max_size=20))  # several, since starting a node takes longer than all else
def test_a_value_comes_back_alike_or_is_refused_by_its_field(drawn):
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(write_and_restart(drawn, folder))
