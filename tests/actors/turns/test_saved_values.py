"""What an actor has acknowledged loads again, and means the same."""

from __future__ import annotations

import itertools
import json
import random
import time as clock
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Generic, Literal, NamedTuple, NewType, NotRequired, Self, TypedDict, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest

from orbit_lite import actor, read_only
from orbit_lite.actors.state import show_state, state_type
from orbit_lite.actors.values.arguments import parse_arguments
from orbit_lite.actors.values.record import split_stamp
from orbit_lite.errors import ConfigurationError, Executed, InvocationFailed, SerializationError
from orbit_lite.model import AddressableReference
from orbit_lite.testing import MemoryNode
from orbit_proto.orbit.shared import NodeIdProto

BOX = AddressableReference.of("Box", "a")
BERLIN = ZoneInfo("Europe/Berlin")
T = TypeVar("T")


@pytest.fixture
def run(host, records):
    """Activate an actor with this class of state, give its state to a function, and return that one's result."""

    async def run(cls, function=lambda state: state, *, init=lambda self: None, **options):
        results = []

        async def call(self) -> None:
            results.append(function(self.state))

        members = {"__annotations__": {"state": cls}, "__init__": init, "call": call}
        system = host(actor("Box", **options)(type("Box", (), members)), records=records)
        try:
            await system.invoke(BOX, "call", [])
        finally:
            await system.close()
        return results[0]

    return run


@pytest.fixture
def stored(run, records):
    """Replace the record, as if another class or release had written it."""

    async def stored(data):
        await run(Balance, put(cents=1))
        records.rows[BOX].state = data

    return stored


def put(**values):
    return lambda state: [setattr(state, name, value) for name, value in values.items()]


def holder(annotation, factory=lambda: None):
    return make_dataclass("Holder", [("value", annotation, field(default_factory=factory))])


@dataclass
class Balance:
    cents: int = 0

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError("overdrawn")


# ---------------------------------------------------------------- values


class Size(Enum):
    SMALL, LARGE = (1, 1), (4, 3)


class Options(TypedDict):
    size: int
    note: NotRequired[str]


@dataclass
class Page(Generic[T]):
    entries: list[T]
    following: Self | None = None


@dataclass
class Prices(Page[Decimal]): ...


def local_tree():
    @dataclass
    class Tree:
        children: list["Tree"]  # noqa: UP037

    return Tree, Tree([Tree([])])


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Counter[int], Counter([7, 7])),
        (Size, Size.LARGE),
        (Literal["a", "b"], "a"),
        (Options, {"size": 1}),
        (NewType("UserId", UUID), UUID(int=1)),
        (dict[tuple[int, int], bool], {(1, 2): True}),
        (dict[int | str, int], {1: 1, "1": 2}),
        (Prices, Prices([Decimal(1)], Prices([]))),
        local_tree(),
    ],
)
async def test_ordinary_types_come_back_equal(run, annotation, value):
    cls = holder(annotation | None)
    await run(cls, put(value=value))
    assert repr((await run(cls)).value) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "value", "use", "expected"),
    [
        (deque[int], deque([1, 2], 2), lambda value: list(value + deque([3])), [2, 3]),
        (defaultdict[str, int], defaultdict(lambda: 100), lambda value: value["new"], 100),
        (dict[str, Balance], defaultdict(lambda: Balance(5)), lambda value: value["new"].cents, 5),
        (dict[str, list[int]], defaultdict(list), lambda value: value["new"], []),
        (dict[str, int], Counter("aa"), lambda value: value.most_common(), [("a", 2)]),
        (dict[str, deque[int]], defaultdict(lambda: deque(maxlen=5)), lambda value: value["new"].maxlen, 5),
        (dict, defaultdict(lambda: defaultdict(int)), lambda value: value["a"]["b"], 0),
        (
            datetime,
            datetime(2027, 3, 27, 9, tzinfo=BERLIN),
            lambda at: str(at + timedelta(1)),
            "2027-03-28 09:00:00+02:00",
        ),
        (datetime, datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=BERLIN), lambda at: (at.fold, at.tzname()), (1, "CET")),
        (time, time(9, tzinfo=BERLIN), lambda value: value.tzinfo, BERLIN),
    ],
)
async def test_a_value_behaves_alike_after_a_restart(run, annotation, value, use, expected):
    cls = holder(annotation | None)
    await run(cls, put(value=value))
    assert await run(cls, lambda state: use(state.value)) == expected


async def test_the_factory_of_a_fields_default_may_do_anything(run):
    cls = holder(dict[str, UUID], lambda: defaultdict(uuid4))
    first = await run(cls, lambda state: state.value["a"])
    again, other = await run(cls, lambda state: (state.value["a"], state.value["b"]))
    assert first == again != other


