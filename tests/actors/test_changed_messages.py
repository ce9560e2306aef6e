"""A changed schema never lets saved work go on with a wrong value.

tests/release/test_changed_schemas.py tries each change in each place, on the data of releases.
"""

import asyncio
from dataclasses import dataclass, make_dataclass

import pytest

from orbit_lite import ActorContext, OrbitNode, actor, workflow
from orbit_lite.actors.calls.parameters import bind
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.values.changes.stamps import DATACLASS_STRUCT, on_doubt, word_for
from orbit_lite.actors.values.forms import form_of
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.replay.defaults import defaults_of, load_defaults
from orbit_lite.codec.generated import NullableMessage, field, message
from orbit_lite.codec.well_known import Any, Struct
from orbit_lite.errors import SerializationError
from tests.actors.saved_states import record_of, states_of


@message("changed.Refund")
class Refund(NullableMessage):
    _reserved_names = ("gift_note",)

    owner_name: str = field(1, "string", empty="", json_name="holderName")
    amount_cents: int = field(2, "int32", empty=0)
    labels: Struct | None = field(3, "message", optional=True, json_name="extraData")
    content: Struct | None = field(4, "message", optional=True, json_name="body")


@message("changed.OldPayment")
class OldPayment(NullableMessage):
    card: str | None = field(2, "string", group="way", optional=True)
    post_box: int | None = field(3, "int32", group="way", optional=True)
    parts: "dict[int, OldPayment]" = field(5, "map", map_types=("int32", "message"), empty=dict)


@message("changed.Payment")
class Payment(NullableMessage):
    gift_code: str | None = field(1, "string", group="way", optional=True)
    card: str | None = field(2, "string", group="way", optional=True)
    post_box: int | None = field(3, "int32", group="way", optional=True)
    wallet: str | None = field(4, "string", group="way", optional=True)
    parts: "dict[int, Payment]" = field(5, "map", map_types=("int32", "message"), empty=dict)


@pytest.fixture
def doubts():
    found = []
    token = on_doubt.set(found.append)
    yield found
    on_doubt.reset(token)


def as_state(cls, saved, stamp="json"):
    return states_of(cls).load(record_of(saved, stamp))


def as_work(cls, saved, stamp="json"):
    return form_of(cls).load(saved, "it", is_argument=True, stamp=stamp)


# ---------------------------------------------------------------- renamed and removed fields


@pytest.mark.parametrize("stamp", ["json", DATACLASS_STRUCT])
def test_work_refuses_a_field_that_may_have_been_renamed_and_a_state_warns(stamp, doubts):
    with pytest.raises(SerializationError, match=r'json_name = "amount".*reserved "amount"'):
        as_work(Refund, {"amount": 500}, stamp)
    assert as_state(Refund, {"amount": 500}, stamp) == Refund()
    [doubt] = doubts
    assert 'json_name = "amount"' in doubt


def test_work_refuses_such_a_field_inside_an_any():
    with pytest.raises(SerializationError, match="`amount`"):
        as_work(Any, {"@type": "type.googleapis.com/changed.Refund", "amount": 500})


@pytest.mark.parametrize("saved", [{"isUrgent": True}, {"tags": ["a"]}, {"amount": 0}, {"amountCents": 5, "fee": 1}])
def test_work_goes_on_if_no_unset_field_could_hold_the_value(saved):
    assert as_work(Refund, saved) == Refund(amount_cents=saved.get("amountCents", 0))


@pytest.mark.parametrize(("name", "stamp"), [("giftNote", "json"), ("gift_note", DATACLASS_STRUCT)])
def test_a_reserved_name_is_neither_refused_nor_doubted(name, stamp, doubts):
    assert as_work(Refund, {name: "enjoy"}, stamp) == as_state(Refund, {name: "enjoy"}, stamp) == Refund()
    assert doubts == []


def test_the_tag_of_an_earlier_union_is_no_renamed_field(doubts):
    assert as_work(Payment, {"Payment": {"card": "c"}}, "_") == Payment(card="c")
    assert doubts == []


@pytest.mark.parametrize(
    ("saved", "stamp", "refund"),
    [
        ({"holder_name": "Ada"}, "json", Refund("Ada")),
        ({"holder_name": "", "holderName": "Ada"}, "json", Refund("Ada")),
        ({"owner_name": "", "holder_name": "Ada"}, DATACLASS_STRUCT, Refund("Ada")),
        ({"body": {"fields": {}}}, DATACLASS_STRUCT, Refund(content=Struct())),
        ({"amountCents": 5, "extra_data": {"fields": {}}}, "json", Refund("", 5, Struct())),
    ],
)
def test_an_old_json_name_finds_the_spelling_of_0_9_0(saved, stamp, refund, doubts):
    assert as_state(Refund, saved, stamp) == refund
    assert doubts == []


def test_a_value_that_0_10_0_has_overlooked_gives_way_to_a_later_value_for_good(doubts):
    state, written = StateCodec(states_of(Refund)).begin(b'{"holderName":"Bob","holder_name":"Ada"}', None)
    assert (state, written) == (Refund("Bob"), bytes(Refund("Bob")))
    assert "loses `holder_name`" in doubts[0]


@pytest.mark.parametrize("name", ["holder_name", "ownerName"])
def test_a_json_name_does_not_choose_between_two_values(name):
    with pytest.raises(SerializationError, match="has two values"):
        as_state(Refund, {name: "Bob", "holderName": "Ada"})


