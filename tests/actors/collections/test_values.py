"""Values of collections follow the laws of the state, and a change in place is saved or refused."""

import asyncio
import copy
import dataclasses
import gc
import re
import sys
import weakref
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Literal, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest

from orbit_lite import DurableDict, DurableList, InvocationFailed
from orbit_lite.actors.turns import tracking
from orbit_lite.errors import ClusterError
from orbit_lite.testing import virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]

has_counts = pytest.mark.skipif(not hasattr(sys, "getrefcount"), reason="PyPy has no reference counts")
TOO_LATE = re.escape("self.drafts['a'] was changed in place")


@pytest.fixture
def little_room(monkeypatch):
    monkeypatch.setattr(tracking, "_SWEEP_BYTES", 5_000)


async def keep(me):
    me.kept = await me.drafts["a"]


def draft(chat, text="old"):
    return chat.run(lambda me: me.drafts.update({"a": chat.Message(text)}))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (int | None, None),
        (Decimal, Decimal("1.50")),
        (datetime, datetime(2030, 7, 1, tzinfo=ZoneInfo("Europe/Paris"))),
        (deque[bytes], deque([b"\xff"], 3)),
        (dict[int, set[str]], {1: {"a"}}),
    ],
)
@virtual_time
async def test_a_value_is_read_back_as_it_was_written(chat, annotation, value):
    await chat.deploy({"items": DurableList[annotation]})
    await chat.run(lambda me: me.items.append(value))
    assert repr(await chat.saved(lambda me: me.items[0])) == repr(value)


# ------------------------------------------------------------ changes in place


@virtual_time
async def test_a_change_in_place_is_saved_with_its_turn(chat):
    async def script(me):
        me.messages.append(message := chat.Message("new"))
        message.text = "changed"
        (await me.drafts["a"]).tags.append("x")
        assert (await me.drafts.values())[0].tags == ["x"]

    await draft(chat)
    await chat.run(script)
    assert await chat.texts() == ["changed"]
    assert await chat.read(lambda me: me.drafts["a"]) == chat.Message("old", ["x"])


@virtual_time
async def test_a_change_in_place_that_cannot_be_saved_fails_its_method(chat):
    async def script(me, text):
        (await me.drafts["a"]).text = text

    await draft(chat)
    with pytest.raises(InvocationFailed, match="text must be str"):
        await chat.run(lambda me: script(me, 5))
    with pytest.raises(InvocationFailed, match=r"a read-only method has changed the value of self\.drafts"):
        await chat.read(lambda me: script(me, "new"))
    assert (await chat.read(lambda me: me.drafts["a"])).text == "old"


@virtual_time
async def test_a_value_that_was_replaced_or_removed_is_an_ordinary_object(chat):
    async def script(me):
        old, popped = await me.drafts["a"], await me.messages.pop()
        me.drafts["a"] = chat.Message("new")
        old.text = popped.text = "ignored"

    await draft(chat)
    await chat.run(lambda me: me.messages.append(chat.Message()))
    await chat.run(script)
    assert await chat.texts() == []
    assert (await chat.read(lambda me: me.drafts["a"])).text == "new"


async def see_that_no_task_runs():
    if not tracking.HAS_COUNTS:
        gc.collect()
        await asyncio.sleep(2)


@virtual_time
async def test_a_change_to_a_kept_value_fails_its_method_unless_the_value_is_put_in_again(chat):
    def change(me, *, puts):
        me.kept.tags.append("x")
        me.state.count += 1
        if puts:
            me.drafts["a"] = me.kept

    await draft(chat)
    await chat.run(keep)
    await see_that_no_task_runs()
    for _ in range(2):
        await asyncio.sleep(1)
        with pytest.raises(InvocationFailed, match=TOO_LATE):
            await chat.run(lambda me: change(me, puts=False))
        assert await chat.read(lambda me: me.state.count) == 0
    await chat.run(lambda me: change(me, puts=True))
    assert (await chat.saved(lambda me: me.drafts["a"])).tags == ["x"] * 3


