"""An operator finds, terminates and renames the runs of a job that a deploy has removed."""

import asyncio

import pytest

from orbit_lite import Jobs, OrbitNode, actor, workflow
from orbit_lite.actors.admin import merging
from orbit_lite.actors.admin.new_names import NewNames
from orbit_lite.actors.admin.renaming import Rename
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.workflows.activation.receipts import receipt_name
from orbit_lite.actors.workflows.messages import receipt_text
from orbit_lite.model import AddressableReference, LaterCall
from orbit_lite.model.messages import WORKFLOW
from tests.cli.data.asking import asker
from tests.helpers.nodes import store_settings
from tests.helpers.retired_jobs import DAY, digest, left_of, legacy, send, shop
from tests.helpers.waiting import until_status

ON_BOTH_STORES = pytest.mark.parametrize(
    "deploy", ["raft", pytest.param("postgres", marks=pytest.mark.slow)], indirect=True
)


@pytest.fixture
def deploy(request, tmp_path):
    """Return a function that makes a node with some code, always on the same data."""
    store = store_settings(request, getattr(request, "param", "raft"), tmp_path / "node")
    return lambda *code, **settings: OrbitNode(port=0, actors=list(code), drain_timeout=0.2, **store, **settings)


async def rename(orbit, node):
    return await asker(orbit, node)("actors", "rename", "post.send", "post.deliver", "--yes")


@pytest.mark.slow
@ON_BOTH_STORES
async def test_doctor_names_the_missing_types_and_terminate_frees_the_queue(orbit, deploy):
    async with deploy(shop, legacy) as node:
        await until_status(await digest.launch(DAY), "running")
    async with deploy(shop) as node:
        ask = asker(orbit, node)
        blocked = await send.launch()
        doctor = await ask("doctor", "--json")
        assert doctor.status == 1
        assert "no node hosts legacy.digest, whose runs hold slots of the queue 'mail'" in doctor.out
        runs = (await ask("workflows", "list", "--json")).document["runs"]
        assert ["no node hosts legacy.digest" in run["problem"] for run in runs] == [True, True]
        assert (await ask("workflows", "terminate", "--type", "legacy.digest", "--yes")).status == 0
        assert await blocked.result() == "sent"
        assert "no node hosts" not in (await ask("doctor", "--json")).out


async def test_doctor_names_a_missing_type_whose_runs_hold_no_slot(orbit, deploy):
    async with deploy(legacy):
        await digest.using(after="1d").launch(1)
    async with deploy() as node:
        assert (
            "no node hosts legacy.digest, so its open runs wait" in (await asker(orbit, node)("doctor", "--json")).out
        )


@pytest.mark.slow
@pytest.mark.parametrize("store", ["raft", "postgres"])
async def test_runs_expire_after_the_only_member_with_their_job_has_left(orbit, request, tmp_path, monkeypatch, store):
    monkeypatch.setattr("orbit_lite.actors.workflows.declaring._KEEP", 1)

    def member(name, group, first=None):
        if store == "postgres":
            settings = dict.fromkeys(("state", "directory"), request.getfixturevalue("database_url"))
        else:
            settings = {"data_dir": tmp_path / name} | ({"join": [first.url]} if first else {"new_cluster": True})
        return OrbitNode(port=0, node_id=name, actors=[group], drain_timeout=1, **settings)

    async with member("a", shop) as first, member("b", shop, first) as second:
        async with member("c", legacy, first):
            await until_status(await digest.using(id="long").launch(DAY), "running")
            await digest.launch(1)
            assert "no node hosts" not in (await asker(orbit, second)("doctor", "--json")).out
        blocked = await send.launch()
        while "no node hosts legacy.digest" not in (await blocked.status()).problem:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        assert (await asker(orbit, second)("workflows", "terminate", "--type", digest.name, "--yes")).status == 0
        assert await blocked.result() == "sent"
        while await left_of(first, digest.name) != ([], []):  # noqa: ASYNC110
            await asyncio.sleep(0.1)


class Post:
    """The code of one deploy, whose job has this name. Under its first name, the job cannot reach "far"."""

    def __init__(self, name, sent):
        self.jobs = Jobs("post")

        async def post(to: str) -> str:
            if name == "send" and to == "far":
                await asyncio.sleep(DAY)
            if name == "send" and to == "unknown":
                raise ValueError(to)
            sent.append(to)
            return to

        deliver = self.jobs.job(name="deliver")(post)
        mail = self.mail = self.jobs.job(name="send")(post) if name == "send" else deliver

        @actor("Order")
        class Order:
            @workflow
            async def fulfil(self, last: str) -> list[str]:
                await mail.launch("launched")
                return [await mail.run("near"), await deliver.run("other job"), await mail.run(last)]

        self.order = Order


async def order_until_last_child(node, code, last):
    run = await node.launch(node.actor(code.order, "a").fulfil, last, id="order")
    while True:
        children = (await node._visibility._runs.list("post.send", None, [], 0, "")).runs
        if len(children) == 3 and [child.status for child in children].count("completed") == 2:
            return await until_status(run, "waiting" if last == "far" else "failed")
        await asyncio.sleep(0.02)


