"""pydantic's models and attrs classes as states, arguments and results."""

import asyncio
import json
from collections import deque
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from typing import Generic, Literal, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest

from orbit_lite import actor
from orbit_lite.actors.proxy import proxy_to
from orbit_lite.errors import InvocationFailed, SerializationError
from orbit_lite.model import AddressableReference
from orbit_lite.testing import MemoryNode

attrs = pytest.importorskip("attrs")
pydantic = pytest.importorskip("pydantic")
BaseModel, Field, PrivateAttr = pydantic.BaseModel, pydantic.Field, pydantic.PrivateAttr

BOX = AddressableReference.of("Box", "a")
T = TypeVar("T")


class Color(Enum):
    RED = "red"


class Item(BaseModel, extra="forbid"):
    sku: str = Field("", alias="SKU", pattern="^[a-z]+$")
    price: Decimal = Field(Decimal(1), gt=0)
    tags: list[str] = []  # noqa: RUF012

    @pydantic.field_validator("tags", mode="before")
    @classmethod
    def split(cls, value):
        return value.split(",") if isinstance(value, str) else value


class Page(BaseModel, Generic[T]):
    entries: list[T] = Field(default_factory=list)
    following: "Page[T] | None" = None


class Frozen(BaseModel, frozen=True, strict=True):
    at: pydantic.AwareDatetime | None = None
    pair: tuple[int, UUID] | None = None
    hidden: int = Field(0, exclude=True)
    deep: int = Field(0, validation_alias=pydantic.AliasPath("a", 0))


class Open(BaseModel, extra="allow", use_enum_values=True):
    color: Color = Color.RED
    loose: int = None


class Special(BaseModel):
    url: pydantic.HttpUrl | None = None
    address: IPv4Address | None = None
    password: pydantic.SecretStr | None = None
    recent: deque[int] = Field(default_factory=lambda: deque(maxlen=2))


class German(BaseModel):
    day: date = date.min

    @pydantic.field_validator("day", mode="before")
    @classmethod
    def parse(cls, text):
        return date(*map(int, reversed(text.split("."))))

    @pydantic.field_serializer("day")
    def write(self, day):
        return f"{day.day}.{day.month}.{day.year}"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Home(BaseModel):
    pet: Cat | Dog = Field(Cat(), discriminator="kind")


class Numbers(pydantic.RootModel[list[Decimal]]):
    root: list[Decimal] = []  # noqa: RUF012


@pydantic.dataclasses.dataclass
class Checked:
    count: int = Field(0, gt=0, alias="Count")
    address: IPv4Address | None = None


@attrs.define
class Stock:
    _left: int = attrs.field(default=0, validator=attrs.validators.ge(0))
    prices: list[Decimal] = attrs.Factory(list)


def box(cls):
    @actor("Box")
    class Box:
        state: cls

        async def put(self, value: cls) -> None:
            self.state = value

        async def get(self) -> cls:
            return self.state

        async def set(self, name: str, value) -> None:
            setattr(self.state, name, value)

        async def show(self, name: str) -> str:
            value = getattr(self.state, name)
            return repr(sorted(value) if isinstance(value, set) else value)

    return Box


@pytest.fixture
def call(host, records):
    """Call a method of a new activation."""

    async def call(cls, method, *args):
        system = host(box(cls), records=records)
        try:
            return await system.invoke(BOX, method, args)
        finally:
            await system.close()

    return call


@pytest.mark.parametrize(
    ("cls", "value"),
    [
        (Item, Item(SKU="tea", price="1.10", tags="a,b")),
        (Item, Item(price=5)),
        (Page[Item], Page[Item](entries=[Item()], following=Page[Item]())),
        (
            Frozen,
            Frozen(at=datetime(2027, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo")), pair=(1, UUID(int=1)), hidden=5, a=[7]),
        ),
        (Open, Open(color="red", more=[1])),
        (Special, Special(url="https://example.com/a", address="10.0.0.1", password="secret")),
        (German, German(day="2.3.2027")),
        (Home, Home(pet=Dog())),
        (Numbers, Numbers([Decimal("1.0")])),
        (Checked, Checked(Count=2, address="10.0.0.1")),
        (Stock, Stock(3, [Decimal(1)])),
    ],
)
async def test_an_object_passes_as_argument_state_and_result(host, records, cls, value):
    for step in ("put", "get"):
        system = host(actor_class := box(cls), records=records)
        proxy = proxy_to(actor_class, "a", system, None)
        result = await (proxy.put(value) if step == "put" else proxy.get())
        await system.close()
    assert result == value
    assert type(result) is cls
    assert (b"Asia/Tokyo" in records.rows[BOX].state) == (cls is Frozen)


async def test_a_model_knows_which_fields_were_set(host, records, call):
    system = host(actor_class := box(Item), records=records)
    await proxy_to(actor_class, "a", system, None).put(Item(tags=[]))
    await system.close()
    assert await call(Item, "show", "model_fields_set") == "['tags']"


async def test_callers_without_the_class_send_what_the_model_takes(call):
    await call(Item, "put", {"SKU": "tea", "price": 5, "tags": "a,b"})
    assert await call(Item, "get") == {"sku": "tea", "price": "5", "tags": ["a", "b"]}
    for wrong, problem in [({"price": 0}, "price is refused: .*greater than 0"), ({"tax": 7}, "tax is refused")]:
        with pytest.raises(InvocationFailed, match=f"value.{problem}"):
            await call(Item, "put", wrong)


@pytest.mark.parametrize(
    ("cls", "name", "value", "problem"),
    [
        (Item, "sku", "TEA", "the state.sku is refused: String should match"),
        (Item, "price", 5, "the state.price must be Decimal"),
        (Checked, "count", -1, "the state.count is refused"),
        (Stock, "prices", [5], r"the state.prices\[0\] must be Decimal"),
    ],
)
async def test_a_state_that_its_class_rejects_is_refused(call, cls, name, value, problem):
    with pytest.raises(InvocationFailed, match=problem):
        await call(cls, "set", name, value)
    assert await call(cls, "show", name) == repr(getattr(cls(), name))


class Session(BaseModel):
    token: UUID = Field(default_factory=uuid4)
    _visits: int = 0
    _lock: asyncio.Lock = PrivateAttr(default_factory=asyncio.Lock)


async def test_generated_defaults_and_private_attributes_are_saved(call):
    first = await call(Session, "get")
    await call(Session, "set", "_visits", 3)
    assert (await call(Session, "get"), list(first)) == (first, ["token"])
    assert await call(Session, "show", "_visits") == "3"
    assert "Lock" in await call(Session, "show", "_lock")


class Hashed(BaseModel):
    password: str = ""

    @pydantic.field_validator("password")
    @classmethod
    def hashed(cls, value):
        return f"#{value}"


async def test_a_validator_that_changes_a_value_does_so_once(call):
    await call(Hashed, "put", {"password": "a"})
    assert [await call(Hashed, "get") for _ in range(2)] == [{"password": "#a"}] * 2
    async with MemoryNode(actors=[actor_class := box(Hashed)]) as node:
        with pytest.raises(SerializationError, match=r"value\.password would be changed by its class"):
            await node.actor(actor_class, "a").put(Hashed(password="a"))


async def test_fields_of_a_newer_model_survive_one_that_forbids_extra_fields(call, records):
    await call(Item, "set", "sku", "tea")
    records.rows[BOX].state = b'{"sku":"tea","tax":7}'
    await call(Item, "put", {"sku": "jam"})
    assert json.loads(records.rows[BOX].state).items() >= {"sku": "jam", "tax": 7}.items()
