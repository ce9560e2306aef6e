"""A removed member ends its running writes and reads at once, and says truly whether each write may have run."""

import asyncio

import pytest

from orbit_lite import NodeId, OrbitError, RaftConsensus
from orbit_lite.errors import Executed
from orbit_lite.raft import NotLeader, ProposalLost, RaftConfig
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import virtual_time
from tests.helpers.machines import EchoingLedger
from tests.helpers.waiting import seconds_for, until
from tests.laws.members.deployment import deployed
from tests.raft.departing import cluster


async def write_until_refused(node, name, outcomes):
    for number in range(10**6):
        data = b"%s-%d" % (name, number)
        try:
            outcomes[data] = await node.propose("log", data, timeout=600)
        except OrbitError as error:
            outcomes[data] = error
            return


async def read_until_refused(node):
    with pytest.raises(NotLeader, match="was removed"):  # noqa: PT012
        while True:
            await node.read(timeout=600)


def check_outcomes(outcomes, applied):
    for data, outcome in outcomes.items():
        if isinstance(outcome, bytes):
            assert outcome == data
            assert applied.count(data) == 1
        elif outcome.executed is Executed.NO:
            assert isinstance(outcome, NotLeader)
            assert data not in applied
        else:
            assert isinstance(outcome, ProposalLost)
        assert isinstance(outcome, bytes) or "was removed" in outcome.message


@pytest.mark.parametrize("delay", [0.004, 0.03])
@pytest.mark.parametrize("who", ["leader", "follower"])
@virtual_time
async def test_writes_and_reads_end_with_the_removal(who, delay):
    async with cluster(delay=delay) as (_, leader, follower, other):
        removed, outcomes, tasks = leader if who == "leader" else follower, {}, []
        for number in range(12):
            tasks.append(asyncio.create_task(write_until_refused(removed, b"%d" % number, outcomes)))
            tasks.append(asyncio.create_task(read_until_refused(removed)))
            await asyncio.sleep(delay / 3)

        await leader.remove_node(removed.node_id)

        assert await seconds_for(asyncio.gather(*tasks)) < 4 * delay + 0.1
        await other.propose("log", b"last")
        check_outcomes(outcomes, other._machines._machines["log"].lines)
        assert any(isinstance(outcome, ProposalLost) for outcome in outcomes.values())
        assert removed.pending_proposals == 0


@pytest.mark.slow
@pytest.mark.parametrize("who", [0, 1], ids=["leader", "follower"])
async def test_writes_end_with_the_removal_over_grpc(who, reserve_port):
    async def write(name):
        for number in range(10**6):
            data = b"%d-%d" % (name, number)
            try:
                outcomes[data] = await removed.node.propose("journal", data, timeout=None)
            except OrbitError as error:
                outcomes[data] = error
                return

    async with deployed(reserve_port) as deployment:  # no election timeout passes there
        leader, _, other = deployment.members
        removed, outcomes = deployment.members[who], {}
        writers = [deployment.spawn(write(name)) for name in range(20)]
        await deployment.write(removed)

        await leader.node.remove_node(removed.name)

        await asyncio.wait_for(asyncio.gather(*writers), 30)
        if who:
            await deployment.write(other)
            check_outcomes(outcomes, other.journal.lines)
        assert sum(isinstance(outcome, OrbitError) for outcome in outcomes.values()) == 20


@virtual_time
async def test_a_replacement_that_replays_the_removal_of_its_name_loses_no_write():
    config = RaftConfig(max_append_entries=1, max_inflight_appends=1)
    async with cluster(delay=0.01, config=config) as (network, leader, old, _):
        for _ in range(20):
            await leader.propose("log", b"before")
        await network.stop(old)
        await leader.remove_node(old.node_id)
        for _ in range(20):
            await leader.propose("log", b"after")
        journal = EchoingLedger()
        new = RaftConsensus(
            NodeId(old.node_id.key), [], config, store=MemoryLogStore(), machines={"log": journal}, join=True
        )
        await network.start(new)
        await leader.add_node(new.node_id, learner=True)
        await until(lambda: journal.lines)
        assert b"after" not in journal.lines

        assert await new.propose("log", b"new") == b"new"

        await network.stop(new)
