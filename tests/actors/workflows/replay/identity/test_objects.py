"""A step takes any object: which objects are copied, and which of their data count."""

import asyncio
import copy
import enum
import threading
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import PurePosixPath
from typing import NamedTuple

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import ActorContext, ActorRef
from orbit_lite.actors.workflows.replay.identity.arguments import may_have_objects, plain_text
from orbit_lite.actors.workflows.replay.identity.copies import deep_copy
from orbit_lite.actors.workflows.replay.identity.data import data_digests, function_digest
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.testing import virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]


@dataclass
class Box:
    content: object


@dataclass(frozen=True, slots=True)
class Sealed:
    content: object


@attrs.define
class Crate:
    content: object


class Pair(NamedTuple):
    content: object


def work():
    pass


def digest(*arguments):
    return data_digests(work, arguments, ())[0]


@pytest.mark.parametrize("way", ["argument", "list", "field", "closure", "keyword", "method", "task"])
@virtual_time
async def test_an_opaque_object_arrives_untouched(node, way):
    touched = []
    arrived = []

    def touch(_, *args):
        touched.append(args)
        raise RuntimeError

    class Touchy:
        __getattribute__ = __repr__ = __eq__ = __hash__ = __bool__ = __iter__ = __call__ = __copy__ = touch

    async def take(value):
        arrived.append(value)

    async def in_task(me, value):
        await me.context.step("use", take, value)

    async def flow(me):
        ways = {
            "argument": (take, thing),
            "list": (lambda items: take(items[0]), [thing]),
            "field": (lambda box: take(box.content), Box(thing)),
            "closure": (lambda: take(thing),),
            "keyword": (partial(take, value=thing),),
            "method": (take.__get__(thing),),
        }
        for _ in range(2):
            await (asyncio.create_task(in_task(me, thing)) if way == "task" else me.context.step("use", *ways[way]))
            await me.context.sleep(600)

    thing = Touchy()
    await (await node.start(flow)).result("1h")
    assert ([value is thing for value in arrived], touched) == ([True, True], [])


@dataclass(eq=False, repr=False)
class Link:
    others: list = field(default_factory=list)
    unordered: set = field(default_factory=set)


@pytest.mark.parametrize("shape", ["mesh", "chain"])
@virtual_time
async def test_records_may_refer_to_each_other(node, shape):
    links = [Link() for _ in range(30 if shape == "mesh" else 5_000)]
    for number, link in enumerate(links):
        link.others = [links[number - 1], *links] if shape == "mesh" else [links[number - 1]]
        link.unordered = set(link.others)

    async def circumference(first):
        link = first.others[0]
        count = 1
        while link is not first:
            link = link.others[0]
            count += 1
        return count

    assert await node.run(lambda me: me.context.step("walk", circumference, links[0])) == len(links)


@pytest.mark.slow
@virtual_time
async def test_a_step_saves_what_it_writes_into_a_row_of_an_orm(node):
    sqlmodel = pytest.importorskip("sqlmodel")

    class Bill(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)
        cents: int = 0

    async def save(session, bill):
        bill.cents = 500
        session.add(bill)
        session.commit()
        return bill.id

    engine = sqlmodel.create_engine("sqlite://")
    Bill.__table__.create(engine)
    with sqlmodel.Session(engine) as session:
        assert await node.run(lambda me: me.context.step("save", save, session, Bill())) == 1
        assert session.exec(sqlmodel.select(Bill.cents)).all() == [500]
    engine.dispose()


def holders(inner):
    lists = st.lists(inner, max_size=3)
    dicts = st.dictionaries(st.text(max_size=2), inner, max_size=3)
    records = st.one_of([inner.map(cls) for cls in (Box, Sealed, Crate, Pair)])
    others = lists.map(tuple) | lists.map(deque) | dicts.map(OrderedDict) | dicts.map(partial(defaultdict, list))
    return records | lists | dicts | others


