"""Open runs under changed code: which outcome goes where, and when a run pauses."""

import asyncio
import itertools
import sys
from contextlib import suppress
from dataclasses import dataclass, make_dataclass

import pytest

from orbit_lite import actor, step_key, workflow
from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.testing import virtual_time
from tests.actors.workflows.scripted import findings_for

pytestmark = pytest.mark.real_loop

DAY = 86_400
IS_LATE = "would run after the steps that follow it"
Cart = make_dataclass("Cart", ["item"])
LargerCart = make_dataclass("Cart", ["item", ("gift", bool, False)])


class Payee:
    def __init__(self, item):
        self.item = item


class Gateway:
    __slots__ = ("calls", "item")

    def __init__(self, item):
        self.item, self.calls = item, 0

    async def send(self):
        self.calls += 1
        return self.item


class Deploy:
    """Begins a workflow, and later changes `is_new`. The run waits for a signal after the workflow's code."""

    def __init__(self, node):
        self.node, self.effects, self.is_new = node, [], False

    async def effect(self, what, seconds=0.1):
        self.effects.append(what := getattr(what, "item", what))
        await asyncio.sleep(seconds)
        return what

    def do(self, name, *args):
        return self.context.step(name, self.effect, *args or [name])

    async def go(self, code, *, after=600, then=600):
        """Return the result or the status. `actors check` must have foretold a pause, which has no effects.

        An operator resumes a run that has paused only for a new step.
        """

        async def flow(me):
            self.context = me.context
            result = await code()
            await me.context.wait("go")
            return result

        self.run = await self.node.start(flow)
        await asyncio.sleep(after)
        self.is_new, before = True, list(self.effects)
        findings = await findings_for(self.node)
        await self.node.deploy()
        await self.node.job.tell("go")
        await self.run.resume()
        await asyncio.sleep(then)
        status = await self.run.status()
        assert bool(findings) == (status == "paused"), (findings, status.problem)
        if findings:
            assert self.effects == before
        if IS_LATE in status.problem:
            await self.run.resume()
            await asyncio.sleep(then)
            status = await self.run.status()
        if status == "paused":
            self.problem, self.is_new = status.problem, False
            await self.node.deploy()
            await self.run.resume()
            await self.run.result(timeout=30 * DAY)
        return await self.run.result() if status == "completed" else str(status)


@pytest.fixture
def new(node):
    return Deploy(node)


@pytest.fixture(params=["now", "0.2.0"])
def any_rows(request, new, monkeypatch):
    """Also leave out of the rows before the deploy what release 0.2.0 has not saved."""
    write = StepRow.to_bytes

    def as_released(row):
        known = {name: getattr(row, name) for name in row.__slots__ if name not in row.ADDED}
        return write(row if new.is_new else StepRow(**known))

    if request.param != "now":
        monkeypatch.setattr(StepRow, "to_bytes", as_released)
    return request.param


@pytest.mark.parametrize("way", ["text", "record", "set", "object", "closure", "actor", "branch"])
@virtual_time
async def test_steps_of_one_name_keep_their_outcomes_when_their_order_changes(node, new, way):
    seen = []

    async def pay(who):
        step = new.context.step
        if way == "branch":
            await new.do("ask", who)
        work = {
            "text": (lambda _: step_key(), who),
            "record": (lambda _: step_key(), Cart(who)),
            "set": (lambda _: step_key(), Cart({who, "x"})),
            "object": (lambda _: step_key(), type("Card", (), {"__init__": Cart.__init__})(who)),
            "closure": (lambda: who,),
            "actor": (new.context.actor(node.Account, who).add, 1),
            "branch": (step_key,),
        }[way]
        return who, str(await step("pay", *work))

    async def code():
        seen.append(dict(await asyncio.gather(*map(pay, "ba" if new.is_new else "ab"))))
        return seen[-1]

    await node.actor(node.Account, "a").add(5)
    assert await new.go(code) == seen[0]
    assert seen[0]["a"] != seen[0]["b"]


@virtual_time
async def test_a_payment_to_one_actor_does_not_count_for_another(node, new):
    async def code():
        await new.context.step("pay", new.context.actor(node.Account, "b" if new.is_new else "a").add, 1)

    assert (await new.go(code), await node.cents("a"), await node.cents("b")) == ("paused", 101, 100)
    assert "another actor" in new.problem