class Summer(tzinfo):
    def utcoffset(self, at):
        return timedelta(hours=at.month in range(4, 10))


def circle():
    value = []
    value.append(value)
    return value


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Decimal, 0, "value must be Decimal, not 0"),
        (Literal["open"], "shut", r"value must be Literal\['open'\], not the text 'shut'"),
        (Size, (1, 1), "value must be Size, not a tuple"),
        (Options, {}, "value.size is missing"),
        (list[float], [0.0, float("nan")], r"value\[1\] is refused"),
        (Counter, Counter([7]), "value must have text as keys"),
        (dict[str, UUID], defaultdict(uuid4), "value has a default_factory that cannot be saved"),
        (dict[str, int], defaultdict(lambda: int(clock.time())), "value has a default_factory that cannot be saved"),
        (datetime, datetime(2027, 1, 1, tzinfo=Summer()), "value has a time zone that cannot be saved"),
        (list, circle(), r"value\[0\].* within itself"),
    ],
)
async def test_a_value_that_would_not_come_back_is_refused_by_its_field(run, annotation, value, problem):
    cls = holder(annotation | None)
    with pytest.raises(InvocationFailed, match=f"the state.{problem}"):
        await run(cls, put(value=value))
    assert (await run(cls)).value is None


async def test_a_default_outside_a_literal_belongs_to_it(run):
    cls = make_dataclass("Order", [("status", Literal["open"], None), ("count", int, 0)])
    await run(cls, put(count=1))
    assert await run(cls) == cls(None, 1)


@dataclass
class Offer:
    cents: int = 0
    is_open = True

    def __post_init__(self):
        if self.cents < 0 or not Offer.is_open:
            raise ValueError("refused")


@actor("Shop")
class Shop:
    state: Offer

    async def add(self, cents: int) -> None:
        self.state.cents += cents

    async def cents(self) -> int:
        return self.state.cents


async def test_what_a_validator_rejects_is_rolled_back_even_if_it_now_rejects_all(monkeypatch):
    async with MemoryNode(actors=[Shop]) as node:
        shop = node.actor(Shop, "a")
        await shop.add(100)
        for cents in (-500, 1):
            with pytest.raises(InvocationFailed, match=r"the state is refused: refused \(changed: cents\)"):
                await shop.add(cents)
            assert await shop.cents() == 100
            monkeypatch.setattr(Offer, "is_open", False)


@dataclass
class Scaled:
    cents: int = 1

    def __post_init__(self):
        self.cents *= 100


async def test_a_constructor_does_not_change_what_was_saved(run):
    await run(Scaled, put(cents=5))
    assert [(await run(Scaled)).cents for _ in range(2)] == [5, 5]


@actor("Calendar")
class Calendar:
    async def next_day(self, times: deque[datetime]) -> str:
        return f"{times.maxlen} {times[0] + timedelta(1)}"

    async def echo(self, scaled: Scaled) -> None: ...

    async def scaled(self) -> Scaled:
        return Scaled(5)


async def test_arguments_and_results_arrive_as_they_were_or_are_refused():
    async with MemoryNode(actors=[Calendar]) as node:
        calendar = node.actor(Calendar, "a")
        assert (
            await calendar.next_day(deque([datetime(2027, 3, 27, tzinfo=BERLIN)], 3)) == "3 2027-03-28 00:00:00+01:00"
        )
        assert (
            await calendar.next_day(deque([datetime(2027, 3, 28, tzinfo=BERLIN)])) == "None 2027-03-29 00:00:00+02:00"
        )
        assert await calendar.scaled() == Scaled(5)
        with pytest.raises(SerializationError, match=r"scaled\.cents would be changed by its class"):
            await calendar.echo(Scaled(5))


@pytest.mark.parametrize("notes", ["", "5", "[[5,[[]]]]", "[[{},[[7]]]]", '[[{},[["a"]]]]'])
def test_notes_that_do_not_fit_an_argument_are_refused(notes):
    with pytest.raises(SerializationError, match="do not fit its value"):
        parse_arguments(json.dumps([{"value": [1], "type_name": f"dynamic;notes={notes}"}]))


# ---------------------------------------------------------------- defaults

NUMBERS = itertools.count()
LIMITS = {"day": 5}


class Lazy:
    name = "a"

    @property
    def __class__(self):
        raise RuntimeError("outside of a request")


REQUEST = Lazy()


@dataclass
class Token:
    value: UUID = field(default_factory=uuid4)


@dataclass(frozen=True)
class Setting:
    value: int = LIMITS["day"] * 0


