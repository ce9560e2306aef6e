"""An old node only delays new code, and changed code takes neither the launch nor the key of other work."""

import asyncio
import os
from collections import UserDict
from fractions import Fraction

import pytest

from orbit_lite import InvocationFailed, actor, in_subprocess, step_key, workflow
from orbit_lite.actors.workflows.replay.identity import twins
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.testing import MemoryNode, simulate, virtual_time
from tests.actors.workers.functions import key_after_crash
from tests.helpers.counter import Count


@actor("Member")
class OldMember:
    state: Count

    async def thank(self) -> None: ...


@actor("Member")
class Member:
    state: Count

    async def thank(self, points: int = 0) -> None:
        self.state.value += points

    async def add(self) -> None:
        self.state.value += 1

    async def points(self) -> int:
        return self.state.value

    @workflow
    async def reward(self) -> None:
        await self.context.step("add", self.add)


@actor("Club")
class Club:
    async def add(self) -> None:
        await self.context.actor(Member, "ann").add()

    @workflow
    async def admit(self, way: str) -> None:
        context = self.context
        member = context.actor(Member, "ann")
        await {
            "call": lambda: context.step("add", member.add, timeout=5),
            "key": lambda: context.step("add", context.actor(Member, "ann", idempotency_key=1).add),
            "argument": lambda: context.step("add", member.thank, 1),
            "transaction": lambda: context.step("add", context.transact, member.add),
            "method": lambda: context.step("add", self.add),
            "nested": lambda: context.step("add", context.actor(Club, "other").add),
            "launch": lambda: context.launch(member.reward),
            "typo": lambda: context.step("add", context.actor("Member", "ann").invoke, "ad"),
            "too many": lambda: context.step("add", member.thank, 1, 2),
        }[way]()


@pytest.mark.parametrize("way", ["call", "key", "argument", "transaction", "method", "nested", "launch"])
@virtual_time
async def test_a_step_waits_for_the_deploy_of_its_callee(way):
    async with MemoryNode(actors=[Club, OldMember]) as node:
        run = await node.launch(node.actor(Club, "1").admit, way)
        await asyncio.sleep(100)
        status = await run.status()
        assert status == "waiting"
        assert "has other code" in status.problem
        await node.restart(actors=[Member])
        await run.result(100)
        await asyncio.sleep(1)
        assert await node.actor(Member, "ann").points() == 1


@actor("Till")
class Till:
    state: Count

    async def book(self, points: int) -> int:
        self.state.value += points
        return self.state.value


@actor("Checkout")
class Checkout:
    async def book_twice(self, second: int) -> list[int]:
        till = self.context.actor(Till, "1")
        first_total = await till.book(1)
        await self.context.actor(Member, "ann").add()
        return [first_total, await till.book(second)]

    @workflow
    async def pay(self, second: int) -> list[int]:
        return await self.context.step("book", self.book_twice, second)


@pytest.mark.parametrize("second", [1, 2])
@virtual_time
async def test_a_step_that_has_waited_for_a_deploy_makes_each_of_its_calls_once(second):
    async with MemoryNode(actors=[Checkout, Till, OldMember]) as node:
        run = await node.launch(node.actor(Checkout, "1").pay, second)
        await asyncio.sleep(100)
        await node.restart(actors=[Member])
        assert await run.result(200) == [1, 1 + second]


@pytest.mark.parametrize("way", ["typo", "too many"])
@virtual_time
async def test_a_call_that_fits_no_version_fails_its_step(way):
    async with MemoryNode(actors=[Club, OldMember]) as node:
        with pytest.raises(InvocationFailed, match="on Member"):
            await node.actor(Club, "1", timeout=100).admit(way)


@virtual_time
async def test_a_child_that_cannot_start_holds_up_no_other_step(node):
    async def flow(me):
        child = me.context.step("reward", me.context.actor(Member, "ann").reward)
        await asyncio.gather(child, me.context.step("note", me.note, "done"))

    node.register(OldMember)
    await node.start(flow)
    await asyncio.sleep(10)
    assert await node.job.notes() == ["done"]


