"""The rules for runs, jobs and scheduled calls, on real nodes with each store."""

import asyncio
from collections import Counter
from dataclasses import dataclass

import pytest

from orbit_lite import (
    ActorContext,
    IdempotencyKeyReused,
    InvocationFailed,
    Jobs,
    OrbitClient,
    actor,
    due_time,
    retryable,
    workflow,
)
from tests.helpers.bank import Account, Balance
from tests.helpers.nodes import database_settings, numbered_nodes, until_acquainted
from tests.helpers.waiting import until


@pytest.fixture(params=["raft", pytest.param("postgres", marks=pytest.mark.slow)])
def make_node(request, tmp_path, reserve_port):
    return numbered_nodes(tmp_path, [reserve_port() for _ in range(3)], database_settings(request, request.param))


async def test_a_scheduled_call_that_fails_after_a_change_on_another_node_is_parked(make_node):

    @actor("Bonus")
    class Bonus:
        state: Balance
        context: ActorContext

        async def promise(self) -> None:
            self.context.later("pay")

        async def pay(self) -> None:
            await self.context.actor(Account, "ann").credit(500)
            raise ConnectionError("the mail server is down")

        async def is_parked(self) -> bool:
            return [call.at for call in await self.context.recorded()] == [None]

    async with make_node(0, Account) as first, make_node(1, Bonus) as second:
        await until_acquainted(first, second)
        await first.actor(Bonus, "ann").promise()
        await until(first.actor(Bonus, "ann").is_parked)
        assert await first.actor(Account, "ann").credit(0) == 500


async def test_a_drain_waits_for_a_scheduled_method(make_node):
    begun, has_begun = [], asyncio.Event()

    @actor("Bonus")
    class Bonus:
        state: Balance
        context: ActorContext

        async def promise(self) -> None:
            self.context.later("pay")

        async def pay(self) -> None:
            begun.append(await self.context.actor(Account, "ann").credit(500))
            has_begun.set()
            await asyncio.sleep(0.3)
            self.state.cents += 1

        async def outcome(self) -> tuple[int, int]:
            return self.state.cents, len(await self.context.recorded())

    async with make_node(0, Account, Bonus) as node:
        await node.actor(Bonus, "ann").promise()
        await has_begun.wait()
        assert (await node.drain()).completed
    async with make_node(0, Account, Bonus) as node:
        assert await node.actor(Bonus, "ann").outcome() == (1, 0)
    assert begun == [500]


@pytest.mark.parametrize("way", ["node", pytest.param("client", marks=pytest.mark.slow)])
async def test_a_job_does_not_begin_again_because_a_drain_cuts_off_its_call(make_node, way):
    jobs, counts, is_rendering = Jobs("shop"), Counter(), asyncio.Event()

    @actor("Renderer")
    class Renderer:
        async def render(self) -> str:
            counts["render"] += 1
            if counts["render"] == 1:
                is_rendering.set()
                await asyncio.Event().wait()
            return "rendered"

    @jobs.job
    async def invoice() -> str:
        counts["mail"] += 1
        return await (web if way == "node" else client).actor(Renderer, "a", timeout=20).render()

    async with make_node(0, jobs) as web, OrbitClient(web.url) as client:
        async with make_node(1, Renderer) as host:
            await until_acquainted(web, host)
            run = await invoice.launch()
            await is_rendering.wait()
            await host.drain(0.2)
        async with make_node(1, Renderer):
            assert await run.result() == "rendered"
    assert counts == {"mail": 1, "render": 2}


@pytest.mark.slow
async def test_a_jobs_call_through_a_client_waits_while_the_only_host_restarts(make_node):
    jobs, mails = Jobs("shop"), []

    @jobs.job
    async def bonus() -> int:
        mails.append("sent")
        return await client.actor(Account, "ann").credit(5)

    async with make_node(0, jobs) as web, OrbitClient(web.url) as client:
        async with make_node(1, Account) as host:
            await until_acquainted(web, host)
            await host.drain()
        run = await bonus.launch()
        with pytest.raises(TimeoutError):
            await run.result(1)
        async with make_node(1, Account):
            assert await run.result() == 5
    assert mails == ["sent"]


async def test_only_a_true_repeat_of_a_launch_starts_nothing(make_node):
    jobs, begun, may_end = Jobs("shop"), [], asyncio.Event()

    @jobs.job
    async def refund(cents: int) -> None:
        begun.append(cents)
        await may_end.wait()

    async def has_followed():
        return len(begun) == 2

    async with make_node(0, jobs):
        order = refund.using(id="order-77")
        for _ in range(2):
            await order.launch(500)
        with pytest.raises(IdempotencyKeyReused):
            await order.launch(200)
        with pytest.raises(InvocationFailed, match="after=0"):
            await order.using(rerun=True).launch(500)
        await order.using(rerun=True, after=0).launch(200)
        may_end.set()
        await until(has_followed)
    assert begun == [500, 200]


