"""A DurableDict and a DurableList do what a plain dict and list do, through failures, slow commits and restarts."""

import asyncio
import copy
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from orbit_lite import DurableDict, DurableList, InvocationFailed, actor
from orbit_lite.actors.collections import access as _access
from orbit_lite.testing import MemoryNode


@dataclass
class Model:
    """The list's items stay in `items` when they are dropped, so that positions are indexes."""

    tags: dict = field(default_factory=dict)
    items: list = field(default_factory=list)
    first: int = 0


class Failed(Exception):
    pass


async def put(me, model, key, number):
    me.tags[key], model.tags[key] = [number], [number]


async def delete(me, model, key):
    del me.tags[key]
    model.tags.pop(key, None)


async def pop(me, model, key):
    assert await me.tags.pop(key, None) == model.tags.pop(key, None)


async def get(me, model, key):
    assert await me.tags.get(key) == model.tags.get(key)
    assert await me.tags.contains(key) == (key in model.tags)


async def change_in_place(me, model, key, number):
    (await me.tags.setdefault(key, [])).append(number)
    model.tags.setdefault(key, []).append(number)


async def count(me, model):
    assert await me.tags.length() == len(model.tags)


async def assign(me, model, keys):
    me.tags, model.tags = {key: [0] for key in keys}, {key: [0] for key in keys}


async def scan(me, model, bounds):
    start, stop, after, reverse = (bounds.get(name) for name in ("start", "stop", "after", "reverse"))
    expected = [
        (key, value)
        for key, value in sorted(model.tags.items(), reverse=bool(reverse))
        if (start is None or key >= start) and (stop is None or key < stop) and key.startswith(bounds.get("prefix", ""))
        if after is None or (key < after if reverse else key > after)
    ]
    assert await me.tags.items(**bounds) == expected[: bounds.get("limit")]


async def change_while_scanning(me, model, key):
    previous = None
    async for found, value in me.tags.items():
        assert found == min(key for key in model.tags if previous is None or key > previous)
        assert value == model.tags[found]
        value.append(1)
        model.tags[found].append(1)
        await delete(me, model, key)
        await asyncio.sleep(1)
        previous = found
    assert not [key for key in model.tags if previous is None or key > previous]


async def append(me, model, numbers):
    for number in numbers:
        assert me.items.append([number]) == len(model.items)
        model.items.append([number])


async def drop(me, model, most):
    me.items.drop_oldest(most)
    model.first = min(model.first + most, len(model.items))


async def pop_item(me, model, position):
    if len(model.items) > model.first:
        assert await me.items.pop(position) == (model.items.pop() if position else model.items[model.first])
        model.first += not position


async def change_item(me, model, position, is_in_place):
    found = position if position >= 0 else len(model.items) + position
    if not model.first <= found < len(model.items):
        assert await me.items.get(position) is None
    elif is_in_place:
        (await me.items[position]).append(2)
        model.items[found].append(2)
    else:
        me.items[position], model.items[found] = [3], [3]


async def read_items(me, model, start, stop, limit):
    expected = [pair for pair in list(enumerate(model.items))[start:stop] if pair[0] >= model.first]
    assert me.items.positions == range(model.first, len(model.items))
    assert await me.items[start:stop] == [item for _, item in expected]
    assert await me.items.items(start, stop, reverse=True, limit=limit) == expected[::-1][:limit]


async def clear_items(me, model):
    me.items.clear()
    model.items, model.first = [], 0


async def wait(_, __, seconds):
    await asyncio.sleep(seconds)


async def own_transaction(me, model, steps, fails):
    before = copy.deepcopy(model)

    async def inside():
        await play(me, model, steps)
        if fails:
            raise Failed

    try:
        await me.context.transact(inside)
    except Failed:
        vars(model).update(vars(before))


async def play(me, model, steps):
    for function, *arguments in steps:
        await function(me, model, *arguments)


def step(function, *arguments):
    return st.tuples(st.just(function), *arguments)