@pytest.mark.parametrize("name", ["holder_name", "owner_name"])
def test_an_upgrade_reads_a_renamed_field_by_either_name(name):
    def shout(fields):
        assert fields[name] == fields.get(name) == "Ada"
        fields["owner_name"] = fields.pop(name, "").upper()

    assert states_of(Refund, shout).load(b'{"holder_name":"Ada"}') == Refund("ADA")


@pytest.mark.real_loop
async def test_a_run_pauses_after_a_rename_and_goes_on_with_the_old_json_name(tmp_path):
    async def deploy(json_name, *states):
        @message("changed.Quote")
        class Quote(NullableMessage):
            cents: int = field(1, "int32", empty=0, json_name=json_name)

        async def ask() -> Quote:
            return Quote(500)

        @actor("Desk")
        class Desk:
            context: ActorContext

            async def approve(self) -> None:
                self.context.signal("approved")

            @workflow
            async def refund(self) -> int:
                quote = await self.context.step("ask", ask)
                await self.context.wait("approved")
                return quote.cents

        async with OrbitNode(port=0, data_dir=tmp_path, actors=[Desk]) as node:
            desk = node.actor(Desk, "a")
            await (node.launch(desk.refund, id="run") if "waiting" in states else desk.approve())
            run = node.get_run(desk.refund, "run")
            if not states:
                await run.resume()
            while (status := await run.status()) not in (*states, "completed"):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            return await run.result() if status == "completed" else status

    await deploy("amount", "waiting")
    assert await deploy("cents", "paused") == "paused"
    assert await deploy("amount") == 500


# ---------------------------------------------------------------- oneofs


@pytest.mark.parametrize("is_whole", [False, True])
@pytest.mark.parametrize(
    ("earlier", "later", "value"),
    [("wallet", "card", "c"), ("wallet", "post_box", 0), ("gift_code", "card", ""), ("gift_code", "post_box", 3)],
)
def test_a_oneof_keeps_the_member_that_an_old_node_has_set(earlier, later, value, is_whole):
    def change(cls, record, name, value):
        codec = StateCodec(states_of(cls if is_whole else make_dataclass("Cart", [("paid", cls | None, None)])))
        state, written = codec.begin(record, None)
        if not is_whole and state.paid is None:
            state.paid = cls()
        payment = state if is_whole else state.paid
        for part in (payment, payment.parts.setdefault(1, cls())) if name else ():
            setattr(part, name, value)
        return payment, codec.write(state, written)

    _, record = change(Payment, None, earlier, "w")
    _, record = change(OldPayment, record, later, value)
    payment, _ = change(Payment, record, None, None)
    assert bytes(payment) == bytes(Payment(**{later: value}, parts={1: Payment(**{later: value})}))


@pytest.mark.parametrize("stamp", ["json", word_for("Payment.parts", "Payment")])
@pytest.mark.parametrize("given", [{}, {"card": "c"}, {"post_box": 3}, {"wallet": "w"}])
def test_a_default_of_0_9_0_displaces_no_member(given, stamp):
    saved = {"card": "", "post_box": 0, "wallet": ""} | given
    assert bytes(as_work(Payment, saved, stamp)) == bytes(as_state(Payment, saved, stamp)) == bytes(Payment(**given))


def test_no_member_that_may_have_been_set_is_lost_silently(doubts):
    with pytest.raises(SerializationError, match="take one out of the oneof"):
        as_work(Payment, {"card": "c", "wallet": "w"})
    as_state(Payment, {"card": "c", "wallet": "w"})
    as_state(Payment, {"card": "", "wallet": "w"})
    assert "`card` displaces `wallet`" in doubts[0]
    assert "`wallet` displaces `card`" in doubts[1]


# ---------------------------------------------------------------- default arguments


def binding_with(default, annotation=None):
    async def work(self, options: annotation or type(default) = default): ...

    return bind(Method.of("Desk", "work", work).typed(), (), 0)


@pytest.mark.parametrize("annotation", [Refund, Refund | Payment])
def test_todays_default_tells_the_form_of_a_saved_default(annotation):
    def load(labels, default):
        saved = {"labels": labels} if annotation is Refund else {"Refund": {"labels": labels}}
        binding = binding_with(Refund(labels=Struct(default)), annotation)
        return load_defaults(binding, {"options": saved}, {})["options"].labels.to_dict()

    assert load({"fields": {}}, default={}) == {}
    assert load({"fields": {}}, default={"fields": {}}) == {"fields": {}}
    assert load({"a": 1}, default={"b": 2}) == {"a": 1}
    with pytest.raises(SerializationError, match="put the earlier default back"):
        load({"fields": {}}, default={"b": 2})


def test_a_default_that_0_10_0_would_refuse_is_not_saved():
    assert defaults_of(binding_with(Struct({"fields": {}}))) == ({}, {})


def test_a_default_raises_no_doubt_about_the_upgrades_of_its_class(doubts):
    @dataclass
    class Plan:
        limit: int = 0

    @message("changed.Offer")
    class Offer(NullableMessage):
        limit: int = field(1, "int32", empty=0)

    for cls in (Plan, Offer):

        @actor(cls.__name__, upgrades=[lambda fields: {"limit": fields["limit"] * 100}])
        class Customer:
            state: cls

            async def visit(self) -> None: ...

        binding = binding_with(cls(500))
        assert load_defaults(binding, *defaults_of(binding)) == {"options": cls(500)}
    assert doubts == []


def test_a_renamed_field_of_a_default_without_messages_is_not_lost():
    plan = make_dataclass("Plan", [("cents", int, 0)])
    with pytest.raises(SerializationError, match="would lose `amount`"):
        load_defaults(binding_with(plan(500)), {"options": {"amount": 500}}, {})
