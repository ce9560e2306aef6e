"""One rule holds for every saved value when its class changes, and `actors check` foretells the outcome."""

import asyncio
import json
from dataclasses import field, make_dataclass
from decimal import Decimal
from enum import Enum
from typing import Annotated

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite import DurableList, Indexed, OrbitClient, OrbitError, OrbitNode, actor
from orbit_lite.actors import state
from orbit_lite.actors.admin.setting import with_fields
from orbit_lite.actors.reference import _log_doubt
from orbit_lite.testing import MemoryNode
from orbit_lite.testing.clock import run
from tests.actors.changed_classes import PLACES, REFUSED, RUNS, Change, deploy, release, renaming, returning
from tests.helpers.findings import findings_of

pytestmark = pytest.mark.pypy


def sale(*names, name="Sale", **options):
    return make_dataclass(name, [(one, int, 0) for one in names], **options)


@st.composite
def changes(draw):
    values = draw(st.dictionaries(st.sampled_from("abc"), st.integers(1, 9), min_size=1))
    slots, others = draw(st.booleans()), st.sampled_from([None, int, sale("reason", name="Closed")])
    meant, first = dict(values), next(iter(values))
    kind = draw(st.sampled_from(["same", "add", "remove", "rename", "upgrade"]))
    if kind not in ("same", "add"):
        del meant[first]
    if kind not in ("same", "remove"):
        meant["d"] = values[first] * 100 if kind == "upgrade" else 0
    before = draw(others)
    return Change(
        sale(*values, slots=slots)(**values),
        sale(*meant, slots=slots)(**meant),
        upgrades=(renaming(first, "d"),) * (kind == "upgrade"),
        had=(renaming("z", first),) * draw(st.booleans()),
        before=before,
        after=draw(others) if before or kind not in ("remove", "rename") else None,
        is_lossy=kind == "rename",
    )


EUROS, CENTS = sale("euros"), sale("cents")


@given(changes(), st.booleans())
@example(Change(EUROS(5), CENTS(500), (renaming("euros", "cents"),), after=int), False)
@example(Change(EUROS(5), CENTS(0), is_lossy=True), True)
@pytest.mark.slow
def test_a_value_keeps_its_meaning_in_every_place_or_the_check_says_so(change, has_stamps):
    seen, reported = run(deploy(change, has_stamps=has_stamps))
    if change.is_lossy:  # a state or item keeps the old field, so an upgrade can still follow
        assert seen == dict.fromkeys(PLACES, REFUSED) | {"state": change.new, "item": change.new}
        unnamed = ({"outcome"} if change.before else set()) if has_stamps else {"untaken", "outcome"}
        assert reported == PLACES.keys() - unnamed
    else:
        assert (seen, reported) == (dict.fromkeys(PLACES, change.new), set())


async def test_a_member_that_has_left_its_union_is_never_read_as_another():
    seen, reported = await deploy(Change(sale("cents", name="Refund")(5), CENTS(), before=CENTS))
    del seen["untaken"], seen["taken"]  # a signal has no tag, and any class with its fields may take it
    assert (set(seen.values()), reported) == ({REFUSED}, seen.keys() - {"outcome"})


@pytest.mark.slow
async def test_of_two_members_with_the_same_fields_the_stamp_names_one_and_nothing_else_does():
    change = Change(CENTS(5), CENTS(5), after=sale("cents", name="Refund"))
    assert await deploy(change) == (dict.fromkeys(PLACES, CENTS(5)), set())
    seen, _ = await deploy(change, has_stamps=False)
    assert {seen[place] for place in ("state", "item", "event", "later", "step")} == {REFUSED}


@pytest.mark.slow
@pytest.mark.parametrize("price", [Decimal("1.5"), "1.5"])
async def test_a_field_that_joins_a_union_with_text_keeps_its_type(price, caplog):
    _log_doubt.cache_clear()
    old, new = (make_dataclass("Sale", [("price", hint | None, None)]) for hint in (type(price), Decimal | str))
    change = Change(old(price), new(price), upgrades=(lambda _: None,))
    assert await deploy(change) == (dict.fromkeys(PLACES, change.new), set())
    _, warned = await deploy(change, has_stamps=False, is_warning=True)
    assert warned >= PLACES.keys() - {"outcome"}
    assert "stays plain JSON in Sale.price" in caplog.text


@pytest.mark.slow
async def test_an_upgrade_that_keeps_the_names_applies_once_or_pauses_the_run():
    upgrades = (renaming("cents", "cents"),)
    change = Change(CENTS(5), CENTS(500), upgrades, had=upgrades)
    assert await deploy(change, is_warning=True) == (dict.fromkeys(PLACES, CENTS(500)), set())
    seen, warned = await deploy(change, has_stamps=False, is_warning=True)
    assert warned >= PLACES.keys() - {*RUNS, "outcome"}
    assert [seen[place] for place in ("argument", "step", "child")] == [REFUSED] * 3
    seen, _ = await deploy(Change(CENTS(5), CENTS(5), had=upgrades), has_stamps=False, resumes=True)
    assert seen == dict.fromkeys(PLACES, CENTS(5))


async def test_a_value_of_many_types_keeps_the_last_one():
    def wide(last):
        fields = [(name, (last if name == "h" else Decimal) | None, None) for name in "abcdefgh"]
        return make_dataclass("Sale", fields)(h=Decimal(1))

    change = Change(wide(Decimal), wide(Decimal | str))
    assert await deploy(change, is_warning=True) == (dict.fromkeys(PLACES, change.new), set())


