"""Queries find exactly the saved actors that match, in order, at a cost that follows the result."""

import asyncio
import operator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Generic, NamedTuple, NewType, TypeVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite import (
    AddressableNotFound,
    ConfigurationError,
    DurableList,
    Indexed,
    InvalidQuery,
    InvocationFailed,
    OrbitClient,
    OrbitNode,
    Unique,
    actor,
)
from orbit_lite.actors.queries import search as _search
from orbit_lite.model import AddressableReference, Int32Key
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.actors.queries.orders import Order, Sale, Stage

pytestmark = pytest.mark.real_loop


def box(state, name="Box", **options):
    """Return an actor class with this state, and a method that replaces it."""

    class Box:
        __annotations__ = {"state": state}

        async def put(self, new):
            self.state = new

        put.__annotations__["new"] = state

    return actor(name, **options)(Box)


async def keys(query):
    return [key async for key, _ in query]


# ---------------------------------------------------------------- against a plain model

LONG = "x" * 1000
OWNERS = st.sampled_from(["", "a", "ab", "b", LONG[:985], LONG, LONG + "a", LONG + "b", LONG + "c"])
TOTALS = st.integers(-2, 3)
NOTES = st.sampled_from("mn")
SALES = st.builds(Sale, OWNERS, TOTALS | st.none(), st.sampled_from(Stage), NOTES)
RANGES = st.sampled_from(["eq", "ne", "lt", "lte", "gt", "gte"])
CONDITIONS = st.one_of(
    st.tuples(st.just("owner"), RANGES | st.just("startswith"), OWNERS),
    st.tuples(st.just("total"), RANGES, TOTALS),
    st.sampled_from([("total", "eq", None), ("total", "ne", None)]),
    st.tuples(st.just("stage"), st.just("eq"), st.sampled_from(Stage)),
    st.tuples(st.just("note"), RANGES, NOTES),
)
QUERIES = st.tuples(
    st.lists(CONDITIONS, max_size=3, unique_by=lambda condition: condition[:2]),
    st.sampled_from([None, "owner", "total", "note"]),
    st.booleans(),
    st.sampled_from([None, 1, 2, 5]),
)
HOLDS = {"eq": operator.eq, "lt": operator.lt, "lte": operator.le, "gt": operator.gt, "gte": operator.ge}
HOLDS |= {"ne": operator.ne, "startswith": str.startswith}


def matches(sale, conditions):
    return all(
        (comparison in ("eq", "ne") or getattr(sale, name) is not None)
        and HOLDS[comparison](getattr(sale, name), value)
        for name, comparison, value in conditions
    )


