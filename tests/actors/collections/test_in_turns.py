"""Collections are part of the turn, whatever runs in it or beside it."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import DurableDict, DurableList, InvocationFailed, Unique, actor, read_only
from orbit_lite.actors.collections import access as _access
from orbit_lite.actors.turns.tracking import Tracked
from orbit_lite.errors import CommitRefused, OverloadedError, StateUnavailable, UniqueViolation
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest
from orbit_lite.model.rows import GetActors
from orbit_lite.testing import MemoryCluster, virtual_time

pytestmark = pytest.mark.real_loop

LOBBY = AddressableReference.of("Chat", "lobby")


def say(chat, text):
    return lambda me: me.messages.append(chat.Message(text))


def stall_commits(chat, *, are_applied=False):
    """Return an event until which no commit is acknowledged."""
    propose, go_on = chat.records._log.propose, asyncio.Event()

    async def stalled(*arguments, **named):
        if not are_applied:
            await go_on.wait()
        reply = await propose(*arguments, **named)
        await go_on.wait()
        return reply

    chat.records._log.propose = stalled
    return go_on


async def leave(chat, work):
    """Let a method start a task that does the work a second later, and return the task."""

    async def later(me):
        await asyncio.sleep(1)
        return await work(me)

    return (await chat.run(lambda me: [asyncio.create_task(later(me))]))[0]


@virtual_time
async def test_a_read_only_method_fails_at_the_line_that_changes_a_collection(chat):
    with pytest.raises(InvocationFailed, match=r"a read-only method cannot change `self\.messages`"):
        await chat.read(say(chat, "lost"))
    assert await chat.texts() == []


@virtual_time
async def test_tasks_of_one_method_lose_no_update(chat):
    async def script(me):
        async def count():
            me.posts["ada"] = await me.posts.get("ada") + 1
            return (await me.messages.pop(0)).text

        return sorted(await asyncio.gather(*(count() for _ in range(50))))

    await chat.run(lambda me: me.posts.update({"ada": 0}))
    await chat.run(lambda me: me.messages.extend(chat.Message(f"{number:02}") for number in range(51)))
    read = chat.records.read

    async def slow(questions):
        pages = await read(questions)
        await asyncio.sleep(0.01)
        return pages

    chat.records.read = slow
    assert await chat.run(script) == [f"{number:02}" for number in range(50)]
    assert await chat.saved(lambda me: me.posts["ada"]) == 50


@virtual_time
async def test_a_retried_call_appends_once_and_gets_the_same_position(chat):
    number = chat.number(say(chat, "once"))
    for attempt in (Attempt.FIRST, Attempt.IF_DURABLE, Attempt.IF_DURABLE):
        request = InvocationRequest(LOBBY, "give", f"[{number}]", call_id="id-1", attempt=attempt)
        assert str(await chat.system.handle(request, source=None)) == "0"
        assert await chat.texts() == ["once"]


@virtual_time
async def test_each_yield_of_a_stream_commits_its_rows(chat):
    async def script(me):
        message = chat.Message("a")
        yield me.messages.append(message)
        message.text = "b"
        yield me.messages.append(chat.Message("c"))
        message.text = "lost"
        me.messages.append(chat.Message("lost"))
        raise ValueError

    with pytest.raises(ValueError):  # noqa: PT011
        async for _ in chat.stream(script):
            pass
    assert await chat.texts() == ["b", "c"]


@virtual_time
async def test_a_stream_scans_rows_that_it_changes_and_commits(chat):
    async def script(me):
        async for key, value in me.posts.items():
            me.posts["z"] = await me.posts["z"] + 1
            del me.posts["c"]
            yield value + len(key)

    await chat.run(lambda me: me.posts.update(dict.fromkeys("abcz", 0)))
    assert [value async for value in chat.stream(script)] == [1, 1, 3]


@virtual_time
async def test_a_stream_converts_the_values_that_it_holds_only_if_one_has_changed(chat, monkeypatch):
    async def script(me):
        messages = await me.messages[:]
        for position in range(100):
            if position == 90:
                messages[0].tags.append("x")
            yield position
        raise ValueError

    await chat.run(lambda me: me.messages.extend(chat.Message() for _ in range(100)))
    dump, dumps = Tracked.dump, []
    monkeypatch.setattr(Tracked, "dump", lambda self: dumps.append(self.key) or dump(self))
    with suppress(ValueError):
        _ = [position async for position in chat.stream(script)]
    assert len(dumps) < 1_000
    assert (await chat.saved(lambda me: me.messages[0])).tags == ["x"]


@dataclass
class Named:
    name: Annotated[str | None, Unique] = None


@virtual_time
async def test_a_call_that_violates_a_unique_index_changes_no_row(chat):
    def claim(me):
        me.state.name = "taken"
        me.log.append("claimed")

    await chat.deploy({"state": Named, "log": DurableList[str]})
    await chat.actor("Chat", "other").invoke("run", chat.number(claim))
    with pytest.raises(UniqueViolation):
        await chat.run(claim)
    assert await chat.run(lambda me: me.log.append("next")) == 0
    assert await chat.saved(lambda me: me.log[:]) == ["next"]


@virtual_time
async def test_hooks_use_collections_and_see_none_after_the_actor_is_deleted(chat):
    seen = []

    async def on_activate(self):
        self.log.append(f"up after {len(self.log)}")

    async def on_deactivate(self):
        seen.append(await self.log[:])
        if self.log:
            self.log.append("down")

    await chat.deploy({"log": DurableList[str]}, on_activate=on_activate, on_deactivate=on_deactivate)
    await chat.run(lambda me: me.log.append("call"))
    assert await chat.saved(lambda me: me.log[:]) == ["up after 0", "call", "down", "up after 3"]
    await chat.run(lambda me: delattr(me, "state"))
    assert await chat.saved(lambda me: me.log[:]) == ["up after 0"]
    assert seen[-1] == []


@virtual_time
async def test_deleting_the_state_clears_the_collections_even_if_a_new_state_follows(chat):
    def reset(me, *, fails):
        state = me.state
        del me.state
        me.state = state
        assert me.messages.append(chat.Message("new")) == 0
        if fails:
            raise ValueError

    await chat.run(say(chat, "old"))
    with suppress(ValueError):
        await chat.run(lambda me: reset(me, fails=True))
    assert await chat.texts() == ["old"]
    await chat.run(lambda me: reset(me, fails=False))
    assert await chat.texts() == ["new"]


@virtual_time
async def test_a_blocking_method_uses_collections_on_its_thread(chat):
    def script(me, *, fails):
        message = asyncio.run(me.messages[0])
        message.text += "!"
        me.messages.append(chat.Message(str(asyncio.run(me.posts.items()))))
        if fails:
            raise ValueError

    await chat.run(lambda me: (me.posts.update({"ada": 1}), say(chat, "a")(me)))
    await chat.run(lambda me: script(me, fails=False), "block")
    with suppress(ValueError):
        await chat.run(lambda me: script(me, fails=True), "block")
    assert await chat.texts() == ["a!", "[('ada', 1)]"]


@virtual_time
async def test_threads_of_one_method_get_different_positions(chat):
    async def script(me):
        def work():
            return [me.messages.append(chat.Message()) for _ in range(300)]

        return await asyncio.gather(*(asyncio.to_thread(work) for _ in range(3)))

    parts = await chat.run(lambda me: asyncio.run(script(me)), "block")
    assert sorted(position for part in parts for position in part) == list(range(900))
    assert len(await chat.texts()) == 900


# ------------------------------------------------------------ tasks that outlive their method


@virtual_time
async def test_a_leftover_task_commits_by_itself(chat):
    async def work(me):
        me.messages.append(chat.Message("a"))
        message = await me.messages[0]
        await asyncio.sleep(1)
        message.text = "b"
        await asyncio.sleep(5)

    await (await leave(chat, work))
    assert await chat.texts() == ["b"]


@virtual_time
async def test_a_leftover_task_reads_only_what_is_saved_while_a_call_has_changes(chat):
    async def work(me):
        seen = len(me.messages), await me.posts.items(), await me.posts.length(), await me.posts.get("bo")
        with pytest.raises(CommitRefused):
            me.posts["cy"] = 3
        return seen

    async def slow(me):
        me.posts = {"bo": 2, "di": 4}
        me.messages.append(chat.Message())
        await asyncio.sleep(2)

    await chat.run(lambda me: me.posts.update({"ada": 1}))
    task = await leave(chat, work)
    await chat.run(slow)
    assert await task == (0, [("ada", 1)], 1, None)
    assert await chat.saved(lambda me: me.posts.keys()) == ["bo", "di"]


@virtual_time
async def test_a_task_of_an_earlier_activation_does_not_disturb_the_next_one(chat):
    async def work(me):
        with pytest.raises(CommitRefused):
            await me.posts["ada"]
        with pytest.raises(CommitRefused):
            me.posts["ada"] = 0

    async def slow(me):
        me.posts["ada"] = 2
        await asyncio.sleep(2)

    await chat.run(lambda me: me.posts.update({"ada": 1}))
    task = await leave(chat, work)
    await chat.run(lambda me: me.context.deactivate())
    await chat.run(slow)
    await task
    assert await chat.saved(lambda me: me.posts["ada"]) == 2


# ------------------------------------------------------------ the store


@virtual_time
async def test_calls_see_changes_in_flight_without_waiting_for_them(chat):
    seen = []

    async def script(me, key):
        me.posts[key] = 1
        del me.posts["old"]
        seen.append((await me.posts.length(), await me.posts.keys()))

    await chat.run(lambda me: me.posts.update({"old": 0, "a": 0}))
    go_on = stall_commits(chat)
    calls = asyncio.gather(*(chat.run(lambda me, key=key: script(me, key)) for key in "abc"))
    await asyncio.sleep(1)
    assert seen == [(1, ["a"]), (2, ["a", "b"]), (3, ["a", "b", "c"])]
    go_on.set()
    await calls
    assert await chat.read(lambda me: me.context.recorder.activation.buffer.bytes_in_flight) == 0


@virtual_time
async def test_a_row_counts_once_while_both_the_store_and_the_buffer_have_it(chat):
    async def script(me):
        await asyncio.sleep(1)
        return await me.posts.length()

    await chat.run(lambda me: me.posts.update({"a": 0}))
    assert await chat.run(lambda me: me.posts.length()) == 1
    go_on = stall_commits(chat, are_applied=True)
    calls = asyncio.gather(chat.run(lambda me: me.posts.update({"b": 0})), chat.run(script))
    await asyncio.sleep(2)
    go_on.set()
    assert (await calls)[1] == 2


@virtual_time
async def test_a_change_beside_a_transaction_that_is_committing_is_saved_with_the_method(chat):
    async def script(me):
        async def inside():
            me.messages.append(chat.Message("inside"))

        transaction = asyncio.create_task(me.context.transact(inside))
        await asyncio.sleep(1)
        me.messages.append(chat.Message("beside"))
        go_on.set()
        await transaction

    await chat.run(say(chat, "first"))
    go_on = stall_commits(chat)
    await chat.run(script)
    assert await chat.texts() == ["first", "inside", "beside"]


@virtual_time
async def test_a_scan_skips_the_items_that_are_dropped_meanwhile(chat):
    async def script(me):
        return [message.text async for message in me.messages if not me.messages.drop_oldest(2)]

    await chat.run(lambda me: me.messages.extend(map(chat.Message, "abcde")))
    assert await chat.run(script) == ["a", "c", "e"]


@pytest.mark.parametrize("is_reversed", [False, True])
@pytest.mark.parametrize("page", [1, 2])
@virtual_time
async def test_a_scan_finds_a_deleted_row_that_is_back_when_its_next_page_comes(chat, is_reversed, page, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.collections.access._GROWTH", 4)  # so the scan has a third page
    read, pages = chat.records.read, []

    async def script(me):
        async def read_and_put(questions):
            pages.append(questions)
            if len(pages) == page + 1:
                me.posts[first] = 2
            return await read(questions)

        first, last = ("0999", "0000") if is_reversed else ("0000", "0999")
        for key in await me.posts.keys():
            if key != last:
                del me.posts[key]
        chat.records.read = read_and_put
        return await me.posts.items(reverse=is_reversed) == [(first, 2), (last, 1)]

    await chat.run(lambda me: me.posts.update({f"{number:04}": 1 for number in range(1000)}))
    assert await chat.run(script)


@virtual_time
async def test_a_scan_finds_the_keys_that_a_failed_call_has_drained(chat):
    async def drain(me):
        while first := await me.posts.keys(limit=1):
            del me.posts[first[0]]
        raise KeyError

    await chat.run(lambda me: me.posts.update(a=1, b=2))
    with pytest.raises(KeyError):
        await chat.run(drain)
    assert await chat.run(lambda me: me.posts.keys()) == ["a", "b"]


@virtual_time
async def test_a_scan_finds_the_items_that_a_rollback_has_brought_back(chat):
    async def script(me):
        async def drop():
            me.messages.drop_oldest(3)
            assert (await anext(newest_first)).text == "d"
            raise KeyError

        newest_first = aiter(reversed(me.messages))
        assert (await anext(newest_first)).text == "e"
        with suppress(KeyError):
            await me.context.transact(drop)
        return [message.text async for message in newest_first]

    await chat.run(lambda me: me.messages.extend(map(chat.Message, "abcde")))
    assert await chat.run(script) == ["c", "b", "a"]


@virtual_time
async def test_calls_wait_while_too_many_rows_are_in_flight(chat):
    ran = []
    await chat.run(say(chat, "first"))
    go_on = stall_commits(chat)
    calls = asyncio.gather(*(chat.run(lambda me: ran.append(say(chat, "x" * 900_000)(me))) for _ in range(12)))
    await asyncio.sleep(1)
    assert len(ran) == 10
    go_on.set()
    await calls
    assert ran == list(range(1, 13))


@virtual_time
async def test_a_task_cannot_fill_the_memory_while_the_store_stalls(chat, monkeypatch):
    async def work(me):
        while True:
            me.messages.append(chat.Message("x" * 1_000))
            await asyncio.sleep(0.01)

    monkeypatch.setattr(_access, "LARGEST_IN_FLIGHT", 10_000)
    task = await leave(chat, work)
    go_on = stall_commits(chat)
    with pytest.raises(OverloadedError, match="wait to be saved"):
        await task
    go_on.set()


@virtual_time
async def test_one_turn_has_a_limit_to_which_overwritten_rows_do_not_count(chat):
    def script(me, keys):
        for key in keys:
            me.drafts[key] = chat.Message("x" * 900_000)

    await chat.run(lambda me: script(me, "a" * 12))
    with pytest.raises(InvocationFailed, match="past the limit of 8,388,608: spread the changes over several calls"):
        await chat.run(lambda me: script(me, "bcdefghijk"))
    assert await chat.saved(lambda me: me.drafts.keys()) == ["a"]


@virtual_time
async def test_a_call_reads_only_the_rows_that_it_touches(chat):
    async def script(me):
        me.messages.append(chat.Message())
        me.messages.drop_oldest(1_000)
        me.posts["new"] = await me.posts["7"]
        return len(me.messages), await me.posts.length(), len(await me.messages[-3:])

    await chat.run(lambda me: me.messages.extend([chat.Message()] * 2_000))
    await chat.run(lambda me: me.posts.update((str(number), number) for number in range(2_000)))
    await chat.restart()
    read, rows = chat.records.read, []

    async def counted(questions, **options):
        pages = await read(questions, **options)
        if not isinstance(questions[0], GetActors):  # the saved names of the class
            rows.extend(pages[0].rows)
        return pages

    chat.records.read = counted
    assert await chat.run(script) == (1_001, 2_001, 3)
    assert len(rows) == 4


@virtual_time
async def test_a_method_cannot_mistake_a_failed_read_for_a_missing_row(chat):
    async def script(me):
        try:
            count = await me.posts["ada"]
        except Exception:  # noqa: BLE001
            count = 0
        me.posts["ada"] = count + 1

    async def fail_once(_):
        chat.records.read = read
        raise StateUnavailable("the database is down")

    await chat.run(lambda me: me.posts.update({"ada": 5}))
    read, chat.records.read = chat.records.read, fail_once
    with pytest.raises(CommitRefused, match=r"its rows cannot be read: .*the database is down"):
        await chat.run(script)
    await chat.run(script)
    assert await chat.saved(lambda me: me.posts["ada"]) == 6


# ------------------------------------------------------------ several nodes


@actor("Ledger", errors=[ValueError])
class Ledger:
    entries: DurableList[int]
    totals: DurableDict[str, int]

    async def book(self, cents: int) -> int:
        self.totals["all"] = await self.totals.get("all", 0) + cents
        return self.entries.append(cents)

    async def pay(self, to: int, cents: int) -> None:
        async def inner():
            await self.context.actor(Ledger, to).book(cents)

        async def both():
            await self.book(-cents)
            await self.context.transact(inner)
            if cents > 100:
                raise ValueError

        await self.context.transact(both)

    @read_only
    async def read(self) -> tuple[list[int], int, str]:
        return await self.entries[:], await self.totals.get("all", 0), self.context.node_id.key


@pytest.mark.parametrize("cluster", [MemoryCluster(actors=[Ledger])])
@virtual_time
async def test_conflicting_transactions_commit_their_rows_once_and_the_rows_move_with_the_actor(cluster):
    async def pay(number):
        with suppress(ValueError):
            await cluster.actor(Ledger, number % 4).pay((number + 1) % 4, 101 if number > 11 else number + 1)

    await asyncio.gather(*map(pay, range(16)))
    before = [await cluster.actor(Ledger, key).read() for key in range(4)]
    assert sorted(cents for entries, _, _ in before for cents in entries) == [*range(-12, 0), *range(1, 13)]
    assert all(sum(entries) == total for entries, total, _ in before)
    assert len({node for _, _, node in before}) > 1
    cluster.kill(before[0][2])
    entries, total, node = await cluster.actor(Ledger, 0).read()
    assert (entries, total) == before[0][:2]
    assert node != before[0][2]
