"""A member that lags serves new clients, and still applies no command twice. The cluster remembers few sessions."""

import asyncio
import random
from collections import Counter
from dataclasses import replace

import pytest

from orbit_lite.errors import Executed, OrbitError
from orbit_lite.raft import NotLeader, ProposalDropped, ProposalLost, RaftConfig, SessionForgotten
from orbit_lite.raft.sessions import WINDOW
from orbit_lite.testing.clock import run
from tests.helpers.raft import CONFIG, NAMES, Lab

CONFIGS = {"entries": RaftConfig(max_sessions=3), "snapshot": replace(CONFIG, max_sessions=3)}
by_entries_or_snapshot = pytest.mark.parametrize("catch_up", CONFIGS)


def play(scenario, catch_up, seed=1):
    """Run `scenario(lab, leader, follower)` in virtual time, and return the commands that were applied."""

    async def main():
        random.seed(seed)
        lab = Lab()
        for name in NAMES:
            await lab.add(name, config=CONFIGS[catch_up])
        leader = await lab.leader()
        await leader.propose("data", b"first")
        await asyncio.sleep(0.5)
        await scenario(lab, leader, lab.followers()[0])
        lab.network.heal()
        applied = await lab.check()
        await lab.close()
        return applied

    return run(main())


async def other_clients(leader, count=30):
    for number in range(count):
        name = f"other-{leader.applied_index}-{number}"
        await leader.propose("data", name.encode(), client=name, seq=1, since=leader.applied_index)


def begin(node, data, since, seq=1, **options):
    return asyncio.create_task(node.propose("data", data, client="client", seq=seq, since=since, **options))


@by_entries_or_snapshot
def test_the_commands_of_a_new_client_are_applied_in_their_order(catch_up):
    commands = [b"new-%d" % seq for seq in range(1, 2 * WINDOW)]

    async def scenario(lab, leader, follower):
        lab.network.isolate(follower.node_id)
        await other_clients(leader)
        await leader.take_snapshot()
        since = leader.applied_index
        with pytest.raises(NotLeader):  # it has applied nothing, so it does not stand in the way
            await begin(follower, commands[0], since, timeout=0.2)
        lab.network.heal()
        await follower.read()
        await asyncio.gather(*(begin(follower, data, since, seq) for seq, data in enumerate(commands, 1)))
        assert follower.metrics.proposals_failed == 1

    assert [data for data in play(scenario, catch_up) if data.startswith(b"new")] == commands


@by_entries_or_snapshot
def test_a_member_serves_a_new_client_while_it_catches_up(catch_up):
    async def scenario(lab, leader, follower):
        await lab.network.stop(follower)
        await other_clients(leader)
        follower = await lab.add(follower.node_id, config=CONFIGS[catch_up])
        since = leader.applied_index
        await asyncio.gather(begin(follower, b"one", since), begin(follower, b"one", since))
        await begin(follower, b"two", since, seq=2)

    assert play(scenario, catch_up)[-3:] == [b"one", b"two", b"last"]


@by_entries_or_snapshot
@pytest.mark.parametrize("end", ["retried", "timed out", "cancelled"])
def test_a_command_with_an_unknown_outcome_stays_refused(catch_up, end):
    async def scenario(lab, leader, follower):
        lab.network.cut.add((leader.node_id, follower.node_id))  # the command arrives, and its answer is lost
        since = follower.applied_index
        call = begin(follower, b"once", since=since, timeout=0.04 if "timed out" in end else 30)
        await asyncio.sleep(0.02)
        lab.network.isolate(follower.node_id)
        if end == "cancelled":
            call.cancel()
        await other_clients(leader)
        lab.network.heal()
        with pytest.raises({"retried": SessionForgotten, "cancelled": asyncio.CancelledError}.get(end, ProposalLost)):
            await call
        with pytest.raises(SessionForgotten):
            await begin(follower, b"once", since)

    assert play(scenario, catch_up).count(b"once") == 1


def test_a_waiting_command_stays_refused_if_the_log_shows_that_another_member_has_taken_it():
    async def scenario(lab, leader, follower):
        lab.network.isolate(follower.node_id)
        await asyncio.sleep(3)
        since = leader.applied_index
        call = begin(follower, b"once", since)
        await begin(leader, b"once", since)
        await other_clients(leader)
        lab.network.heal()
        with pytest.raises(SessionForgotten):
            await call

    assert play(scenario, "entries").count(b"once") == 1


@by_entries_or_snapshot
def test_a_since_that_the_caller_has_chosen_is_never_renewed(catch_up):
    async def scenario(lab, leader, follower):
        since = follower.applied_index
        await other_clients(leader)
        with pytest.raises(SessionForgotten):
            await begin(follower, b"never", since=since)

    assert b"never" not in play(scenario, catch_up)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
@by_entries_or_snapshot
def test_no_command_is_applied_twice_among_partitions(catch_up, seed):
    """Each client repeats its commands on its member, also at the same time, with short timeouts and cancellations."""
    draw = random.Random(seed)
    acknowledged, unsure = set(), set()

    async def attempt(node, client, seq, since):
        data = f"{client}/{seq}".encode()
        await asyncio.sleep(draw.choice([0, 0, 0.01, 0.5]))
        try:
            async with asyncio.timeout(draw.choice([0.003, 0.1, 9, 9])):
                await node.propose(
                    "data", data, client=client, seq=seq, since=since, timeout=draw.choice([0.06, 0.5, 4, 4])
                )
        except (OrbitError, TimeoutError) as error:
            if not isinstance(error, (NotLeader, ProposalDropped)) or error.executed is not Executed.NO:
                unsure.add(data)
        else:
            acknowledged.add(data)

    async def scenario(lab, leader, follower):
        nodes = list(lab.network.nodes.values())
        async with asyncio.TaskGroup() as attempts:
            for number in range(60):
                if number % 6 == 0:
                    lab.network.heal()
                    one, other = draw.sample(NAMES, 2)
                    lab.network.cut.add((one, other))
                    if draw.random() < 0.5:
                        lab.network.isolate(one)
                node = draw.choice(nodes)
                since = max(member.applied_index for member in nodes)
                for seq in (1, 1, 2, 2):
                    attempts.create_task(attempt(node, f"client-{number}", seq, since))
                await asyncio.sleep(draw.choice([0.002, 0.05, 0.3]))
            lab.network.heal()

    applied = Counter(play(scenario, catch_up, seed))
    assert max(applied.values()) == 1
    assert len(acknowledged) > 20
    assert acknowledged <= applied.keys() - {b"first", b"last"} <= acknowledged | unsure