def lists_in(value):
    if isinstance(value, list):
        yield id(value)
    if hasattr(value, "content"):
        yield from lists_in(value.content)
    elif isinstance(value, list | tuple | deque | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from lists_in(item)


@given(st.recursive(st.none() | st.integers() | st.text(max_size=3), holders, max_leaves=12))
def test_a_copy_of_collections_and_records_is_as_deep_as_pythons(value):
    duplicate = deep_copy(value, {})
    assert repr(duplicate) == repr(copy.deepcopy(value))
    assert set(lists_in(duplicate)).isdisjoint(lists_in(value))
    assert digest(duplicate) == digest(value)


def test_a_record_is_copied_unless_it_has_something_opaque_outside_its_fields():
    box = Box(threading.Lock())
    box.cached = [1]
    duplicate = deep_copy(box, {})
    assert duplicate.cached == box.cached
    assert duplicate.cached is not box.cached
    box.lock = threading.Lock()
    assert deep_copy(box, {}) is box


@pytest.mark.parametrize("method", ["__del__", "__copy__"])
def test_a_record_that_must_not_be_copied_stays_itself(method):
    methods = {"__del__": lambda _: None, "__copy__": lambda _: 1 / 0}
    record = make_dataclass("Handle", ["number"], namespace={method: methods[method]})(1)
    assert deep_copy(record, {}) is record


def test_a_subclass_of_a_collection_stays_itself():
    settings = type("Settings", (dict,), {})(a=[1])
    assert deep_copy([settings], {})[0] is settings


def test_different_data_have_different_digests():
    values = [None, 0, False, 0.0, "0", b"0", "", 10**5000, [], [0], [0, 1], [1, 0], [[0], 1], {0: 1}, {1: 0}, {0, 1}]
    values += [range(2), range(0, 2, 2), slice(1), slice(2), Box, Crate, work, digest, len, max, Box(0), [0] * 200]
    values += [[0] * 201, "x" * 20_000, "x" * 20_001, partial(work, a=1), partial(work, b=1), object()]
    assert len({digest(Box(value)) for value in values}) == len(values)


def test_a_long_list_hides_no_record_beside_it():
    assert digest(Box([0] * 5_000), Box(Box(1))) != digest(Box([0] * 5_000), Box(Box(2)))


def test_a_class_may_be_renamed_and_gain_fields_with_defaults():
    fields = ["content", ("copy_to", str, ""), ("tags", list, field(default_factory=list)), ("client", object, None)]
    larger = make_dataclass("Larger", fields)
    assert digest(Box(1)) == digest(Sealed(1)) == digest(Crate(1)) == digest(larger(1, client=object()))
    assert digest(Box(1)) != digest(larger(1, tags=["a"]))


def test_a_pydantic_model_is_a_record():
    pydantic = pytest.importorskip("pydantic")

    class Model(pydantic.BaseModel):
        content: list[int]
        tags: list[str] = pydantic.Field(default=[])
        _token: str = ""

    model = Model(content=[1])
    model._token = "fresh"
    duplicate = deep_copy(model, {})
    assert duplicate == model
    assert duplicate.content is not model.content
    assert digest(model) == digest(Box([1]))


def test_the_order_of_sets_and_dicts_does_not_count():
    assert digest(Box({"a": 1, "b": {0, 8}})) == digest(Box({"b": {8, 0}, "a": 1}))


def test_the_digest_stays_the_same_on_every_python_and_in_every_release():
    color = enum.Enum("Color", "RED").RED
    leaves = [None, True, 1, 1.5, "é", b"b", Decimal("1.0"), date(2030, 1, 2), PurePosixPath("a/b"), range(3), color]
    functions = [lambda default=1: color, partial(work, a=1), len, Box]
    assert digest(Box(leaves), {Sealed("a"), Sealed("b"), "c"}, functions) == "8bced9661a81"
    assert function_digest(work, None) == digest()
    actor = Box(1)
    method = work.__get__(actor)
    assert function_digest(method, actor) == data_digests(method, (), {id(actor)})[0]


def test_the_digest_of_a_step_that_takes_a_context_is_the_one_that_releases_have_saved():
    context = ActorContext(AddressableReference.of("Order", "77"), NodeId("a"), None, None)
    assert digest(context) == digest(ActorRef(None, context.reference)) == "f3ab99504a82"
    assert data_digests(context.transact, (), ())[0] == "d219351400fb"


def test_a_text_with_the_word_ellipsis_counts_as_an_object_as_in_saved_rows():
    assert not may_have_objects(plain_text(["text", [1]], {"key": None}))
    assert may_have_objects(plain_text([Box(1)], {}))
    assert may_have_objects(plain_text(["an Ellipsis"], {}))
