"""A cancellation that has waited for a step skips no cleanup, and is not lost."""

import asyncio
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite import InvocationFailed
from orbit_lite.testing import virtual_time
from orbit_lite.testing.clock import run
from tests.actors.workflows.flows import cancel, child_of, fail, hold
from tests.actors.workflows.replays import replaying
from tests.actors.workflows.scripted import Node

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]

CLEANUPS = ["finally", "class", "generator", "stack", "parallel"]
# Before that, asyncio itself raises no TimeoutError in a task that was cancelled.
CLEANUPS += ["limited"] * (sys.version_info >= (3, 11, 3))
TASKS = ["task", "gather", "lone gather", "group", "group body", "wrapped group", "wait_for"]
CAUSES = ["cancel", "method", "transaction", "parent", "parent beside", "timeout", "wait_for", "failure", "signal"]


class Program:
    """Wraps a long step in layers, the outermost first. It runs on plain asyncio if it has no actor."""

    def __init__(self, effects, last, me=None):
        self.effects, self.last, self.me = effects, last, me

    def step(self, name, function, *args):
        return self.me.context.step(name, function, *args) if self.me else function(*args)

    async def effect(self, name):
        await asyncio.sleep(1)
        self.effects.append(name)

    async def clean(self, name="exit"):
        for part in "ab":
            await self.step(name + part, self.effect, name + part)

    async def __aenter__(self):
        pass

    async def __aexit__(self, *_):
        await self.clean()

    @asynccontextmanager
    async def resource(self):
        try:
            yield
        finally:
            await self.clean("resource")

    @asynccontextmanager
    async def group(self):
        async with asyncio.TaskGroup() as group:
            yield group

    async def sibling(self):
        try:
            await asyncio.sleep(200)
            await self.clean("too late")
        finally:
            await self.clean("sibling")

    async def do(self, layer=None, *inner):
        work = self.do(*inner) if layer else self.last()
        match layer:
            case "finally" | "parallel" | "limited":
                try:
                    await work
                finally:
                    if layer == "limited":
                        with suppress(TimeoutError):
                            async with asyncio.timeout(2):
                                await asyncio.sleep(10_000)
                    await (asyncio.gather(*map(self.clean, "xy")) if layer == "parallel" else self.clean(layer))
            case "class" | "generator":
                async with self if layer == "class" else self.resource():
                    await work
            case "stack":
                async with AsyncExitStack() as stack:
                    stack.push_async_callback(self.clean, "callback")
                    await stack.enter_async_context(self.resource())
                    await work
            case "task":
                await asyncio.create_task(work)
            case "gather" | "lone gather":
                await asyncio.gather(work, *([self.sibling()] if layer == "gather" else []))
            case "group" | "wrapped group":
                async with asyncio.TaskGroup() if layer == "group" else self.group() as group:
                    group.create_task(work)
                    group.create_task(self.sibling())
            case "group body":
                async with self.group() as group:
                    group.create_task(self.sibling())
                    await work
            case "wait_for":
                await asyncio.wait_for(work, 10_000)
            case _:
                await work

    async def main(self, layers):
        await self.do(*layers)
        await self.clean("too late")


async def on_asyncio(layers):
    task = asyncio.create_task(Program(effects := [], lambda: hold(None)).main(layers))
    await asyncio.sleep(1)
    task.cancel()
    await asyncio.sleep(500)
    return sorted(effects)


async def on_engine(node, layers, cause, seconds, in_transaction):
    def work(me):
        transact = [me.context.transact] * in_transaction
        return Program(effects, lambda: me.context.step("last", *transact, me.call, "long"), me).main(layers)

    async def flow(me):
        match cause:
            case "timeout":
                async with asyncio.timeout(1):
                    await work(me)
            case "wait_for":
                await asyncio.wait_for(work(me), 1)
            case "failure":
                async with asyncio.TaskGroup() as group:
                    group.create_task(me.context.step("fail", fail))
                    await work(me)
            case "signal":
                me.task = asyncio.create_task(work(me))
                await me.context.wait("stop")
            case "parent" | "parent beside":
                await child_of(me, "work", key="1" if cause == "parent beside" else "2")
            case _:
                await work(me)

    effects = []
    node.scripts |= {"long": lambda _: asyncio.sleep(seconds), "work": work}
    started = await node.start(flow, id="run")
    await asyncio.sleep(1)
    match cause:
        case "cancel" | "parent" | "parent beside":
            await started.cancel()
        case "method":
            await node.call(cancel)
        case "transaction":
            await node.transact(started.cancel)
        case "signal":
            await node.job.tell("stop")
    await asyncio.sleep(500)
    ends = {"timeout": "failed", "wait_for": "failed", "failure": "failed", "signal": "completed"}
    assert (status := await started.status()) == ends.get(cause, "cancelled"), status.problem
    return sorted(effects)


@pytest.mark.slow
@given(
    st.lists(st.sampled_from(CLEANUPS + TASKS), min_size=1, max_size=4, unique=True),
    st.sampled_from(CAUSES),
    st.sampled_from([1.2, 4]),
    st.booleans(),
    st.booleans(),
)
@example(["task", "finally"], "cancel", 4, False, False)
def test_it_cleans_up_as_on_plain_asyncio(layers, cause, seconds, in_transaction, replays):
    expected = run(on_asyncio(layers))
    with replaying(replays and cause != "failure"):  # a failure that is lost comes anew, and so is not late
        assert (node := Node()).play(on_engine(node, layers, cause, seconds, in_transaction)) == expected