keys, numbers, positions = st.text("ab", max_size=3), st.integers(0, 9), st.integers(-6, 8)
limits = st.none() | st.integers(0, 4)
bounds = {"start": keys, "stop": keys, "prefix": keys, "after": keys, "reverse": st.booleans(), "limit": limits}
simple = st.one_of(
    *[step(put, keys, numbers) for _ in range(3)],
    *[step(function, keys) for function in (delete, pop, get, change_while_scanning)],
    step(change_in_place, keys, numbers),
    step(count),
    step(assign, st.lists(keys, max_size=8)),
    step(scan, st.fixed_dictionaries({}, optional=bounds)),
    step(append, st.lists(numbers, min_size=1, max_size=5)),
    step(drop, st.integers(0, 3)),
    step(pop_item, st.sampled_from([0, -1])),
    step(change_item, positions, st.booleans()),
    step(read_items, st.none() | positions, st.none() | positions, limits),
    step(clear_items),
    step(wait, st.integers(1, 4)),
)
methods = st.lists(simple, max_size=6)
with_transactions = st.lists(simple | step(own_transaction, methods, st.booleans()), max_size=6)
events = st.one_of(
    st.tuples(st.just("calls"), st.lists(st.tuples(with_transactions, st.booleans()), min_size=1, max_size=5)),
    st.tuples(st.just("transaction"), st.lists(st.tuples(methods, st.booleans()), max_size=3), st.booleans()),
    st.tuples(st.sampled_from(["restart", "delete"])),
)
EVERYTHING = [(count,), (scan, {}), (read_items, None, None, None)]


@actor("Shelf", errors=[Failed, AssertionError], invocation_timeout=1_000)
class Shelf:
    tags: DurableDict[str, list[int]]
    items: DurableList[list[int]]

    def __init__(self, world):
        self.world = world

    async def run(self, number: int) -> None:
        steps, fails = self.world.methods[number]
        model, saved = copy.deepcopy(self.world.model), self.world.model
        for each in steps:
            await play(self, model, [each])
            if each[0] is own_transaction and not each[2]:
                self.world.model = saved = copy.deepcopy(model)
        await play(self, model, EVERYTHING if number % 3 == 0 else [])
        self.world.model = saved if fails else model
        if fails:
            raise Failed

    async def delete(self) -> None:
        del self.state
        self.world.model = Model()
        await play(self, Model(), EVERYTHING)


class World(MemoryNode):
    """Its commits and reads take time, so that methods run while earlier changes are in flight."""

    def __init__(self, delays):
        super().__init__()
        self.model, self.methods, self.delays = Model(), [], delays
        self.register(Shelf, world=self)
        self.shelf = self.actor(Shelf, "only", timeout=1_000)

    async def _start(self):
        await super()._start()
        self.records._log.propose = self.slowly(self.records._log.propose)
        self.records.read = self.slowly(self.records.read)

    def slowly(self, function):
        async def slow(*arguments, **named):
            self.delays.append(before := self.delays.pop(0))
            await asyncio.sleep(before)
            result = await function(*arguments, **named)
            await asyncio.sleep(self.delays[0])
            return result

        return slow

    async def call(self, steps, fails):
        self.methods.append((steps, fails))
        with suppress(Failed):
            await self.shelf.run(len(self.methods) - 1)

    async def calls(self, methods):
        await asyncio.gather(*(self.call(*method) for method in methods))

    async def transaction(self, methods, fails):
        before = self.model

        async def inside():
            for method in methods:
                await self.call(*method)
            if fails:
                raise InvocationFailed("on purpose")

        try:
            await self.transact(inside, timeout=1_000)
        except InvocationFailed:
            assert fails
            self.model = before

    async def delete(self):
        await self.shelf.delete()


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(st.lists(events, min_size=2, max_size=6), st.lists(st.sampled_from([0, 0.01, 0.1]), min_size=1, max_size=5))
def test_collections_do_what_plain_ones_do(monkeypatch, events, delays):
    monkeypatch.setattr(_access, "_FIRST_PAGE", 1)
    world = World(delays)

    async def scene():
        for name, *arguments in [*events, ("calls", [(EVERYTHING, False)]), ("restart",)]:
            await getattr(world, name)(*arguments)
        await world.call(EVERYTHING, False)

    world.play(scene())
