"""A habit from `dict` and `list` gives what the builtin gives, or raises and says what to write."""

import asyncio
import gc
import inspect
import re
import sys
from collections.abc import Iterator, MappingView
from contextlib import suppress
from functools import partial

import pytest

from orbit_lite import DurableDict, DurableList, InvocationFailed
from orbit_lite.testing import virtual_time
from tests.actors.collections.scripted import Chat

#: For each member of the builtin, lines that use it. x is the collection, y another one, and r gets the result.
DICT = {
    "__contains__": ["r = 'a' in x"],
    "__delitem__": ["del x['a']"],
    "__eq__": ["r = x == {'a': 1, 'b': 2}", "r = {} == x", "r = x == y"],
    "__ne__": ["r = x != {'a': 1, 'b': 2}", "r = x != y"],
    **{f"__{name}__": [f"r = x {sign} {{}}"] for name, sign in {"lt": "<", "le": "<=", "gt": ">", "ge": ">="}.items()},
    "__getitem__": ["r = x['a']", "r = x['z']", "x['a'] += 1", "r = -x['a']", "r = divmod(x['a'], 2)"],
    "__ior__": ["x |= {'a': 5, 'c': 3}", "x |= [('c', 3)]", "x |= y"],
    "__iter__": ["r = sorted(x)", "r = {**x}", "r = dict(x)", "r = next(iter(x))"],
    "__len__": ["r = len(x)", "r = not x"],
    "__or__": ["r = x | {'c': 3}", "x = x | y"],
    "__ror__": ["r = {'c': 3} | x"],
    "__reversed__": ["r = reversed(x)"],
    "__setitem__": ["x['c'] = 3", "x['a'], x['b'] = x['b'], x['a']", "x, y = y, x"],
    "clear": ["x.clear()"],
    "copy": ["r = x.copy()"],
    "fromkeys": ["r = x.fromkeys('ab', 0)"],
    "get": ["r = x.get('a')", "r = x.get('z')", "r = x.get('z', 0)", "r = x.get('z') or 0"],
    "items": ["r = x.items()", "r = ('a', 1) in x.items()"],
    "keys": ["r = x.keys()", "r = x.keys() & {'a'}", "r = x.keys().isdisjoint('a')"],
    "pop": ["r = x.pop('a')", "r = x.pop('z')", "r = x.pop('z', None)"],
    "popitem": ["r = x.popitem()"],
    "setdefault": ["r = x.setdefault('a', 5)", "r = x.setdefault('c', 5)", "r = x.setdefault('c')"],
    "update": ["x.update()", "x.update(c=3)", "x.update({'c': 3}, c=4)", "x.update([('a', 0)])", "x.update(y)"],
    "values": ["r = x.values()", "r = sum(x.values())"],
}
LIST = {
    "__add__": ["r = x + [1]", "r = [1] + x", "r = x + y"],
    "__contains__": ["r = 1 in x"],
    "__delitem__": [f"del x[{part}]" for part in ("0", "-1", ":", ":1", "1:", ":-1", "0:-2", ":-9", "::2", ":0")],
    "__eq__": ["r = x == [3, 1, 2]", "r = x == y"],
    "__ne__": ["r = x != [3, 1, 2]", "r = x != y"],
    **{f"__{name}__": [f"r = x {sign} [1]"] for name, sign in {"lt": "<", "le": "<=", "gt": ">", "ge": ">="}.items()},
    "__getitem__": [f"r = x[{part}]" for part in ("0", "-1", "3", "-4", ":", "1:", "-9:2", "2:1", "::-1", "'a'")],
    "__iadd__": ["x += [4]", "x += range(2)", "x += y"],
    "__imul__": ["x *= 2"],
    "__iter__": ["r = [*x]", "r = max(x)", "x, y = y, x"],
    "__len__": ["r = len(x)", "r = not x"],
    "__mul__": ["r = x * 2"],
    "__rmul__": ["r = 2 * x"],
    "__reversed__": ["r = reversed(x)"],
    "__setitem__": ["x[0] = 9", "x[-1] = 9", "x[3] = 9", "x[:] = []", "x[0], x[1] = x[1], x[0]"],
    "append": ["x.append(4)"],
    "clear": ["x.clear()"],
    "copy": ["r = x.copy()"],
    "count": ["r = x.count(1)"],
    "extend": ["x.extend(iter([4, 5]))", "x.extend(x)"],
    "index": ["r = x.index(1)"],
    "insert": ["x.insert(0, 9)"],
    "pop": ["r = x.pop()", "r = x.pop(0)", "r = x.pop(-1)", "r = x.pop(1)"],
    "remove": ["x.remove(1)"],
    "reverse": ["x.reverse()"],
    "sort": ["x.sort()"],
}
if sys.implementation.name != "pypy":  # which replaces any TypeError here by "cannot unpack non-iterable"
    LIST["__iter__"].append("r, *_ = x")


