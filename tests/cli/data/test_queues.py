"""Queues on real nodes: what operators see and do."""

import asyncio
import json
import shlex

import pytest

from orbit_lite import OrbitNode, Queue, actor, workflow
from orbit_lite.actors.queues import actor as queue_actor
from orbit_lite.actors.queues import audit
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.queues.listing import list_queues
from orbit_lite.actors.scheduled.crashes import Crashes
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import QUEUED_RUN_DUES
from orbit_lite.model.shards import shard_of
from orbit_proto.orbit import lite
from tests.cli.data.asking import asker
from tests.helpers.nodes import store_settings
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow


@actor("Mail")
class Mail:
    @workflow(queue=Queue("mail", concurrency=1))
    async def send(self) -> None:
        await self.context.wait("sent")

    async def confirm(self) -> None:
        self.context.signal("sent", True)


@pytest.mark.parametrize("kind", ["raft", "shards", "postgres"])
async def test_an_operator_pauses_a_queue_and_deletes_and_imports_its_runs(kind, orbit, request, tmp_path):
    async with OrbitNode(port=0, actors=[Mail], **store_settings(request, kind, tmp_path / "n")) as node:

        async def ask(words):
            found = await asker(orbit, node)(*words.split())
            return found.out + found.err

        async def has(depth, running):
            [queue] = json.loads(await ask("queues list --json"))["queues"]
            samples = {one.name: one.value for one in node.samples()}
            assert queue["depth"] or not queue["oldest_wait_ms"]
            return (queue["depth"], samples["orbit_queue_depth"], queue["running"]) == (depth, depth, running)

        async def has_begun(key):
            return await node.get_run(node.actor(Mail, key).send, "1").status() == "waiting"

        assert "no queue 'mial'" in await ask("queues pause mial")
        assert "paused" in await ask("queues pause mail")
        assert "the queue 'mail'" not in await ask("doctor")
        assert "is queued" in await ask("workflows start Mail a send --id 1 --priority -1")
        assert "is queued" in await ask("workflows start Mail b send --id 1 --queue-key x")
        await until(lambda: has(2, 0))
        assert "the queue 'mail' is paused, with 2 waiting" in await ask("doctor")
        assert (await ask("queues list")).splitlines()[-1].split()[:4] == ["mail", "paused", "2", "0"]
        assert "error" not in await ask(f"actors export --type Mail {tmp_path}/queued")
        checked = await ask(f"actors check --actors {__name__}")
        assert ("2 open runs" in checked, "orbit.Queue" in checked) == (True, False), checked
        await ask("queues resume mail")
        await until(lambda: has_begun("b"))
        assert "error" not in await ask("actors delete Mail b --yes")
        await until(lambda: has_begun("a"))
        await until(lambda: has(0, 1))
        assert "error" not in await ask("actors delete Mail a --yes")
        assert "error" not in await ask(f"actors import {tmp_path}/queued")
        await until(lambda: has(1, 1))


@pytest.mark.parametrize("kind", ["raft", "postgres"])
async def test_flagged_runs_survive_an_import_and_the_loss_of_their_queue(kind, orbit, request, tmp_path, monkeypatch):
    async def ask(words):
        assert (await asker(orbit, node)(*words.split())).status == 0

    async def has(depth, running):
        found = await list_queues(node.actors.transactions.records, {})
        return [(one["depth"], one["running"]) for one in found] == [(depth, running)]

    async def is_flagged():
        [one] = await node.actors.transactions.records.recorded(AddressableReference.of("Mail", "b"))
        return one.call.due in QUEUED_RUN_DUES

    monkeypatch.setattr(queue_actor, "_SHORT_DEPTH", 0)
    monkeypatch.setattr(audit, "_MIN_INTERVAL", 0.2)
    monkeypatch.setattr(audit, "_MAX_INTERVAL", 0.2)
    async with OrbitNode(port=0, actors=[Mail], **store_settings(request, kind, tmp_path / "n")) as node:
        await ask("queues pause mail")
        _, second = [await node.launch(node.actor(Mail, key).send) for key in "ab"]
        await until(is_flagged)
        await ask(f"actors export --actor Mail:b {tmp_path}/b")
        await second.cancel()
        await until(lambda: has(1, 0))
        await ask(f"actors import --replace {tmp_path}/b")
        await until(lambda: has(2, 0))
        await ask("actors delete orbit.Queue mail --yes")
        await until(lambda: has(1, 1))


