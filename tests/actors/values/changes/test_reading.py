"""What one annotation has written, read by another."""

from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import NamedTuple, TypedDict

import pytest

from orbit_lite import SerializationError, actor
from orbit_lite.actors.values.forms import form_of
from orbit_proto.orbit.shared import NodeIdProto


@dataclass
class Bid:
    cents: int = 0


class Color(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int


class Options(TypedDict, total=False):
    size: int


def reread(value, old, new, *, has_stamp=True, **options):
    form = form_of(old)
    return form_of(new).load(form.dump(value, "it", **options), "it", stamp=form.stamp() * has_stamp, **options)


def declared(cls, *upgrades, name="Owner"):
    actor(name, upgrades=upgrades)(type(name, (), {"__annotations__": {"state": cls}}))
    return cls


def to_cents(fields):
    fields["cents"] = fields.pop("euros", 0) * 100


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Bid, Bid(1)),
        (list[Bid], [Bid(1)]),
        (dict[str, Bid], {"a": Bid(1)}),
        (dict[str, Bid], {}),
        (set[int], {1}),
        (Decimal, Decimal("1.5")),
        (Color, Color.RED),
        (Point, Point(1)),
        (Options, {"size": 1}),
        (NodeIdProto, NodeIdProto("a")),
    ],
)
def test_any_type_may_join_a_union_and_leave_it(hint, value):
    assert reread(value, hint, date | str | hint) == reread(value, date | str | hint, hint) == value
    assert reread([value], list[hint], list[date | hint], has_stamp=False) == [value]
    assert reread([value], list[date | hint], list[hint], has_stamp=False) == [value]


@pytest.mark.parametrize("is_argument", [False, True])
def test_a_model_follows_the_same_rule(is_argument):
    create = pytest.importorskip("pydantic").create_model
    old, new = create("Sale", euros=(int, 0)), create("Sale", cents=(int, 0))
    with pytest.raises(SerializationError, match="would lose `euros`, while `cents` of Sale takes its default"):
        reread(old(euros=5), old, new, is_argument=is_argument)
    declared(new, to_cents)
    for before, after in [(old, new), (old, Bid | new), (Bid | old, new)]:
        assert reread(old(euros=5), before, after, is_argument=is_argument) == new(cents=500)


def test_an_upgrade_never_overwrites_what_a_value_already_has():
    form = form_of(declared(make_dataclass("Sale", [("cents", int, 0), ("tax", int, 0)]), to_cents))
    assert form.load({"cents": 7}, "it", stamp="").cents == 7
    assert form.load({"cents": 7, "euros": 5}, "it", is_argument=True).cents == 7
    with pytest.raises(SerializationError, match="cents must be int"):
        form.load({"cents": "7"}, "it", stamp="")


def test_an_object_that_the_upgrade_of_its_holder_has_changed_is_not_upgraded_again():
    old = declared(make_dataclass("Sale", [("euros", int, 0)]))
    new = declared(make_dataclass("Sale", [("cents", int, 0)]), to_cents)
    before = declared(make_dataclass("Till", [("last", old)]), name="Till")
    after = declared(make_dataclass("Till", [("last", new)]), lambda fields: to_cents(fields["last"]), name="Till")
    assert reread(before(old(5)), before, after) == after(new(500))
    with pytest.raises(SerializationError, match="has had 1 upgrades of Sale, and this program knows 0"):
        reread(new(500), new, old)


@dataclass
class Left:
    inner: "Left | Right | None"


@dataclass
class Right:
    inner: "Left | Right | None"


def test_members_without_tags_take_no_exponential_time():
    value = 0
    for _ in range(40):
        value = {"inner": value}
    with pytest.raises(SerializationError, match="inner must be"):
        form_of(Left).load(value, "it", is_argument=True)


def test_a_stamp_tells_the_places_of_one_name_apart():
    def order(outer, inner):
        line = make_dataclass("Line", [("price", inner)])
        return make_dataclass("Order", [("price", outer), ("line", line)])(Decimal(1), line("2"))

    wide = Decimal | str
    old, new = order(Decimal, str), order(wide, wide)
    assert reread(old, type(old), type(new)) == new
    assert reread({Decimal(1): "2"}, dict[Decimal, str], dict[Decimal, wide]) == {Decimal(1): "2"}
    assert reread((Decimal(1), "2"), tuple[Decimal, str], tuple[wide, wide]) == (Decimal(1), "2")
    assert reread([Bid(1)], list[Bid], Bid | list[Bid]) == [Bid(1)]
