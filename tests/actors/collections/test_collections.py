"""What a programmer tries with a collection either works, or raises at once and says what to write."""

from __future__ import annotations

import asyncio
import enum
import re
import warnings
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, Final, Generic, TypeVar

import pytest

from orbit_lite import ConfigurationError, DurableDict, DurableList, InvocationFailed, OrbitNode, actor, read_only
from orbit_lite.cli.backup.stores import backup
from orbit_lite.errors import SerializationError
from orbit_lite.model import NodeId
from orbit_lite.raft import Configuration, Member
from orbit_lite.storage import import_snapshot
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]

T = TypeVar("T")


@actor("Forum")
class Forum:
    """It has no state, and its annotations name a class that follows."""

    posts: DurableList[Post]
    counts: DurableDict[str, int]

    async def say(self, who: str, text: str) -> int:
        self.counts[who] = await self.counts.get(who, 0) + 1
        return self.posts.append(Post(who, text))

    @read_only
    async def page(self, start: int) -> list[Post]:
        return await self.posts.slice(start, start + 2)

    async def count(self, who: str) -> int:
        return await self.counts.get(who, 0)

    async def everything(self) -> list[Post]:
        return self.posts

    async def delete(self) -> None:
        del self.state


@dataclass
class Post:
    who: str
    text: str


@virtual_time
async def test_an_actor_with_only_collections_is_durable():
    async with MemoryNode(actors=[Forum]) as node:
        forum = node.actor(Forum, "python")
        assert [await forum.say("ada", text) for text in "abc"] == [0, 1, 2]
        await node.restart()
        assert await forum.page(1) == [Post("ada", "b"), Post("ada", "c")]
        assert await node.actor(Forum, "other").page(0) == []
        with pytest.raises(InvocationFailed, match=re.escape("`await self.posts[:]` is a plain list")):
            await forum.everything()
        await forum.delete()
        assert await forum.page(0) == []
        assert await forum.say("bo", "again") == 0


@pytest.mark.parametrize("texts", ["", "b"])
@virtual_time
async def test_the_next_call_of_a_transaction_finds_a_new_actor_after_a_deletion(texts):
    async def renew():
        await forum.delete()
        assert await forum.page(0) == []
        with pytest.raises(InvocationFailed):
            await forum.everything()
        assert await forum.count("ada") == 0
        return [await forum.say("bo", text) for text in texts]

    async with MemoryNode(actors=[Forum]) as node:
        forum = node.actor(Forum, "python")
        await forum.say("ada", "a")
        assert await node.transact(renew) == [0] * len(texts)
        await node.restart()
        assert await node.find(Forum).count() == len(texts)
        assert await forum.page(0) == [Post("bo", text) for text in texts]


async def test_collections_are_on_disk_and_in_a_backup(tmp_path):
    options = {"port": 0, "node_id": (name := NodeId("n1")), "actors": [Forum]}
    async with OrbitNode(data_dir=tmp_path / "old", new_cluster=True, **options) as node:
        await node.actor(Forum, "python").say("ada", "a")
        await node.consensus.take_snapshot()
        await node.actor(Forum, "python").say("bo", "b")
    assert backup(tmp_path / "old", tmp_path / "backup", everything=False, as_json=True) == 0
    import_snapshot(tmp_path / "backup", tmp_path / "new" / "raft", configuration=Configuration("new", (Member(name),)))
    async with OrbitNode(data_dir=tmp_path / "new", cluster_id="new", raft=True, **options) as node:
        assert await node.actor(Forum, "python").page(0) == [Post("ada", "a"), Post("bo", "b")]
        assert await node.actor(Forum, "python").say("ada", "c") == 2


async def test_an_instance_without_a_node_keeps_its_collections_in_memory():
    forum, other = Forum(), Forum()
    forum.posts = [Post("bo", "first")]
    assert [await forum.say("ada", text) for text in "ab"] == [1, 2]
    (await forum.posts[0]).text = "changed"
    assert await forum.page(0) == [Post("bo", "changed"), Post("ada", "a")]
    assert (await forum.counts.items(), await forum.counts.length()) == ([("ada", 2)], 1)
    assert not other.posts
    with pytest.raises(SerializationError, match="must be int"):
        forum.counts["ada"] = "three"


