"""A message's unknown fields travel beside its JSON, which stays as it is for all who do not look for them."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import ActorContext, DurableDict, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors.admin.setting import with_fields
from orbit_lite.actors.idempotency import keyed_id
from orbit_lite.actors.model.json_values import json_copy, parse_result, render_json
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.transactions.fingerprints import Fingerprints
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments
from orbit_lite.actors.values.changes.stamps import on_doubt
from orbit_lite.actors.values.forms import form_of
from orbit_lite.actors.wire.calls import read_result, write_result
from orbit_lite.actors.workflows.handle import start_id
from orbit_lite.errors import IdempotencyKeyReused, OrbitError, SerializationError
from orbit_lite.testing import MemoryNode, virtual_time
from orbit_lite.testing.strategies import protos
from orbit_proto.orbit import lite
from orbit_proto.orbit.shared import AddressableReferenceProto
from tests.actors.saved_states import states_of
from tests.helpers.waiting import until


def message_class(**fields):
    """Return a class as betterproto's generator writes it. Each field is a pair of its type and its declaration."""
    fields = [(name, *declaration) for name, declaration in fields.items()]
    options = {"eq": False, "repr": False, "namespace": {"__module__": __name__}}
    return make_dataclass("Result", fields, bases=(betterproto.Message,), **options)


def text_field(number, **options):
    return str, betterproto.string_field(number, **options)


Older = message_class(path=text_field(1), street=text_field(4, group="way"))
Newer = message_class(
    path=text_field(1),
    checksum=text_field(2),
    sizes=(list[int], betterproto.int32_field(3)),
    street=text_field(4, group="way"),
    locker=text_field(5, group="way"),
)
SENT = bytes(Newer(path="app", checksum="c0ffee"))


def older(**fields):
    return Older.FromString(bytes(Newer(**fields)))


def shelf_of(cls):
    return make_dataclass("Shelf", [("result", cls | None, None)])


# ---------------------------------------------------------------- the text


@given(st.lists(protos(AddressableReferenceProto, unknown_fields=True), max_size=3))
def test_an_argument_and_a_result_come_back_as_the_same_bytes(values):
    form = form_of(list[AddressableReferenceProto])
    result = form.dump(values, "it")
    [argument] = parse_arguments(render_arguments([form.dump(values, "it", is_argument=True)]))
    copy = json_copy(result, "it")
    for sent in argument, copy, parse_result(render_json(copy, "it")), parse_result(render_json(result, "it").encode()):
        assert [*map(bytes, form.load(sent, "it"))] == [*map(bytes, values)]


@pytest.mark.parametrize("size", [1, 100_000])
@pytest.mark.parametrize("path", ["", "app", '{"a":\t[[{"unknown":'])
def test_other_readers_of_a_result_see_only_the_known_fields(path, size):
    form = form_of(tuple[str, Older])
    value = older(path=path, checksum="c" * size)
    text = render_json(form.dump((path, value), "it"), "it")
    assert json.loads(text) == [path, {"path": path} if path else {}]
    assert bytes(form.load(parse_result(f"{text}\n \t\t "), "it")[1]) == bytes(value)
    if path:
        assert len(text) < 1000 + 1.4 * size


def test_short_unknown_fields_of_a_result_repeat_no_name():
    text = render_json(form_of(Older).dump(Older.FromString(SENT), "it"), "it")
    assert json.loads(text, object_pairs_hook=list) == [("path", "app")]


def test_a_message_without_them_keeps_its_form():
    form, value = form_of(Older), Older(path="app")
    assert render_json(form.dump(value, "it"), "it") == '{"path":"app"}'
    assert render_arguments([form.dump(value, "it", is_argument=True)]) == '[{"path":"app"}]'


@pytest.mark.parametrize(
    "text", ['{"a":\t[[{"unknown":""},[["b"]]]],"a":1}', '{"a":\t[[{"unknown":""},[["a"]]]],"a":1}']
)
def test_hidden_fields_that_belong_to_no_message_are_refused(text):
    with pytest.raises(SerializationError, match="belong to no message"):
        parse_result(text)