async def test_a_restored_run_queues_again_and_a_deploy_removes_the_last_queue(orbit, tmp_path):
    async def ask(words):
        found = await asker(orbit, node)(*words.split())
        return found.out + found.err

    async def has(run, *statuses):
        return await run.status() in statuses

    async with OrbitNode(port=0, actors=[Mail], data_dir=tmp_path / "n") as node:
        first, second = [await node.launch(node.actor(Mail, key).send) for key in "ab"]
        await until(lambda: has(first, "waiting"))
        assert "2 open runs: no problem" in await ask(f"actors check --actors {__name__}")
        assert "orbit.Queue" not in await ask("actors check --actors orbit_lite.cli.demo.bank")
        await ask(f"actors export --actor Mail:a {tmp_path}/a")
        await node.actor(Mail, "a").confirm()
        await until(lambda: has(second, "waiting"))
        await ask(f"actors import --replace {tmp_path}/a")
        await node.actor(Mail, "a").confirm()
        await until(lambda: has(first, "queued", "completed"))
        assert await first.status() == "queued"
        await ask("queues pause mail")
        assert "queues resume" in (await first.status()).problem
        await ask("queues resume mail")
        assert "--key-kind" not in await ask("queues resume mial")
        await node.actor(Mail, "b").confirm()
        await first.result(50)
    async with OrbitNode(port=0, data_dir=tmp_path / "n") as node:
        assert "no node has a queue" in await ask("queues list")


@actor("Post")
class Post:
    @workflow(queue=Queue("post", concurrency=1))
    async def send(self) -> None:
        await self.context.wait("sent")


async def test_a_paused_restore_holds_a_queue_on_another_shard(orbit, tmp_path):
    async def ask(*words):
        assert (await asyncio.to_thread(orbit, *words)).status == 0

    async def figures():
        [queue] = await list_queues(node.actors.transactions.records, {})
        return queue["depth"], queue["running"]

    async def has(*expected):
        return await figures() == expected

    assert shard_of(AddressableReference.of(QUEUE_TYPE, "post"), 2) == 1
    async with OrbitNode(port=0, actors=[Post], data_dir=tmp_path / "old") as node:
        await ask("queues", "pause", "post", "-e", node.url)
        await node.launch(node.actor(Post, "a").send)
        await until(lambda: has(1, 0))
        await ask("backup", tmp_path / "backup", "-e", node.url)
    await ask("restore", tmp_path / "backup", "--data-dir", tmp_path / "new", "--paused")
    async with OrbitNode(port=0, actors=[Post], data_dir=tmp_path / "new", shards=2, shard_carrier="thread") as node:
        await ask("queues", "resume", "post", "-e", node.url)
        assert await figures() == (1, 0)
        await ask("resume", "-e", node.url)
        await until(lambda: has(0, 1))


@actor("Digest")
class Digest:
    @workflow(queue=Queue("digests", rate="1/1h"))
    async def send(self) -> None:
        await self.context.sleep("1h")


@pytest.mark.parametrize("state", ["rests", "is parked"])
async def test_a_run_and_a_queue_whose_call_stands_still_name_the_command_that_mends_it(orbit, state):
    async with OrbitNode(port=0, actors=[Digest]) as node:
        records = node.actors.transactions.records

        async def ask(*words):
            found = await asyncio.to_thread(orbit, *words[:2], "-e", node.url, *words[2:])
            assert found.status == 0, found.err
            return found.out

        async def shows_stopped(owner, name, *words):
            """Stop a call, and return whether a command says so. A busy actor may have replaced the call by then."""
            for call in await records._store.read(lambda saved: saved.calls_of(owner, name)):
                at = records.now() + 600_000 if state == "rests" else 0
                problem = Crashes(6, is_resting=True).write("")
                await records.update(lite.RecordedCallUpdate(call.number, call.due_ms, at_ms=at, problem=problem))
            return f"the call that moves it on {state}" in await ask(*words)

        for id in "12":
            await ask("workflows", "start", "--id", id, "--key-kind", "int64", "--", "Digest", "-7", "send")
        show = ("workflows", "show", "--key-kind", "int64", "--", "Digest", "-7")
        for case in [
            ("orbit.Queue:s:digests", "tick", "queues", "list"),
            ("orbit.Queue:s:digests", "tick", *show, "2"),
            ("Digest:l:-7", "workflow 1", *show, "1"),
        ]:
            await until(lambda case=case: shows_stopped(*case))
            await ask(*shlex.split((await ask(*case[2:])).split("`")[1])[1:])
            assert "moves it on" not in await ask(*case[2:])