@dataclass
class Called:
    value: int = field(default=clock.localtime().tm_year)


class Inherited(Setting):
    pass


@dataclass
class Nested:
    value: Setting = Setting()


@dataclass
class Literals:
    a: int = -5 * 60
    b: tuple[Size, str] = (Size.SMALL, "")
    c: Decimal = field(default=Decimal(1), metadata=LIMITS)


@dataclass
class Stamped:
    value: date | None = None

    def __post_init__(self):
        self.value = self.value or self.stamp()

    def stamp(self):
        return datetime.now(UTC).date()


@pytest.mark.parametrize(
    "cls",
    [
        Token,
        Stamped,
        Setting,
        Called,
        Inherited,
        Nested,
        holder(Setting, Setting),
        make_dataclass("NoSource", [("value", int, 5)]),
        holder(Token, Token),
        holder(list[Token], lambda: [Token()]),
        holder(date, date.today),
        holder(datetime, partial(datetime.now, UTC)),
        holder(int, lambda: datetime.now(UTC).year),
        holder(int, lambda: int(clock.time()) // 10**9),
        holder(str, lambda: random.choice(["a"])),
        holder(int, lambda: next(NUMBERS)),
        holder(str, lambda: REQUEST.name),
        holder(int, lambda: LIMITS["day"]),
        holder(dict[str, int], LIMITS.copy),
        holder(Balance, Balance),
        make_dataclass("Opened", [("value", date, date(2000, 1, 1))]),
        make_dataclass("Imported", [("value", UUID, uuid4())]),
    ],
)
@pytest.mark.parametrize("record", [None, b'{"cents":1}'], ids=["new", "added"])
async def test_a_default_that_may_differ_next_time_is_saved(run, stored, records, cls, record):
    if record:
        await stored(record)
    first = await run(cls)
    assert "value" in json.loads(records.rows[BOX].state)
    version = records.rows[BOX].version
    assert (await run(cls), records.rows[BOX].version) == (first, version)


@pytest.mark.parametrize(
    "cls",
    [
        holder(set[int], set),
        holder(NodeIdProto, NodeIdProto),
        holder(inner := holder(list[int], list[int]), inner),
        Literals,
    ],
)
async def test_reading_constant_defaults_stores_nothing(run, records, cls):
    assert await run(cls) == cls()
    assert records.rows[BOX].state is None


@actor("Box")
class Reader:
    state: Token

    @read_only
    async def token(self) -> UUID:
        return self.state.value


async def test_a_read_only_call_answers_once_the_default_is_saved(host, records):
    records.delay = lambda: 0.001
    token = await host(Reader, records=records).invoke(BOX, "token", [])
    assert json.loads(records.rows[BOX].state) == {"value": token}


@dataclass
class Named:
    name: str


async def test_the_value_from_init_is_the_first_one_that_is_saved(run, records):
    def init(self):
        self.state = Named("first")

    assert await run(Named, init=init) == Named("first")
    assert records.rows[BOX].state == b'{"name":"first"}'
    await run(Named, put(name="second"), init=init)
    assert await run(Named, init=init) == Named("second")


async def test_a_generated_value_from_init_is_saved(run):
    def init(self):
        self.state = Named(uuid4().hex)

    assert await run(Named, init=init) == await run(Named, init=init)


async def test_actors_do_not_share_the_value_from_init(run):
    shared = Balance(5)
    await run(Balance, put(cents=6), init=lambda self: setattr(self, "state", shared))
    assert shared == Balance(5)


@pytest.mark.parametrize("annotation", [dict, dict[str, int], list, int, "Undefined", Named | None, holder(complex)])
async def test_a_state_that_cannot_be_saved_is_refused(run, records, annotation):
    def init(self):
        self.state = {"a": 1j}

    with pytest.raises(ConfigurationError, match="give the attribute another name"):
        await run(annotation, init=init)
    assert records.rows == {}


async def test_a_class_that_never_sets_its_state_must_have_one_that_can_be_saved(run):
    with pytest.raises(ConfigurationError, match=r"Holder\.value: no JSON stands for complex"):
        await run(holder(complex))


# ---------------------------------------------------------------- other classes and releases


@dataclass(frozen=True, slots=True)
class Item:
    sku: str
    count: int = 1


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclass(slots=True)
class Cart:
    items: list[Item] = field(default_factory=list)
    bought: dict[str, Item] = field(default_factory=dict)
    at: Point = field(default=Point(0))


TEA, JAM = {"sku": "tea", "count": 1, "tax": 7}, {"sku": "jam", "count": 1, "tax": 19}
CART = {"items": [TEA, JAM], "bought": {}, "at": [1, 2, 3], "coupon": "x"}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda cart: cart.items.reverse(), {"items": [JAM, TEA]}),
        (lambda cart: cart.bought.update(a=cart.items.pop()), {"items": [TEA], "bought": {"a": JAM}}),
        (lambda cart: put(items=[replace(cart.items[1], count=2)])(cart), {"items": [JAM | {"count": 2}]}),
        (lambda cart: put(items=[cart.items[0], Item("egg", 6)])(cart), {"items": [TEA, {"sku": "egg", "count": 6}]}),
        (lambda cart: put(at=cart.at._replace(x=5))(cart), {"at": [5, 2, 3]}),
    ],
)
async def test_fields_of_a_newer_class_stay_with_their_object_at_any_depth(run, stored, records, change, expected):
    await stored(json.dumps(CART).encode())
    await run(Cart, change)
    assert json.loads(records.rows[BOX].state) == CART | expected