@virtual_time
async def test_interrupted_steps_keep_their_keys_when_their_order_changes(node, new):
    new.keys = set()

    async def charge(card):
        new.keys.add((card, step_key()))
        await asyncio.sleep(0 if new.is_new else DAY)

    async def code():
        await asyncio.gather(*(new.context.step("charge", charge, card) for card in ("ba" if new.is_new else "ab")))

    assert (await new.go(code, after=0.1), len(new.keys)) == (None, 2)


@virtual_time
async def test_equal_steps_keep_their_outcomes_after_a_new_task_or_step(node, new, any_rows):
    numbers = itertools.count()

    async def draw():
        return next(numbers)

    async def branch(seconds):
        if new.is_new:
            await new.do("audit", "audit", seconds)
        return await new.context.step("draw", draw)

    async def code():
        first = await asyncio.gather(branch(2), branch(1))
        if new.is_new:
            await asyncio.create_task(new.do("log"))
        return first + await asyncio.gather(*(new.context.step("draw", draw) for _ in range(3)))

    assert await new.go(code) == ([0, 1, 2, 3, 4] if any_rows == "now" else "paused")


@virtual_time
async def test_equal_steps_of_an_unknown_python_pause_until_they_are_resumed(node, new, any_rows):
    async def draw():
        return await new.do("draw")

    async def flow(me):
        new.context = me.context
        await asyncio.gather(asyncio.wait_for(draw(), DAY), draw())
        await me.context.sleep(60)

    run = await node.start(flow)
    await asyncio.sleep(600)
    is_in_doubt = any_rows != "now" and sys.version_info >= (3, 12)
    assert ("If the run began on 3.11" in (await run.status()).problem) == is_in_doubt
    await run.resume()
    assert (await run.result(), new.effects) == (None, ["draw"] * 2)


@virtual_time
async def test_a_client_whose_attributes_change_confuses_no_steps(node, new):
    class Client:
        token = ""

        async def poll(self):
            self.token = "b" if self.token == "a" else "a"
            return self.token

    async def code():
        return [await new.context.step("poll", client.poll) for _ in range(4)]

    client = Client()
    assert await new.go(code) == list("abab")


@pytest.mark.parametrize("change", ["field", "chance", "value"])
@virtual_time
async def test_an_argument_may_gain_a_field_but_not_change_its_value(node, new, change):
    chance = itertools.count()

    def cart(item):
        if change == "chance":
            return LargerCart(item, next(chance))
        return Cart(item) if not new.is_new else LargerCart(item) if change == "field" else Cart(item + "!")

    async def code():
        return [await new.do("pack", cart(item)) for item in "ab"]

    assert (await new.go(code), new.effects) == ("paused" if change == "value" else ["a", "b"], ["a", "b"])


@pytest.mark.parametrize("place", ["first", "last"])
@virtual_time
async def test_a_limit_that_was_met_stays_met(node, new, place):
    async def code():
        async with asyncio.timeout(60):
            for name in (["audit", "pay"] if place == "first" else ["pay", "audit"]) if new.is_new else ["pay"]:
                await new.do(name)

    assert (await new.go(code), new.effects) == (None, ["pay", "audit"])


@virtual_time
async def test_a_race_keeps_its_winner_although_that_has_a_new_step(node, new, any_rows):
    async def quick():
        if new.is_new:
            await new.do("audit", "audit", 9)
        return await new.do("quick")

    async def code():
        tasks = map(asyncio.create_task, (new.do("slow", "slow", 5), quick()))
        [winner], _ = await asyncio.wait(list(tasks), return_when=asyncio.FIRST_COMPLETED)
        return winner.result()

    assert await new.go(code) == "quick"


@virtual_time
async def test_a_step_that_has_lost_does_not_run_when_its_limit_is_removed(node, new):
    async def code():
        with suppress(TimeoutError):
            await asyncio.wait_for(new.do("slow", "slow", 9), None if new.is_new else 5)

    assert await new.go(code) == "paused"


@virtual_time
async def test_a_new_limit_counts_from_the_deploy(node, new):
    async def code():
        if not new.is_new:
            await asyncio.sleep(30 * DAY)
        with suppress(TimeoutError):
            await asyncio.wait_for(new.context.wait("never"), 30 * DAY if new.is_new else None)

    assert await new.go(code, after=70 * DAY, then=29 * DAY) == "waiting"
    await asyncio.sleep(2 * DAY)
    assert await new.run.status() == "completed"


