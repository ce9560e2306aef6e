"""A deploy removes a job or a workflow, and its runs need its code only to go on."""

import asyncio

import pytest

from orbit_lite import actor, workflow
from orbit_lite.actors.workflows.activation.inbox import Inbox
from orbit_lite.errors import AddressableNotFound, WorkflowCancelled
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.counter import Count
from tests.helpers.retired_jobs import DAY, HOUR, digest, left_of, legacy, mail, send, shop


@actor("Campaign")
class Campaign:
    state: Count

    async def visit(self) -> int:
        self.state.value += 1
        return self.state.value

    async def ring(self) -> None:
        self.context.signal("bell")

    @workflow(keep="1h")
    async def greet(self) -> None:
        await self.context.step("visit", self.visit)

    @workflow
    async def with_digest(self) -> None:
        await digest.run(DAY)

    @workflow
    async def with_send(self) -> None:
        await send.run(DAY)

    @workflow(queue=mail)
    async def hold(self) -> None:
        await asyncio.sleep(DAY)

    @workflow
    async def with_call(self) -> None:
        await self.hold()


def code(*parts):
    """A restart drops only the types that a setup function has registered."""

    def setup(node):
        for part in parts:
            node.register(part)

    return [setup]


ALL = code(shop, legacy, Campaign)


@virtual_time
async def test_ended_runs_stay_for_their_keep_and_then_leave_nothing():
    async with MemoryNode(actors=ALL) as node:
        completed, failed = await digest.launch(1), await digest.launch(-1)
        await asyncio.sleep(10)
        await node.restart(actors=code(shop))
        await asyncio.sleep(HOUR / 2)
        assert (await completed.result(), await failed.status()) == (1, "failed")
        with pytest.raises(AddressableNotFound):
            await failed.retry()
        await asyncio.sleep(HOUR)
        assert await left_of(node, digest.name) == ([], [])


@virtual_time
async def test_an_actor_keeps_its_state_when_its_runs_expire_without_its_class():
    async with MemoryNode(actors=ALL) as node:
        campaign = node.actor(Campaign, "spring")
        await asyncio.gather(*(campaign.greet() for _ in range(20)))
        await node.restart(actors=code(shop))
        await asyncio.sleep(HOUR + 10)
        assert (await left_of(node, "Campaign"))[1] == []
        await node.restart(actors=ALL)
        assert [run async for run in node.runs(Campaign.greet)] == []
        assert await campaign.visit() == 21


@virtual_time
async def test_blocked_runs_name_the_missing_job_and_go_on_once_it_is_terminated(monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.workflows.declaring._KEEP", HOUR)
    async with MemoryNode(actors=ALL) as node:
        runs = [await digest.launch(DAY), await digest.launch(1), await digest.using(after="1d").launch(1)]
        await asyncio.sleep(1)
        await node.restart(actors=code(shop))
        blocked = await send.launch()
        await asyncio.sleep(600)
        for run in (blocked, *runs):
            assert "no node hosts legacy.digest" in (await run.status()).problem
        with pytest.raises(AddressableNotFound):
            await runs[0].cancel()

        await runs[0].terminate()
        assert await blocked.result(1) == "sent"
        for run in runs:
            await run.terminate()
            with pytest.raises(WorkflowCancelled, match="terminated"):
                await run.result()
        await asyncio.sleep(HOUR + 10)
        assert await left_of(node, digest.name) == ([], [])


@virtual_time
@pytest.mark.parametrize("terminated", ["parent", "child"])
async def test_a_parent_and_its_child_of_a_missing_job_end_together(terminated):
    async with MemoryNode(actors=ALL) as node:
        parent = await node.launch(node.actor(Campaign, "spring").with_digest)
        await asyncio.sleep(10)
        await node.restart(actors=code(shop, Campaign))
        assert "no node hosts legacy.digest" in (await parent.status()).problem
        [child_actor], _ = await left_of(node, digest.name)
        child = digest.get_run(child_actor.key.value)
        await (parent if terminated == "parent" else child).terminate()
        await asyncio.sleep(1)
        assert await child.status() == "cancelled"
        assert await parent.status() == ("cancelled" if terminated == "parent" else "failed")


@virtual_time
@pytest.mark.parametrize("method", ["with_send", "with_call"])
async def test_a_terminated_run_of_a_missing_class_frees_the_slots_of_its_children_and_calls(method):
    async with MemoryNode(actors=ALL) as node:
        run = await node.launch(getattr(node.actor(Campaign, "spring"), method))
        await asyncio.sleep(10)
        await node.restart(actors=code(shop))
        blocked = await send.launch()
        await asyncio.sleep(10)
        assert await blocked.status() == "queued"
        await run.terminate()
        assert await blocked.result(60) == "sent"
        await asyncio.sleep(120)
        _, [expiry] = await left_of(node, "Campaign")
        assert "expire" in expiry.arguments


@virtual_time
async def test_a_signal_that_a_terminated_run_has_not_got_is_dropped(monkeypatch):
    async def fail(_):
        raise ValueError("the signal stays in the inbox")

    monkeypatch.setattr(Inbox, "distribute", fail)
    async with MemoryNode(actors=ALL) as node:
        campaign = node.actor(Campaign, "spring")
        run = await node.launch(campaign.hold)
        await asyncio.sleep(10)
        await campaign.ring()
        await node.restart(actors=code(shop))
        await asyncio.sleep(120)
        assert '["inbox"]' in [call.arguments for call in (await left_of(node, "Campaign"))[1]]
        await run.terminate()
        await asyncio.sleep(120)
        _, [expiry] = await left_of(node, "Campaign")
        assert "expire" in expiry.arguments