async def guarded(me):
    try:
        await me.context.step("last", me.call, "hold")
    finally:
        await me.context.step("clean", me.note, "clean")


async def cancelled(node, flow):
    node.scripts.setdefault("hold", hold)
    started = await node.start(flow)
    await asyncio.sleep(1)
    await asyncio.gather(started.cancel(), asyncio.sleep(200))
    return await started.status(), await node.job.notes()


@virtual_time
async def test_a_run_that_has_only_cleanup_left_completes(node):
    assert await cancelled(node, guarded) == ("completed", ["clean"])


@virtual_time
async def test_on_an_unknown_python_the_run_pauses_and_a_known_one_finishes_its_cleanup(node, monkeypatch):
    async def flow(me):
        await guarded(me)
        await me.context.step("after", me.note, "after")

    node.script(hold)
    with monkeypatch.context() as patch:
        patch.setattr("orbit_lite.actors.workflows.replay.tasks.task.IS_KNOWN_PYTHON", False)
        started = await node.start(flow)
        await asyncio.sleep(1)
        await asyncio.gather(started.cancel(), asyncio.sleep(200))
        assert (await started.status(), await node.job.notes()) == ("paused", [])
    await started.resume()
    await asyncio.sleep(200)
    assert (await started.status(), await node.job.notes()) == ("cancelled", ["clean"])


@virtual_time
async def test_on_an_unknown_python_timely_cancellations_go_on(node, monkeypatch):
    async def flow(me):
        try:
            await me.context.step("first", int)
            with suppress(TimeoutError):
                async with asyncio.timeout(0.5):
                    await me.context.wait("never")
            await me.context.wait("never")
        finally:
            await me.context.step("clean", me.note, "clean")

    monkeypatch.setattr("orbit_lite.actors.workflows.replay.tasks.task.IS_KNOWN_PYTHON", False)
    assert await cancelled(node, flow) == ("cancelled", ["clean"])


@virtual_time
async def test_it_outlasts_a_start_over(node):
    async def flow(me):
        await guarded(me)
        me.context.start_over("flow")

    assert await cancelled(node, flow) == ("cancelled", ["clean"] * 2)


@virtual_time
async def test_only_a_handler_that_would_take_it_is_cleanup(node):
    async def flow(me):
        try:
            try:
                await me.context.step("last", me.call, "hold")
            except BaseException:
                await me.context.step("undo", me.note, "undo")
                raise
        except KeyError:
            await me.context.step("other card", me.note, "other card")

    node.scripts["hold"] = lambda _: fail(5)
    assert await cancelled(node, flow) == ("cancelled", ["undo"])


@virtual_time
async def test_it_interrupts_the_cleanup_in_which_it_came(node):
    async def flow(me):
        try:
            await me.context.step("first", int)
        finally:
            await guarded(me)
            await me.context.wait("never")

    assert await cancelled(node, flow) == ("cancelled", ["clean"])


@pytest.mark.parametrize("has_more", [False, True])
@virtual_time
async def test_a_time_limit_ends_with_its_block_and_begins_anew_in_a_retry(node, has_more):
    async def flow(me):
        async with asyncio.timeout(5):
            await guarded(me)
            if has_more:
                await me.context.sleep(1)
        await me.context.step("after", me.note, "after")

    node.script(hold)
    started = await node.start(flow)
    if has_more:
        with pytest.raises(InvocationFailed, match="TimeoutError"):
            await started.result(100)
        await started.retry()
    await started.result(100)
    assert await node.job.notes() == ["clean", "after"]


@virtual_time
async def test_a_step_that_it_has_interrupted_meanwhile_does_not_run_again(node):
    async def charge():
        begun.append("charge")
        await asyncio.sleep(100)

    async def flow(me):
        task = asyncio.ensure_future(me.context.step("charge", charge))
        await me.context.step("last", me.call, "hold")
        await asyncio.shield(task)

    begun = []
    assert (await cancelled(node, flow), begun) == (("cancelled", []), ["charge"])


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("cause", ["time", "signal"])
@virtual_time
async def test_a_line_of_steps_lets_a_time_or_a_signal_pass(node, cause, in_transaction):
    async def work(me):
        await asyncio.sleep(3)
        await me.note("work")

    async def branch(me):
        try:
            await me.context.step("work", *[me.context.transact] * in_transaction, me.call, "work")
        finally:
            await me.context.step("clean", me.note, "clean")

    async def flow(me):
        me.tasks = [asyncio.create_task(branch(me)) for _ in range(5)]
        await me.context.wait("stop", timeout=2 if cause == "time" else None)

    node.script(work)
    started = await node.start(flow)
    await asyncio.sleep(1)
    if cause == "signal":
        await node.job.tell("stop")
    await started.result(100)
    assert await node.job.notes() == ["work"] + ["clean"] * 5


@pytest.mark.parametrize("limit", [None, 1])
@virtual_time
async def test_it_comes_before_a_step_that_a_deploy_adds_after_the_long_one(node, limit):
    async def flow(me):
        async with asyncio.timeout(limit):
            try:
                await me.context.step("last", me.call, "hold")
                for name in added:
                    await me.context.step(name, me.note, name)
            finally:
                await me.context.step("refund", me.note, "refund")
                await me.context.sleep(100)
                await me.context.step("release", me.note, "release")

    added = []
    node.script(hold)
    started = await node.start(flow)
    await asyncio.sleep(1)
    if limit is None:
        await started.cancel()
    await asyncio.sleep(50)
    added.append("ship")
    await asyncio.sleep(300)
    assert await node.job.notes() == ["refund", "release"]
    assert await started.status() == ("failed" if limit else "cancelled")
