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
    OrbitNode,
    actor,
    workflow,
)


@pytest.fixture(params=["raft", pytest.param("postgres", marks=pytest.mark.slow)])
def make_node(request, tmp_path, reserve_port):
    """Return a function that makes the node of a number. Node 0 starts first."""
    ports = [reserve_port() for _ in range(3)]
    shared = {}
    if request.param == "postgres":
        shared["state"] = shared["directory"] = request.getfixturevalue("database_url")

    def make(number, *actors, **options):
        way = {"join": [f"127.0.0.1:{ports[0]}"]} if number else {"new_cluster": True}
        store = shared or {"data_dir": tmp_path / str(number), "secure": False, **way}
        return OrbitNode(node_id=f"node-{number}", port=ports[number], actors=actors, **store, **options)

    return make


async def until(condition):
    while not await condition():  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def until_acquainted(*nodes):
    for node in nodes:
        while sum(view.is_active for view in node.directory.members()) < len(nodes):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


@dataclass
class Balance:
    cents: int = 0


@actor("Account")
class Account:
    state: Balance

    async def credit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents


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