@virtual_time
async def test_a_change_to_a_kept_part_is_noticed(chat):
    async def keep_part(me):
        me.tags = (await me.drafts["a"]).tags

    await draft(chat)
    await chat.read(keep_part)
    await asyncio.sleep(1)
    with pytest.raises(InvocationFailed, match=TOO_LATE):
        await chat.run(lambda me: me.tags.append("x"))


@virtual_time
async def test_a_change_to_a_kept_value_between_calls_is_logged_and_blames_no_call(chat, caplog):
    await draft(chat)
    message = await chat.run(lambda me: me.drafts["a"])
    await see_that_no_task_runs()
    message.text = "lost"
    assert (await chat.run(lambda me: me.drafts["a"])).text == "old"
    assert re.search(TOO_LATE, caplog.text)


@virtual_time
async def test_a_change_after_a_rolled_back_transaction_is_refused(chat):
    async def script(me):
        async def inside():
            message.text = "rolled back"
            raise ValueError

        message = await me.drafts["a"]
        with suppress(ValueError):
            await me.context.transact(inside)
        assert (await me.drafts["a"]).text == "old"
        message.tags.append("x")

    await draft(chat)
    with pytest.raises(InvocationFailed, match=TOO_LATE):
        await chat.run(script)


@virtual_time
async def test_a_value_that_is_in_the_state_too_belongs_to_the_state_after_its_turn(chat, caplog):
    def both(me):
        me.state.last = chat.Message("old")
        me.messages.append(me.state.last)

    await chat.run(both)
    await chat.run(lambda me: setattr(me.state.last, "text", "new"))
    assert await chat.texts() == ["old"]
    assert await chat.read(lambda me: me.state.last.text) == "new"
    assert not re.search("changed in place", caplog.text)


@has_counts
@virtual_time
async def test_a_kept_value_that_only_shares_a_part_with_the_state_is_still_watched(chat):
    def both(me):
        me.state.last = chat.Message()
        me.drafts["a"] = me.kept = chat.Message("old", me.state.last.tags)

    await chat.run(both)
    with pytest.raises(InvocationFailed, match=TOO_LATE):
        await chat.run(lambda me: setattr(me.kept, "text", "new"))


@has_counts
@pytest.mark.usefixtures("little_room")
@virtual_time
async def test_a_scan_needs_memory_for_few_values_and_loses_no_change(chat):
    async def script(me):
        seen, most, tags = [], 0, (await me.messages[0]).tags
        async for position, message in me.messages.items(1):
            message.text = str(position)
            seen.append(weakref.ref(message))
            most = max(most, sum(each() is not None for each in seen))
        tags.append("late")
        return most

    await chat.run(lambda me: me.messages.extend(chat.Message("0") for _ in range(200)))
    assert await chat.run(script) < 12
    assert await chat.texts() == [str(number) for number in range(200)]
    assert (await chat.read(lambda me: me.messages[0])).tags == ["late"]


@pytest.mark.usefixtures("little_room")
@virtual_time
async def test_a_read_only_scan_needs_memory_for_few_values_and_fails_if_it_changes_one(chat):
    async def script(me, text):
        seen = []
        async for message in me.messages:
            message.text = message.text if seen else text
            seen.append(weakref.ref(message))
        gc.collect()
        return sum(each() is not None for each in seen)

    await chat.run(lambda me: me.messages.extend(chat.Message() for _ in range(50)))
    assert await chat.read(lambda me: script(me, "")) < 12
    with pytest.raises(InvocationFailed, match="a read-only method has changed"):
        await chat.read(lambda me: script(me, "changed"))


