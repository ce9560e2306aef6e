"""Saved protobuf messages follow the changes of their classes, and open in the forms of release 0.9.0."""

import gc
import json
import weakref
from dataclasses import dataclass, make_dataclass, replace
from datetime import datetime

import betterproto.lib.google.protobuf as pb
import pytest

from orbit_lite import DurableDict, OrbitNode, actor
from orbit_lite.actors.admin.checking import Check
from orbit_lite.actors.admin.setting import with_fields
from orbit_lite.actors.collections.discovery import declare_collections
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.values.changes.stamps import BLANK, on_doubt, word_for
from orbit_lite.actors.values.forms import form_of
from orbit_lite.actors.workflows.replay.identity.data import data_digests
from orbit_lite.codec.generated import Message, NullableMessage, field, message
from orbit_lite.codec.well_known import Any, FieldMask, Struct
from orbit_lite.errors import ClusterError, SerializationError
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change
from tests.actors.saved_states import record_of, states_of


@message("saved.Line")
class Line(NullableMessage):
    item_name: str = field(1, "string", empty="")
    unit_cents: int = field(2, "int64", empty=0)


@message("saved.Order")
class Order(NullableMessage):
    lines: list[Line] = field(1, "message", empty=list)
    by_shelf: dict[int, Line] = field(2, "map", map_types=("int32", "message"), empty=dict)
    detail: Any | None = field(3, "message", optional=True)
    body: Struct | None = field(4, "message", optional=True)
    mask: FieldMask | None = field(5, "message", optional=True)
    post_box: int | None = field(6, "int32", group="address", optional=True)
    street: str | None = field(7, "string", group="address", optional=True)
    due: datetime | None = field(8, "message", optional=True)
    from_: str = field(9, "string", empty="", proto_name="from", json_name="from")


@message("saved.Tree")
class Tree(Message):
    name: str = field(1, "string")
    notes: list[str] = field(2, "string")
    parent: "Tree" = field(3, "message")
    height: int = field(4, "int32", group="size")


@dataclass
class Cart:
    order: Order | None = None
    visits: int = 0


@actor("SavedCart")
class SavedCart:
    state: Cart

    async def visit(self) -> None: ...


#: A word that only release 0.9.0's stamp of an Order as a dataclass has.
DATACLASS = word_for("Order.body", "Struct")
TEA = Line("tea", 5)
NEWER_TEA = {"itemName": "tea", "unitCents": "5", "giftNote": "enjoy"}
NEWER_ORDER = {
    "lines": [NEWER_TEA],
    "byShelf": {"7": NEWER_TEA},
    "detail": {"@type": "type.googleapis.com/saved.Order", "lines": [NEWER_TEA], "coupon": "x"},
    "coupon": "y",
}
ORDER = Order([TEA], {7: TEA}, Any.pack(Order([TEA])))


def saved_value(**kind):
    return dict.fromkeys(pb.Value.__dataclass_fields__) | kind


# ---------------------------------------------------------------- removed fields


def test_a_state_keeps_removed_fields_at_any_depth_also_in_replaced_messages():
    codec = StateCodec(states_of(Cart))
    cart, written = codec.begin(record_of({"order": NEWER_ORDER}), None)
    assert cart.order == ORDER
    assert json.loads(written)["order"] == NEWER_ORDER
    cart.order = replace(cart.order, lines=[Line("milk"), Line("tea", 6)], detail=Any.pack(TEA))
    assert json.loads(codec.write(cart, written))["order"] == NEWER_ORDER | {
        "lines": [{"itemName": "milk"}, NEWER_TEA | {"unitCents": "6"}],
        "detail": {"@type": "type.googleapis.com/saved.Line", "itemName": "tea", "unitCents": "5"},
    }


def test_a_removed_field_loads_from_storage_with_a_warning_but_not_from_a_caller():
    form, doubts = form_of(Order), []
    token = on_doubt.set(doubts.append)
    assert form.load(NEWER_ORDER, "it", stamp=form.stamp()) == ORDER
    on_doubt.reset(token)
    assert "has the field `coupon`, which Order lacks" in doubts[-1]
    for is_argument in (False, True):
        with pytest.raises(SerializationError, match="giftNote"):
            form.load(NEWER_ORDER, "it", is_argument=is_argument)