@pytest.mark.slow
@ON_BOTH_STORES
@pytest.mark.parametrize("last", ["far", "unknown"])
async def test_a_workflow_goes_on_with_the_same_runs_of_a_renamed_job(orbit, deploy, last):
    sent = []
    old, new = Post("send", sent), Post("deliver", sent)
    async with deploy(old.jobs, old.order) as node:
        await order_until_last_child(node, old, last)
    async with deploy(new.jobs, new.order) as node:
        run = node.get_run(node.actor(new.order, "a").fulfil, "order")
        if last == "far":
            await run.resume()  # it wakes between the deploy and the rename
            await until_status(run, "paused")
        assert (await rename(orbit, node)).err == ""
        if last == "unknown":
            await run.retry()
        assert await run.result(30) == ["near", "other job", last]
        assert sorted(sent) == sorted(["launched", "near", "other job", last])
        children = (await node._visibility._runs.list("post.deliver", None, [], 0, "")).runs
        assert [child.status for child in children] == ["completed"] * 4


async def test_a_run_that_changes_during_a_rename_moves_with_that_change(orbit, deploy, monkeypatch):
    old, new = Post("send", []), Post("deliver", [])
    async with deploy(old.jobs):
        runs = [await old.mail.using(id=name, after="1d").launch(name) for name in "ab"]
    async with deploy(new.jobs) as node:
        commit_move = Rename._commit_move

        async def terminate_first(*arguments):
            monkeypatch.setattr(Rename, "_commit_move", commit_move)
            await node.actors.invoke(AddressableReference.of("post.send", "a"), WORKFLOW, ["terminate", "a"])
            await commit_move(*arguments)

        monkeypatch.setattr(Rename, "_commit_move", terminate_first)
        assert "2 actors" in (await rename(orbit, node)).out
        assert [await new.mail.get_run(run.id).status() for run in runs] == ["cancelled", "queued"]


def test_a_launch_that_is_saved_only_as_a_receipt_gets_the_new_name():
    def receipt(job):
        run = RunRow("order", "fulfil", "0123456789abcdef", "[]")
        step = StepRow(StepKind.STEP, f"launch {job}", 1)
        order = AddressableReference.of("Order", "a")
        return LaterCall(receipt_name(run, step), order, WORKFLOW, receipt_text(run.id, step), 1)

    names = NewNames("post.send", "post.deliver")
    assert names.call(receipt("post.send")) == receipt("post.deliver")
    assert names.call(receipt("post.other")) == receipt("post.other")


def scheduled(name, may_end):
    jobs = Jobs("post")

    @jobs.job(name=name, every="1d")
    async def tick() -> str:
        await may_end.wait()
        return name

    return jobs


async def fire(node, run_id, *, waits=True):
    """Do what a node does when a time of the job's schedule has come."""
    [schedule] = node.registry._workflows.schedules
    proposal = ["schedule", "node", "run"]
    later = node._wiring.records.now() + 1_000 * DAY
    seen = await node.actors.invoke(schedule.actor, WORKFLOW, [*proposal, None, [schedule.version, later]])
    await node.actors.invoke(schedule.actor, WORKFLOW, [*proposal, seen, seen, later, run_id, "[]"])
    if waits:
        await node.actors.invoke(schedule.actor, "run$wait", [run_id])


@ON_BOTH_STORES
async def test_the_runs_of_a_schedule_join_those_of_its_new_name(orbit, deploy, monkeypatch):
    monkeypatch.setattr(merging, "_BATCH", 2)
    may_end = asyncio.Event()
    may_end.set()
    async with deploy(scheduled("send", may_end)) as node:
        await fire(node, "monday")
        await fire(node, "tuesday")
        may_end.clear()
        await fire(node, "wednesday", waits=False)
    may_end.set()
    async with deploy(scheduled("deliver", may_end)) as node:
        await fire(node, "tuesday")
        may_end.clear()
        assert (await rename(orbit, node)).err == ""
        await fire(node, "skipped", waits=False)
        may_end.set()
        home = AddressableReference.of("post.deliver", "schedule")
        await node.actors.invoke(home, "run$wait", ["wednesday"])
        await fire(node, "thursday")

        service = node._visibility._runs
        run_ids = [run.id for run in (await service.list("", None, [], 0, "")).runs]
        results = [(await service.get(home, run_id, 0, b"")).steps[0].result for run_id in run_ids]
        assert [(run_id.partition("~")[0], result) for run_id, result in zip(run_ids, results, strict=True)] == [
            ("monday", '"send"'),
            ("thursday", '"deliver"'),
            ("tuesday", '"deliver"'),
            ("tuesday", '"send"'),
            ("wednesday", '"deliver"'),
        ]
        calls = {(owner, recorded.call.name) for owner, recorded in await node._wiring.kept.recorded(100)}
        assert calls == {(home, "schedule of run"), *((home, f"workflow {run_id}") for run_id in run_ids)}
