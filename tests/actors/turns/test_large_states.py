"""Reading a large state does not convert it, and still no change slips through."""

import asyncio
import heapq
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import InvocationFailed, actor, read_only
from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.turns.background import BackgroundTasks
from orbit_lite.actors.values.purity import is_pure
from orbit_lite.actors.values.snapshot import Snapshot, snapshot_of
from orbit_lite.testing import MemoryNode, virtual_time
from tests import needs

pytestmark = pytest.mark.real_loop

PAGE = 2


class Mood(Enum):
    GLAD = "glad"
    SAD = "sad"


class Point(NamedTuple):
    x: int
    tags: list[str]


@dataclass(slots=True)
class Message:
    text: str
    mood: Mood = Mood.GLAD


@dataclass
class Room:
    title: str = "x" * 5_000
    messages: list[Message] = field(default_factory=lambda: [Message("a"), Message("b")])
    scores: dict[str, Any] = field(default_factory=lambda: {"a": 1, "b": 1, "c": 0.0, "d": [[1], []]})
    heap: list[int] = field(default_factory=lambda: [1, 2])
    order: OrderedDict[str, int] = field(default_factory=lambda: OrderedDict(a=1, b=1))
    counts: Counter[str] = field(default_factory=lambda: Counter("ab"))
    recent: deque[int] = field(default_factory=lambda: deque([1, 2]))
    seen: set[int] = field(default_factory=lambda: {1})
    point: Point = field(default_factory=lambda: Point(1, []))
    price: Decimal = Decimal("1.0")


def method(body):
    """Return a method with this code, which has the globals of this file."""
    made = {}
    exec(f"async def run(self):\n    {body}", globals(), made)  # noqa: S102
    return made["run"]


async def hosted(node, body, state=Room):
    """Return an actor whose read-only `run` has this code. Its state has been read often enough for a snapshot."""

    async def get(self):
        return self.state

    def count(self):
        self.state.heap.clear()

    get.__annotations__["return"] = state
    members = {"run": read_only(method(body)), "write": method(body), "get": get, "__annotations__": {"state": state}}
    node.register(cls := actor("Chat")(type("Chat", (), {**members, "count": count})))
    chat = node.actor(cls, "one")
    for _ in range(2):
        await chat.get()
    return chat


CHANGES = [
    "self.state.title = ''",
    "self.state = Room('')",
    "del self.state",
    "self.state.messages[1].text = 'c'",
    "self.state.messages.reverse()",
    "self.count()",
    "me = self; me.count()",
    "(lambda: self.count())()",
    "items = self.state.heap; items += [3]",
    "[items.pop() for items in [self.state.heap]]",
    "sorted([self.state.heap], key=lambda items: items.clear())",
    "heapq.heappush(self.state.heap, 0)",
    "list.append(self.state.heap, 3)",
    "vars(self.state)['title'] = ''",
    "self.state.__dict__.update(title='')",
    "object.__setattr__(self.state.messages[0], 'mood', Mood.SAD)",
    "self.state.scores['a'] = True",
    "self.state.scores['c'] = -0.0",
    "self.state.scores['a'] = self.state.scores.pop('a')",
    "one, other = self.state.scores['d']; other.append(one.pop())",
    "self.state.order.move_to_end('a')",
    "self.state.counts['a'] += 1",
    "self.state.recent.rotate()",
    "self.state.seen.add(2)",
    "self.state.point.tags.append('x')",
    "self.state.price = Decimal('1.00')",
]


@pytest.mark.parametrize("body", CHANGES)
@virtual_time
async def test_a_change_fails_a_read_only_method_and_is_saved_by_another(body):
    async with MemoryNode() as node:
        chat = await hosted(node, body)
        with pytest.raises(InvocationFailed, match="read-only"):
            await chat.run()
        for _ in range(2):
            assert repr(await chat.get()) == repr(Room())
        await chat.write()
        changed = repr(await chat.get())
        await node.restart()
        assert repr(await chat.get()) == changed
        assert changed != repr(Room()) or body == "del self.state"


@dataclass
class Cache:
    title: str = "x" * 5_000
    hits: int = 0

    def get(self):
        self.hits += 1

    @property
    def value(self):
        self.hits += 1


@dataclass
class Sized(Cache):
    def __len__(self):
        self.hits += 1
        return 0


@dataclass
class Groups(Cache):
    groups: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))


@pytest.mark.parametrize(
    ("state", "body"),
    [
        (Cache, "self.state.get()"),
        (Cache, "self.state.value"),
        (Sized, "len(self.state)"),
        (Groups, "self.state.groups['new']"),
    ],
)
@virtual_time
async def test_so_does_a_change_that_looks_like_reading(state, body):
    async with MemoryNode() as node:
        with pytest.raises(InvocationFailed, match="read-only"):
            await (await hosted(node, body, state)).run()


