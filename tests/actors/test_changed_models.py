"""The guide's table of changes holds for pydantic models as for dataclasses, and models have their own ways, too."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

from orbit_lite import DurableList, SerializationError, actor
from orbit_lite.actors.admin.setting import with_fields
from orbit_lite.actors.state import StateCodec, state_type
from orbit_lite.actors.values.changes.stamps import INPUT
from orbit_lite.actors.values.forms import form_of
from orbit_lite.errors import ClusterError
from orbit_lite.testing import MemoryNode
from tests.actors.changed_classes import PLACES, REFUSED, Change, deploy, renaming
from tests.helpers.findings import findings_of

pytestmark = pytest.mark.pypy

pydantic = pytest.importorskip("pydantic")
AliasChoices = pydantic.AliasChoices
BaseModel = pydantic.BaseModel
Field = pydantic.Field

REQUIRED = ...
#: The places whose values are arguments, and those that keep unknown fields.
ARGUMENTS = ("argument", "later")
STATES = ("state", "item")


def a_dataclass(name="Sale", /, **fields):
    specs = [(key, hint) if default is REQUIRED else (key, hint, default) for key, (hint, default) in fields.items()]
    return make_dataclass(name, specs, kw_only=True)


def a_model(name="Sale", /, **fields):
    return pydantic.create_model(name, **fields)


def a_strict_model(name="Sale", /, **fields):
    return pydantic.create_model(name, __config__={"extra": "forbid", "strict": True}, **fields)


def a_pydantic_dataclass(name="Sale", /, **fields):
    return pydantic.dataclasses.dataclass(a_dataclass(name, **fields), kw_only=True)


def everywhere(value, **exceptions):
    return dict.fromkeys(PLACES, value) | exceptions


def unchecked(cls, **fields):
    made = cls()
    vars(made).update(fields)
    return made


INT = (int, 0)

# ------------------------------------------------------------ the table, row by row


@pytest.fixture(params=[a_dataclass, a_model])
def make(request):
    return request.param


async def test_add_a_field_with_a_default(make):
    new = make(cents=INT, tax=(int, 7))(cents=5)
    assert await deploy(Change(make(cents=INT)(cents=5), new)) == (everywhere(new), set())


@pytest.mark.parametrize("make", [a_dataclass, a_model, a_strict_model])
async def test_remove_a_field(make):
    new = make(cents=INT)(cents=5)
    seen, warned = await deploy(Change(make(cents=INT, tax=INT)(cents=5, tax=1), new), is_warning=True)
    assert (seen, warned) == (everywhere(new), {*STATES})


async def test_rename_a_field_with_an_upgrade(make):
    new = make(cents=INT)(cents=500)
    change = Change(make(euros=INT)(euros=5), new, (renaming("euros", "cents"),))
    assert await deploy(change) == (everywhere(new), set())


async def test_rename_a_field_without_an_upgrade_or_a_saved_layout(make):
    new = make(cents=INT)()
    seen, reported = await deploy(Change(make(euros=INT)(euros=5), new))
    assert (seen, reported) == (everywhere(REFUSED, state=new, item=new), PLACES.keys())


def test_add_a_field_without_a_default(make):
    old = make(cents=INT)
    new = make(cents=INT, tax=(int, REQUIRED))
    with pytest.raises(SerializationError, match="tax is missing"):
        Saved(old(cents=5)).read(new)
    assert Saved(old(cents=5)).read(new, lambda fields: fields["value"].update(tax=1)) == new(cents=5, tax=1)


@pytest.mark.slow
async def test_give_a_field_a_type_that_its_values_do_not_fit(make):
    old = make(cents=(str, ""))(cents="five")
    assert await deploy(Change(old, make(cents=INT)())) == (everywhere(REFUSED), PLACES.keys())
    new = make(cents=INT)(cents=5)
    assert await deploy(Change(old, new, (lambda fields: {"cents": 5},))) == (everywhere(new), set())


async def test_widen_to_a_union(make):
    sale = make(cents=INT)(cents=5)
    assert await deploy(Change(sale, sale, after=make("Closed", reason=INT))) == (everywhere(sale), set())


@pytest.mark.slow
async def test_narrow_a_union(make):
    sale = make(cents=INT)(cents=5)
    closed = make("Closed", cents=INT)(cents=5)
    assert await deploy(Change(sale, sale, before=type(closed))) == (everywhere(sale), set())
    seen, reported = await deploy(Change(closed, sale, before=type(sale)))
    assert seen == everywhere(REFUSED, taken=sale, untaken=sale)  # a signal has no tag
    assert reported == PLACES.keys() - {"taken", "untaken", "outcome"}


@pytest.mark.slow
async def test_rename_a_class(make):
    old = make("Deal", cents=INT)(cents=5)
    new = make("Purchase", cents=INT)(cents=5)
    assert await deploy(Change(old, new)) == (everywhere(new), set())
    closed = make("Closed", reason=INT)
    seen, reported = await deploy(Change(old, new, before=closed, after=closed))
    assert {seen[place] for place in (*STATES, *ARGUMENTS, "step")} == {REFUSED}
    assert reported >= {*STATES, *ARGUMENTS, "step"}


@pytest.mark.parametrize("make", [a_dataclass, a_model, a_pydantic_dataclass])
async def test_add_a_constraint(make):
    new = unchecked(make(cents=(pydantic.NonNegativeInt, 0)), cents=-5)
    change = Change(make(cents=INT)(cents=-5), new)
    assert await deploy(change) == (everywhere(new, argument=REFUSED, later=REFUSED, answer=REFUSED), {*ARGUMENTS})
    _, warned = await deploy(change, is_warning=True)
    assert warned == {*STATES}


async def test_move_a_list_from_the_state_to_a_collection(make):
    @actor("Chat")
    class Before:
        state: make(lines=(tuple[str, ...], ()))

        async def say(self) -> None:
            self.state.lines = ("hello",)

    @actor("Chat")
    class After:
        state: make(topic=(str, ""))
        lines: DurableList[str]

        async def read(self) -> list[str]:
            return [line async for line in self.lines]

    async with MemoryNode(actors=[Before]) as node:
        await node.actor(Before, "a").say()
        [finding] = await findings_of(node, [After])
        await node.restart(actors=[After])
        with pytest.raises(ClusterError, match=r"removes `state\.lines`"):
            await node.actor(After, "a").read()
    assert "the collection `lines` would lack the items" in finding.problem


async def test_widen_to_a_union_whose_new_member_has_the_same_fields(make):
    sale = make(cents=INT)(cents=5)
    change = Change(sale, sale, after=make("Refund", cents=INT))
    assert await deploy(change) == (everywhere(sale), set())
    seen, reported = await deploy(change, has_stamps=False)
    assert {seen[place] for place in (*STATES, "event", "later", "step")} == {REFUSED}
    assert reported >= {*STATES, "event", "later", "step"}


async def test_widen_decimal_to_a_union_with_text(make):
    wide = make(price=(Decimal | str, ""))
    change = Change(make(price=(Decimal, Decimal(0)))(price=Decimal("1.5")), wide(price=Decimal("1.5")))
    assert await deploy(change) == (everywhere(change.new), set())
    seen, warned = await deploy(change, has_stamps=False, is_warning=True)
    assert seen == everywhere(wide(price="1.5"))
    assert warned >= PLACES.keys() - {"outcome"}


async def test_change_a_meaning_and_keep_the_name(make):
    upgrades = (renaming("cents", "cents"),)
    cls = make(cents=INT)
    change = Change(cls(cents=5), cls(cents=500), upgrades)
    assert await deploy(change) == (everywhere(change.new), set())
    change = Change(change.old, make(cents=INT)(cents=500), upgrades)
    seen, reported = await deploy(change, has_stamps=False)
    assert [seen[place] for place in ("argument", "step", "event")] == [REFUSED, REFUSED, type(change.new)(cents=5)]
    assert reported >= {"argument", "step"}


# ------------------------------------------------------------ pydantic's own ways


class Saved:
    """A state with one value, which one class after another reads and writes."""

    def __init__(self, value):
        self.record = self._codec(type(value)).write(self._holder(value), None)

    def _codec(self, cls, *upgrades):
        self._holder = make_dataclass("Holder", [("value", cls | None, None)])
        return StateCodec(state_type(type("Owner", (), {"__annotations__": {"state": self._holder}}), upgrades))

    def read(self, cls, *upgrades):
        self._active = self._codec(cls, *upgrades)
        self._state, _ = self._active.begin(self.record, None)
        return self._state.value

    def change(self, **fields):
        """Change the value that was last read, and return the JSON that is saved."""
        for name, item in fields.items():
            setattr(self._state.value, name, item)
        self.record = self._active.write(self._state, self.record)
        return json.loads(self.record)["value"]


def with_validator(function, mode="before", config=None, **fields):
    validator = pydantic.model_validator(mode=mode)(staticmethod(function) if mode != "after" else function)
    return pydantic.create_model("Sale", __validators__={"migrate": validator}, __config__=config, **fields)


def with_field_validator(function, **fields):
    validator = pydantic.field_validator([*fields][-1], mode="before")(staticmethod(function))
    return pydantic.create_model("Sale", __validators__={"migrate": validator}, **fields)


def by_pop(data):
    if "euros" in data:
        data["cents"] = data.pop("euros") * 100
    return data


def by_copy(data):
    return {**data, "cents": data["euros"] * 100} if "euros" in data else data


def by_new_dict(data):
    return {"cents": data.get("cents", data.get("euros", 0) * 100)}


def by_default(data):
    data["cents"] = data.pop("euros", 0) * 100 or data.get("cents", 0)
    return data


def by_wrapping(data, handler):
    return handler(by_pop(data) if isinstance(data, dict) else data)


EUROS = a_model(euros=INT)
ALIASED = (int, Field(0, validation_alias=AliasChoices("cents", "euros")))
#: Classes that read `{"euros": 5}`, each with the cents that it makes of that.
RENAMED = {
    "choices": (a_model(cents=ALIASED), 5),
    "old name first": (a_model(cents=(int, Field(0, validation_alias=AliasChoices("euros", "cents")))), 5),
    "forbid": (a_strict_model(cents=ALIASED), 5),
    "dataclass": (a_pydantic_dataclass(cents=ALIASED), 5),
    "pop": (with_validator(by_pop, cents=INT), 500),
    "pop and forbid": (with_validator(by_pop, config={"extra": "forbid"}, cents=INT), 500),
    "copy": (with_validator(by_copy, cents=INT), 500),
    "new dict": (with_validator(by_new_dict, cents=INT), 500),
    "default": (with_validator(by_default, cents=INT), 500),
    "wrap": (with_validator(by_wrapping, "wrap", cents=INT), 500),
}
each_renaming = pytest.mark.parametrize(("cls", "cents"), RENAMED.values(), ids=RENAMED)


@pytest.mark.parametrize("way", ["choices", "forbid", "dataclass", "pop", "copy"])
async def test_a_renamed_field_keeps_its_value_in_every_place(way):
    cls, cents = RENAMED[way]
    new = cls(cents=cents)
    assert await deploy(Change(EUROS(euros=5), new)) == (everywhere(new), set())


@each_renaming
def test_the_old_name_goes_and_other_unknown_fields_stay(cls, cents):
    saved = Saved(a_model(euros=INT, tax=INT)(euros=5, tax=1))
    assert saved.read(cls).cents == cents
    assert saved.change(cents=7) == {"cents": 7, "tax": 1}
    assert saved.read(cls).cents == 7


@each_renaming
def test_a_state_in_which_an_earlier_release_has_kept_the_old_name_reads_as_before(cls, cents):
    saved = Saved(a_model(cents=INT, euros=INT)(cents=7, euros=5))
    assert saved.read(cls).cents == 7
    assert saved.change(cents=8) == {"cents": 8, "euros": 5}


@each_renaming
def test_a_renaming_does_not_hide_a_tag(cls, cents):
    closed = a_model("Closed", reason=INT)
    union = make_dataclass("Box", [("item", EUROS | closed)])
    narrow = make_dataclass("Box", [("item", cls)])
    assert Saved(union(EUROS(euros=5))).read(narrow).item.cents == cents
    with pytest.raises(SerializationError, match="must be Sale, not Closed"):
        Saved(union(closed())).read(narrow)


class Inner(BaseModel):
    sku: str = Field("", alias="SKU")


@pytest.mark.parametrize(
    ("hint", "item"),
    [
        (bytes, b"\xff\x00"),
        (datetime, datetime(2027, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))),
        (Inner, Inner(SKU="tea")),
        (Inner | Decimal, Decimal(1)),
    ],
)
def test_a_moved_value_is_read_as_it_was_written(hint, item):
    def move(data):
        return {"new": data["old"]} if "old" in data else data

    old = a_model(old=(hint, REQUIRED))(old=item)
    by_alias = a_model(new=(hint, Field(validation_alias=AliasChoices("new", "old"))))
    for cls in (by_alias, with_validator(move, new=(hint, REQUIRED))):
        assert repr(Saved(old).read(cls).new) == repr(item)
    by_path = a_model(new=(hint, Field(validation_alias=pydantic.AliasPath("olds", 0, "old"))))
    assert repr(Saved(a_model(olds=(list[type(old)], []))(olds=[old])).read(by_path).new) == repr(item)


def test_a_validator_may_count_versions_and_make_ids_but_changes_no_saved_field_twice():
    def migrate(data):
        data = {**data, "password": f"#{data['password']}"}
        if data["version"] == 1:
            data.update(version=2, cents=data["euros"] * 100, id=str(uuid4()))
        return data

    fields = {"version": (int, 1), "password": (str, "")}
    saved = Saved(a_model(euros=INT, tax=INT, **fields)(euros=5, tax=1, password="#a"))
    new = saved.read(with_validator(migrate, cents=INT, id=(str, ""), **fields))
    assert saved.change() == {"version": 2, "password": "#a", "cents": 500, "id": new.id, "tax": 1}


def test_a_validator_that_fails_on_the_old_fields_refuses_the_value():
    with pytest.raises(SerializationError, match="is refused: can't multiply"):
        Saved(a_model(euros=(str, ""))(euros="5")).read(
            with_validator(lambda data: {"cents": data.get("euros", 0) * 1.5}, cents=INT)
        )


def split(value):
    return value.split(",") if isinstance(value, str) else value


@dataclass
class Tags:
    names: list[str]


def to_tags(value, info):
    return Tags([info.data["kind"], *split(value)]) if isinstance(value, str) else value


SPLIT = Annotated[list[str], pydantic.BeforeValidator(split)]


@pytest.mark.parametrize(
    ("cls", "tags"),
    [
        (with_field_validator(split, tags=(list[str], [])), ["a", "b"]),
        (a_model(tags=(SPLIT, [])), ["a", "b"]),
        (a_model(tags=(SPLIT | None, None)), ["a", "b"]),
        (with_validator(lambda data: {"tags": split(data.get("tags", []))}, tags=(list[str], [])), ["a", "b"]),
        (with_field_validator(to_tags, kind=(str, ""), tags=(Tags | None, None)), Tags(["tea", "a", "b"])),
    ],
)
async def test_a_before_validator_may_convert_a_value_of_the_old_type(cls, tags):
    old = a_model(kind=(str, ""), tags=(str, ""))(kind="tea", tags="a,b")
    seen, reported = await deploy(Change(old, cls()))
    assert ([value.tags for value in seen.values()], reported) == ([tags] * len(PLACES), set())


def test_a_misfit_that_no_validator_changes_is_refused():
    for cls in (with_field_validator(lambda value: value, cents=INT), with_validator(by_pop, cents=INT)):
        with pytest.raises(SerializationError, match="cents must be int"):
            Saved(a_model(cents=(str, ""))(cents="5")).read(cls)


def test_a_model_may_take_the_place_of_a_number():
    money = with_validator(lambda data: data if isinstance(data, dict) else {"cents": data}, cents=INT)
    assert Saved(a_model(price=INT)(price=5)).read(a_model(price=(money, REQUIRED))).price.cents == 5


@pytest.mark.parametrize("make", [a_dataclass, a_model, a_pydantic_dataclass])
def test_only_new_violations_are_refused(make):
    saved = Saved(a_model(cents=INT, sizes=(list[int], []))(cents=-5, sizes=[-1]))
    positive = pydantic.PositiveInt
    cls = make(cents=(positive, 1), sizes=(list[positive], REQUIRED), tax=(positive, 1))
    saved.read(cls)
    assert saved.change(tax=2, sizes=[-1, 3]) == {"cents": -5, "sizes": [-1, 3], "tax": 2}
    for name, item in [("cents", -6), ("tax", -5), ("sizes", [-2])]:
        saved.read(cls)
        with pytest.raises(SerializationError, match=f"value.{name}.* is refused"):
            saved.change(**{name: item})


@pytest.mark.parametrize("make", [a_dataclass, a_model])
def test_an_operator_may_add_no_violation(make):
    cls = make(cents=(pydantic.PositiveInt, 1), tax=(pydantic.PositiveInt, 1))
    states = state_type(type("Owner", (), {"__annotations__": {"state": cls}}))
    assert json.loads(with_fields(states, b'{"cents":-5,"tax":1}', {"tax": 2})) == {"cents": -5, "tax": 2}
    with pytest.raises(SerializationError, match="tax is refused"):
        with_fields(states, b'{"cents":-5,"tax":1}', {"tax": -2})


def test_the_whole_model_is_checked_beside_an_old_violation():
    def check(model: Any) -> Any:
        if model.tax > 9:
            raise ValueError("too much tax")
        return model

    saved = Saved(a_model(cents=INT)(cents=-5))
    saved.read(with_validator(check, "after", cents=(pydantic.PositiveInt, 1), tax=INT))
    with pytest.raises(SerializationError, match="too much tax"):
        saved.change(tax=10)


def test_a_root_model_may_gain_a_constraint():
    saved = Saved(pydantic.RootModel[list[int]]([-1]))
    assert saved.read(pydantic.RootModel[list[pydantic.PositiveInt]]).root == [-1]
    with pytest.raises(SerializationError, match="is refused"):
        saved.change(root=[-1, -2])


@pytest.mark.parametrize("is_argument", [False, True])
def test_the_json_of_a_caller_has_no_excuse(is_argument):
    form = form_of(a_strict_model(cents=(pydantic.PositiveInt, 1)))
    assert form.stamp_input({"cents": -5}, is_argument=is_argument) == INPUT
    assert form.stamp_input({"cents": 1, "tax": 1}, is_argument=True) == INPUT
    with pytest.raises(SerializationError, match="cents is refused"):
        form.load({"cents": -5}, "it", is_argument=is_argument)