ADVICE = r"`.*(await|async for|self\.[xy]).*`"


class Plain:
    pass


async def outcome(me, line, content):
    """Return the result of a line or the class of its error, and what it leaves in x."""
    me.x, me.y, names = content.copy(), content.copy(), {"self": me, "r": None}
    try:
        exec(re.sub(r"\b([xy])\b", r"self.\1", line), names)  # noqa: S102
        result = await names["r"] if inspect.isawaitable(names["r"]) else names["r"]
    except Exception as error:
        if re.search(ADVICE, str(error)):
            raise
        result = type(error)
    left = me.x if isinstance(me, Plain) else await me.x[:] if isinstance(content, list) else dict(await me.x.items())
    return list(result) if isinstance(result, Iterator | MappingView) else result, left


@pytest.mark.parametrize(
    ("kind", "content", "lines"),
    [(DurableDict[str, int | None], {"a": 1, "b": 2}, DICT), (DurableList[int], [3, 1, 2], LIST)],
)
@virtual_time
async def test_each_member_of_the_builtin_does_the_same_or_says_what_to_write(chat, kind, content, lines):
    assert {*dir(content)} - {*dir(object), "__class_getitem__"} <= {*lines}
    await chat.deploy({"x": kind, "y": kind})
    for line in [line for some in lines.values() for line in some]:
        [found] = await asyncio.gather(chat.run(partial(outcome, line=line, content=content)), return_exceptions=True)
        assert found == await outcome(Plain(), line, content) or re.search(ADVICE, str(found)), line


async def swap(me):
    batch, me.messages = me.messages, []
    return [message async for message in batch]


async def swap_and_catch(me):
    with suppress(TypeError):
        await swap(me)


async def swap_for_later(me):
    me.batch, me.messages = me.messages, []


async def swap_if_any(me):
    if batch := me.messages:
        me.messages, me.batch = [], batch


async def swap_after_a_look(me):
    me.batch = me.messages
    me.batch.extend([])
    if await me.batch.length() == len(me.messages):
        me.messages = []


async def swap_after_a_read(me):
    me.batch = me.messages
    if await me.batch[0] in await me.batch[:]:
        me.messages = []


async def swap_back(me):
    batch = me.messages
    del me.messages
    me.messages = batch


async def swap_in_loop(me):
    async for _ in me.messages:
        me.messages = []


async def slice_and_drop(me):
    batch = me.messages[:1]
    me.messages.drop_oldest()
    return [message async for message in batch]


@pytest.mark.parametrize(
    "script",
    [
        swap,
        swap_and_catch,
        swap_for_later,
        swap_back,
        swap_in_loop,
        slice_and_drop,
        swap_if_any,
        swap_after_a_look,
        swap_after_a_read,
    ],
)
@virtual_time
async def test_a_batch_that_is_no_copy_is_refused_and_stays(chat, script):
    await chat.run(lambda me: me.messages.extend(map(chat.Message, "ab")))
    with pytest.raises(InvocationFailed, match=r"await self\.messages"):
        await chat.run(script)
    assert await chat.texts() == ["a", "b"]