@pytest.mark.parametrize("unknown", ["*", "Eg==", "EgX/"])
def test_an_argument_with_damaged_unknown_fields_is_refused(unknown):
    notes = json.dumps([[{"unknown": unknown}, [[]]]])
    [argument] = parse_arguments(json.dumps([{"value": {}, "type_name": f"dynamic;notes={notes}"}]))
    with pytest.raises(SerializationError, match="it is refused"):
        form_of(Older).load(argument, "it", is_argument=True)


def test_a_pydantic_model_and_a_union_keep_them():
    pydantic = pytest.importorskip("pydantic")

    class Model(pydantic.BaseModel, arbitrary_types_allowed=True):
        result: Older | None = None

    form = form_of(Model | Older | int)
    for value, find in (
        (Model(result=Older.FromString(SENT)), lambda model: model.result),
        (Older.FromString(SENT), None),
    ):
        back = form.load(parse_result(render_json(form.dump(value, "it"), "it")), "it")
        assert bytes(find(back) if find else back) == SENT


@virtual_time
async def test_an_actor_that_takes_a_message_as_plain_json_can_save_and_return_it():
    @dataclass
    class Notes:
        anything: Any = None
        fields: dict[str, Any] = field(default_factory=dict)

    @actor("Entry")
    class Plain:
        state: Notes

        async def put(self, first, second: dict[str, Any]) -> list[dict[str, Any]]:
            self.state = Notes(first, second)
            return [first, second]

    argument = form_of(Older).dump(Older.FromString(SENT), "it", is_argument=True)
    async with MemoryNode(actors=[Plain]) as node:
        assert await node.actor(Plain, "a").put(argument, argument) == [{"path": "app"}] * 2


# ---------------------------------------------------------------- repeats