def test_a_message_joins_and_leaves_a_union():
    line, union = form_of(Line), form_of(Line | Order)
    assert union.load(line.dump(TEA, "it"), "it", stamp=line.stamp()) == TEA
    assert line.load(union.dump(TEA, "it"), "it", stamp=union.stamp()) == TEA
    with pytest.raises(SerializationError, match="must be Line, not Order"):
        line.load(union.dump(ORDER, "it"), "it", stamp=union.stamp())


def test_an_any_of_an_unknown_class_and_a_wildcard_come_back():
    order = Order([TEA], detail=Any("example.com/elsewhere.Thing", b"\x08\x01"), mask=FieldMask(["*"]))
    form, states = form_of(Order), states_of(Cart)
    assert form.load(form.dump(order, "it"), "it") == order
    assert states.load(states.dump(Cart(order))) == Cart(order)


def test_a_wildcard_is_saved_in_the_form_that_every_release_reads():
    assert form_of(Order).dump(Order(mask=FieldMask(["*"])), "it") == {"mask": {"paths": ["*"]}}


# ---------------------------------------------------------------- release 0.9.0


@pytest.mark.parametrize(
    ("saved", "order"),
    [
        ({"lines": [{"item_name": "", "unit_cents": 5, "itemName": "tea"}]}, Order([TEA])),
        ({"post_box": 3, "postBox": 3, "from_": "", "from": "Ada"}, Order(post_box=3, from_="Ada")),
        ({"body": {"fields": {"a": saved_value(bool_value=False)}, "b": 1}}, Order(body=Struct({"a": False, "b": 1}))),
        ({"body": {"fields": {}}}, Order(body=Struct())),
    ],
)
def test_the_spelling_that_is_not_the_default_counts(saved, order):
    assert states_of(Cart).load(record_of({"order": saved}, DATACLASS)) == Cart(order)


@pytest.mark.parametrize(
    ("saved", "shown"),
    [
        ({"lines": [{"item_name": "milk", "itemName": "tea"}]}, ["lines[0].item_name", "'tea'", "'milk'"]),
        ({"street": "Elm", "post_box": None, "postBox": 3}, ["address", "3", "'Elm'"]),
        ({"body": {"fields": {"a": saved_value(string_value="new")}, "a": "old"}}, ["body.a", "'old'", "'new'"]),
        ({"body": {"fields": {"a": saved_value(type="text")}}}, ["key `fields`"]),
        ({"due": "2026-01-01T00:00:00"}, ["due", "without time zone"]),
    ],
)
async def test_the_check_lists_a_doubtful_record_and_an_operator_repairs_it(saved, shown):
    record, findings = record_of({"order": saved, "visits": 4}, DATACLASS), []
    await Check([SavedCart], (), findings.append).add(
        Change(AddressableReference.of("SavedCart", "a"), 1, 0, 1, state=record)
    )
    [finding] = findings
    assert not finding.is_warning
    assert [text for text in shown if text not in finding.problem] == []
    states = states_of(Cart)
    assert states.load(with_fields(states, record, {"order": {"postBox": 3}})) == Cart(Order(post_box=3), 4)