@pytest.mark.slow
@settings(max_examples=max(30, settings().max_examples // 3))
@given(st.lists(st.tuples(SALES, st.booleans()), min_size=3, max_size=14), st.lists(QUERIES, min_size=4, max_size=8))
def test_queries_answer_like_a_filter_and_a_sort_however_small_the_pages_are(saved, queries):
    sales = {str(key): sale for key, (sale, _) in enumerate(saved)}

    async def scene():
        for key, sale in sales.items():
            await node.actor(Order, key).put(sale)
        await node.system._queries.close()  # no filler
        await strip(node, "Order", [str(key) for key, (_, lacks) in enumerate(saved) if lacks and key % 2])
        for conditions, order, descending, limit in queries:
            query = node.find(Order, **{f"{name}__{comparison}": value for name, comparison, value in conditions})
            query = query.scan() if "note" in [order, *(name for name, *_ in conditions)] else query
            query = query.order_by(order, descending=descending) if order else query
            expected = [(key, sale) for key, sale in sorted(sales.items()) if matches(sale, conditions)]
            found = page = await query.limit(limit)
            while page.cursor is not None:
                assert len(page) == limit
                found = [*found, *(page := await query.limit(limit).after(page.cursor))]
                assert page
            assert sorted(found) == expected
            assert await query.count() == len(expected)
            assert await query.limit(2).count() == min(2, len(expected))
            if order:
                values = [(getattr(sale, order) is not None, getattr(sale, order)) for _, sale in found]
                assert values == sorted(values, reverse=descending)

    with pytest.MonkeyPatch.context() as patch:
        for name, value in {"PAGE_ITEMS": 3, "PAGE_BYTES": 2000, "_FIRST": 1, "_GROWTH": 2, "_ROUNDS": 2}.items():
            patch.setattr(_search, name, value)
        node = MemoryNode(actors=[Order])
        node.play(scene())


async def strip(node, actor_type, names):
    """Write records again without index keys, as a class without indexes does."""
    for name in names:
        life = await node.records.claim(reference := AddressableReference.of(actor_type, name))
        await node.records.commit(
            ChangeSet([Change(reference, life.epoch, life.version, life.version + 1, life.state)])
        )


# ---------------------------------------------------------------- what a query sees


@virtual_time
async def test_a_query_follows_changes_and_deletions_and_activates_no_actor(orbit_node):
    orbit_node.register(Order)
    for key in "abc":
        await orbit_node.actor(Order, key).put(Sale("ann", 1))
    await orbit_node.actor(Order, "b").put(Sale("bob", 1))
    await orbit_node.actor(Order, "c").drop()
    await orbit_node.actor(Order, "never saved").siblings()
    await orbit_node.restart()
    assert await orbit_node.find(Order, owner="ann") == [("a", Sale("ann", 1))]
    assert await orbit_node.find("Order", stage="open", owner__gt="ann") == [
        ("b", {"owner": "bob", "total": 1, "stage": "open", "note": ""})
    ]
    assert await keys(orbit_node.find(Order)) == ["a", "b"]
    assert orbit_node.system.count() == 0


@virtual_time
async def test_an_actor_queries_and_its_leftover_tasks_change_the_index(orbit_node):
    orbit_node.register(Order)
    for key in "ab":
        await orbit_node.actor(Order, key).put(Sale(key))
    await orbit_node.actor(Order, "b").rename_later("a")
    await asyncio.sleep(2)
    assert await orbit_node.actor(Order, "a").siblings() == ["a", "b"]
    assert await orbit_node.actor(Order, "a").count_in_a_thread() == 2


@virtual_time
async def test_hooks_change_the_index(orbit_node):
    @orbit_node.register
    @actor("Hooked")
    class Hooked:
        state: Sale

        async def on_activate(self):
            self.state.owner = "awake"

        async def on_deactivate(self):
            self.state.owner = "asleep"

        async def ping(self):
            pass

    await orbit_node.actor(Hooked, "a").ping()
    assert await keys(orbit_node.find(Hooked, owner="awake")) == ["a"]
    await orbit_node.restart()
    assert await keys(orbit_node.find(Hooked, owner="asleep")) == ["a"]


def test_a_query_on_any_node_sees_each_reply_and_never_half_a_transaction():
    cluster = MemoryCluster(actors=[Order])

    async def move():
        await cluster.actor(Order, "a").add(-1)
        await cluster.actor(Order, "b").add(1)

    async def watch():
        while True:
            assert sum(sale.total for _, sale in await cluster.find(Order, total__gte=-100)) == 0

    async def scene():
        for key in "ab":
            await cluster.actor(Order, key).put(Sale(total=0))
        async with asyncio.TaskGroup() as group:
            watcher = group.create_task(watch())
            for done in range(1, 8):
                await cluster.transact(move)
                assert await keys(cluster.find(Order, total=done)) == ["b"]
            watcher.cancel()

    cluster.play(scene())


@virtual_time
async def test_the_key_of_a_match_leads_to_the_same_actor(orbit_node):
    orbit_node.register(Order)
    for key in ("1", 1, Int32Key(1), None):
        await orbit_node.actor(Order, key).put(Sale(total=0))
    async for key, _ in orbit_node.find(Order):
        await orbit_node.actor(Order, key).add(1)
    assert set(await keys(orbit_node.find(Order, total=1))) == {"1", 1, Int32Key(1), None}


@virtual_time
async def test_a_selective_condition_bounds_what_a_query_reads(orbit_node, monkeypatch):
    orbit_node.register(Order)
    monkeypatch.setattr(_search, "_FIRST", 8)
    sales = [Sale("ann" if key % 50 == 49 else "bob", key) for key in range(200)]
    await asyncio.gather(*(orbit_node.actor(Order, sale.total).put(sale) for sale in sales))
    read, actors = orbit_node.records.read, []

    async def counted(*args, **options):
        pages = await read(*args, **options)
        actors.extend(saved for page in pages for saved in page.actors)
        return pages

    monkeypatch.setattr(orbit_node.records, "read", counted)
    for query, expected in [
        (orbit_node.find(Order, stage=Stage.OPEN, total__gt=0, owner="ann").order_by("total"), [49, 99, 149, 199]),
        (orbit_node.find(Order, owner="bob").order_by("total", descending=True).limit(2), [198, 197]),
        (orbit_node.find(Order, total__gte=150).limit(2), [150, 151]),
    ]:
        actors.clear()
        assert await keys(query) == expected
        assert len(actors) <= 20


# ---------------------------------------------------------------- mistakes


@pytest.mark.parametrize(
    ("make", "problem"),
    [
        (lambda node: node.find(Order, ownr="a"), r"no field 'ownr' \(did you mean owner"),
        (lambda node: node.find("Order", ownr="a"), r"no field 'ownr' \(did you mean owner"),
        (lambda node: node.find(Order, total__ge=1), "no such comparison"),
        (lambda node: node.find(Order, limit=1), r"write find\(…\).limit"),
        (lambda node: node.find(Order, total="1"), "total must be int"),
        (lambda node: node.find("Order", total="1"), "total must be int"),
        (lambda node: node.find(Order, stage="opened"), "must be Stage"),
        (lambda node: node.find(Order, total__lt=None), "than None"),
        (lambda node: node.find(Order, total__startswith=1), "prefix"),
        (lambda node: node.find(Order, note="a"), "Sale.note has no index"),
        (lambda node: node.find(Order).order_by("note"), "Sale.note has no index"),
        (lambda node: node.find(Order).order_by("-total"), "descending=True"),
        (lambda node: node.find(Order).order_by("total").order_by("owner"), "one order"),
        (lambda node: node.find(Order).limit(-1), "whole number"),
        (lambda node: node.find(Order).after("nonsense"), "cursor"),
        (lambda node: node.find("Order", **{f"n{number}": 0 for number in range(33)}), "limit of 32"),
        (lambda node: node.transact(node.find(Order).count), "transaction"),
    ],
)
@virtual_time
async def test_a_mistake_in_a_query_is_named(orbit_node, make, problem):
    orbit_node.register(Order)
    with pytest.raises(InvalidQuery, match=problem):
        await make(orbit_node)


@virtual_time
async def test_a_cursor_of_another_order_is_refused(orbit_node):
    orbit_node.register(Order)
    for key in "abc":
        await orbit_node.actor(Order, key).put(Sale(key))
    cursor = (await orbit_node.find(Order).order_by("owner").limit(1)).cursor
    with pytest.raises(InvalidQuery, match="another query"):
        await orbit_node.find(Order).order_by("owner", descending=True).after(cursor)


@virtual_time
async def test_fields_may_be_named_like_options_and_comparisons(orbit_node):
    names = ["limit", "order_by", "actor", "self_", "size__lt"]
    state = make_dataclass("Odd", [(name, Annotated[int, Indexed], 0) for name in names])
    cls = orbit_node.register(box(state))
    await orbit_node.actor(cls, "a").put(state(1, 2, 3, 4, 5))
    assert await keys(orbit_node.find(cls, limit=1, order_by=2, actor=3, self___lt=5, size__lt=5).limit(1)) == ["a"]


@pytest.mark.parametrize("use", [bool, len, list, lambda query: query[0], lambda query: query == []])
def test_a_query_without_await_says_so(use):
    with pytest.raises(TypeError, match="write `await find"):
        use(MemoryNode(actors=[Order]).find(Order))


@pytest.mark.parametrize(
    ("kind", "value", "prefix"),
    [
        (tuple[date, int], (date(2030, 1, 1), 4), ["2030-01-01"]),
        (tuple[tuple[Stage, Decimal], ...], ((Stage.OPEN, Decimal("1.5")),) * 2, [["open", "1.5"]]),
        (bytes, b"abc", "YQ=="),
    ],
)
@virtual_time
async def test_a_prefix_has_the_same_json_as_a_whole_value(orbit_node, kind, value, prefix):
    state = make_dataclass("Slot", [("place", Annotated[kind | None, Indexed], None)])
    await orbit_node.actor(orbit_node.register(box(state)), "a").put(state(value))
    assert await keys(orbit_node.find("Box", place__startswith=prefix)) == ["a"]


@dataclass
class Bill:
    due: Annotated[datetime | None, Indexed] = None
    price: Annotated[Decimal, Indexed] = Decimal()


@virtual_time
async def test_equal_values_match_and_a_value_without_a_key_fails_its_call(orbit_node):
    cls = orbit_node.register(box(Bill))
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    await orbit_node.actor(cls, "a").put(Bill(noon, Decimal("2.00")))
    with pytest.raises(InvocationFailed, match=r"price is NaN"):
        await orbit_node.actor(cls, "a").put(Bill(noon, Decimal("NaN")))
    assert await keys(orbit_node.find(cls, due=noon.astimezone(timezone(timedelta(hours=2))), price=2)) == ["a"]
    with pytest.raises(InvalidQuery, match="time zone"):
        await orbit_node.find(cls, due__gt=noon.replace(tzinfo=None))


# ---------------------------------------------------------------- classes

Slug = NewType("Slug", Annotated[str, Unique])
Value = TypeVar("Value")


@dataclass
class Holder(Generic[Value]):
    name: Annotated[Value, Indexed()] = ""


def with_attrs():
    attrs = pytest.importorskip("attrs")
    return attrs.make_class("Named", {"name": attrs.field(type=Annotated[str, Indexed], default="")})


def with_pydantic():
    pydantic = pytest.importorskip("pydantic")
    return pydantic.create_model("Named", name=(Annotated[str | None, Indexed, pydantic.Field(max_length=9)], None))


@pytest.mark.parametrize(
    "make",
    [with_attrs, with_pydantic, lambda: Holder[str], lambda: make_dataclass("Named", [("name", Slug | None, None)])],
)
@virtual_time
async def test_each_kind_of_state_has_indexes(orbit_node, make):
    cls = orbit_node.register(box(state := make()))
    await orbit_node.actor(cls, "a").put(state(name="ann"))
    assert await orbit_node.find(cls, name="ann") == [("a", state(name="ann"))]


class Pair(NamedTuple):
    first: Annotated[str, Unique] = ""


@pytest.mark.parametrize(
    ("annotation", "problem"),
    [
        (Annotated[list[str], Indexed], "cannot be a key"),
        (Annotated[Sale, Unique], "inside"),
        (list[Annotated[str, Indexed]], "inside"),
        (Sale, "inside"),
        (Pair, "inside"),
    ],
)
def test_a_field_that_cannot_be_indexed_is_refused_with_its_class(annotation, problem):
    state = make_dataclass("Bad", [("value", annotation | None, field(default=None))])
    with pytest.raises(ConfigurationError, match=f"Bad.value cannot be indexed: .*{problem}"):
        MemoryNode(actors=[box(state)])


def test_a_mark_outside_the_state_is_not_ignored():
    def actor_with(annotation):
        return actor("Marked")(type("Marked", (), {"__annotations__": {"state": Sale, "other": annotation}}))

    with pytest.raises(ConfigurationError, match=r"Marked\.other: .* only on the fields of the state"):
        MemoryNode(actors=[actor_with(Annotated[str, Unique])])
    with pytest.warns(UserWarning, match="no effect on its items"):
        MemoryNode(actors=[actor_with(DurableList[Sale])])
    assert MemoryNode(actors=[actor_with(list[Sale])])


def test_unique_in_the_items_of_a_collection_is_refused_unless_they_are_an_actors_state():
    user = make_dataclass("User", [("mail", Annotated[str | None, Unique], field(default=None))])
    team = actor("Team")(type("Team", (), {"__annotations__": {"users": DurableList[user]}}))
    with pytest.raises(ConfigurationError, match=r"Team\.users: .* could repeat a value"):
        MemoryNode(actors=[team])
    actor("User")(type("UserActor", (), {"__annotations__": {"state": user}}))
    with pytest.warns(UserWarning, match="no effect on its items"):
        MemoryNode(actors=[team])


# ---------------------------------------------------------------- over the network


async def test_clients_and_nodes_without_the_class_find_through_any_node(tmp_path):
    async with (
        OrbitNode(port=0, data_dir=tmp_path / "1", new_cluster=True, secure=False, actors=[Order]) as host,
        OrbitNode(port=0, data_dir=tmp_path / "2", join=[host.url]) as other,
        OrbitClient(other.url) as client,
    ):
        await other.wait_for_members(2)
        for key in ("", 0, Int32Key(0), None):
            await client.actor(Order, key).put(Sale("ann", 1))
        await client.actor(Order, "b").put(Sale("bob", 2))
        for finder in (client, other):
            first = await finder.find(Order, total__gte=1).order_by("total", descending=True).limit(1)
            assert first == [("b", Sale("bob", 2))]
            rest = finder.find("Order", total__gte=1).order_by("total", descending=True).after(first.cursor)
            assert set(await keys(rest)) == {"", 0, Int32Key(0), None}
            assert await finder.find(Order, owner__startswith="a").count() == 4
            assert [index.is_ready for index in await finder.indexes(Order)] == [True] * 3
            with pytest.raises(InvalidQuery, match="no index"):
                await finder.find(Order, note="")
            with pytest.raises(InvalidQuery, match="transaction"):
                await finder.transact(finder.find(Order).count)
            with pytest.raises(AddressableNotFound):
                await finder.find("Nothing")
