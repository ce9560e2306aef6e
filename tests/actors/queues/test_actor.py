"""A queue's actor after a turn that has failed, and with a run whose actor cannot be activated."""

import asyncio

import pytest

from orbit_lite import Queue, actor
from orbit_lite.actors.queues.actor import QueueActor
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.errors import InvocationFailed
from orbit_lite.model import AddressableReference
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.testing import MemoryNode
from tests.actors.queues.watched_jobs import Seen, finish, jobs, launch


async def test_a_queue_forgets_what_a_turn_has_done_that_was_rolled_back(monkeypatch):
    def fail(_):
        raise InvocationFailed.because("the turn's last step fails")

    seen = Seen()
    cls = jobs(Queue("q", concurrency=1), seen)
    async with MemoryNode(actors=[cls]) as node:
        await finish(await launch(node, cls, "a"))
        await asyncio.sleep(10)
        with monkeypatch.context() as patch:
            patch.setattr(QueueActor, "_is_wait_long", fail)
            with pytest.raises(InvocationFailed):
                await node.system.invoke(AddressableReference.of(QUEUE_TYPE, "q"), WORKFLOW, ["pause"])
        await finish(await launch(node, cls, "b"), timeout=5)
    assert seen.order == "ab"


async def test_a_run_whose_actor_cannot_be_activated_lets_others_go_first():
    seen = Seen()
    broken = set()

    @actor("Job")
    class Job(jobs(Queue("q", concurrency=1), seen)):
        async def on_activate(self) -> None:
            if self.context.reference.key.value in broken:
                raise ValueError("its configuration is missing")

    async with MemoryNode(actors=[Job]) as node:
        first, put_off, last = await launch(node, Job, "abc", seconds=100)
        await asyncio.sleep(50)  # the actors of runs that wait for long are deactivated
        broken.add(1)
        await finish([first, last], timeout=200)
        assert seen.order == "ac"
        broken.clear()
        await finish([put_off])
    assert seen.order == "acb"