def test_only_a_struct_with_two_readings_needs_a_stamp():
    form = form_of(Order)
    for body in ({"fields": {"a": {"stringValue": "x"}}}, {"fields": ["a"]}, {"a": 1}):
        assert form.load({"body": body}, "it", stamp=BLANK).body.to_dict() == body
    both = {"body": {"fields": {}}}
    assert form.load(both, "it").body.to_dict() == {"fields": {}}
    assert form.load(both, "it", stamp=form.stamp()).body.to_dict() == {"fields": {}}
    states = states_of(Cart)
    assert states.load(with_fields(states, None, {"order": both})).order.body.to_dict() == {"fields": {}}
    with pytest.raises(SerializationError, match="no stamp says which"):
        form.load(both, "it", stamp=BLANK)
    # The stamps that the manual tells operators to add.
    assert form.load(both, "it", stamp="xZbP").body.to_dict() == {}
    assert form.load(both, "it", stamp="json").body.to_dict() == {"fields": {}}


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_dataclass_may_have_the_name_and_a_field_of_its_message(is_changed):
    @message("saved.Invoice")
    class Invoice(NullableMessage):
        cents: int = field(1, "int64", empty=0)
        due: datetime | None = field(2, "message", optional=True)

    fields = [("sent", Invoice | None, None), ("due", datetime | None, None)]
    writer = make_dataclass("Invoice", fields)
    reader = make_dataclass("Invoice", fields[:1]) if is_changed else writer
    assert states_of(reader).load(states_of(writer).dump(writer(Invoice(5)))).sent == Invoice(5)


def test_a_struct_in_a_union_comes_back_although_a_union_has_no_stamp():
    order = Order(body=Struct({"fields": {}}))
    form, holder = form_of(Line | Order), make_dataclass("Last", [("seen", Line | Order | None, None)])
    assert form.load(form.dump(order, "it"), "it", stamp=form.stamp()) == order
    assert states_of(holder).load(states_of(holder).dump(holder(order))).seen == order


def test_both_spellings_open_after_a_message_has_gained_a_struct():
    record = record_of({"order": {"post_box": 3, "postBox": 3}}, word_for("Cart.order", "Order"))
    assert states_of(Cart).load(record) == Cart(Order(post_box=3))


@pytest.mark.parametrize("saved", [{"itemName": "tea"}, {"item_name": "", "itemName": "tea"}])
def test_an_active_actor_does_not_hold_a_message_that_has_left_its_state(saved):
    codec = StateCodec(states_of(make_dataclass("Last", [("line", Line | None, None)])))
    state, _ = codec.begin(record_of({"line": saved}), None)
    line = weakref.ref(state.line)
    state.line = None
    gc.collect()
    assert line() is None


def test_a_whole_state_becomes_bytes_unless_that_would_lose_a_removed_field():
    saved = {"item_name": "tea", "unit_cents": 5}
    assert StateCodec(states_of(Line)).begin(record_of(saved), None) == (TEA, bytes(TEA))
    _, written = StateCodec(states_of(Line)).begin(record_of(saved | {"note": "hot"}), None)
    assert json.loads(written) == {"itemName": "tea", "unitCents": "5", "note": "hot"}
    assert StateCodec(states_of(Line)).begin(written, None) == (TEA, written)


def test_an_operator_sets_a_field_of_a_whole_state_by_either_name():
    for name in ("item_name", "itemName"):
        assert with_fields(states_of(Line), bytes(TEA), {name: "milk"}) == bytes(Line("milk", 5))


# ---------------------------------------------------------------- upgrades


def double(fields):
    fields["unit_cents"] *= 2


def rename(fields):
    fields["item_name"] = fields.pop("old_name", "")


def test_each_upgrade_of_a_whole_state_runs_once():
    old = record_of({"old_name": "tea", "unit_cents": 5})
    states = states_of(Line, rename, double)
    record = states.dump(states.load(old))
    assert states.load(record) == Line.FromString(record) == Line("tea", 10)
    unknown = b"\xf8\x07\x01"
    assert bytes(states_of(Line, rename, double, double).load(record + unknown)) == bytes(Line("tea", 20)) + unknown
    assert states_of(Line, double).load(b"") == Line()
    with pytest.raises(ClusterError, match="has had 2 upgrades"):
        states_of(Line).load(record)