@pytest.mark.parametrize(
    ("before", "after", "ends"),
    [
        ([60, "a"], [DAY, "a"], 600),
        ([60, "a"], ["a"], 600),
        (["a"], [60, "a"], 600),
        ([400, "a", 400], ["a", 400], 800),
        ([400, 50, 400], [50, 400], 850),
        ([900], [5, 900], 900),
        ([900], [2000], 2000),
        (["a", 900], [900, "a"], 900),
    ],
)
@virtual_time
async def test_a_changed_sleep_is_neither_early_nor_slept_again(node, new, before, after, ends):
    async def code():
        for one in after if new.is_new else before:
            await (new.do(one) if one == "a" else new.context.sleep(one))
        return await new.context.step("end", clock)

    clock = asyncio.get_running_loop().time
    ended = await new.go(code, then=3000)
    assert max(600, round(ended, -1)) == ends


@pytest.mark.parametrize("seconds", [60, 500, DAY])
@virtual_time
async def test_a_limit_does_not_get_the_end_of_a_removed_sleep(node, new, seconds, any_rows):
    async def code():
        if not new.is_new:
            await asyncio.sleep(500)
        answer = await asyncio.wait_for(new.context.wait("go"), seconds)
        await new.context.step("again", new.context.signal, "go")
        return answer

    assert await new.go(code, after=510, then=10) == (True if any_rows == "now" else "paused")


@pytest.mark.parametrize("test", [bool, lambda got: not got, lambda got: got == "x", lambda got: got is not None])
@pytest.mark.parametrize("leaves", [True, False])
@virtual_time
async def test_a_new_step_runs_only_if_each_result_leads_to_the_saved_steps(node, new, test, leaves):
    async def code():
        if new.is_new and test(await new.do("check")):
            await new.do("warn")
            if leaves:
                return None
        return await new.do("ship")

    assert await new.go(code) == ("paused" if leaves else "ship")


@virtual_time
async def test_a_new_step_that_fails_pauses_the_run_before_its_handler_acts(node, new):
    async def flow(me):
        new.context = me.context
        try:
            if new.is_new:
                await me.context.step("audit", int, "x")
            await new.do("ship")
            await me.context.sleep(600)
        except ValueError:
            await new.do("refund")

    run = await node.start(flow)
    for new.is_new, status in ((False, "waiting"), (True, "paused"), (False, "completed")):
        await run.resume()
        await asyncio.sleep(400)
        assert (await run.status(), new.effects) == (status, ["ship"])


@pytest.mark.parametrize("place", ["first", "last", "task"])
@pytest.mark.parametrize("is_patched", [False, True])
@virtual_time
async def test_a_step_in_a_loop_does_not_run_for_past_rounds(node, new, place, is_patched, any_rows):
    async def mail(number, where):
        if new.is_new and where == place and (not is_patched or new.context.patched("mail")):
            await new.do(f"mail {number}")

    async def code():
        for number in range(3):
            await mail(number, "first")
            await asyncio.gather(new.do("charge"), mail(number, "task"))
            await new.context.sleep(400)
            await mail(number, "last")

    assert await new.go(code, then=DAY) == (None if is_patched else "paused")
    mails = ["mail 1"] * (place == "last") + ["mail 2"]
    assert [one for one in new.effects if one != "charge"] == mails * is_patched


@pytest.mark.parametrize(("after", "effects"), [(50, ["late"]), (101, ["early"] * 2), (250, ["early"])])
@virtual_time
async def test_patched_moves_a_step_only_for_runs_that_have_not_begun_it(node, new, after, effects):
    async def code():
        await new.context.sleep(100)
        if not (new.is_new and new.context.patched("later")):
            await new.do("early", "early", 100)
        await new.context.sleep(100)
        if new.is_new and new.context.patched("later"):
            await new.do("late")
        await new.context.sleep(100)

    assert (await new.go(code, after=after + 5), new.effects) == (None, effects)


@virtual_time
async def test_now_and_uuid_stay_the_same_after_a_new_step(node, new):
    seen = []

    async def code():
        began = new.context.now()
        await new.context.sleep(60)
        if new.is_new:
            await new.do("audit")
        seen.append([(new.context.now() - began).seconds, str(new.context.uuid()), str(new.context.uuid())])
        return seen[-1]

    assert await new.go(code) == seen[0]
    await new.go(code)
    assert (seen[0][0], len({*seen[0][1:], *seen[-1][1:]})) == (60, 4)


