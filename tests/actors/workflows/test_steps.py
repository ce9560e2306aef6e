"""Steps: what runs how often, and what the workflow gets back."""

import asyncio
import threading
from datetime import date
from functools import partial
from itertools import pairwise
from types import MethodType

import pytest

from orbit_lite import InvocationFailed, SerializationError, step_key
from orbit_lite.testing import virtual_time

pytestmark = [
    pytest.mark.real_loop,
    pytest.mark.quick,
    pytest.mark.repeated(by="plain"),
    pytest.mark.repeated(by="variants"),
]


@virtual_time
async def test_a_saved_step_never_runs_again_and_each_has_its_own_key(node):
    keys = []

    async def outside(number: int) -> date:
        keys.append(step_key())
        return date(2030, 1, number)

    async def flow(me):
        days = []
        for number in (1, 2, 3):
            days.append(await me.context.step("same name", outside, number))
            await me.context.sleep("1h")
        return [day.day for day in days]

    run = await node.start(flow)
    await asyncio.sleep(4000)
    await node.restart()
    assert await run.result() == await node.run(flow) == [1, 2, 3]
    assert len(keys) == len(set(keys)) == 6


@virtual_time
async def test_an_interrupted_step_runs_again_under_its_key(node):
    keys = []

    async def slow():
        keys.append(step_key())
        await asyncio.sleep(3600)  # far beyond the time limit of a call, and the actor's idle timeout

    async def flow(me):
        await me.context.step("slow", slow)

    run = await node.start(flow)
    await asyncio.sleep(1000)
    assert (await node.job.note("meanwhile"), await run.status()) == (1, "running")
    await node.restart()
    await run.result()
    assert keys == [keys[0]] * 2


@virtual_time
async def test_a_plain_function_runs_on_a_thread(node):
    def where(suffix) -> tuple[bool, str]:
        return threading.current_thread() is threading.main_thread(), step_key()[:0] + suffix

    async def flow(me):
        assert await me.context.step("thread", partial(where, suffix="a")) == (False, "a")
        await me.context.step("own", me.note_on_thread, "b")
        return await me.context.step("lambda", lambda: asyncio.sleep(1, "c"))

    assert await node.run(flow) == "c"
    assert await node.job.notes() == ["b"]


@virtual_time
async def test_retries_pause_longer_each_time_and_survive_a_restart(node):
    times, keys = [], set()

    async def flaky():
        times.append(asyncio.get_running_loop().time())
        keys.add(step_key())
        raise ConnectionError("down")

    async def flow(me):
        with pytest.raises(ConnectionError, match="down"):
            await me.context.step("flaky", flaky, retries=3, backoff="100s")

    run = await node.start(flow)
    await asyncio.sleep(150)
    status = await run.status()
    assert (status, status.problem) == ("waiting", "the step 'flaky' is tried again: ConnectionError: down")
    await node.restart()
    await run.result()
    assert not (await run.status()).problem
    assert [round((later - earlier) / 100 / 2**n) for n, (earlier, later) in enumerate(pairwise(times))] == [1] * 3
    assert len(keys) == 1


@pytest.mark.parametrize("place", ["outside", "own", "other", "transaction"])
@virtual_time
async def test_a_step_that_meets_its_timeout_is_retried_and_leaves_nothing(node, place):
    async def slow(me):
        await me.note("undone")
        await asyncio.sleep(60)

    async def flow(me):
        account = me.context.actor(node.Account, "a")
        work = {
            "outside": (asyncio.sleep, 60),
            "own": (me.call, "slow"),
            "other": (account.add, 1, 60),
            "transaction": (me.context.transact, account.add, 1, 20),
        }[place]
        began = asyncio.get_running_loop().time()
        with pytest.raises(TimeoutError, match="step 'slow' did not end in 5 s"):
            await me.context.step("slow", *work, timeout=5, retries=1, backoff=0)
        assert round(asyncio.get_running_loop().time() - began) == 10
        await me.context.step("patient", *work)

    node.script(slow)
    await node.run(flow)
    assert await node.job.notes() == ["undone"] * (place == "own")
    assert await node.cents("a") == 100 + (place in ("other", "transaction"))


@virtual_time
async def test_an_exception_is_the_same_in_every_replay(node):
    seen = []

    async def refuse():
        raise node.Declined("no funds", 5)

    async def flow(me):
        for work in [(refuse,), (me.context.actor(node.Account, "a").add, -500), (int, "x")]:
            try:
                await me.context.step("fails", *work)
            except (node.Declined, ValueError) as error:
                seen.append((type(error), error.args[0][:8], getattr(error, "cents", None)))
        await me.context.sleep("1h")
        await me.context.step("last", refuse)

    with pytest.raises(node.Declined, match="no funds"):
        await node.run(flow)
    assert (
        seen == [(node.Declined, "no funds", 5), (node.Declined, "too litt", 500), (ValueError, "invalid ", None)] * 2
    )
    assert await node.cents("a") == 100


