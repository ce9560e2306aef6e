"""No restore repeats work unasked: a restored cluster runs nothing before `resume`, and `restore --actor` refuses."""

# ruff: noqa: ASYNC110  # the tests look at effects, for which there are no events

import asyncio
import time
from types import SimpleNamespace

import pytest

from orbit_lite import ActorContext, Jobs, OrbitNode, Queue, WorkflowCancelled, actor, workflow
from orbit_lite.actors.admin import repeats
from tests.helpers.counter import Count
from tests.helpers.waiting import until, until_status

#: The effects outside the cluster.
PAID = []
FIRST_STEP = ["check"]
jobs = Jobs("payouts")


async def pay(what: str) -> None:
    PAID.append(what)


async def nothing() -> None:
    pass


@jobs.job
async def transfer() -> None:
    await pay("job")


@actor("Payout")
class Payout:
    state: Count
    context: ActorContext

    @workflow
    async def settle(self, what: str) -> str:
        await self.context.step(FIRST_STEP[0], nothing)
        try:
            approver = await self.context.wait("approved")
        except asyncio.CancelledError:
            await self.context.step("refund", pay, f"refund of {what}")
            raise
        await self.context.step("pay", pay, what)
        return approver

    @workflow
    async def delegate(self, key: str) -> None:
        await self.context.step("child", self.context.actor(Payout, key).settle, key)

    @workflow
    async def at_once(self, what: str) -> None:
        await self.context.step("pay", pay, what)

    @workflow(queue=Queue("payouts"))
    async def queued(self) -> None:
        await self.context.step("pay", pay, "queued")

    async def approve(self) -> None:
        self.context.signal("approved", "bob")

    async def plan(self, after: str, key: str | None = None) -> None:
        me = self.context.actor(Payout, "ann", idempotency_key=key)
        self.context.later("remind", to=me, after=after, name="reminder")

    async def remind(self) -> None:
        await pay("reminder")

    async def note(self, count: int) -> int:
        self.state.value += count
        return self.state.value


@pytest.fixture(autouse=True)
def _fresh():
    PAID.clear()
    FIRST_STEP[0] = "check"


def node_in(folder, **options):
    return OrbitNode(node_id="one", port=0, actors=[Payout, jobs], data_dir=folder, **options)


async def waiting(node, key):
    run = await node.launch(node.actor(Payout, key).settle, key, id="run")
    await until_status(run, "waiting")
    return run


@pytest.mark.slow
@pytest.mark.parametrize("place", ["Raft", "shards", "a restart", pytest.param("PostgreSQL", marks=pytest.mark.server)])
async def test_a_paused_cluster_runs_nothing_and_loses_nothing(command, tmp_path, place, request):
    options = {"shards": 2, "shard_carrier": "thread"} if place == "shards" else {}
    if place == "PostgreSQL":  # the log is restored, and the database stays
        options["state"] = request.getfixturevalue("database_url")
    keys = ["ann", "bob", "eve", "joe"]
    async with node_in(tmp_path / "old", **options) as old:
        for key in (*keys, "cancelled"):
            await waiting(old, key)
        parent = await old.launch(old.actor(Payout, "parent").delegate, "child", id="run")
        await until_status(parent, "waiting")
        while not [run async for run in old.runs(old.actor(Payout, "child").settle, status="waiting")]:
            await asyncio.sleep(0.01)
        await command("backup", tmp_path / "backup", at=old, status=int(place == "PostgreSQL"))
    await command("restore", tmp_path / "backup", "--data-dir", tmp_path / "new")

    async def meddle(node):
        for key in (*keys, "child"):
            await node.actor(Payout, key).approve()
        await node.get_run(node.actor(Payout, "cancelled").settle, "run").cancel()
        await node.get_run(node.actor(Payout, "parent").delegate, "run").cancel()
        await node.actor(Payout, "ann").plan("0s")
        await node.launch(node.actor(Payout, "new").queued)
        await transfer.launch()
        new = await node.launch(node.actor(Payout, "new").at_once, "new")
        await asyncio.sleep(2.5)  # longer than a node takes to look for due calls and lost runs
        index = node.consensus.applied_index
        await asyncio.sleep(0.5)
        assert node.consensus.applied_index < index + 20  # no run is woken over and over
        assert "`orbit-lite resume`" in (await new.status()).problem

    if place == "a restart":
        async with node_in(tmp_path / "new") as node:
            await meddle(node)
    async with node_in(tmp_path / "new", **options) as node:
        if place != "a restart":
            await meddle(node)
        assert await node.actor(Payout, "ann").note(1) == 1
        assert PAID == []

        await command("resume", at=node)
        expected = [*keys, "refund of cancelled", "refund of child", "reminder", "queued", "job", "new"]
        await until(lambda: len(PAID) >= len(expected))
        assert sorted(PAID) == sorted(expected)
        assert await node.get_run(node.actor(Payout, "ann").settle, "run").result() == "bob"