@needs.fast_paths
@pytest.mark.parametrize(
    ("body", "compares"),
    [
        ("return len(self.state.messages) + self.state.point.x", False),
        ("return self.state.scores.get('a') and self.state.title.upper()[:PAGE]", False),
        ("return [Message(one.text).text for one in self.state.messages if one.mood is Mood.GLAD]", False),
        ("return pickle.loads(pickle.dumps(self.state)) == self.state and type(self.state.heap) is list", True),
        ("return await asyncio.sleep(1, self.state.heap)", True),
    ],
)
@virtual_time
async def test_a_reader_converts_nothing(monkeypatch, body, compares):
    async with MemoryNode() as node:
        chat, compared, matches = await hosted(node, body), [], Snapshot.matches
        monkeypatch.setattr(Snapshot, "matches", lambda *args: compared.append(1) or matches(*args))
        monkeypatch.setattr(StateCodec, "_write", None)
        assert await chat.run()
        monkeypatch.undo()
        assert compared or not compares
        assert is_pure(method(body), snapshot_of(Room(), 100).classes) is not compares


@needs.fast_paths
@virtual_time
async def test_models_and_attrs_classes_have_snapshots():
    pydantic, attrs = pytest.importorskip("pydantic"), pytest.importorskip("attrs")

    @attrs.define
    class Line:
        text: str = ""

    class Model(pydantic.BaseModel, extra="allow"):
        lines: list[Any]
        _notes: list[str] = pydantic.PrivateAttr(default_factory=list)

    for change in (
        lambda it: setattr(it.lines[0], "text", "b"),
        lambda it: setattr(it, "extra", 1),
        lambda it: it._notes.append("x"),
        lambda it: it.model_fields_set.clear(),
    ):
        snapshot = snapshot_of(model := Model(lines=[Line("a")]), 100)
        assert snapshot.matches(model)
        assert is_pure(method("return self.state.lines[0].text"), snapshot.classes)
        change(model)
        assert not snapshot.matches(model)


@virtual_time
async def test_a_reader_beside_one_that_changes_the_state_shows_nothing_of_that():
    @actor("Chat")
    class Chat:
        state: Room

        @read_only
        async def spoil(self) -> None:
            self.state.heap.append(3)
            await asyncio.sleep(1)

        @read_only
        async def size(self) -> int:
            return len(self.state.heap)

    async with MemoryNode() as node:
        node.register(Chat)
        chat = node.actor(Chat, "one")
        assert [await chat.size() for _ in range(3)] == [2, 2, 2]
        told = await asyncio.gather(chat.spoil(), chat.size(), return_exceptions=True)
        assert list(map(type, told)) == [InvocationFailed] * 2


@pytest.mark.skipif(sys.implementation.name == "pypy", reason="an ended turn is freed later there")
@virtual_time
async def test_the_last_change_of_a_task_is_saved_and_then_readers_compare_nothing(monkeypatch):
    body = "asyncio.get_running_loop().call_later(0.01, self.state.heap.append, 3)"
    async with MemoryNode() as node:
        chat = await hosted(node, body)
        await chat.write()
        await asyncio.sleep(0.02)
        assert (await chat.get()).heap == [1, 2, 3]
        monkeypatch.setattr(BackgroundTasks, "save", None)
        assert (await chat.get()).heap == [1, 2, 3]
        monkeypatch.undo()


LEAVES = st.sampled_from([None, True, 1, 1.0, 0.0, -0.0, "a", "b"])
KEYS = st.sampled_from("abc")
TREES = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner), max_leaves=8)


@given(st.lists(TREES, max_size=3), st.data())
def test_a_value_that_matches_its_snapshot_has_not_changed(value, data):
    snapshot, before, containers = snapshot_of(value, 1_000), pickle.loads(pickle.dumps(value)), [value]  # noqa: S301
    assert snapshot.matches(value)
    for part in containers:
        containers += [item for item in (part if type(part) is list else part.values()) if type(item) in (list, dict)]
    for part in data.draw(st.lists(st.sampled_from(range(len(containers))).map(containers.__getitem__), max_size=3)):
        if part and data.draw(st.booleans()):
            part.pop(next(iter(part)) if type(part) is dict else 0)
        elif type(part) is dict:
            part[data.draw(KEYS)] = data.draw(TREES)
        else:
            part.append(data.draw(TREES))
    assert not snapshot.matches(value) or repr(value) == repr(before)


def test_a_value_within_itself_or_of_an_unknown_class_has_no_snapshot():
    loop = []
    loop += [loop, loop]
    assert snapshot_of(loop, 1_000) is None
    assert snapshot_of([heapq], 1_000) is None