@virtual_time
async def test_a_retry_may_correct_the_arguments_of_the_step_that_failed(node, new, any_rows):
    async def parse(text):
        return await new.effect(int(text))

    async def flow(me):
        numbers = [await me.context.step("parse", parse, text) for text in ("123" if new.is_new else "1x3")]
        await me.context.sleep(600)
        return numbers

    run = await node.start(flow)
    await asyncio.sleep(60)
    new.is_new = True
    await run.retry()
    await asyncio.sleep(60)
    await node.restart()
    assert (await run.result(timeout=DAY), new.effects) == ([1, 2, 3], [1, 2, 3])


@pytest.mark.parametrize("was_gathered", [False, True])
@virtual_time
async def test_equal_steps_may_move_between_a_loop_and_gather(node, new, was_gathered):
    numbers = itertools.count()

    async def draw():
        return next(numbers)

    async def code():
        if new.is_new != was_gathered:
            return await asyncio.gather(*(new.context.step("draw", draw) for _ in range(3)))
        return [await new.context.step("draw", draw) for _ in range(3)]

    assert await new.go(code) == [0, 1, 2]


@pytest.mark.parametrize("at_once", [False, True])
@virtual_time
async def test_a_task_does_not_get_the_outcome_of_a_removed_one(node, new, at_once):
    async def pay(item, lock):
        async with lock:
            await new.do("pay", Cart(item))
            await new.context.sleep(900)

    async def code():
        lock = asyncio.Lock()
        work = (pay(item, lock) for item in [1, 2, 3][new.is_new :])
        return await asyncio.gather(*work) if at_once else [await asyncio.create_task(one) for one in work]

    assert (await new.go(code), new.effects) == ("paused", [1, 2, 3])


@pytest.mark.parametrize("change", ["task", "before", "later"])
@virtual_time
async def test_a_uuid_keeps_its_value_or_the_run_pauses(node, new, change):
    async def draw():
        return str(new.context.uuid())

    async def code():
        if new.is_new and change == "before":
            await draw()
        id = await (asyncio.create_task(draw()) if new.is_new and change == "task" else draw())
        saved = await new.do("save", Payee(id))
        if new.is_new and change == "later":
            await draw()
        return id == saved

    assert await new.go(code) == (change == "later" or "paused")


@pytest.mark.parametrize("change", ["order", "patched"])
@virtual_time
async def test_a_lone_step_that_is_lost_at_once_has_left_its_trace(node, new, change):
    keys = []

    async def charge(card):
        keys.append((card, step_key()))
        await asyncio.sleep(0 if new.is_new else DAY)

    async def flow(me):
        is_changed = new.is_new and (change == "order" or me.context.patched("order"))
        for card in "ba" if is_changed else "ab":
            await me.context.step("charge", charge, card)

    run = await node.start(flow)
    await asyncio.sleep(0.01)
    new.is_new = True
    next(node.system._workflows.load()._active()).executions.by_run[run.id].stop()
    await asyncio.sleep(60)
    assert await run.status() == ("paused" if change == "order" else "completed")
    assert keys[:2] == keys[:1] * (1 if change == "order" else 2)


@pytest.mark.parametrize("width", [50, 300])
@pytest.mark.parametrize("items", [[1, 2], [2, 3]])
@virtual_time
async def test_the_last_of_many_fields_tells_steps_apart(node, new, width, items):
    wide = make_dataclass("Wide", ["item", *((f"a{number}", int, 0) for number in range(width))])

    async def code():
        for item in items if new.is_new else [1, 2]:
            await new.do("pay", wide(item))
            await new.context.sleep(900)

    assert (await new.go(code, then=DAY), new.effects) == ("paused" if items == [2, 3] else None, [1, 2])


@pytest.mark.parametrize("has_drawn", [False, True])
@virtual_time
async def test_tasks_do_not_swap_their_uuids(node, new, has_drawn):
    async def book(what):
        await new.do(f"ask {what}")
        await new.context.sleep(900)

    async def save(what):
        if not has_drawn:
            await book(what)
        id = str(new.context.uuid())
        saved = await new.do(f"save {what}", Payee(id)) if not has_drawn else id
        await book(what)
        return id == saved

    async def code():
        return await asyncio.gather(*map(save, "ba" if new.is_new else "ab"))

    assert await new.go(code, then=DAY) == ("paused" if has_drawn else [True, True])


@pytest.mark.parametrize("way", ["method", "call"])
@virtual_time
async def test_a_method_uses_its_key_only_when_a_crash_would_leave_its_row(cluster, way):
    @actor("Till")
    class Till:
        state: cluster.Balance

        @workflow
        async def flow(self):
            commits.append(self.context.recorder.commits)
            till = self if way == "method" else self.context.actor(Till, "other")
            return [await self.context.step("charge", till.charge, card) for card in "ab"]

        async def charge(self, card: str) -> bool:
            return bool(step_key()) and (commits[-1].last is None or commits[-1].last.done())

    commits = []
    cluster.register(Till)
    assert await cluster.actor(Till, "1").flow() == [True, True]


