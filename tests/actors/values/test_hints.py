"""Constraints in annotations are checked, and an alias may contain itself."""

from dataclasses import make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Optional, TypedDict, Union

import pytest

from orbit_lite import DurableDict, OrbitError, SerializationError, actor
from orbit_lite.actors.values.forms import form_of
from orbit_lite.testing import MemoryNode
from orbit_lite.testing.clock import virtual_time

pydantic = pytest.importorskip("pydantic")
types = pytest.importorskip("annotated_types")
TypeAliasType = pytest.importorskip("typing_extensions").TypeAliasType
Positive = pydantic.PositiveInt


def box(hint):
    @actor("Box")
    class Box:
        state: make_dataclass("Holder", [("value", Optional[hint], None), ("count", int, 0)])  # noqa: UP045
        items: DurableDict[Positive, hint]

        async def take(self, value: hint) -> str:
            return repr(value)

        async def give(self, value) -> hint:
            return value

        async def keep(self, value) -> None:
            self.state.value = value

        async def put(self, value, key=1) -> None:
            self.items[key] = value

        async def count(self):
            self.state.count += 1
            return [self.state.value, await self.items.get(1)]

    return Box


Tree = Union[int, list["Tree"], dict[str, "Tree"]]  # noqa: UP007
Nest = TypeAliasType("Nest", "Positive | list[Nest | None]")
Prices = TypeAliasType("Prices", Union[Decimal, list["Prices"]])  # noqa: UP007


@pytest.mark.parametrize(
    ("hint", "good", "bad"),
    [
        (Positive, 1, -500),
        (Positive | str, "a", 0),
        (list[Positive], [1], [1, 0]),
        (Annotated[int | None, pydantic.Field(le=3), "remark"], None, 4),
        (Annotated[list[int], types.Len(1, 2)], [1], []),
        (Annotated[str, types.Predicate(str.islower)], "a", "A"),
        (dict[pydantic.constr(pattern="^a"), int] | int, {"a": 1}, {"b": 1}),
        (pydantic.conint(multiple_of=5), 10, 11),
        (pydantic.confloat(multiple_of=0.1), 0.3, 0.35),
        (Nest, [[None, 1]], [[0]]),
    ],
)
@virtual_time
async def test_every_place_takes_and_refuses_what_pydantic_does(hint, good, bad):
    oracle = pydantic.TypeAdapter(hint)
    assert oracle.validate_python(good, strict=True) == good
    with pytest.raises(pydantic.ValidationError):
        oracle.validate_python(bad, strict=True)
    async with MemoryNode(actors=[box(hint)]) as node:
        invoke = node.actor("Box", "a").invoke
        for method, result in {"take": repr(good), "give": good, "keep": None, "put": None}.items():
            assert await invoke(method, good) == result
            with pytest.raises(OrbitError, match=r"is refused|must be"):
                await invoke(method, bad)
        await node.restart()
        assert await invoke("count") == [good, good]


@virtual_time
async def test_what_was_saved_before_a_constraint_opens_and_only_new_violations_are_refused():
    async with MemoryNode(actors=[box(int)]) as node:
        invoke = node.actor("Box", "a").invoke
        await invoke("keep", -1)
        await invoke("put", -1)
        await node.restart(actors=[box(Positive)])
        for call in [("keep", -2), ("put", 1, -2)]:
            with pytest.raises(OrbitError, match=r"-2 does not satisfy Gt\(gt=0\)"):
                await invoke(*call)
            assert await invoke("count") == [-1, -1]


@virtual_time
async def test_a_validator_changes_an_argument_once():
    cls = box(Annotated[int, pydantic.AfterValidator(lambda value: value * 2)])
    async with MemoryNode(actors=[cls]) as node:
        assert await node.actor(cls, "a").take(2) == "4"


def test_a_condition_in_one_of_pydantics_classes_is_checked():
    with pytest.raises(SerializationError, match="should have timezone info"):
        form_of(pydantic.AwareDatetime).dump(datetime.fromisoformat("2000-01-01"), "it")


def test_a_recursive_alias_of_json_values_stays_plain_json():
    form, value = form_of(Annotated[Tree, {"no": "hash"}], __name__), [1, {"a": [2]}]
    assert form.dump(value, "it") == form.load(value, "it") == value
    with pytest.raises(SerializationError, match=r"must be int \| list\[Tree\]"):
        form.load([1, {"a": ["2"]}], "it")


def test_a_recursive_alias_may_hold_any_type():
    reply = make_dataclass("Reply", [("prices", Prices), ("content", pydantic.JsonValue)])
    value, form = reply([Decimal(1), [Decimal(2)]], {"rows": [1, None]}), form_of(reply)
    assert form.load(written := form.dump(value, "it"), "it") == value
    assert written["content"] == value.content


def test_a_model_writes_its_aliases_as_pydantic_does():
    model = pydantic.create_model("Reply", prices=(Prices, ...), content=(pydantic.JsonValue, ...))
    value = model(prices=[Decimal(1)], content=[{"a": 1}])
    assert form_of(model).dump(value, "it") == value.model_dump(mode="json")


Anything = Union[str, float, bool, list["Anything"], dict[str, "Anything"], None]  # noqa: UP007


def test_plain_json_takes_tuples_whatever_its_alias_or_constraint():
    assert form_of(Anything, __name__) is None
    for hint in (Tree, list[list[Positive]]):
        assert form_of(hint, __name__).dump(((1,),), "it") == [[1]]


def test_a_validator_works_on_a_type_that_pydantic_refuses():
    class Options(TypedDict):
        size: int

    form = form_of(Annotated[Options, pydantic.AfterValidator(lambda value: {"size": abs(value["size"])})])
    assert form.load({"size": -1}, "it", is_argument=True) == {"size": 1}