@virtual_time
async def test_an_exception_whose_class_cannot_be_rebuilt_keeps_its_text(node):
    class Odd(Exception):
        def __new__(cls, *, shops):
            return super().__new__(cls)

        def __init__(self, *, shops):
            super().__init__(f"{shops} shops")

    async def refuse():
        raise Odd(shops=2)

    async def flow(me):
        with pytest.raises(Exception, match="Odd: 2 shops"):
            await me.context.step("fails", refuse)

    await node.run(flow)


@pytest.mark.parametrize("in_transaction", [False, True])
@virtual_time
async def test_the_state_shares_no_object_with_a_workflow(node, in_transaction):
    async def keep(me, given):
        me.state = given["all"][0]
        me.state.notes.append("by the step")

    async def flow(me):
        given = {"all": [node.Notes(["given"])]}
        work = (me.context.transact, keep, me) if in_transaction else (MethodType(keep, me),)
        await me.context.step("keep", *work, given)
        given["all"][0].notes.append("by the workflow")
        await me.context.step("note", me.note, "later")
        return given["all"][0].notes

    assert await node.run(flow) == ["given", "by the workflow"]
    assert await node.job.notes() == ["given", "by the step", "later"]


@virtual_time
async def test_a_transaction_commits_with_the_actors_own_state_or_not_at_all(node):
    async def flow(me):
        async def move(cents: int) -> node.Balance:
            await me.note(f"moved {cents}")
            await me.context.actor(node.Account, "b").add(cents)
            return await me.context.actor(node.Account, "a").add(-cents)

        assert await me.context.step("move", me.context.transact, move, 30) == node.Balance(70)
        with pytest.raises(node.Declined):
            await me.context.step("move", me.context.transact, move, 80)
        await me.context.sleep("1h")

    await node.run(flow)
    assert (await node.cents("a"), await node.cents("b"), await node.job.notes()) == (70, 130, ["moved 30"])


@virtual_time
async def test_a_slow_call_of_another_actor_leaves_the_own_one_free(node):
    async def flow(me):
        await me.context.step("by name", me.context.actor("Account", "a").invoke, "add", 1, 100)
        await me.context.step("itself", me.context.actor(node.Job, "1").note, "step")

    run = await node.start(flow)
    await asyncio.sleep(50)
    await node.actor(node.Job, "1", timeout=1).note("call")
    await run.result()
    assert (await node.cents("a"), await node.job.notes()) == (101, ["call", "step"])


@virtual_time
async def test_a_method_whose_transaction_has_committed_is_not_run_again(node):
    async def pay(me):
        await me.context.transact(me.context.actor(node.Account, "a").add, 1)
        await asyncio.sleep(10)
        return "paid"

    async def flow(me):
        return await me.context.step("pay", me.call, "pay", retries=5)

    node.script(pay)
    assert await node.run(flow) == "paid"
    run = await node.start(flow)
    await asyncio.sleep(5)
    await node.system.close()
    await node.restart()
    with pytest.raises(InvocationFailed, match="interrupted after a transaction of it had committed"):
        await run.result()
    assert await node.cents("a") == 102


@pytest.mark.parametrize(
    ("result", "problem"), [(object(), "annotate"), ("x" * 1_000_000, "past the limit")], ids=["object", "large"]
)
@virtual_time
async def test_a_result_that_cannot_be_saved_fails_the_step_without_a_retry(node, result, problem):
    calls = []

    async def outside():
        calls.append(1)
        return result

    async def flow(me):
        with pytest.raises(SerializationError, match=problem):
            await me.context.step("odd", outside, retries=3)

    await node.run(flow)
    assert calls == [1]


@virtual_time
async def test_a_drain_lets_the_running_step_end_and_begins_no_other(node):
    calls = []

    async def outside(name):
        calls.append(name)
        await asyncio.sleep(5)

    async def flow(me):
        await me.context.step("a", outside, "a")
        await me.context.step("b", outside, "b")

    run = await node.start(flow)
    await asyncio.sleep(1)
    assert (await node.system.drain(20)).cancelled == 0
    assert calls == ["a"]
    await node.restart()
    await run.result()
    assert calls == ["a", "b"]


@virtual_time
async def test_a_run_that_is_lost_again_and_again_pauses(node):
    async def deadly():
        node.system._cells[node.job._reference].durable.turns.commits.lose("the test says so")
        await asyncio.sleep(1)

    steps = [deadly]

    async def flow(me):
        await me.context.step("deadly", steps[-1])

    run = await node.start(flow)
    await asyncio.sleep(600)
    assert "lost 10 times without a new step" in (await run.status()).problem
    steps.append(partial(int))
    await run.resume()
    await run.result()


@virtual_time
async def test_a_step_begins_only_when_the_one_before_is_durable(node):
    commit, unsaved, seen = node.records.commit, [], []

    def slowly(changes):
        async def later(done):
            await done
            await asyncio.sleep(0.01)
            unsaved.remove(changes)

        unsaved.append(changes)
        return asyncio.ensure_future(later(commit(changes)))

    async def look():
        seen.append(len(unsaved))

    async def flow(me):
        for _ in range(3):
            await me.context.step("look", look)

    node.records.commit = slowly
    await node.run(flow)
    assert (seen, unsaved) == ([0, 0, 0], [])