MISTAKES = {
    "len(self.posts)": "await self.posts.length()",
    "bool(self.posts)": "if await self.posts.length()",
    "'a' in self.posts": "await self.posts.contains(key)",
    "list(self.posts)": "async for key in self.posts",
    "self.posts == {}": "dict(await self.posts.items())",
    "dict(self.posts)": "async for … in self.posts.keys()",
    "sorted(self.posts.items())": "await self.posts.items()",
    "self.posts['a'] += 1": "self.posts[key] = await self.posts[key] + 1",
    "self.posts['a'] = self.posts.get('a', 0) + 1": "await self.posts.get(key)",
    "self.posts['a'] = self.posts.get('b')": "await self.posts.get(key)",
    "self.posts['a'] == 1": "await self.posts[key]",
    "f'{self.posts.length()}'": "await self.posts.length()",
    "not self.posts.contains('a')": "await self.posts.contains(key)",
    "self.drafts['a'].text = 'b'": "await self.drafts[key]",
    "self.drafts['a'].tags.append('b')": "await self.drafts[key]",
    "self.posts.pop('a', None)": "await self.posts.pop(key)",
    "self.posts.setdefault('a', 1)": "await self.posts.setdefault(key, default)",
    "self.posts.set('a', 1)": "self.posts[key] = value",
    "self.posts.delete('a')": "del self.posts[key]",
    "self.posts = None": "self.posts.clear()",
    "self.posts[1] = 1": "a key of `posts` must be str, not 1",
    "self.posts['a' * 2000] = 1": "past the limit of 1,024",
    "self.posts['a'] = 'b'": "a value of `posts` must be int",
    "self.drafts['a'] = Message(5)": "text must be str",
    "self.drafts['a'] = Message('x' * 1_000_000)": "past the limit of 1,000,000",
    "[item for item in self.messages]": "async for item in self.messages",
    "Message() in self.messages": "async for item in self.messages",
    "self.messages[-1].text": "await self.messages[position]",
    "self.messages[::-1]": "self.messages.items(reverse=True)",
    "self.messages = self.messages[-10:]": "await self.messages.slice(start, stop)",
    "import copy; copy.deepcopy(self.messages)": "await self.messages[:]",
    "self.messages + []": "await self.messages[:]",
    "self.messages.insert(0, Message())": "keep their positions",
    "del self.messages[0]": "drop_oldest(count)",
    "del self.messages[:5]": "drop_oldest(count)",
    "self.messages.pop(3)": "pop(0)",
    "self.messages.pop()": "await self.messages.pop()",
    "self.state.last = self.messages": "await self.messages[:]",
    "self.extra = DurableList(); self.extra.append(1)": "declare it in the body of an @actor class",
    "del self.state; self.posts['a'] = 1": "after `del self.state`",
}


@virtual_time
async def test_a_mistake_tells_the_caller_what_to_write_and_changes_nothing(chat):
    for line, advice in MISTAKES.items():

        def script(me, line=line):
            me.messages.append(chat.Message("lost"))
            exec(line, {"self": me, "Message": chat.Message, "DurableList": DurableList})  # noqa: S102

        with pytest.raises(InvocationFailed, match=re.escape(advice)):
            await chat.run(script)
    assert await chat.texts() == []


@virtual_time
async def test_a_result_that_was_not_awaited_tells_the_caller_what_to_write(chat):
    with pytest.raises(InvocationFailed, match=re.escape("write `await self.posts.get(key)`")):
        await chat.actor("Chat", "lobby").invoke("give", chat.number(lambda me: me.posts.get("a")))


@virtual_time
async def test_a_change_that_is_awaited_tells_the_caller_not_to(chat):
    async def script(me):
        await me.messages.append(chat.Message())

    with pytest.raises(InvocationFailed, match="need no `await`"):
        await chat.run(script)


@virtual_time
async def test_a_list_has_the_idioms_of_a_plain_one(chat):
    async def script(me):
        assert not me.messages
        me.messages += [chat.Message(text) for text in "abcde"]
        assert (len(me.messages), await me.messages.length(), (await me.messages[-1]).text) == (5, 5, "e")
        del me.messages[:-3]
        assert [message.text async for message in reversed(me.messages)] == ["e", "d", "c"]
        with pytest.raises(IndexError, match="the list has positions 2 to 4"):
            await me.messages[0]
        assert (await me.messages.pop(0)).text == "c"
        me.messages = await me.messages[-1:]
        assert me.messages.append(chat.Message("f")) == 1
        with pytest.raises(SerializationError):
            me.messages.extend([chat.Message("g"), "no message"])
        with pytest.raises(SerializationError):
            me.messages = ["no message"]

    await chat.run(script)
    assert await chat.texts() == ["e", "f"]
    await chat.run(lambda me: setattr(me, "messages", []))
    assert await chat.texts() == []
    with pytest.raises(IndexError, match="empty list"):
        await chat.run(lambda me: me.messages.pop())
    with pytest.raises(KeyError):
        await chat.run(lambda me: me.posts["nobody"])


@virtual_time
async def test_reads_work_wherever_asyncio_takes_a_coroutine(chat):
    async def script(me):
        task = asyncio.create_task(me.posts.keys())
        assert "Task" in repr(task)
        keys = me.posts.keys()
        assert (await anext(keys), [key async for key in keys]) == ("a", ["b"])
        return await asyncio.gather(me.posts["a"], asyncio.wait_for(me.posts.length(), 1), task)

    await chat.run(lambda me: me.posts.update({"a": 1, "b": 2}))
    assert await chat.saved(script) == [1, 2, ["a", "b"]]


class Color(enum.Enum):
    RED = "red"