@pytest.mark.slow
async def test_a_paused_run_that_is_cancelled_in_a_paused_cluster_ends_after_resume(command, tmp_path):
    async with node_in(tmp_path / "old") as old:
        run = await waiting(old, "ann")
        FIRST_STEP[0] = "another"
        await old.actor(Payout, "ann").approve()
        await until_status(run, "paused")
        await command("backup", tmp_path / "backup", at=old)
    await command("restore", tmp_path / "backup", "--data-dir", tmp_path / "new")
    async with node_in(tmp_path / "new") as node:
        run = node.get_run(node.actor(Payout, "ann").settle, "run")
        await run.cancel()
        await command("resume", at=node)
        with pytest.raises(WorkflowCancelled):
            await run.result()


@pytest.mark.parametrize("choice", [("--actor", "Payout:ann"), ("--type", "Payout")])
async def test_an_actor_with_an_open_run_is_restored_only_on_request(command, tmp_path, choice):
    async with node_in(tmp_path / "node") as node:
        ann, run = node.actor(Payout, "ann"), await waiting(node, "ann")
        await command("backup", tmp_path / "backup", at=node)
        await ann.approve()
        await run.result()
        await ann.note(1)

        told = await command("restore", tmp_path / "backup", *choice, "--yes", at=node, status=1)
        assert "would be done again at once: the run 'run' of Payout:ann. Nothing was changed" in told.err
        assert (await ann.note(0), await run.status()) == (1, "completed")

        await command("restore", tmp_path / "backup", *choice, "--yes", "--no-paused", at=node)
        assert (await ann.note(0), await run.status()) == (0, "waiting")


@pytest.mark.parametrize("key", [None, "once"])
async def test_only_the_scheduled_calls_that_are_due_stop_the_restore_of_an_actor(command, tmp_path, monkeypatch, key):
    restore = "restore", tmp_path / "backup", "--actor", "Payout:ann", "--yes"
    async with node_in(tmp_path / "node") as node:
        ann = node.actor(Payout, "ann")
        await ann.at_once("ended")
        await ann.plan("1h", key)
        await command("backup", tmp_path / "backup", at=node)
        await command(*restore, at=node)

        a_month_later = SimpleNamespace(time_ns=lambda: time.time_ns() + 30 * 86_400 * 10**9)
        monkeypatch.setattr(repeats, "time", a_month_later)
        told = await command(*restore, at=node, status=1)
        assert "again at once: the scheduled call 'reminder' of Payout:ann. Nothing" in told.err
    assert PAID == ["ended"]


@pytest.mark.slow
async def test_a_spare_node_restores_an_actor_without_its_work(command, tmp_path):
    async with node_in(tmp_path / "node") as node:
        ann, run = node.actor(Payout, "ann"), await waiting(node, "ann")
        await ann.note(1)
        await ann.plan("50s")
        await command("backup", tmp_path / "backup", at=node)
        await ann.note(1)

        await command("restore", tmp_path / "backup", "--data-dir", tmp_path / "spare")
        async with node_in(tmp_path / "spare") as spare:
            await command("workflows", "terminate", "Payout", "ann", "run", at=spare)
            await command("actors", "cancel", "Payout", "ann", "reminder", at=spare)
            await command("actors", "export", tmp_path / "ann", "--actor", "Payout:ann", at=spare)
        assert not list(repeats.repeats_in(tmp_path / "ann"))
        await command("actors", "import", tmp_path / "ann", "--replace", at=node)
        assert (await ann.note(0), await run.status()) == (1, "cancelled")
