"""The work of a leader runs once in each term that the node leads, and never beside an earlier call."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite.raft import RaftConsensus, StoreFailed
from orbit_lite.storage import MemoryLogStore
from tests.helpers.raft import NAMES, PATIENCE, in_virtual_time


class Work:
    """Runs until it is cancelled, and then takes `cleanup` seconds."""

    def __init__(self, cleanup=0.0):
        self.events = []
        self.cleanup = cleanup

    async def __call__(self, term):
        self.events.append(("begins", term))
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(self.cleanup)
            self.events.append(("ends", term))


@in_virtual_time
async def test_a_call_ends_before_the_next_begins(lab):
    leader = await lab.start()
    first, work = leader.get_current_term(), Work(cleanup=4.9)
    leading = asyncio.create_task(leader.while_leading(work))
    await lab.check()
    successor = lab.network.nodes[await leader.transfer_leadership()]
    await successor.transfer_leadership(leader.node_id)
    await asyncio.sleep(1)
    assert work.events == [("begins", first)]
    await asyncio.sleep(30)
    await lab.network.stop(leader)
    await leading
    assert work.events == [("begins", first), ("ends", first), ("begins", first + 2), ("ends", first + 2)]


@in_virtual_time
async def test_a_leader_that_is_cut_off_stops_and_its_successor_has_a_larger_term(lab):
    leader, work = await lab.start(), Work()
    first = leader.get_current_term()
    tasks = [asyncio.create_task(node.while_leading(work)) for node in lab.network.nodes.values()]
    await lab.check()
    lab.network.isolate(leader.node_id)
    await asyncio.sleep(3 * PATIENCE)
    second = (await lab.leader()).get_current_term()
    assert second > first
    assert sorted(work.events) == [("begins", first), ("begins", second), ("ends", first)]
    for node in list(lab.network.nodes.values()):
        await lab.network.stop(node)
    await asyncio.gather(*tasks)


@in_virtual_time
async def test_work_sees_the_commands_of_earlier_terms_and_runs_once_a_term(lab):
    node = await lab.start(NAMES[:1])
    await node.propose("data", b"x")
    await lab.network.stop(node)
    node, seen = await lab.add(NAMES[0], NAMES[:1]), []

    async def work(term):
        seen.append(list(lab.ledgers[node.node_id].lines))

    leading = asyncio.create_task(node.while_leading(work))
    await asyncio.sleep(PATIENCE)
    assert seen == [[b"x"]]
    assert not leading.done()
    node.fail(StoreFailed("the disk is full"))
    await leading


@in_virtual_time
async def test_an_error_of_the_work_is_raised_and_consensus_goes_on(lab):
    async def work(term):
        raise LookupError("the user's own")

    with pytest.raises(LookupError, match="the user's own"):
        await (await lab.start()).while_leading(work)
    await lab.check()


@in_virtual_time
async def test_a_stop_cancels_work_that_waits_for_a_command(lab):
    leader = await lab.start()

    async def work(term):
        while True:
            await leader.propose("data", b"x")

    leading = asyncio.create_task(leader.while_leading(work))
    await asyncio.sleep(0.1)
    assert leader.pending_proposals
    await lab.network.stop(leader)
    assert await leading is None


@pytest.mark.parametrize("is_deposed", [False, True])
def test_cancelling_the_caller_cancels_the_work(is_deposed):
    async def cancel(lab):
        leader, work = await lab.start(), Work(cleanup=30)
        leading = asyncio.create_task(leader.while_leading(work))
        await lab.check()
        if is_deposed:
            await leader.transfer_leadership()
        leading.cancel()
        await asyncio.wait([leading], timeout=60)
        assert leading.cancelled()

    in_virtual_time(cancel)()


@in_virtual_time
async def test_it_may_be_called_before_the_start(lab):
    started, stopped = (RaftConsensus(NAMES[0], NAMES[:1], store=MemoryLogStore()) for _ in range(2))
    work = Work()
    both = asyncio.gather(started.while_leading(work), stopped.while_leading(work))
    await asyncio.sleep(1)
    await lab.network.start(started)
    await asyncio.sleep(1)
    await stopped.stop()
    await started.stop()
    await both
    assert work.events == [("begins", 2), ("ends", 2)]


@in_virtual_time
async def test_at_a_stop_the_work_sees_its_cancellation_and_no_failed_proposal(lab):
    leader, seen = await lab.start(), []

    async def work(term):
        try:
            while True:
                await asyncio.wait_for(leader.propose("data", b"x"), 20)
        except BaseException as error:
            seen.append(type(error))
            raise

    leading = asyncio.create_task(leader.while_leading(work))
    await asyncio.sleep(0.1)
    await lab.network.stop(leader)
    assert await leading is None
    assert seen == [asyncio.CancelledError]


@in_virtual_time
async def test_it_returns_at_a_stop_although_proposals_of_nested_tasks_fail(lab):
    leader = await lab.start()

    async def write():
        while True:
            await asyncio.wait_for(leader.propose("data", b"x"), 20)

    async def work(term):
        async with asyncio.TaskGroup() as group:
            group.create_task(write())

    leading = asyncio.create_task(leader.while_leading(work))
    await asyncio.sleep(0.1)
    await lab.network.stop(leader)
    assert await leading is None


def test_work_that_outlives_its_term_is_cancelled_again_after_five_seconds_and_then_each_second(caplog):
    times = []

    async def depose(lab):
        async def work(term):
            for _ in range(4):
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                times.append(lab.loop.time())

        leader = await lab.start()
        leading = asyncio.create_task(leader.while_leading(work))
        await lab.check()
        await leader.transfer_leadership()
        await asyncio.sleep(10)
        assert [time - times[0] for time in times] == pytest.approx([0, 5, 6, 7])
        await lab.network.stop(leader)
        await leading

    in_virtual_time(depose)()
    assert caplog.text.count("is cancelled again") == 1