@virtual_time
async def test_keys_come_back_as_their_type_and_tuples_have_prefixes(chat):
    await chat.deploy({"days": DurableDict[tuple[Color, date, int], None]})
    keys = [(Color.RED, date(2030, 1, day), number) for day in (1, 2) for number in (-5, 9, 10)]
    await chat.run(lambda me: me.days.update(dict.fromkeys(reversed(keys))))
    assert await chat.saved(lambda me: me.days.keys()) == keys
    assert await chat.read(lambda me: me.days.keys(prefix=keys[3][:2], after=keys[5], reverse=True)) == keys[4:2:-1]
    assert await chat.read(lambda me: me.days.get(keys[0], "absent")) is None


# ------------------------------------------------------------ declarations


class Adder:
    async def add(self) -> int:
        return self.items.append("x")


class Mixin(Adder, Generic[T]):
    items: DurableList[T]


Texts = DurableList[str]


@actor("Inherited")
class Inherited(Mixin[str]):
    pass


@actor("Derived")
class Derived(Inherited):
    others: DurableDict


@actor("Bare")
class Bare(Adder):
    items: DurableList


@actor("Aliased")
class Aliased(Adder):
    items: Final[Annotated[Texts, "a note"]] = []


@actor("Unannotated")
class Unannotated(Adder):
    items = DurableList[str]()


@actor("Initialized")
class Initialized(Adder):
    items: DurableList[str]

    def __init__(self):
        self.items = []
        self.items = DurableList()
        self.alias = self.items

    async def add(self) -> int:
        return self.alias.append("x")


@actor("Data")
@dataclass
class Data(Adder):
    items: DurableList[str] = field(default_factory=DurableList)


@dataclass
@actor("DataOutside")
class DataOutside(Adder):
    items: DurableList[str]


@actor("Slotted")
class Slotted:
    __slots__ = ("context", "items", "state")
    items: DurableList[str]
    add = Adder.add


@pytest.mark.parametrize(
    "cls", [Inherited, Derived, Bare, Aliased, Unannotated, Initialized, Data, DataOutside, Slotted]
)
@virtual_time
async def test_every_way_to_declare_a_collection_works_with_and_without_a_node(cls):
    async with MemoryNode(actors=[cls]) as node:
        assert await node.actor(cls, 1).add() == 0
        await node.restart()
        assert await node.actor(cls, 1).add() == 1
    plain = cls()
    assert [await plain.add(), await plain.add()] == [0, 1]
    assert repr(plain)


@dataclass
class Holder:
    items: DurableList[str] = field(default_factory=DurableList)


def set_state(self):
    self.state = "idle"


@pytest.mark.parametrize(
    ("annotations", "members", "options", "advice"),
    [
        ({"items": "DurableList[Unknown]"}, {}, {}, "define it at the top level"),
        ({"items": DurableList[asyncio.Lock]}, {}, {}, "Bad.items: no JSON stands for Lock"),
        ({"items": DurableDict[Post, int]}, {}, {}, "Post cannot be a key"),
        ({"items": DurableList[DurableList[int]]}, {}, {}, "an attribute of the actor's class"),
        ({"items": dict[str, Texts]}, {}, {}, "tuples as keys"),
        ({"items": Texts | None}, {}, {}, "never None"),
        ({"items": Texts}, {"items": ["a"]}, {}, "begins empty"),
        ({"items": list[str]}, {"items": DurableList()}, {}, "annotate it as a DurableList"),
        ({"state": Texts}, {}, {}, "that name is taken"),
        ({"state": Holder}, {}, {}, "beside `state`"),
        ({"items": Texts, "state": str}, {}, {}, "must be a dataclass"),
        ({"items": Texts}, {"__init__": set_state}, {}, "annotate it with a dataclass"),
        ({"items": Texts}, {"__slots__": ("context",)}, {}, "needs 'state' in its __slots__"),
        ({"items": Texts, "new": Texts}, {"new": DurableList(saved_as="items")}, {}, "two collections are saved as"),
        ({"items": Texts}, {}, {"reentrant": True}, "cannot be reentrant"),
        ({"items": Texts}, {}, {"upgrades": [print]}, "DurableList(upgrades="),
    ],
)
def test_a_class_that_cannot_work_is_refused_before_its_first_call(annotations, members, options, advice):
    cls = type("Bad", (), {"__annotations__": annotations, **members})
    with warnings.catch_warnings(action="ignore"), pytest.raises(ConfigurationError, match=re.escape(advice)):
        MemoryNode(actors=[actor("Bad", **options)(cls)])


def test_a_dataclass_is_told_how_to_give_its_collection_a_default():
    cls = dataclass(type("Bad", (), {"__annotations__": {"items": Texts}}))
    with pytest.raises(ConfigurationError, match=re.escape("field(default_factory=DurableList)")):
        MemoryNode(actors=[actor("Bad")(cls)])


@pytest.mark.parametrize("line", ["self.items.append('a')", "len(self.items)", "self.items = ['a']"])
@virtual_time
async def test_init_is_told_to_use_on_activate(chat, line):
    await chat.deploy({"items": Texts}, __init__=lambda self, scripts: exec(line, {"self": self}))  # noqa: S102
    with pytest.raises(InvocationFailed, match="cannot be used in `__init__`: use it in `async def on_activate"):
        await chat.run(len)
