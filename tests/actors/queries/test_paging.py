"""Pages give each actor once on every store, end without an empty one, and cost what they hold."""

import asyncio
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode

import pytest

from orbit_lite import InvalidQuery, OrbitNode
from orbit_lite.actors.queries import paging, search
from orbit_lite.testing import virtual_time
from tests.actors.queries.orders import Order, Sale
from tests.helpers.tracing import counted_lines

pytestmark = pytest.mark.real_loop


async def pages(query, cursor=None):
    found = [await query.after(cursor)]
    while found[-1].cursor is not None:
        found.append(await query.after(found[-1].cursor))
    return [[key for key, _ in page] for page in found]


async def put(node, sales):
    await asyncio.gather(*(node.actor(Order, key).put(sale) for key, sale in sales.items()))


@pytest.mark.parametrize("store", ["memory", "raft", pytest.param("postgres", marks=pytest.mark.slow)])
async def test_long_keys_that_begin_alike_come_once_each(store, request, tmp_path):
    names = ["世" * length + str(number) for length in (1, 350, 351) for number in range(6)]
    state = request.getfixturevalue("database_url") if store == "postgres" else None
    async with OrbitNode(port=0, actors=[Order], data_dir=tmp_path if store == "raft" else None, state=state) as node:
        await put(node, dict.fromkeys(names, Sale("ann", 1)))
        ann = node.find(Order, owner="ann")
        for query in (ann, node.find(Order), ann.order_by("total", descending=True), ann.scan().order_by("note")):
            found = await pages(query.limit(3))
            assert (len(found), sorted(key for page in found for key in page)) == (6, sorted(names))


@virtual_time
async def test_a_cursor_belongs_to_its_conditions_and_the_last_release_has_the_same_ones(orbit_node):
    orbit_node.register(Order)
    await put(orbit_node, {key: Sale("ann", key) for key in range(3)})
    query = orbit_node.find(Order, owner="ann", total__gte=0).order_by("total")
    cursor = (await query.limit(1)).cursor
    for other in ({"owner": "bob", "total__gte": 0}, {"owner": "ann"}, {"owner": "ann", "total__gt": 0}):
        with pytest.raises(InvalidQuery, match="another query"):
            await orbit_node.find(Order, **other).order_by("total").after(cursor)
    assert await pages(orbit_node.find("Order", total__gte=0, owner="ann").order_by("total"), cursor) == [[1, 2]]
    old = [True, False, "total", "number", "1003", "Order:l:0"]
    assert json.loads(urlsafe_b64decode(cursor)) == old
    assert await pages(query, urlsafe_b64encode(json.dumps(old).encode()).decode()) == [[1, 2]]


@pytest.mark.parametrize("memory", [paging._MEMORY, 1_000])
@virtual_time
async def test_a_remembered_order_shows_no_old_state_and_serves_no_later_query(orbit_node, monkeypatch, memory):
    monkeypatch.setattr(paging, "_MEMORY", memory)
    orbit_node.register(Order)
    await put(orbit_node, {key: Sale("ann", note=key) for key in "abcdefgijklm"})
    query = orbit_node.find(Order, owner="ann").scan().order_by("note").limit(2)
    cursor = (await query.after((await query).cursor)).cursor
    await orbit_node.actor(Order, "e").drop()
    await put(orbit_node, {"f": Sale("bob", note="f")})
    assert await pages(query, cursor) == [[*"gi"], [*"jk"], [*"lm"]]
    await query.after(cursor)
    await put(orbit_node, {"h": Sale("ann", note="h")})
    assert await pages(query) == [[*"ab"], [*"cd"], [*"gh"], [*"ij"], [*"kl"], ["m"]]


@pytest.mark.slow
@virtual_time
async def test_the_work_of_each_kind_of_query_grows_in_step_with_the_actors(orbit_node, monkeypatch):
    for name, value in {"PAGE_ITEMS": 4, "_FIRST": 2}.items():
        monkeypatch.setattr(search, name, value)
    orbit_node.register(Order)
    everyone, ann = orbit_node.find(Order), orbit_node.find(Order, owner="ann")
    jobs = {
        "all": lambda: everyone,
        "count": ann.count,
        "index": lambda: pages(ann.order_by("total", descending=True).limit(3)),
        "conditions": lambda: orbit_node.find(Order, owner__startswith="a", total__gte=0, note__ne="").scan(),
        "ordered scan": lambda: everyone.scan().order_by("note"),
        "its pages": lambda: pages(ann.scan().order_by("note", descending=True).limit(3)),
    }
    counts = {name: [] for name in jobs}
    for size in (16, 160):
        await put(orbit_node, {key: Sale("ann", key, note=str(key * 7919 % size)) for key in range(size)})
        for name, job in jobs.items():
            with counted_lines(counts[name]):
                await job()
    assert {name: (small, large) for name, (small, large) in counts.items() if large > 13 * small} == {}
