"""A change of the members or of the leader counts only the members that answer."""

import asyncio

import pytest

from orbit_lite.errors import NetworkError
from orbit_lite.model import NodeId
from orbit_lite.raft import ChangeRefused, NotLeader, ProposalLost, TransferFailed
from orbit_lite.testing.network import MemoryTransport
from tests.helpers.raft import NAMES, PATIENCE, in_virtual_time


@pytest.mark.parametrize(("size", "down"), [(3, 0), (3, 1), (4, 1), (5, 1), (5, 2)])
@pytest.mark.parametrize("leaving", ["leader", "live", "last"])
@pytest.mark.parametrize("downtime", [0, PATIENCE])
def test_a_removal_is_refused_exactly_if_no_majority_would_answer(size, down, leaving, downtime):
    async def removal(lab):
        leader = await lab.start([NodeId(name) for name in "abcde"[:size]])
        await lab.check()
        nodes = [leader, *lab.followers()]
        for node in nodes[size - down :]:
            await lab.network.stop(node)
        await asyncio.sleep(downtime)
        removed = nodes[{"leader": 0, "live": 1, "last": -1}[leaving]]
        if 2 * len(set(nodes[: size - down]) - {removed}) > size - 1:
            await leader.remove_node(removed.node_id)
            await lab.network.stop(removed)
        else:
            with pytest.raises(ChangeRefused, match="would lose its majority") as refused:
                await leader.remove_node(removed.node_id)
            assert f"{nodes[-1].node_id} does not answer" in str(refused.value)
        await lab.check()

    in_virtual_time(removal)()


@in_virtual_time
async def test_removals_at_the_same_time_are_checked_one_after_the_other(lab):
    leader = await lab.start([NodeId(name) for name in "abcd"])
    await lab.check()
    dead, *alive = lab.followers()
    await lab.network.stop(dead)
    outcomes = await asyncio.gather(*(leader.remove_node(node.node_id) for node in alive), return_exceptions=True)
    assert {type(outcome) for outcome in outcomes} == {type(None), ChangeRefused}
    await leader.propose("data", b"x")


def test_a_voter_that_takes_no_entries_does_not_count(monkeypatch):
    send = MemoryTransport.send_append_entries

    async def removal(lab):
        async def lose_entries(transport, target, request):
            if request.entries and target == stalled.node_id:
                raise NetworkError("too large")
            return await send(transport, target, request)

        leader = await lab.start()
        stalled, healthy = lab.followers()
        monkeypatch.setattr(MemoryTransport, "send_append_entries", lose_entries)
        await leader.propose("data", b"x")
        await asyncio.sleep(5 * PATIENCE)
        with pytest.raises(ChangeRefused, match="takes no entries"):
            await leader.remove_node(healthy.node_id)

    in_virtual_time(removal)()


@in_virtual_time
async def test_a_forced_removal_stops_the_cluster_until_the_missing_voter_returns(lab):
    leader = await lab.start()
    await lab.check()
    dead, alive = lab.followers()
    await lab.network.stop(dead)
    with pytest.raises(ProposalLost):
        await leader.remove_node(alive.node_id, force=True, timeout=5)
    assert alive.node_id not in leader.get_cluster_nodes()
    await lab.network.stop(alive)
    await lab.add(dead.node_id)
    await lab.check()


@in_virtual_time
async def test_a_learner_that_has_just_died_gets_no_vote(lab):
    leader = await lab.start(NAMES[:1])
    learner = await lab.add(NodeId("d"), [], join=True)
    await leader.add_node(learner.node_id, learner=True)
    await asyncio.sleep(PATIENCE)
    await lab.network.stop(learner)
    with pytest.raises(ChangeRefused, match=r"no answer from \(default:d\)"):
        await leader.promote(learner.node_id, timeout=0.5)
    await lab.check()


@pytest.mark.parametrize("which", [0, 1])
def test_the_leadership_goes_to_the_voter_that_answers(which):
    async def transfer(lab):
        leader = await lab.start()
        await lab.check()
        followers = lab.followers()
        await lab.network.stop(followers.pop(which))
        assert await leader.transfer_leadership() == followers[0].node_id

    in_virtual_time(transfer)()


@in_virtual_time
async def test_a_transfer_to_a_dead_voter_fails_and_delays_no_command(lab):
    leader = await lab.start()
    await lab.check()
    dead = lab.followers()[0]
    await lab.network.stop(dead)
    transfer = asyncio.create_task(leader.transfer_leadership(dead.node_id))
    await asyncio.sleep(0.1)
    await leader.propose("data", b"x", timeout=0.1)
    with pytest.raises(TransferFailed, match="does not answer"):
        await transfer


@pytest.mark.parametrize("was_leader", [False, True])
def test_the_errors_of_a_removed_node_say_so(was_leader):
    async def removed_node(lab):
        leader = await lab.start()
        await lab.check()
        removed = leader if was_leader else lab.followers()[0]
        await leader.remove_node(removed.node_id)
        await asyncio.sleep(PATIENCE)
        for call in (
            removed.propose("data", b"x", timeout=None),
            removed.read(timeout=None),
            removed.add_node(NodeId("d")),
            removed.remove_node(NAMES[0]),
            removed.transfer_leadership(),
        ):
            with pytest.raises(NotLeader, match="was removed from the cluster") as refused:
                await asyncio.wait_for(call, 1)
            assert not refused.value.retryable

    in_virtual_time(removed_node)()


def removals(caplog):
    return [record for record in caplog.records if "was removed from the cluster" in record.getMessage()]


@pytest.mark.parametrize("role", ["leader", "follower", "learner"])
def test_a_removed_node_logs_that_once_and_still_knows_it_after_a_restart(role, caplog):
    async def restarted_node(lab):
        leader = await lab.start()
        removed = leader if role == "leader" else lab.followers()[0]
        if role == "learner":
            removed = await lab.add(NodeId("d"), [], join=True)
            await leader.add_node(removed.node_id, learner=True)
        await lab.check()
        assert not removals(caplog)
        await leader.remove_node(removed.node_id)
        await asyncio.sleep(5 * PATIENCE)
        assert len(removals(caplog)) == 1
        await lab.network.stop(removed)
        back = await lab.add(removed.node_id, join=role == "learner")
        # This transport cannot ask the members for their configuration.
        for call in (back.read(timeout=PATIENCE), back.propose("data", b"x", timeout=PATIENCE)):
            with pytest.raises(NotLeader, match="its log says that it was removed from the cluster"):
                await call

    in_virtual_time(restarted_node)()


@in_virtual_time
async def test_a_follower_that_refuses_a_change_names_the_leader(lab):
    leader = await lab.start()
    await lab.check()
    with pytest.raises(NotLeader) as refused:
        await lab.followers()[0].remove_node(NAMES[0])
    assert f"ask the leader, {leader.node_id}" in str(refused.value)


@in_virtual_time
async def test_a_node_that_waits_to_be_added_is_not_taken_for_removed(lab):
    leader = await lab.start()
    joining = await lab.add(NodeId("d"), [], join=True)
    waiting = asyncio.create_task(joining.propose("data", b"x"))
    await asyncio.sleep(PATIENCE)
    await leader.add_node(joining.node_id)
    assert await waiting == b"1"


@in_virtual_time
async def test_a_write_without_a_majority_names_the_missing_founders(lab):
    node = await lab.add(NAMES[0])
    with pytest.raises(NotLeader, match=r"waits for \(default:b\) .*cannot be reached.*, \(default:c\)"):
        await node.propose("data", b"x", timeout=PATIENCE)