async def test_a_message_in_a_state_keeps_the_fields_of_a_newer_schema(run, stored, records):
    await stored(b'{"value":{"key":"a","zone":1}}')
    await run(holder(NodeIdProto | None), lambda state: setattr(state.value, "key", "b"))
    assert split_stamp(records.rows[BOX].state)[0] == b'{"value":{"key":"b","zone":1}}'


async def test_a_time_zone_survives_an_older_class_and_an_upgrade(run):
    at = datetime(2027, 1, 1, tzinfo=BERLIN)
    await run(make_dataclass("Newer", [("at", datetime | None, None)]), put(at=at))
    await run(Balance, put(cents=5))
    renamed = await run(holder(datetime | None), upgrades=[lambda fields: {"value": fields["at"]}])
    assert renamed.value.tzinfo is BERLIN


def test_a_reader_that_knows_no_notes_sees_only_the_fields():
    states = state_type(type("Box", (), {"__annotations__": {"state": holder(deque[int], deque)}}))
    written = states.dump(states.cls(deque([1], 2)))
    notes = b'{"notes":[[{"class":"deque","maxlen":2},[["value"]]]],"verbatim":false}'
    assert split_stamp(written)[0] == b'{"$upgrades":%s,"$upgrades":0,"value":[1]}' % notes
    assert json.loads(written) == {"$upgrades": 0, "value": [1]}
    assert show_state(written, states) == '{"value":[1]}'


@pytest.mark.parametrize(
    ("cls", "record", "expected"),
    [
        (holder(Counter[int], Counter), b'{"value":{"7":1}}', Counter([7])),
        (holder(Size | None), b'{"value":[4,3]}', Size.LARGE),
        (holder(deque[int], lambda: deque(maxlen=2)), b'{"value":[1]}', deque([1], 2)),
        (holder(deque[int], lambda: deque(maxlen=2)), b'{"value":[1,2,3]}', deque([1, 2, 3])),
    ],
)
async def test_a_record_without_notes_loads_whole(run, stored, cls, record, expected):
    await stored(record)
    assert repr((await run(cls)).value) == repr(expected)


@pytest.mark.parametrize(
    "upgrade",
    [
        lambda fields: {"cents": fields["old"]["cents"]},
        lambda fields: fields["old"],
        lambda fields: fields.update(fields["old"]) or fields.pop("old"),
        lambda fields: fields.setdefault("cents", 500),
        lambda fields: fields.update(cents=500) or fields.setdefault("tags", {}),
    ],
)
async def test_an_upgrade_changes_the_fields_or_returns_the_new_ones(run, stored, upgrade):
    await stored(b'{"old":{"cents":500}}')
    assert await run(Balance, upgrades=[upgrade]) == Balance(500)


async def test_what_an_upgrade_generates_is_saved(run, stored):
    await stored(b"{}")
    cls, upgrades = holder(str, str), [lambda fields: {"value": uuid4().hex}]
    assert await run(cls, upgrades=upgrades) == await run(cls, upgrades=upgrades)


@pytest.mark.parametrize(
    ("upgrades", "problem"),
    [
        ([], r"the state\.cents must be int, not the text 'five'; to repair it"),
        ([lambda fields: fields["euros"]], "its upgrade <lambda> raised KeyError: 'euros'"),
        ([lambda fields: Balance(5)], "must change the fields or return a dict, not a Balance"),
    ],
)
async def test_a_state_that_does_not_load_says_why_and_can_be_repaired(run, stored, upgrades, problem):
    await stored(b'{"cents":"five"}')
    with pytest.raises(InvocationFailed, match=problem) as raised:
        await run(Balance, upgrades=upgrades)
    assert raised.value.executed is Executed.NO
    assert await run(Balance, upgrades=[lambda fields: {"cents": 5}]) == Balance(5)
