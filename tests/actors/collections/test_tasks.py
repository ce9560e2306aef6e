"""A task's change to a value of a collection is saved, as its change to the state is."""

import asyncio
import gc
from contextlib import suppress
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import DurableDict, InvocationFailed, OrbitNode, actor, read_only
from orbit_lite.actors.turns import tracking
from orbit_lite.errors import CommitRefused
from orbit_lite.testing import virtual_time
from tests.actors.collections.scripted import Host
from tests.helpers.tracing import on_each_call

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]


def later(me, change, seconds=5):
    async def wait_and_change():
        await asyncio.sleep(seconds)
        change()

    me.tasks = [*getattr(me, "tasks", ()), asyncio.create_task(wait_and_change())]


def begin(chat, key="a", seconds=5):
    def script(me):
        me.drafts[key] = draft = chat.Message("running")
        later(me, lambda: setattr(draft, "text", "done"), seconds)

    return chat.run(script)


async def saved(chat, key="a"):
    await asyncio.sleep(20)
    before_deactivation = await chat.read(lambda me: me.drafts[key])
    assert await chat.saved(lambda me: me.drafts[key]) == before_deactivation
    return before_deactivation


async def fail(me):
    await me.drafts["a"]
    raise ValueError


async def refused(call):
    with pytest.raises(ValueError, match=r"^$"):
        await call


async def tag(me):
    (await me.drafts["a"]).tags.append("seen")


MEANWHILE = {
    "nothing": lambda chat: asyncio.sleep(0),
    "a read": lambda chat: chat.read(lambda me: me.drafts["a"]),
    "a write": lambda chat: chat.run(lambda me: me.posts.update(a=1)),
    "a failure": lambda chat: refused(chat.run(fail)),
    "a transaction": lambda chat: chat.transact(chat.run, lambda me: me.posts.update(a=1)),
    "a long write": lambda chat: chat.run(lambda me: asyncio.sleep(10)),
    "a long read": lambda chat: chat.read(lambda me: asyncio.sleep(10)),
    "a long read that fails": lambda chat: refused(chat.read(fail_late)),
}


async def fail_late(me):
    await asyncio.sleep(10)
    raise ValueError


@pytest.mark.parametrize("meanwhile", MEANWHILE)
@virtual_time
async def test_the_change_is_saved_whatever_the_actor_does_meanwhile(chat, caplog, meanwhile):
    await begin(chat)
    await MEANWHILE[meanwhile](chat)
    assert (await saved(chat)).text == "done"
    assert "not saved" not in caplog.text


@virtual_time
async def test_a_task_and_a_call_change_the_same_value(chat):
    await begin(chat)
    await chat.run(tag)
    assert await saved(chat) == chat.Message("done", ["seen"])


@pytest.mark.parametrize("others", [0, 200])
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("way", ["an attribute", "a closure", "a global"])
@virtual_time
async def test_a_failed_call_saves_no_change_however_it_has_reached_the_value(chat, way, in_transaction, others):
    outside = []

    def keep(me):
        me.drafts["a"] = draft = chat.Message()
        if way == "an attribute":
            me.draft = draft
        elif way == "a closure":
            me.get_draft = lambda: draft
        else:
            outside.append(draft)
        later(me, list, 3600)

    def change(me):
        draft = me.draft if way == "an attribute" else me.get_draft() if way == "a closure" else outside[0]
        draft.tags.append("call")

    async def change_and_fail(me):
        change(me)
        await fail_late(me)

    async def fail_after_change():
        await chat.run(change)
        raise ValueError

    await chat.run(keep)
    await hold(chat, others)  # so many that the value rests on a shelf
    await refused(chat.transact(fail_after_change) if in_transaction else chat.run(change_and_fail))
    assert (await saved(chat)).tags == []


@virtual_time
async def test_a_tasks_change_beside_a_call_that_fails_is_undone_and_its_next_one_is_logged(chat, caplog):
    def script(me):
        me.drafts["a"] = draft = chat.Message()
        later(me, lambda: draft.tags.append("beside"), 1)
        later(me, lambda: draft.tags.append("after"), 15)
        later(me, lambda: draft, 3600)

    await chat.run(script)
    await refused(chat.run(fail_late))
    assert (await saved(chat)).tags == []
    assert "is not saved" in caplog.text


@virtual_time
async def test_a_tasks_change_that_cannot_be_saved_is_given_up_once(chat, caplog):
    def script(me):
        me.drafts["a"] = draft = chat.Message()
        later(me, lambda: draft.tags.append(object()))
        later(me, list, 3600)

    await chat.run(script)
    await asyncio.sleep(20)
    await chat.run(lambda me: me.posts.update(a=1))
    assert (await saved(chat)).tags == []
    assert caplog.text.count("made a change that is undone") == 1


async def hold(chat, count):
    """Let the actor keep so many values in an attribute, and a task that does not end."""

    def script(me):
        me.held = {str(key): chat.Message() for key in range(count)}
        me.drafts.update(me.held)
        later(me, list, 86_400)

    await chat.run(script)


