"""A repeated command is the same command.

A call with a used `client` and `seq` returns the first result if it has the same command, and raises otherwise. It
applies nothing, on whichever member it is made, and however that member has got its state.
"""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit_lite import ConfigurationError, RaftConsensus
from orbit_lite.errors import Executed, IdempotencyKeyReused
from orbit_lite.raft import RaftConfig, SessionForgotten
from orbit_lite.raft.sessions import WINDOW
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import virtual_time
from tests.helpers.machines import Tally
from tests.helpers.raft import NAMES, Lab

pytestmark = pytest.mark.pypy

CONFIG = RaftConfig(max_sessions=5, snapshot_trailing_entries=0)


class Members(Lab):
    """Each has the machines `tally` and `other`."""

    async def add(self, name, founders=NAMES):
        self.ledgers[name] = Tally()
        machines = {"tally": self.ledgers[name], "other": Tally()}
        store = self.stores.setdefault(name, MemoryLogStore())
        return await self.connect(RaftConsensus(name, founders, CONFIG, store=store, machines=machines))

    async def restart(self, node):
        await self.network.stop(node)
        return await self.add(node.node_id)

    async def counts(self):
        for node in self.nodes.values():
            await node.read()
        return {tally.count for tally in self.ledgers.values()}


@asynccontextmanager
async def cluster():
    """Yield the members, the leader and a follower."""
    async with Members() as members:
        nodes = await members.found()
        await nodes[0].read()
        leader, follower, _ = members.by_role()
        yield members, leader, follower


@pytest.mark.parametrize("client", ["cashier", "~cashier"])
@pytest.mark.parametrize("asked", ["leader", "follower", "replayed log", "own snapshot", "leader's snapshot"])
@virtual_time
async def test_only_the_same_command_gets_the_first_result(asked, client):
    async with cluster() as (members, leader, follower):
        node = follower
        session = {"client": client, "seq": 1, "since": leader.applied_index}
        if asked == "leader's snapshot":
            await members.network.stop(node)
        assert await leader.propose("tally", b"20", **session) == b"1"
        await leader.propose("tally", b"")
        if asked == "leader":
            node = leader
        elif asked != "follower":
            if asked == "own snapshot":
                await node.read()
                await node.take_snapshot()
            elif asked == "leader's snapshot":
                await asyncio.sleep(10)  # the leader keeps the log for a member that it has just heard
                await leader.take_snapshot()
            node = await members.restart(node)
        await node.read()
        assert bool(node.metrics.snapshots_restored) == ("snapshot" in asked)

        for machine, data in ("tally", b"500"), ("tally", b""), ("other", b"20"):
            with pytest.raises(IdempotencyKeyReused, match="higher seq") as refusal:
                await node.propose(machine, data, **session)
            assert refusal.value.executed is Executed.NO

        assert await node.propose("tally", b"20", **session) == b"1"
        assert await members.counts() == {2}


@virtual_time
async def test_each_remembered_number_keeps_its_command():
    async with cluster() as (members, leader, _):
        for seq in range(1, WINDOW + 3):
            await leader.propose("tally", b"%d" % seq, client="feed", seq=seq, since=1)
        await leader.take_snapshot()
        node = await members.restart(leader)

        for seq in 3, WINDOW + 2:
            assert await node.propose("tally", b"%d" % seq, client="feed", seq=seq, since=1) == b"%d" % seq
            with pytest.raises(IdempotencyKeyReused):
                await node.propose("tally", b"other", client="feed", seq=seq, since=1)
        with pytest.raises(SessionForgotten):
            await node.propose("tally", b"2", client="feed", seq=2, since=1)


@virtual_time
async def test_another_command_is_refused_also_if_its_first_answer_is_lost():
    async with cluster() as (members, leader, follower):
        session = {"client": "cashier", "seq": 1, "since": leader.applied_index}
        await follower.propose("tally", b"20", **session)
        members.network.cut.add((leader.node_id, follower.node_id))
        call = asyncio.create_task(follower.propose("tally", b"500", **session))
        await asyncio.sleep(0.02)
        members.network.heal()

        with pytest.raises(IdempotencyKeyReused):
            await call


@pytest.mark.parametrize(
    ("session", "lacking"),
    [
        ({"client": "job", "seq": 1}, "since"),
        ({"seq": 1, "since": 1}, "client"),
        ({"client": "job", "since": 1}, "seq"),
    ],
)
@virtual_time
async def test_a_call_that_could_not_be_repeated_safely_is_refused(session, lacking):
    async with cluster() as (members, _, follower):
        with pytest.raises(ConfigurationError, match=f"needs (a )?{lacking}"):
            await follower.propose("tally", b"", **session)
        assert await members.counts() == {0}


@virtual_time
async def test_a_forgotten_clients_repeat_is_refused_on_a_restarted_member():
    async with cluster() as (members, leader, follower):
        session = {"client": "job", "seq": 1, "since": leader.applied_index}
        await follower.propose("tally", b"", **session)
        for number in range(CONFIG.max_sessions):
            await leader.propose("other", b"", client=f"request-{number}", seq=1, since=leader.applied_index)
        restarted = await members.restart(follower)

        with pytest.raises(SessionForgotten):
            await restarted.propose("tally", b"", **session)
        assert await members.counts() == {1}


@virtual_time
async def test_only_the_repeat_of_a_remembered_command_needs_no_since():
    async with cluster() as (members, leader, _):
        await leader.propose("tally", b"20", client="cashier", seq=1, since=1)
        assert await leader.propose("tally", b"20", client="cashier", seq=1) == b"1"
        with pytest.raises(IdempotencyKeyReused):
            await leader.propose("tally", b"500", client="cashier", seq=1)
        with pytest.raises(ConfigurationError, match="needs since"):
            await leader.propose("tally", b"500", client="cashier", seq=2)
        assert await members.counts() == {1}