def test_an_upgrade_does_not_overwrite_a_field_that_the_bytes_have_renamed():
    with pytest.raises(SerializationError, match="ask `if 'old_name' in fields`"):
        states_of(Line, rename).load(bytes(TEA))


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_upgrade_is_not_told_that_a_removed_field_has_no_value(is_nested):
    def convert(fields):
        line = fields["lines"][0] if is_nested else fields
        if "dollars" in line:
            line["unit_cents"] = 100 * line.pop("dollars")

    def load(line):
        saved = Order([line]) if is_nested else line
        assert states_of(type(saved), convert).load(bytes(saved)) == saved

    load(TEA)
    with pytest.raises(SerializationError, match="keep that field in the schema"):
        load(Line.FromString(b"\x18\x03"))


def test_an_upgrade_keeps_the_removed_fields_of_the_sub_messages_that_it_changes():
    def order_of(cents):
        line = Line.FromString(bytes(Line("tea", cents)) + b"\x18\x03")
        return bytes(Order([line], {7: line}))

    def double_all(fields):
        for line in (*fields["lines"], *fields["by_shelf"].values()):
            double(line)

    assert bytes(states_of(Order, double_all).load(order_of(5))) == order_of(10)


def test_an_upgrade_deletes_and_enters_fields_that_have_their_defaults():
    def adopt(fields):
        del fields["name"]
        assert fields.get("parent", None) is None
        fields["parent"]["name"] += "oak"

    assert states_of(Tree, adopt).load(b"") == Tree(parent=Tree(name="oak"))


@pytest.mark.parametrize("saved", [{"old_name": "tea", "unit_cents": 5}, {"oldName": "tea", "unitCents": "5"}])
def test_the_upgrades_of_a_collection_convert_each_form_there_and_elsewhere(saved):
    @message("saved.Item")
    class Item(Line): ...

    @actor("Stock")
    class Stock:
        items: DurableDict[str, Item] = DurableDict(upgrades=[rename, double])

        async def visit(self) -> None: ...

    [items] = declare_collections(Stock)
    item = items.values.load(record_of({"value": saved}))
    assert item == items.values.load(items.values.dump(item)) == Item("tea", 10)
    form = form_of(Item)
    assert form.load(saved, "it", stamp=f"{word_for('Stock:items')}0-{word_for('', 'Item')}") == item
    assert form.load(form.dump(item, "it"), "it", stamp=form.stamp()) == item


def test_an_upgrade_may_move_a_removed_int64_but_not_compute_with_its_text():
    record = record_of({"oldDimes": "5"})
    assert states_of(Line, lambda fields: {"unit_cents": fields["old_dimes"]}).load(record) == Line("", 5)
    assert states_of(Line, lambda fields: {"item_name": fields["old_dimes"]}).load(record) == Line("5")
    with pytest.raises(SerializationError, match="keep the field in the schema"):
        states_of(Line, lambda fields: {"unit_cents": fields["old_dimes"] * 10}).load(record)


# ---------------------------------------------------------------- queries and steps


@actor("Orchard")
class Orchard:
    state: Tree

    async def plant(self, tree: Tree) -> None:
        self.state = tree


async def test_a_scan_compares_the_fields_of_a_message():
    async with OrbitNode(port=0, actors=[Orchard]) as node:
        await node.actor(Orchard, "a").plant(Tree(name="oak", height=3))
        await node.actor(Orchard, "b").plant(Tree(name="elm"))
        for condition in ({"name": "oak"}, {"height": 3}, {"height": None}):
            assert await node.find(Orchard, **condition).scan().count() == 1


def digest(argument, saved=()):
    return data_digests(print, [argument], (), saved=saved)[0]


def test_reading_a_message_does_not_change_the_digest_of_a_step():
    tree, foreign = Tree(name="oak"), pb.Api(name="a")
    before = digest([tree, foreign])
    assert (tree.notes, tree.parent.parent.notes, foreign.version, foreign.methods) == ([], [], "", [])
    assert digest([tree, foreign]) == before
    tree.parent.notes.append("old")
    assert digest([tree, foreign]) != before


def test_the_digests_that_release_0_9_0_has_saved_stay_valid():
    assert digest(Tree(name="oak")) == "65e140a00c02"
    assert digest(Tree(name="oak", notes=[]), saved={"08bc9fea69b5"}) == "08bc9fea69b5"