async def test_text_that_a_union_has_saved_is_in_no_doubt():
    value = make_dataclass("Sale", [("price", Decimal | str, "")])("1")
    assert await deploy(Change(value, value), is_warning=True) == (dict.fromkeys(PLACES, value), set())


@pytest.mark.real_loop
@pytest.mark.parametrize("store", ["log", pytest.param("database", marks=pytest.mark.slow)])
async def test_the_check_reads_answers_and_outcomes_in_every_store(store, request, tmp_path):
    def till(cls):
        @actor("Till")
        class Till:
            state: sale("cents", name="Drawer")

            async def sell(self) -> cls:
                self.state.cents += 1
                return cls(1)

        return Till

    old = till(euros := sale("euros"))
    options = {"data_dir": tmp_path} if store == "log" else {"state": request.getfixturevalue("database_url")}
    async with OrbitNode(port=0, actors=[old], **options) as node, OrbitClient(node.url) as client:
        await client.actor(old, "no key").sell()
        await client.actor(old, "key", idempotency_key="k").sell()
        await client.transact(returning(euros(1), euros), id="id")
        assert (await client.outcome("id")).result == '{"euros":1}'
        found = await findings_of(node, [till(sale("cents"))])
    told = {one.actor.key.value: one.is_warning for one in found if "would lose `euros`" in one.problem}
    assert told == {"no key": True, "key": False, "id": False}


async def test_json_from_a_caller_may_have_other_fields_than_the_class():
    seen, loose = {}, {"note": 1}
    shop, _ = release(CENTS, CENTS, (), loose, seen)
    async with MemoryNode(actors=[shop]) as node:
        for place in ("argument", "taken"):
            await node.launch(node.actor(shop, place).flow, place, loose)
        for place in ("later", "taken"):
            await node.actor(shop, place).save(place)
        await asyncio.sleep(70)
    assert seen == dict.fromkeys(("argument", "taken", "later"), CENTS())


async def test_the_check_names_a_list_that_has_moved_to_a_collection():
    @actor("Chat")
    class Before:
        state: make_dataclass("Room", [("lines", list[str], field(default_factory=list))])

        async def say(self) -> None:
            self.state.lines.append("hello")

    @actor("Chat")
    class After:
        lines: DurableList[str]

    async with MemoryNode(actors=[Before]) as node:
        await node.actor(Before, "a").say()
        [found] = await findings_of(node, [After])
    assert not found.is_warning
    assert "the collection `lines` would lack the items" in found.problem


async def test_an_index_follows_the_upgrades_that_another_type_declares():
    def types(name, *upgrades):
        @actor("Till")
        class Till:
            state: make_dataclass("Sale", [(name, Annotated[int, Indexed], 0)])

            async def sell(self) -> None:
                self.state.euros = 5

        return Till, actor("Owner", upgrades=upgrades)(type("Owner", (Till,), {}))

    async with MemoryNode(actors=types("euros")) as node:
        await node.actor("Till", "a").invoke("sell")
        await node.restart(actors=types("cents"))
        with pytest.raises(OrbitError, match="removes"):
            await node.find("Till", cents=0).count()
        await node.restart(actors=types("cents", renaming("euros", "cents")))
        assert await node.find("Till", cents=500).count() == 1

    async with MemoryNode(actors=types("euros")) as node:
        await node.actor("Till", "a").invoke("sell")
        for factor in (2, 3):  # the upgrade is corrected
            await node.restart(actors=types("euros", lambda fields, by=factor: {"euros": fields["euros"] * by}))
            await asyncio.sleep(5)
            assert await node.find("Till", euros=5 * factor).count() == 1


@pytest.mark.parametrize("key", [None, "key"])
@pytest.mark.parametrize(("value", "plain"), [(Decimal(1), "1"), (Enum("Size", "S").S, 1)])
async def test_a_scheduled_call_has_a_stamp_that_its_actor_does_not_see(key, value, plain):
    def shop(hint):
        @actor("Shop")
        class Shop:
            state: CENTS

            async def plan(self):
                self.context.later("take", value, after=9, to=self.context.actor(Shop, 1, idempotency_key=key))

            async def planned(self):
                return [one.call.arguments for one in await self.context.recorded()]

            async def take(self, price: hint):
                seen.append(price)

        return Shop

    seen = []
    async with MemoryNode(actors=[shop(type(value))]) as node:
        await node.actor("Shop", 0).invoke("plan")
        assert await node.actor("Shop", 0).invoke("planned") == [json.dumps([plain])]
        await node.restart(actors=[shop(type(value) | type(plain))])
        await asyncio.sleep(10)
        assert seen == [value]
        await node.actor("Shop", 1).invoke("take", plain, idempotency_key="key")
    assert seen == [value] + [plain] * (key is None)


def test_each_object_in_a_state_gets_an_upgrade_once_also_when_an_operator_sets_a_field():
    def till(of_sale, own):
        cls = sale("cents")
        actor("Owner", upgrades=of_sale)(type("Owner", (), {"__annotations__": {"state": cls}}))
        holder = make_dataclass("Till", [(name, cls | None, None) for name in "abc"])
        return cls, state.state_type(type("Till", (), {"__annotations__": {"state": holder}}), own)

    (cls, old), upgrade = till((), ()), renaming("cents", "cents")
    record = old.dump(old.cls(cls(5), cls(500)))
    cls, new = till([upgrade], [lambda fields: upgrade(fields["a"])])
    assert new.load(record) == new.cls(cls(500), cls(50_000))
    assert new.load(with_fields(new, record, {"c": {"cents": 7}})) == new.cls(cls(500), cls(50_000), cls(7))