@pytest.mark.parametrize("way", ["loop", "gather", "closure", "client"])
@virtual_time
async def test_equal_steps_from_before_and_after_a_deploy_keep_their_order(node, new, way):
    numbers, new.clients = itertools.count(), [Gateway("old key"), Gateway("new key")]

    async def poll(*_):
        return next(numbers)

    def one(item):
        cart, client = (LargerCart if new.is_new else Cart)(item), new.clients[new.is_new]
        ways = {
            "closure": [lambda: poll(cart)],
            "client": [poll, client],
        }
        return new.context.step("poll", *ways.get(way, [poll, cart]))

    async def code():
        got = []
        for _ in range(4):
            got += await asyncio.gather(one("a"), one("b")) if way == "gather" else [await one("a")]
            await new.context.sleep(400)
        return got

    assert await new.go(code, then=DAY) == [*range(8 if way == "gather" else 4)]


@pytest.mark.parametrize("after", ["ba", "cab"])
@pytest.mark.parametrize("holder", [str, Cart])
@virtual_time
async def test_equal_steps_follow_their_tasks_by_what_those_were_given(node, new, after, holder):
    numbers = itertools.count()

    async def draw():
        return next(numbers)

    async def branch(who):
        return getattr(who, "item", who), await new.context.step("draw", draw)

    async def code():
        branches = map(branch, map(holder, after if new.is_new else "ab"))
        return dict(await asyncio.gather(*(asyncio.wait_for(one, DAY) for one in branches)))

    assert await new.go(code) == {who: "abc".index(who) for who in after}


@dataclass
class Receipt:
    by: str


@pytest.mark.parametrize("annotation", [Receipt | None, "Receipt | None", Receipt | str])
@pytest.mark.parametrize("leaves", [True, False])
@virtual_time
async def test_a_new_step_is_tried_with_each_class_that_it_may_return(node, new, annotation, leaves):
    async def wallet() -> annotation:
        return Receipt(await new.effect("wallet"))

    async def code():
        if new.is_new and isinstance(await new.context.step("wallet", wallet), Receipt) and leaves:
            return None
        return await new.do("card")

    assert await new.go(code) == ("paused" if leaves else "card")


@pytest.mark.parametrize("before", ["step", "sleep"])
@pytest.mark.parametrize("in_task", [False, True])
@virtual_time
async def test_a_new_step_that_has_failed_can_be_tried_again(node, new, before, in_task):
    async def audit():
        new.keys.append(step_key())
        if len(new.keys) < 3:
            raise ConnectionError("down")

    async def flow(me):
        new.context = me.context
        if new.is_new:
            step = me.context.step("audit", audit)
            await (asyncio.create_task(step) if in_task else step)
        if before == "step":
            await new.do("pay")
        await me.context.sleep(600)

    new.keys = []
    run = await node.start(flow)
    await asyncio.sleep(60)
    new.is_new = True
    await asyncio.sleep(600)
    if before == "step":
        assert IS_LATE in (await run.status()).problem
        await run.resume()
        await asyncio.sleep(10)
    for _ in range(2):
        status = await run.status()
        assert status == ("paused" if before == "step" else "failed")
        assert "ConnectionError" in status.problem
        await (run.resume() if status == "paused" else run.retry())
        await asyncio.sleep(10)
    assert await run.status() == "completed"
    assert new.keys == new.keys[:1] * 3
    assert new.effects == (["pay"] if before == "step" else [])


@virtual_time
async def test_resume_does_not_repeat_a_new_step_whose_failure_was_handled(node, new):
    async def audit():
        await new.effect("audit")
        raise ConnectionError

    async def flow(me):
        new.context = me.context
        if new.is_new:
            with suppress(ConnectionError):
                await me.context.step("audit", audit)
        await new.do("pay")
        await new.do(new.name)
        await me.context.wait("never")

    new.name = "ship"
    run = await node.start(flow)
    await asyncio.sleep(60)
    new.is_new = True
    for new.name, status in (("ship", "paused"), ("ship", "waiting"), ("renamed", "paused"), ("ship", "waiting")):
        await run.resume()
        await asyncio.sleep(60)
        assert await run.status() == status
    assert new.effects == ["pay", "ship", "audit"]