@has_counts
@virtual_time
async def test_values_do_not_stay_in_memory_after_their_calls(chat):
    shared, seen = ["everyone"], []

    def script(me):
        me.messages.append(message := chat.Message(tags=shared))
        me.drafts[str(len(seen))] = message
        seen.append(weakref.ref(message))

    for _ in range(20):
        await chat.run(script)
    seen += map(weakref.ref, await chat.read(lambda me: me.messages[:]))
    await asyncio.sleep(1)
    assert sum(each() is not None for each in seen) == 1


@pytest.mark.usefixtures("little_room")
@virtual_time
async def test_a_change_is_saved_whatever_the_class_of_the_value(chat):
    pydantic = pytest.importorskip("pydantic")

    class Model(pydantic.BaseModel):
        tags: list[str]

    class Pair(NamedTuple):
        tags: list[str]

    async def script(me):
        tags = (await me.items[0]).tags
        async for item in me.items[1:]:
            item.tags.append("x")
        tags.append("x")

    fields = [("tags", list[str])]
    for cls in (Model, Pair, make_dataclass("Slots", fields, slots=True), make_dataclass("Cold", fields, frozen=True)):
        await chat.deploy({"items": DurableList[cls]})
        await chat.run(lambda me, cls=cls: setattr(me, "items", [cls(tags=[]) for _ in range(30)]))
        await chat.run(script)
        assert await chat.saved(lambda me: me.items[:]) == [cls(tags=["x"])] * 30


# ------------------------------------------------------------ new versions of the class


@dataclass
class Old:
    text: str = ""


@dataclass(frozen=True, slots=True)
class Cold:
    text: str = ""


@dataclass
class New:
    text: str = ""
    likes: int = 0


@pytest.mark.parametrize("old", [Old, Cold])
@virtual_time
async def test_added_fields_get_defaults_and_an_older_class_keeps_them(chat, old):
    async def edit(me):
        me.items[0] = dataclasses.replace(await me.items[0], text="edited")
        me.items.append(old("b"))

    await chat.deploy({"items": DurableList[New]})
    await chat.run(lambda me: me.items.append(New("a", 5)))
    await chat.deploy({"items": DurableList[old]})
    await chat.run(edit)
    await chat.deploy({"items": DurableList[New | None]})
    assert await chat.read(lambda me: me.items[:]) == [New("edited", 5), New("b", 0)]


@virtual_time
async def test_upgrades_migrate_each_value_once_and_an_older_class_refuses_the_result(chat):
    def rename(fields):
        fields["text"] = fields.pop("body") + "!"

    async def like(me):
        (await me.items[0]).likes += 1

    upgrades = [lambda text: {"body": text}, rename]
    await chat.deploy({"items": DurableList[str]})
    await chat.run(lambda me: me.items.extend("ab"))
    await chat.deploy({"items": DurableList[New]})
    with pytest.raises(InvocationFailed, match=r"self\.items\[0\] cannot be read: .* DurableList\(upgrades="):
        await chat.run(like)
    await chat.deploy({"items": DurableList[New]}, items=DurableList(upgrades=upgrades))
    await chat.run(like)
    assert await chat.saved(lambda me: me.items[:]) == [New("a!", 1), New("b!", 0)]
    await chat.deploy({"items": DurableList[New]}, items=DurableList(upgrades=upgrades[:1]))
    with pytest.raises(InvocationFailed, match="has had 2 upgrades, and this node knows 1"):
        await chat.read(lambda me: me.items[0])


@dataclass
class Named:
    text: str = ""
    id: UUID = field(default_factory=uuid4)


@pytest.mark.parametrize("method", ["run", "read"])
@virtual_time
async def test_a_default_that_differs_each_time_is_saved_when_it_is_first_read(chat, method):
    await chat.deploy({"items": DurableList[Old]})
    await chat.run(lambda me: me.items.extend([Old("a"), Old("b")]))
    await chat.deploy({"items": DurableList[Named]})
    first = copy.deepcopy(await chat.run(lambda me: me.items[:], method))
    assert await chat.saved(lambda me: me.items[:]) == first