# ---------------------------------------------------------------- paused runs


async def deploy(node):
    await node.deploy()
    await asyncio.sleep(100)


@virtual_time
async def test_a_paused_run_is_replayed_once_by_other_code_and_goes_on_if_that_fits(node):
    replays = []

    async def flow(me):
        replays.append(name)
        if name != "removed":
            await me.context.step(name, me.note, "once")
        await me.context.sleep(50)

    name = "first"
    run = await node.start(flow)
    await asyncio.sleep(1)
    name = "removed"
    await deploy(node)
    replays.clear()
    await deploy(node)
    assert (await run.status(), bool(replays)) == ("paused", True)

    replays.clear()
    await node.restart()
    await asyncio.sleep(100)
    assert replays == []

    name = "first"
    await deploy(node)
    assert (await run.status(), await node.job.notes()) == ("completed", ["once"])


@virtual_time
async def test_only_an_operator_accepts_changed_data(node):
    async def copy(rows): ...

    async def flow(me):
        for page in range(2):
            await me.context.step("copy", copy, range(page, page + size))
        await me.context.sleep(50)

    size = 10
    run = await node.start(flow)
    await asyncio.sleep(1)
    size = 20
    for _ in range(2):
        await deploy(node)
        assert await run.status() == "paused"
    size = 10
    await deploy(node)
    assert await run.status() == "completed"


@virtual_time
async def test_old_code_does_not_take_the_other_branch_of_a_saved_patch(node):
    async def flow(me):
        if is_new and me.context.patched("points"):
            await me.context.step("points", me.context.actor(Member, "ann").add)
        else:
            await me.context.step("voucher", me.note, "voucher")

    node.register(OldMember)
    is_new = True
    run = await node.start(flow)
    await asyncio.sleep(1)
    is_new = False
    await deploy(node)
    assert await run.status() == "paused"
    is_new = True
    await node.restart(actors=[node.Job, Member])
    await run.result(100)
    assert (await node.job.notes(), await node.actor(Member, "ann").points()) == ([], 1)


@virtual_time
async def test_a_launch_with_a_new_argument_waits_for_the_deploy():
    @actor("Report")
    class Old:
        @workflow
        async def make(self, notify: bool = False) -> None: ...

    @actor("Report")
    class New:
        @workflow
        async def make(self, purge: bool = False, notify: bool = False) -> list[bool]:
            return [purge, notify]

    async with MemoryNode(actors=[Old]) as node:
        run = await node.launch(node.actor(New, "1").make, purge=True)
        await asyncio.sleep(1)
        assert await run.status() == "paused"
        await node.restart(actors=[New])
        assert await run.result(100) == [True, False]


# ---------------------------------------------------------------- launches


@pytest.fixture
def sent():
    return []


@pytest.fixture
def channel(node, sent):
    def register(name):
        @actor(name)
        class Channel:
            @workflow
            async def send(self) -> None:
                await self.context.step("send", sent.append, name)

        node.register(Channel)
        return Channel

    return register


@virtual_time
async def test_an_added_launch_does_not_take_the_row_of_another_type(node, channel, sent):
    async def flow(me):
        if has_sms:
            await me.context.launch(me.context.actor(sms, "ann").send)
        await me.context.launch(me.context.actor(email, "ann").send)
        await me.context.sleep(50)

    email, sms, has_sms = channel("Email"), channel("Sms"), False
    run = await node.start(flow)
    await asyncio.sleep(1)
    has_sms = True
    await deploy(node)
    assert (await run.status(), sent) == ("paused", ["Email"])


@virtual_time
async def test_launches_of_which_an_earlier_release_has_saved_some_keep_their_rows(node, channel, sent, monkeypatch):
    identify = Request.identify

    def without_second_type(request, row):
        identify(request, row)
        if row.count == 2:
            row.launches = ""

    async def flow(me):
        for _ in range(3):
            await me.context.launch(me.context.actor(email, "ann").send)
            await me.context.sleep(50)

    monkeypatch.setattr(Request, "identify", without_second_type)
    email = channel("Email")
    await (await node.start(flow)).result(1000)
    assert sent == ["Email"] * 3