@virtual_time
async def test_a_copy_can_be_swapped_and_a_name_from_an_earlier_call_follows_the_attribute(chat):
    async def script(me):
        await asyncio.gather(me.posts.length(), me.posts.contains("a"), me.posts["z"], return_exceptions=True)
        me.kept = [asyncio.create_task(read) for read in (me.posts.items(), me.posts.pop("z"))]
        await asyncio.gather(*me.kept, return_exceptions=True)
        async for _ in me.posts:
            break
        posts = me.posts
        batch, me.posts = dict(await posts.items()), {"b": 2}
        return batch, await me.alias.keys()

    await chat.run(lambda me: (me.posts.update(a=1), setattr(me, "alias", me.posts)))
    assert await chat.run(script) == ({"a": 1}, ["b"])


@pytest.mark.parametrize("method", ["run", "read", "block"])
@virtual_time
async def test_a_read_that_is_never_awaited_fails_its_call(chat, method):
    for script in (lambda me: me.posts.get("a") is None, lambda me: me.messages[0] in {1, 2}):
        with pytest.raises(InvocationFailed, match="was never awaited: write `await self"):
            await chat.run(script, method)


@virtual_time
async def test_a_read_may_be_left_to_a_task(chat):
    assert await (await chat.run(lambda me: asyncio.create_task(me.posts.get("a", 5)))) == 5


@virtual_time
async def test_an_instance_without_a_node_tells_of_the_same_mistakes(chat):
    me = Chat([])
    me.messages.append(chat.Message())
    with pytest.raises(TypeError, match="Read them first"):
        await swap(me)
    with pytest.warns(RuntimeWarning, match=r"self\.posts\.get\(key\)' was never awaited"):
        _ = me.posts.get("a") is None, gc.collect()


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize(("key", "reverse"), [("005x", False), ("z", False), ("045x", True), ("", True)])
@virtual_time
async def test_a_loop_does_not_reach_a_key_that_it_has_added(chat, key, reverse, is_stream):
    async def each(me):
        async for _ in me.posts.keys(reverse=reverse):
            me.posts[key] = 1
            yield 0

    async def script(me):
        return [value async for value in (chat.stream(each) if me is None else each(me))]

    await chat.run(lambda me: me.posts.update({f"{number:03}": 0 for number in range(50)}))
    with pytest.raises(InvocationFailed, match=re.escape("`for key, value in await self.posts.items()`")):
        await (script(None) if is_stream else chat.run(script))


@virtual_time
async def test_a_loop_may_change_values_and_move_keys_out_of_its_way(chat):
    async def script(me):
        async for key, value in me.posts.items(stop="t"):
            me.posts["sum"] = await me.posts.pop("sum") + value
            me.posts["x" + key] = await me.posts.pop(key)
        return await me.posts.length(), await me.posts["xsum"]

    await chat.run(lambda me: me.posts.update({f"{number:03}": 1 for number in range(50)}, sum=0))
    assert await chat.run(script) == (51, 100)


@virtual_time
async def test_a_loop_over_a_list_reaches_what_it_appends(chat):
    async def script(me):
        me.messages.append(chat.Message("a"))
        async for message in me.messages:
            if len(message.text) < 3:
                me.messages.append(chat.Message(message.text + "a"))

    await chat.run(script)
    assert await chat.texts() == ["a", "aa", "aaa"]


@virtual_time
async def test_a_stream_may_change_a_value_that_its_loop_reaches_pages_later(chat):
    async def each(me):
        async for value in me.posts.values():
            me.posts["sum"] = await me.posts["sum"] + 1
            yield value

    await chat.run(lambda me: me.posts.update({f"{number:03}": 0 for number in range(40)}, sum=0))
    assert [value async for value in chat.stream(each)] == [0] * 40 + [40]


@virtual_time
async def test_a_read_that_only_another_branch_awaits_is_harmless(chat):
    async def harmless(self):
        count = self.posts.get("a")
        return await count if self.messages else 0

    async def mistaken(self):
        count = self.posts.get("a")
        return await count if count is None else 0

    assert await chat.run(harmless) == 0
    with pytest.raises(InvocationFailed, match="was never awaited"):
        await chat.run(mistaken)
