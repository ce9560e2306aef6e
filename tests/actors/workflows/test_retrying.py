"""A failed run can be found, retried or given up."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass
from uuid import uuid4

import pytest

from orbit_lite import InvocationFailed, ParseError, RunNotFound, WorkflowCancelled, step_key
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


class Shop:
    """Its step "ship" and its `typo` fail until it is mended."""

    def __init__(self):
        self.done, self.keys, self.is_broken = [], [], True

    async def do(self, what, seconds):
        await asyncio.sleep(seconds)
        if what == "ship":
            self.keys.append(step_key())
            self.typo()
        self.done.append(what)

    def step(self, me, what, seconds=1):
        return me.context.step(what, self.do, what, seconds, retries=1)

    def typo(self):
        if self.is_broken:
            raise NameError


async def plain(me, shop):
    await shop.step(me, "ship")


async def typo(me, shop):
    with suppress(ValueError):
        await me.context.step("handled", int, "x")
    await me.context.sleep(1)
    shop.typo()
    await shop.step(me, "ship")


async def wrong_argument(me, shop):
    await me.context.step("parse", int, "x" if shop.is_broken else "1")
    await shop.step(me, "ship")


async def in_limit(me, shop):
    async with asyncio.timeout(60):
        await shop.step(me, "ship")


async def too_slow(me, shop):
    await asyncio.wait_for(shop.step(me, "ship", 100 if shop.is_broken else 1), 60)


async def in_group(me, shop):
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.step(me, "ship"))
        group.create_task(me.context.step("slow", asyncio.sleep, 100))
        group.create_task(me.context.sleep(100))


async def unlinked(me, shop):
    if any(await asyncio.gather(shop.step(me, "ship"), me.context.sleep(9), return_exceptions=True)):
        raise RuntimeError


async def own_loop(me, shop):
    for _ in range(3):
        with suppress(NameError):
            return await shop.step(me, "ship")
        await me.context.sleep(5)
    raise RuntimeError


async def two_fail(me, shop):
    async def check():
        shop.typo()

    async with asyncio.TaskGroup() as group:
        for name in "ab":
            group.create_task(me.context.step(name, check))
    await shop.step(me, "ship")


async def children(me, _):
    flow = me.context.actor(type(me), "2").flow
    await asyncio.gather(me.context.step("a", flow, "plain"), me.context.step("b", flow, "sleeper"))


async def refunds(me, shop):
    try:
        await shop.step(me, "ship")
    except NameError:
        await shop.step(me, "undo")
        raise RuntimeError from None


async def typo_and_finally(me, shop):
    async def undo():
        await shop.step(me, "undo")

    try:
        await typo(me, shop)
    finally:
        await asyncio.shield(undo())


async def raises_later(me, shop):
    if error := (await asyncio.gather(shop.step(me, "ship"), return_exceptions=True))[0]:
        await shop.step(me, "undo")
        raise error


async def sibling_cleans_up(me, shop):
    async def hold():
        try:
            await me.context.sleep(100)
        except asyncio.CancelledError:
            await shop.step(me, "undo")
            raise

    await asyncio.gather(hold(), typo(me, shop))


async def child_cleans_up(me, _):
    await me.context.step("a", me.context.actor(type(me), "2").flow, "refunds")


CLEAN = [refunds, typo_and_finally, raises_later, sibling_cleans_up, child_cleans_up]


@pytest.mark.parametrize(
    "body", [plain, typo, wrong_argument, in_limit, too_slow, in_group, unlinked, children, *CLEAN]
)
@virtual_time
async def test_a_retry_keeps_what_was_done_and_asks_after_a_cleanup(node, body):
    async def flow(me):
        await shop.step(me, "charge")
        await body(me, shop)
        await me.context.sleep("1h")

    shop, force = Shop(), body in CLEAN
    node.scripts.update(plain=lambda me: plain(me, shop), refunds=lambda me: refunds(me, shop))
    node.scripts.update(sleeper=lambda me: me.context.sleep("5h"))
    run = await node.start(flow)
    for is_broken in (True, False):
        await asyncio.sleep(3600)
        await node.restart()
        assert [one.id async for one in node.runs(node.job.flow, status="failed")] == [run.id]
        shop.is_broken = is_broken
        if force and is_broken:
            with pytest.raises(InvocationFailed, match=r"since its failure.*'undo'"):
                await run.retry()
        if body is sibling_cleans_up and is_broken:  # its typo comes before any step could run
            with pytest.raises(InvocationFailed, match="NameError again at once"):
                await run.retry(force=True)
        else:
            await run.retry(force=force)
    await run.result(timeout="6h")
    assert shop.done == ["charge", *["undo"] * force, "ship"]
    assert shop.keys == shop.keys[:1] * (5 if len(shop.keys) > 1 else 1)
    assert await node._wiring.kept.count_failed(10) == 0
    with pytest.raises(InvocationFailed, match="is completed, and only a failed one"):
        await run.retry()


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("body", [typo, too_slow, two_fail, own_loop, refunds, typo_and_finally])
@virtual_time
async def test_one_retry_saves_a_run_whichever_release_it_has_failed_under(node, monkeypatch, body, is_old):
    def as_released(row):
        data = write[type(row)](row)
        head, _, rest = data.partition(b"\n")
        return json.dumps(json.loads(head)).encode() + b"\n" + rest if is_old and shop.is_broken else data

    shop, force, write = Shop(), body in CLEAN, {cls: cls.to_bytes for cls in (RunRow, StepRow)}
    for cls in write:
        monkeypatch.setattr(cls, "to_bytes", as_released)
    run = await node.start(lambda me: body(me, shop))
    await asyncio.sleep(3600)
    shop.is_broken = False
    if force:
        with pytest.raises(InvocationFailed, match=r"since its failure.*'undo'"):
            await run.retry()
    await run.retry(force=force)
    await run.result(timeout="1h")
    assert shop.done == [*["undo"] * force, "ship"]


@virtual_time
async def test_a_retry_that_could_only_fail_again_says_why(node):
    async def flow(me):
        with suppress(NameError):
            return await shop.step(me, "ship")
        await shop.step(me, "undo")
        raise RuntimeError

    shop = Shop()
    run = await node.start(flow)
    await asyncio.sleep(60)
    with pytest.raises(InvocationFailed, match="RuntimeError again at once: it has gone on after its step 'ship'"):
        await run.retry(force=True)


@pytest.mark.parametrize("in_transaction", [False, True])
@virtual_time
async def test_a_retry_repeats_no_call_of_a_method(node, in_transaction):
    async def pay(me):
        add = me.context.actor(node.Account, "a").add
        await (me.context.transact(add, 1) if in_transaction else add(1))
        shop.typo()

    shop = Shop()
    run = await node.start(lambda me: me.context.step("pay", me.call, node.script(pay)))
    await asyncio.sleep(3600)
    shop.is_broken = False
    if in_transaction:
        with pytest.raises(InvocationFailed, match="would repeat an effect of the step 'pay'"):
            await run.retry()
    else:
        await run.retry()
        await run.result()
    assert await node.cents("a") == 101


@virtual_time
async def test_terminate_ends_a_cleanup_and_gives_up_a_failed_run(node):
    async def flow(me):
        try:
            await me.context.wait("never")
        finally:
            await shop.step(me, "undo", 100)

    shop = Shop()
    runs = [await node.start(one) for one in (flow, lambda me: plain(me, shop), lambda me: plain(me, shop))]
    waiting = asyncio.create_task(runs[0].result())
    await runs[0].cancel()
    await asyncio.sleep(10)
    assert await node._wiring.kept.count_failed(10) == 2
    for run, result in zip(runs, [waiting, runs[1].result()], strict=False):
        await run.terminate()
        with pytest.raises(WorkflowCancelled, match="was terminated"):
            await asyncio.wait_for(result, 1)
    assert await node._wiring.kept.count_failed(10) == 1
    await asyncio.sleep(2 * 86_400)
    assert (shop.done, await node.records.recorded(node.job._reference)) == ([], [])
    with pytest.raises(RunNotFound):
        await runs[2].retry()


@virtual_time
async def test_a_listing_refuses_what_it_cannot_mean(node):
    with pytest.raises(ParseError, match="'faild' is no status"):
        await anext(node.runs(node.Job.flow, status="faild"))
    with pytest.raises(TypeError, match="with @workflow"):
        await anext(node.runs(node.Job.note))


@pytest.mark.parametrize("by", ["terminate", "time limit"])
@virtual_time
async def test_an_interrupted_cleanup_may_have_had_its_effect(node, by):
    async def child(me):
        try:
            await me.context.sleep(10)
        finally:
            await asyncio.wait([asyncio.ensure_future(me.context.step("refund", asyncio.sleep, 100))], timeout=5)

    node.script(child)
    run = await node.start(lambda me: me.context.step("child", me.context.actor(node.Job, "2").flow, "child"))
    await asyncio.sleep(2)
    [below] = [one async for one in node.runs(node.actor(node.Job, "2").flow)]
    await below.cancel()
    await asyncio.sleep(2)
    if by == "terminate":
        await below.terminate()
    await asyncio.sleep(10)
    with pytest.raises(InvocationFailed, match="may have undone others: 'refund'"):
        await run.retry()


@virtual_time
async def test_the_step_in_which_a_child_was_terminated_is_no_cleanup(node):
    async def child(me):
        await me.context.sleep(1)
        return await me.context.step("work", asyncio.sleep, 10, "done")

    node.script(child)
    run = await node.start(lambda me: me.context.step("child", me.context.actor(node.Job, "2").flow, "child"))
    await asyncio.sleep(2)
    async for below in node.runs(node.actor(node.Job, "2").flow):
        await below.terminate()
    await asyncio.sleep(2)
    await run.retry()
    assert await run.result(60) == "done"


@dataclass
class Note:
    text: str


@pytest.mark.parametrize("cause", ["result", "no signal", "misuse", "unsaved result"])
@virtual_time
async def test_a_retry_that_would_run_no_step_is_refused_until_the_code_is_corrected(node, cause):
    async def flow(me):
        await shop.step(me, "charge")
        if cause == "no signal":
            await me.context.wait("approved", timeout=5)
        if not shop.is_broken:
            return "done"
        if cause == "misuse":
            await asyncio.Event().wait()
        if cause == "unsaved result":
            return object()
        raise RuntimeError

    shop = Shop()
    run = await node.start(flow)
    await asyncio.sleep(60)
    for force in (False, True):
        with pytest.raises(InvocationFailed, match="again at once"):
            await run.retry(force=force)
    shop.is_broken = False
    await run.retry()
    assert (await run.result(60), shop.done) == ("done", ["charge"])


@pytest.mark.parametrize("holder", [str, Note, lambda text: Note(uuid4().hex)], ids=["plain", "record", "random"])
@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_retried_step_keeps_its_key_when_a_setting_has_changed(node, holder, count):
    async def ship(number, setting):
        shop.keys.append((number, step_key()))
        await asyncio.sleep(1)
        shop.typo()

    async def flow(me):
        setting = holder("wrong" if shop.is_broken else "right")
        await asyncio.gather(*(me.context.step("ship", ship, number, setting) for number in range(count)))
        await me.context.sleep(600)

    shop = Shop()
    run = await node.start(flow)
    await asyncio.sleep(60)
    shop.is_broken = False
    await node.deploy()
    await run.retry()
    if holder is str:
        await asyncio.sleep(60)
        assert await run.status() == "paused"
        await run.resume()
    await run.result("1h")
    assert sorted(shop.keys[count:]) == sorted(shop.keys[:count])


@virtual_time
async def test_the_next_item_of_a_loop_does_not_get_the_key_of_a_removed_item(node):
    async def parse(text):
        shop.keys.append(step_key())
        return int(text)

    async def flow(me):
        texts = "1x34" if shop.is_broken else "134"
        return [await me.context.step(names.get(text, "parse"), parse, text) for text in texts]

    shop, names = Shop(), {}
    run = await node.start(flow)
    await asyncio.sleep(60)
    shop.is_broken = False
    await run.retry()
    await asyncio.sleep(60)
    assert await run.status() == "paused"
    names["3"] = "parse 3"
    await node.deploy()
    assert (await run.result(60), len(set(shop.keys))) == ([1, 3, 4], 4)


@pytest.mark.parametrize(("data", "reports"), [("other", 2), ("same", 1), ("random", 1)])
@virtual_time
async def test_after_a_forced_retry_a_cleanup_runs_again_only_with_other_data(node, data, reports):
    async def report(note):
        shop.done.append("report")

    async def flow(me):
        text = "failed"
        try:
            await shop.step(me, "ship")
            text = "done"
        finally:
            await me.context.step("report", report, Note({"other": text, "same": "", "random": uuid4().hex}[data]))
        await me.context.sleep(600)

    shop = Shop()
    run = await node.start(flow)
    await asyncio.sleep(60)
    shop.is_broken = False
    await run.retry(force=True)
    await run.result("1h")
    assert shop.done.count("report") == reports