@pytest.mark.parametrize("shape", ["alone", "in a list", "beside a time zone"])
def test_the_digests_of_a_call_and_of_a_launch_ignore_them(shape):
    def digests(value):
        noon = datetime(2026, 1, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
        hint, whole = {
            "alone": (Older, value),
            "in a list": (list[Older], [value]),
            "beside a time zone": (tuple[Older, datetime], (value, noon)),
        }[shape]
        arguments = render_arguments([form_of(hint).dump(whole, "it", is_argument=True), 1])
        return {keyed_id("key", "put", arguments), start_id("=key:", "carry", None, arguments)}

    assert digests(Older.FromString(SENT)) == digests(Older(path="app"))
    assert digests(Older.FromString(SENT)).isdisjoint(digests(older(path="other", checksum="c0ffee")))


@pytest.mark.parametrize("is_captured", [False, True])
def test_a_transaction_repeats_one_whose_message_had_lost_them(is_captured):
    def fingerprints(value):
        async def book(*_):
            return captured

        captured = [value] if is_captured else None
        return Fingerprints("id", book, [] if is_captured else [value])

    repeat = fingerprints(Older.FromString(SENT))
    repeat.check(f"1{fingerprints(Older(path='app')).text}")
    repeat.check(f"1{repeat.text}")
    for other in Older(path="other"), older(path="app", checksum="other"):
        with pytest.raises(IdempotencyKeyReused):
            repeat.check(f"1{fingerprints(other).text}")


@pytest.mark.parametrize("verb", ["call", "launch"])
@virtual_time
async def test_a_steps_retry_repeats_a_call_whose_message_had_lost_them(verb):
    values, calls = [Older.FromString(SENT), Older(path="app")], []

    @actor("Entry")
    class Entry:
        context: ActorContext
        items: DurableDict[str, int]

        async def call(self, value: Older) -> Older:
            calls.append(value.path)
            self.items["a"] = 1
            return Older.FromString(SENT)

        @workflow
        async def launch(self, value: Older) -> None:
            await self.context.step("note", calls.append, value.path)

        async def work(self) -> Older:
            other, result = self.context.actor(Entry, "other"), Older.FromString(SENT)
            if verb == "call":
                result = await other.call(values.pop())
            else:
                await self.context.launch(other.launch, values.pop())
            if values:
                raise ConnectionError
            return result

        @workflow
        async def run(self) -> Older:
            return await self.context.step("work", self.work, retries=1)

    async with MemoryNode(actors=[Entry]) as node:
        assert bytes(await node.actor(Entry, "a").run()) == SENT
        await asyncio.sleep(60)
    assert calls == ["app"]


# ---------------------------------------------------------------- classes that change


def test_a_field_that_the_class_has_gained_replaces_what_a_state_has_kept_by_name():
    old, new = states_of(shelf_of(Older)), states_of(shelf_of(Newer))
    codec = StateCodec(old)
    state, last = codec.begin(new.dump(new.cls(Newer(path="a", checksum="first", sizes=[1]))), None)
    state.result = older(path="b", checksum="second", sizes=[2])
    assert new.load(codec.write(state, last)).result == Newer(path="b", checksum="second", sizes=[2])


def test_a_oneof_keeps_the_member_that_was_set_last():
    old, new = states_of(shelf_of(Older)), states_of(shelf_of(Newer))
    value = older(locker="7", checksum="c0ffee")
    value.street = "Main"
    doubts = []
    token = on_doubt.set(doubts.append)
    try:
        assert bytes(new.load(old.dump(old.cls(value))).result) == bytes(Newer(street="Main", checksum="c0ffee"))
    finally:
        on_doubt.reset(token)
    assert ["`street` displaces `locker`" in doubt for doubt in doubts] == [True]


def test_a_value_that_does_not_fit_the_gained_field_is_refused_and_one_of_another_kind_stays_unknown():
    old, new = states_of(shelf_of(Older)), states_of(shelf_of(Newer))
    number = new.load(old.dump(old.cls(Older.FromString(b"\x10\x01")))).result
    assert (number.checksum, bytes(number)) == ("", b"\x10\x01")
    with pytest.raises(SerializationError, match="checksum"):
        new.load(old.dump(old.cls(Older.FromString(b"\x12\x01\xff"))))


def in_capitals(fields):
    fields["path"] = fields["path"].upper()


@pytest.mark.parametrize("upgrade", [in_capitals, lambda fields: {"path": fields["path"].upper()}])
@virtual_time
async def test_an_upgrade_of_an_item_keeps_them(upgrade):
    def version(*upgrades):
        @actor("Entry")
        class Entry:
            items: DurableDict[str, Older] = DurableDict(upgrades=upgrades)

            async def put(self, value: Older) -> None:
                self.items["a"] = value

            async def get(self) -> Older:
                return await self.items["a"]

        return Entry

    first, second = version(), version(upgrade)
    async with MemoryNode(actors=[first]) as node:
        await node.actor(first, "a").put(Older.FromString(SENT))
        await node.restart(actors=[second])
        assert bytes(await node.actor(second, "a").get()) == bytes(Newer(path="APP", checksum="c0ffee"))


def test_an_operators_edit_keeps_them():
    whole = states_of(Older)
    edited = with_fields(whole, whole.dump(Older.FromString(SENT)), {"path": "lib"})
    assert edited == bytes(Newer(path="lib", checksum="c0ffee"))
    shelves = states_of(make_dataclass("Shelf", [("result", Older | None, None), ("count", int, 0)]))
    edited = with_fields(shelves, shelves.dump(shelves.cls(Older.FromString(SENT))), {"count": 1})
    assert bytes(shelves.load(edited).result) == SENT


def test_an_unknown_field_does_not_pass_for_the_count_of_a_whole_states_upgrades():
    whole, sent = states_of(Older), b"\xc5\xa3\x09\x07\x00\x00\x00"
    assert bytes(whole.load(whole.dump(Older.FromString(sent)))) == sent


@pytest.mark.parametrize("source", ["argument", "step", "call"])
@virtual_time
async def test_a_run_that_release_0_16_may_replay_sees_none_until_it_starts_over(source):
    seen = []

    async def fetch() -> Older:
        return Older.FromString(SENT)

    @actor("Entry")
    class Entry:
        context: ActorContext

        async def get(self) -> Older:
            return await fetch()

        @workflow
        async def run(self, value: Older, is_first: bool = True) -> None:
            if source != "argument":
                other = self.context.actor(Entry, "b")
                value = await self.context.step("get", fetch if source == "step" else other.get)
            await self.context.step("note", seen.append, bytes(value))
            await self.context.sleep("1h")
            if is_first:
                self.context.start_over(Older.FromString(SENT), False)

    async with MemoryNode(actors=[Entry]) as node:
        object.__setattr__(node.system._shared, "has_version_8", lambda: False)
        run = await node.launch(node.actor(Entry, "a").run, Older.FromString(SENT))
        await asyncio.sleep(60)
        await node.restart()
        await run.result()
    assert seen == [bytes(Older(path="app")), SENT]


@pytest.mark.parametrize("source", ["launch", "call", "step"])
@virtual_time
async def test_they_do_not_count_for_the_limits_of_a_run_that_sees_none(source):
    large = older(path="app", checksum="c" * 800_000)

    async def fetch() -> Older:
        return large

    @actor("Entry")
    class Entry:
        context: ActorContext

        @workflow
        async def run(self, value: Older) -> Older:
            return await self.context.step("get", fetch) if source == "step" else value

    async def result(entry):
        if source == "launch":
            return await (await node.launch(entry.run, large)).result()
        return await entry.run(large if source == "call" else Older())

    async with MemoryNode(actors=[Entry]) as node:
        with pytest.raises(OrbitError, match="past the limit"):
            await result(node.actor(Entry, "a"))
        object.__setattr__(node.system._shared, "has_version_8", lambda: False)
        assert bytes(await result(node.actor(Entry, "b"))) == bytes(Older(path="app"))


# ---------------------------------------------------------------- beside release 0.16.0


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.parametrize("is_finished", [False, True])
async def test_methods_get_and_give_them_once_the_upgrade_is_finished(is_finished, tmp_path):
    seen = {}

    @actor("Entry")
    class Entry:
        state: Older
        context: ActorContext

        async def take(self, place: str, values: list[Older]) -> None:
            seen[place] = bytes(values[0])

        async def plan(self) -> None:
            keyed = self.context.actor(Entry, "b", idempotency_key="once")
            self.context.later("take", "scheduled call", [Older.FromString(SENT)])
            self.context.later("take", "keyed scheduled call", [Older.FromString(SENT)], to=keyed)

        async def change(self) -> Older:
            self.state = Older.FromString(SENT)
            return self.state

    @actor("Source")
    class Source:
        async def get(self) -> Older:
            return Older.FromString(SENT)

        async def each(self) -> AsyncIterator[Older]:
            yield Older.FromString(SENT)

    async with OrbitNode(port=0, actors=[Entry, Source], data_dir=tmp_path) as node, OrbitClient(node.url) as client:
        object.__setattr__(node.actors._shared, "has_version_8", lambda: is_finished)
        await client.actor(Entry, "a").take("argument", [Older.FromString(SENT)])
        await client.actor(Entry, "a").plan()
        seen["saved answer"] = bytes(await client.actor(Entry, "a").change())
        seen["local result"] = bytes(await node.actor(Source, "a").get())
        seen["result of an idle actor"] = bytes(await client.actor(Source, "a").get())
        [seen["stream"]] = [bytes(value) async for value in client.actor(Source, "a").each()]
        await until(lambda: len(seen) >= 7)
    assert seen == dict.fromkeys(seen, SENT if is_finished else bytes(Older(path="app")))


# ---------------------------------------------------------------- other languages


@pytest.mark.parametrize("size", [6, 20_000])
def test_the_json_of_a_response_repeats_no_name(size):
    form, values = form_of(list[Older]), [older(checksum="c" * size), older(path="app", checksum="d")]
    response = write_result(render_json(form.dump(values, "it"), "it"))
    text = lite.InvokeResponse.FromString(response).value
    assert json.loads(text, object_pairs_hook=tuple) == [(), (("path", "app"),)]
    assert [*map(bytes, form.load(parse_result(read_result(response)[0]), "it"))] == [*map(bytes, values)]