needs_counts = pytest.mark.skipif(not tracking.HAS_COUNTS, reason="without reference counts, few values are lent")


@needs_counts
@pytest.mark.parametrize(
    "change", [lambda me: me.messages.append(Host.Message()), lambda me: me.held["7"].tags.append("")]
)
@virtual_time
async def test_a_call_encodes_no_more_for_an_actor_that_holds_more_values(chat, change):
    async def encodings(count):
        await chat.restart()
        await hold(chat, count)
        codes = []
        with on_each_call(codes.append):
            for _ in range(3):
                await chat.run(change)
        return codes.count(tracking.Tracked.dump.__code__)

    assert 0 < await encodings(3 * 64 + 1) == await encodings(20 * 64 + 1)


ACTIONS = ["in a call", "by a read", "by a task", "replace", "delete", "fail", "into the state"]


@needs_counts
@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.sampled_from(["0", "1", "70", "129"])), max_size=8))
def test_many_held_values_behave_as_few_do(actions):
    async def act(me, action, key):
        held = me.held[key]
        if action == "by a task":
            later(me, lambda: held.tags.append(action), 1)
        elif action == "by a read":
            (await me.drafts.get(key, Host.Message())).tags.append(action)
        elif action == "replace":
            me.drafts[key] = Host.Message("new")
        elif action == "delete":
            await me.drafts.pop(key, None)
        elif action == "into the state":
            me.state.last = held
        else:
            held.tags.append(action)
            if action == "fail":
                raise ValueError

    @virtual_time
    async def outcome(chat, size):
        seen = []
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("orbit_lite.actors.turns.shelves._SIZE", size)
            await hold(chat, 130)
            for action, key in actions:
                with suppress(ValueError, InvocationFailed):
                    await chat.run(lambda me, action=action, key=key: act(me, action, key))
                    seen.append(action)
                await asyncio.sleep(3 * (action == "by a task"))
                seen.append(await chat.read(lambda me, key=key: me.drafts.get(key)))
            return seen, await chat.saved(lambda me: me.drafts.items())

    assert outcome(Host(), 64) == outcome(Host(), 1000)  # the latter fills no shelf


@virtual_time
async def test_a_value_that_is_in_the_state_too_belongs_to_the_state(chat):
    def both(me):
        me.drafts["a"] = me.state.last = chat.Message("old")
        later(me, lambda: setattr(me.state.last, "text", "new"))

    await chat.run(both)
    assert (await saved(chat)).text == "old"
    assert await chat.read(lambda me: me.state.last.text) == "new"


@virtual_time
async def test_a_value_is_a_copy_again_once_the_tasks_have_ended(chat):
    def script(me):
        me.drafts["a"] = me.kept = chat.Message()
        asyncio.get_running_loop().call_later(1, me.kept.tags.append, "task")

    await chat.run(script)
    await asyncio.sleep(5)
    gc.collect()
    await asyncio.sleep(5)
    with pytest.raises(InvocationFailed, match="changed in place"):
        await chat.run(lambda me: me.kept.tags.append("call"))
    assert (await saved(chat)).tags == ["task"]


@virtual_time
async def test_a_change_raises_if_the_task_has_read_the_value_beside_a_call_that_writes(chat):
    async def finish(me):
        await asyncio.sleep(1)
        draft = await me.drafts["a"]
        with pytest.raises(CommitRefused):
            draft.text = "done"
        await asyncio.sleep(5)
        me.drafts["b"] = draft

    async def write_slowly(me):
        me.state.count += 1
        await asyncio.sleep(3)

    await chat.run(lambda me: me.drafts.update(a=chat.Message("running")))
    [task] = await chat.run(lambda me: [asyncio.create_task(finish(me))])
    await chat.run(write_slowly)
    await task
    assert await saved(chat, "b") == chat.Message("running")


@dataclass
class Upload:
    status: str = "running"


@pytest.mark.slow
@pytest.mark.parametrize("store", ["raft", "postgres"])
async def test_the_change_reaches_every_store(request, tmp_path, store):
    @actor("Uploads")
    class Uploads:
        uploads: DurableDict[str, Upload]

        async def begin(self) -> None:
            self.uploads["cv"] = upload = Upload()
            self.task = asyncio.create_task(self._finish(upload))

        async def _finish(self, upload: Upload) -> None:
            await may_finish.wait()
            upload.status = "done"
            has_finished.set()

        @read_only
        async def status(self) -> str:
            return (await self.uploads["cv"]).status

    may_finish, has_finished = asyncio.Event(), asyncio.Event()
    place = {"data_dir": tmp_path} if store == "raft" else {"state": request.getfixturevalue("database_url")}
    async with OrbitNode(port=0, actors=[Uploads], **place) as node:
        await node.actor(Uploads, "ann").begin()
        may_finish.set()
        await has_finished.wait()
    async with OrbitNode(port=0, actors=[Uploads], **place) as node:
        assert await node.actor(Uploads, "ann").status() == "done"