@pytest.mark.slow
async def test_the_round_after_a_failed_one_has_its_own_due_time(make_node):
    seen, has_two = [], asyncio.Event()

    @actor("Billing")
    class Billing:
        state: Balance
        context: ActorContext

        async def begin(self) -> None:
            self.context.later("bill", every="1s", after=0)

        async def bill(self) -> None:
            await self.context.actor(Account, "ann").credit(500)
            seen.append(due_time())
            if len(seen) == 2:
                has_two.set()
            raise ConnectionError("the mail server is down")

    async with make_node(0, Account, Billing) as node:
        await node.actor(Billing, "shop").begin()
        await has_two.wait()
    assert seen[0] < seen[1]


@pytest.mark.slow
async def test_a_failed_run_keeps_its_signals_for_a_retry_after_a_restart(make_node):
    is_down = [True]

    @dataclass
    class Mail:
        number: int

    async def confirm() -> "Mail":  # a class of the enclosing function
        if is_down:
            raise ConnectionError("the mail server is down")
        return Mail(1)

    @actor("Order")
    class Order:
        context: ActorContext

        @workflow
        async def fulfil(self) -> list[int]:
            mail = await self.context.step("confirm", confirm)
            return [mail.number, *[await self.context.wait("paid", timeout=0.01) for _ in range(2)]]

        async def pay(self, cents: int, run: str | None) -> None:
            self.context.signal("paid", cents, run=run)

    async with make_node(0, Order) as node:
        order = node.actor(Order, "77")
        with pytest.raises(InvocationFailed, match="ConnectionError"):
            await (await node.launch(order.fulfil, id="7")).result()
        await order.pay(200, "7")
    is_down.clear()
    async with make_node(0, Order) as node:
        order = node.actor(Order, "77")
        await order.pay(300, None)
        await order.pay(400, None)
        run = node.get_run(order.fulfil, "7")
        await run.retry()
        assert await run.result() == [1, 200, 300]
        assert (await run.status()).problem == "unread signals: 1 'paid'"


@pytest.mark.slow
async def test_a_job_that_repeats_a_call_with_other_arguments_needs_force_or_retryable(make_node):
    jobs, attempts = Jobs("shop"), Counter()

    async def pay(name):
        attempts[name] += 1
        await node.actor(Account, name).credit(attempts[name])
        if attempts[name] == 1:
            await has_paid.wait()
            await asyncio.Event().wait()

    @jobs.job(retries=3)
    async def plain() -> None:
        await pay("plain")

    @jobs.job
    @retryable
    async def marked() -> None:
        await pay("marked")

    has_paid = asyncio.Barrier(3)
    async with make_node(0, Account, jobs) as node:
        await plain.using(id="7").launch()
        await marked.using(id="7").launch()
        await has_paid.wait()
        await node.drain(0.1)
    node = make_node(0, Account, jobs)
    async with node:
        await marked.get_run("7").result()
        assert await node.actor(Account, "marked").credit(0) == 1 + 2
        run = plain.get_run("7")
        with pytest.raises(InvocationFailed, match="other arguments"):
            await run.result()
        with pytest.raises(InvocationFailed, match="force=True"):
            await run.retry()
        assert await node.actor(Account, "plain").credit(0) == 1
        await run.retry(force=True)
        await run.result()
        assert await node.actor(Account, "plain").credit(0) == 1 + 3


def report_class(effects, *, empties_first):
    async def do(name):
        effects.append(name)

    @actor("Report")
    class Report:
        context: ActorContext

        @workflow
        async def issue(self) -> None:
            if empties_first:
                await self.context.step("empty", do, "empty")
            await self.context.step("fill", do, "fill")
            await self.context.wait("go")

        async def go(self, run: str | None = None) -> None:
            self.context.signal("go", run=run)

    return Report


async def test_a_signal_that_no_run_can_get_raises(make_node):
    cls = report_class([], empties_first=False)
    async with make_node(0, cls) as node:
        report = node.actor(cls, "may")
        with pytest.raises(InvocationFailed, match="no run"):
            await report.go()
        run = await node.launch(report.issue, id="7")
        with pytest.raises(InvocationFailed, match="no run '8'"):
            await report.go("8")
        await report.go("7")
        await run.result()
        await report.go("7")


async def test_a_step_before_a_saved_step_pauses_a_run(make_node):
    effects = []
    old, new = (report_class(effects, empties_first=flag) for flag in (False, True))

    async def has_status(*statuses):
        return await run.status() in statuses

    async with make_node(0, old) as node:
        run = await node.launch(node.actor(old, "may").issue, id="7")
        await until(lambda: has_status("waiting"))
    async with make_node(0, new) as node:
        run = node.get_run(node.actor(new, "may").issue, "7")
        await node.actor(new, "may").go()
        await until(lambda: has_status("paused", "completed"))
        assert effects == ["fill"]
        assert "`resume`" in (await run.status()).problem
        await run.resume()
        await run.result()
    assert effects == ["fill", "empty"]