@virtual_time
async def test_such_a_default_is_refused_where_it_cannot_be_saved(chat):
    await chat.deploy({"items": DurableList[Old]})
    await chat.run(lambda me: me.items.append(Old("a")))
    await chat.deploy({"items": DurableList[Named]})
    with pytest.raises(InvocationFailed, match="gets other defaults each time"):
        await chat.transact(chat.read, lambda me: me.items[0])


@virtual_time
async def test_a_renamed_collection_is_kept_and_found_by_its_old_name(chat, caplog):
    await chat.deploy({"lines": DurableList[str]})
    await chat.run(lambda me: me.lines.append("a"))
    await chat.deploy({"history": DurableList[str]})
    with pytest.raises(ClusterError, match="saved_as='lines'"):
        await chat.run(lambda me: len(me.history))
    await chat.deploy({"state": make_dataclass("Empty", [])})
    await chat.deploy({"history": DurableList[str]})
    assert await chat.run(lambda me: len(me.history)) == 0
    assert re.search(r"lacks \(lines\), and others are empty \(history\).*saved_as", caplog.text)
    await chat.deploy({"lines": DurableList[str]})
    await chat.deploy({"history": DurableList[str], "state": Old}, history=DurableList(saved_as="lines"))
    assert await chat.read(lambda me: me.history[:]) == ["a"]


@pytest.mark.parametrize(
    ("before", "key", "after", "problem"),
    [
        (DurableDict[str, int], "a", DurableList[int], "was saved as a DurableDict"),
        (DurableList[int], None, DurableDict[int, int], "was saved as a DurableList"),
        (DurableDict[str, int], "1", DurableDict[int, int], "with keys of str, which int does not read"),
        (DurableDict[str, int], "1" * 500, DurableDict[int, int], "with keys of str, which int does not read"),
        (DurableDict[tuple[str, int], int], ("a", 1), DurableDict[tuple[str, str], int], "does not read"),
    ],
)
@virtual_time
async def test_a_collection_of_another_kind_or_key_type_is_refused_until_it_is_cleared(
    chat, before, key, after, problem
):
    await chat.deploy({"items": before})
    await chat.run(lambda me: setattr(me, "items", [1] if key is None else {key: 1}))
    await chat.deploy({"items": after})
    with pytest.raises(InvocationFailed, match=problem):
        await chat.run(lambda me: me.items.length())
    await chat.run(lambda me: me.items.clear())
    assert await chat.saved(lambda me: me.items.length()) == 0


@virtual_time
async def test_a_key_type_may_be_widened(chat):
    await chat.deploy({"items": DurableDict[int, int]})
    await chat.run(lambda me: me.items.update({1: 1}))
    await chat.deploy({"items": DurableDict[float | None, int]})
    await chat.run(lambda me: me.items.update({0.5: 2, None: 3}))
    assert await chat.saved(lambda me: me.items.keys()) == [None, 0.5, 1.0]


@virtual_time
async def test_the_items_of_a_tuple_key_may_be_widened_or_become_literals(chat):
    await chat.deploy({"items": DurableDict[tuple[str, int], int]})
    await chat.run(lambda me: me.items.update({("a", 1): 1}))
    await chat.deploy({"items": DurableDict[tuple[Literal["a"], int | str], int]})
    assert await chat.run(lambda me: me.items.keys()) == [("a", 1)]


@has_counts
@pytest.mark.parametrize(
    ("module", "name", "value"),
    [(tracking, "IS_KNOWN_PYTHON", False), (sys, "getrefcount", lambda _: 2), (gc, "get_referents", lambda _: [])],
)
def test_reference_counts_are_trusted_only_where_they_show_who_uses_a_value(module, name, value):
    assert tracking.HAS_COUNTS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, value)
        assert tracking._own_references() is None
