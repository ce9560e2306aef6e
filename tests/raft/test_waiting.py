"""Each kind of news reaches all proposals and reads that sleep for lack of a leader. Law 12 has their cost."""

import asyncio

from orbit_lite.raft import NotLeader
from tests.helpers.raft import in_virtual_time

MANY = 600


async def follower_of(lab):
    await lab.start()
    await lab.check()
    return lab.followers()[0]


def requests(node, timeout=None):
    proposals = [node.propose("data", b"x", timeout=timeout) for _ in range(MANY)]
    reads = [node.read(timeout) for _ in range(MANY)]
    return [asyncio.create_task(request) for request in proposals + reads]


@in_virtual_time
async def test_all_go_on_when_the_same_leader_can_be_reached_again(lab):
    node = await follower_of(lab)
    term = node.get_current_term()
    lab.network.cut.add((node.node_id, node.get_leader()))
    oldest, *waiting = requests(node)
    await asyncio.sleep(0.5)
    oldest.cancel()
    lab.network.heal()
    async with asyncio.timeout(0.5):
        await asyncio.gather(*waiting)
    assert node.get_current_term() == term


@in_virtual_time
async def test_proposals_keep_their_order_while_a_distant_leader_is_dead(lab):
    node = await follower_of(lab)
    await lab.network.stop(await lab.leader())
    lab.network.delay = 0.12  # several attempts overlap
    lines = [b"%d" % number for number in range(1, 201)]
    await asyncio.gather(*(node.propose("data", line, client="me", seq=int(line), since=1) for line in lines))
    assert lab.ledgers[node.node_id].lines[1:] == lines


@in_virtual_time
async def test_each_fails_at_its_deadline_with_the_current_reason(lab):
    node = await follower_of(lab)
    lab.network.isolate(node.node_id)
    waiting = requests(node, timeout=10)
    await asyncio.sleep(9.9)
    assert not any(request.done() for request in waiting)
    await asyncio.sleep(0.1)
    assert all("an election waits for" in str(request.exception()) for request in waiting)


@in_virtual_time
async def test_all_have_failed_when_the_node_has_stopped(lab):
    node = await follower_of(lab)
    lab.network.isolate(node.node_id)
    waiting = requests(node)
    await asyncio.sleep(5)
    await lab.network.stop(node)
    assert all(isinstance(request.exception(), NotLeader) for request in waiting)


@in_virtual_time
async def test_proposals_that_cannot_reach_a_distant_leader_are_refused_and_not_lost(lab):
    node = await follower_of(lab)
    lab.network.delay = 0.03
    lab.network.cut.add((node.node_id, node.get_leader()))
    proposals = [node.propose("data", b"x", timeout=0.5) for _ in range(100)]
    errors = await asyncio.gather(*proposals, return_exceptions=True)
    refused = [error for error in errors if isinstance(error, NotLeader)]
    assert len(refused) >= 99  # the deadline may interrupt the proposal that tries for all