# ---------------------------------------------------------------- keys


@pytest.mark.parametrize(("paid", "way"), [([], "resume"), ([], "rename"), (["eve"], "resume")])
@virtual_time
async def test_a_key_that_was_read_passes_to_other_arguments_only_by_resume(node, paid, way):
    keys = UserDict()  # it is opaque, so its changes are no other data

    def pay(payee):
        if payee not in keys:  # only the first attempt reads it
            keys[payee] = step_key()
        if payee == "ann":
            raise TimeoutError

    async def flow(me):
        for payee in payees:
            await me.context.step(name, pay, payee, retries=1)

    name, payees = "pay", [*paid, "ann", "bob"]
    run = await node.start(flow)
    await asyncio.sleep(100)
    payees.remove("ann")
    await run.retry()
    await deploy(node)
    await deploy(node)
    status = await run.status()
    assert (status, [*keys]) == ("paused", [*paid, "ann"])
    assert "`resume`" in status.problem
    assert "another name" in status.problem
    if way == "resume":
        await run.resume()
    else:
        name = "pay again"
        await deploy(node)
    await run.result(100)
    assert (keys["bob"] == keys["ann"]) is (way == "resume")


@virtual_time
async def test_a_step_that_has_not_read_its_key_is_retried_with_other_arguments(node):
    async def flow(me):
        await me.context.step("debit", me.context.actor(node.Account, "a").add, -cents)

    cents = 500
    run = await node.start(flow)
    await asyncio.sleep(1)
    cents = 50
    await run.retry()
    await run.result(100)
    assert await node.cents("a") == 50


@simulate(seeds=1)
async def test_a_key_that_an_actor_on_another_node_has_read_pauses_the_retry(cluster):
    @actor("Payroll")
    class Payroll:
        async def pay(self, payee: str) -> None:
            raise ValueError(f"{payee} has no account for the payment {step_key()}")

        @workflow
        async def pay_first(self) -> None:
            await self.context.step("pay", self.context.actor(Payroll, "bank").pay, payees[0])

    cluster.register(Payroll)
    for number in range(6):  # some of these actors are not on the bank's node
        payees = ["ann", "bob"]
        run = await cluster.launch(cluster.actor(Payroll, number).pay_first)
        with pytest.raises(InvocationFailed, match="ValueError"):
            await run.result()
        payees.remove("ann")
        await run.retry()
        await asyncio.sleep(1)
        assert await run.status() == "paused"


@pytest.mark.slow
@pytest.mark.parametrize(("function", "status"), [(key_after_crash, "paused"), (os.rmdir, "completed")])
@virtual_time
async def test_a_worker_tells_whether_it_has_read_the_key_even_if_it_crashes(node, tmp_path, function, status):
    async def flow(me):
        await me.context.step("work", in_subprocess(function), *arguments)

    arguments = [tmp_path / "missing"]
    run = await node.start(flow)
    with pytest.raises(InvocationFailed):
        await run.result()
    arguments = [str(tmp_path)]
    await run.retry()
    await asyncio.sleep(100)
    assert await run.status() == status


# ---------------------------------------------------------------- opaque objects


@pytest.mark.parametrize(
    ("arguments", "warnings"),
    [
        ([[Fraction(1, 2)], [Fraction(1, 3)], [Fraction(1, 4)]], 1),
        ([[Fraction(1, 2), "a"], [Fraction(1, 3), "b"]], 0),
        ([[Fraction(1, 2)]] * 2, 0),
        ([[object()], [object()]], 0),
    ],
)
@virtual_time
async def test_a_workflow_warns_once_of_steps_that_differ_only_in_opaque_values(node, caplog, arguments, warnings):
    async def fetch(*_): ...

    async def flow(me):
        for args in arguments:
            await me.context.step("fetch", fetch, *args)

    twins._warned.clear()  # all tests share this workflow
    for _ in range(2):
        await node.run(flow)
        assert caplog.text.count("differ only in opaque objects") == warnings
