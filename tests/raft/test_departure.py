"""The hand-over at a stop and at a drain, in virtual time. tests/laws/members/test_deploy.py has real servers."""

import asyncio
import random
from collections import defaultdict
from contextlib import suppress
from itertools import count

import pytest

from orbit_lite import ConfigurationError, NodeId, OrbitError, RaftConsensus
from orbit_lite.errors import Executed
from orbit_lite.raft import NotLeader, RaftConfig, Role, TimeoutNowRequest, TransferFailed
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import EchoingLedger
from tests.helpers.waiting import seconds_for
from tests.raft.departing import cluster

pytestmark = pytest.mark.pypy


def drain(node, grace=20):
    """Do what a `Server` does before it closes its port."""
    return node._ports.closing(object(), grace)


# ---------------------------------------------------------------- stop


@pytest.mark.parametrize("names", ["abc", "abcde"])
@virtual_time
async def test_a_leader_that_stops_finishes_its_proposals_and_leaves_a_successor(names):
    async with cluster(names) as (_, leader, follower, *_):
        under_way = asyncio.gather(*(leader.propose("log", b"x") for _ in range(10)))
        await asyncio.sleep(0)

        assert await seconds_for(leader.stop()) < 0.05

        assert await under_way == [b"x"] * 10
        assert await seconds_for(follower.propose("log", b"y")) < 0.05


@pytest.mark.parametrize("how", ["argument", "test helper", "cancelled block"])
@virtual_time
async def test_a_stop_without_a_hand_over_is_like_a_crash(how):
    async def block():
        async with leader:
            asyncio.current_task().cancel()
            await asyncio.sleep(1)

    async with cluster() as (network, leader, follower, _):
        ways = {"argument": lambda: leader.stop(hand_over=False), "test helper": lambda: network.stop(leader)}

        assert await seconds_for(asyncio.gather(ways.get(how, block)(), return_exceptions=True)) == 0

        assert not leader.is_running
        assert await seconds_for(follower.propose("log", b"y")) > 0.8


@pytest.mark.parametrize("is_frozen", [False, True])
@virtual_time
async def test_a_node_takes_no_proposals_once_its_stop_has_begun(is_frozen):
    async with cluster() as (network, leader, follower, other):
        network.frozen = (follower.node_id, other.node_id) if is_frozen else ()
        last_index = leader.core.last_index
        stopping = asyncio.create_task(leader.stop())
        await asyncio.sleep(0)

        with pytest.raises(NotLeader, match="stops") as refusal:
            await leader.propose("log", b"late")
        with pytest.raises(NotLeader, match="stops"):
            await leader.propose_forwarded([], follower.node_id)

        assert refusal.value.executed is Executed.NO
        assert leader.is_running
        assert leader.core.last_index == last_index
        await stopping


@pytest.mark.parametrize("pause", [0, 0.01, 0.5])
@virtual_time
async def test_a_leader_does_not_wait_for_followers_that_have_stopped(pause):
    async with cluster() as (network, leader, *followers):
        for follower in followers:
            await network.stop(follower)
        await asyncio.sleep(pause)

        assert await seconds_for(leader.stop()) < 0.02


@pytest.mark.parametrize("grace", [None, 0, 0.2, 20])
@virtual_time
async def test_frozen_followers_cost_a_drain_and_a_stop_half_a_second_together(grace):
    async with cluster() as (network, leader, *followers):
        network.frozen = [follower.node_id for follower in followers]
        await asyncio.sleep(0.01)

        draining = 0 if grace is None else await seconds_for(drain(leader, grace))
        stopping = await seconds_for(leader.stop())

        assert draining <= (grace or 0) + 1e-6
        assert 0.3 < draining + stopping < 0.5


@pytest.mark.parametrize("frozen", [0, 1])
@virtual_time
async def test_one_frozen_follower_does_not_delay_the_hand_over(frozen):
    async with cluster("abcde") as (network, leader, *followers):
        network.frozen = [followers.pop(frozen).node_id]

        await leader.stop()

        assert await seconds_for(followers[0].propose("log", b"x")) < 0.05


@pytest.mark.parametrize("how", ["cancellation", "second stop"])
@virtual_time
async def test_a_hand_over_can_be_cut_short_and_the_node_still_stops(how):
    async with cluster() as (network, leader, *followers):
        network.frozen = [follower.node_id for follower in followers]
        stopping = asyncio.create_task(leader.stop())
        await asyncio.sleep(0.1)

        if how == "cancellation":
            stopping.cancel()
        else:
            await leader.stop(hand_over=False)

        assert await seconds_for(asyncio.wait([stopping])) == 0
        assert stopping.cancelled() == (how == "cancellation")
        assert not leader.is_running


@virtual_time
async def test_two_stops_share_one_hand_over():
    async with cluster() as (_, leader, follower, _):
        await asyncio.gather(leader.stop(), leader.stop())

        assert await seconds_for(follower.propose("log", b"x")) < 0.05


@virtual_time
async def test_a_stop_cancels_the_leaders_work_before_it_refuses_its_proposals():
    async def work(_):
        while True:
            await leader.propose("log", b"x")

    async with cluster() as (_, leader, *_):
        working = asyncio.create_task(leader.while_leading(work))
        await asyncio.sleep(0.1)

        await leader.stop()

        assert await working is None


@virtual_time
async def test_a_successor_that_stops_during_its_election_hands_over_in_turn():
    async with cluster("abcde") as (_, leader, *followers):
        stopping = asyncio.create_task(leader.stop())
        while not (chosen := [node for node in followers if node.core.is_transfer_target]):  # noqa: ASYNC110
            await asyncio.sleep(0.0005)
        followers.remove(chosen[0])

        await asyncio.gather(stopping, chosen[0].stop())

        assert await seconds_for(followers[0].propose("log", b"x")) < 0.05


@pytest.mark.parametrize("others", ["stopped", "frozen"])
@virtual_time
async def test_a_successor_that_cannot_win_waits_no_longer_than_a_leader(others):
    async with cluster() as (network, leader, successor, other):
        if others == "frozen":
            network.frozen = leader.node_id, other.node_id
        else:
            network.isolate(successor.node_id)
        await successor.handle(TimeoutNowRequest(leader.get_current_term(), leader.node_id))

        seconds = await seconds_for(drain(successor)) + await seconds_for(successor.stop())

        assert successor.core.role is Role.CANDIDATE
        assert seconds < (0.5 if others == "frozen" else 0.02)


# ---------------------------------------------------------------- drain


@pytest.mark.parametrize("staying", range(4))
@pytest.mark.parametrize("how", [drain, RaftConsensus.stop, RaftConsensus.transfer_leadership])
@virtual_time
async def test_the_leadership_goes_to_the_only_voter_that_does_not_drain(how, staying):
    async with cluster("abcde") as (_, leader, *followers):
        successor = followers.pop(staying)
        for follower in followers:
            await drain(follower)

        await how(leader)
        await asyncio.sleep(0.01)

        assert successor.is_leader()


@pytest.mark.parametrize("reluctant", [0, 1])
@virtual_time
async def test_a_hand_over_passes_over_a_voter_that_cannot_apply_entries(reluctant):
    async with cluster() as (_, leader, *followers):
        followers.pop(reluctant).core.hesitate(asyncio.get_running_loop().time(), is_reluctant=True)

        await drain(leader)

        assert followers[0].is_leader()


@virtual_time
async def test_a_draining_voter_refuses_the_leadership_until_a_server_listens_for_it_again():
    async with cluster() as (_, leader, follower, _):
        await drain(follower)
        for _ in range(2):
            with pytest.raises(TransferFailed):
                await leader.transfer_leadership(follower.node_id)

        follower._ports.opened(object())

        assert await leader.transfer_leadership(follower.node_id) == follower.node_id
        await asyncio.sleep(5)
        assert follower.is_leader()


@virtual_time
async def test_a_node_drains_only_with_the_last_of_its_servers():
    async with cluster() as (_, leader, *_):
        for server in "first", "second", "third":
            leader._ports.opened(server)
        leader._ports.closed("first")

        await leader._ports.closing("second", 20)
        assert leader.is_leader()

        await leader._ports.closing("third", 20)
        assert not leader.is_leader()


@pytest.mark.parametrize("lease_reads", [False, True])
@virtual_time
async def test_a_draining_voter_takes_over_from_a_leader_that_stops_and_has_no_other_successor(lease_reads):
    async with cluster(config=RaftConfig(lease_reads=lease_reads)) as (_, leader, *followers):
        for node in *followers, leader:
            await drain(node)
        assert leader.is_leader()
        await leader.propose("log", b"x")

        await leader.stop()

        assert await seconds_for(followers[0].propose("log", b"y")) < 0.1


@pytest.mark.parametrize("staying", range(4))
@virtual_time
async def test_after_a_crash_draining_voters_let_another_voter_campaign_first(staying):
    async with cluster("abcde") as (network, leader, *followers):
        successor, elected = followers.pop(staying), []
        successor.on_leader_elected(elected.append)
        for follower in followers:
            await drain(follower)

        await network.stop(leader)
        await asyncio.sleep(10)

        assert elected == [successor.node_id]


@pytest.mark.parametrize("names", ["abc", "abcde"])
@virtual_time
async def test_a_draining_voter_that_alone_can_win_leads_until_another_has_caught_up(names):
    async with cluster(names) as (network, leader, draining, *others):
        await drain(draining)
        lagging, witnesses = others[: len(names) // 2], others[len(names) // 2 :]
        network.isolate(*(node.node_id for node in lagging))
        await draining.propose("log", b"x")
        for node in leader, *witnesses:
            await network.stop(node)
        network.heal()

        assert await seconds_for(draining.propose("log", b"y")) < (2.2 if names == "abc" else 4.2)

        await asyncio.sleep(1.1)
        assert any(node.is_leader() for node in lagging)


# ---------------------------------------------------------------- the leader's work


class Shifts:
    """Work for all members, which notes when each call begins and ends."""

    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.events = []

    async def __call__(self, term):
        self.events.append("begins")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(self.cleanup)
            self.events.append("ends")


async def drain_and_stop(node):
    await drain(node)
    await node.stop()


@pytest.mark.parametrize("cleanup", [0, 0.2, 0.49, 3])
@pytest.mark.parametrize("how", [drain, RaftConsensus.stop, drain_and_stop])
@virtual_time
async def test_a_hand_over_waits_half_a_second_for_the_leaders_work(how, cleanup):
    async with cluster() as (_, leader, *followers):
        work = Shifts(cleanup)
        tasks = [asyncio.create_task(node.while_leading(work)) for node in (leader, *followers)]
        await asyncio.sleep(0.1)

        assert await seconds_for(how(leader)) == pytest.approx(min(cleanup, 0.5), abs=0.05)

        await asyncio.sleep(0.05)
        assert work.events == (["begins", "ends", "begins"] if cleanup < 0.5 else ["begins", "begins"])
    await asyncio.gather(*tasks)


@virtual_time
async def test_a_drain_and_its_stop_wait_only_once_for_the_work():
    async with cluster() as (_, leader, *followers):
        working = asyncio.create_task(leader.while_leading(Shifts(3)))
        for follower in followers:
            await drain(follower)
        await asyncio.sleep(0.1)

        assert await seconds_for(drain_and_stop(leader)) < 0.6
        await working


@virtual_time
async def test_a_draining_leader_takes_writes_while_its_work_cleans_up():
    async with cluster() as (_, leader, follower, _):
        working = asyncio.create_task(leader.while_leading(Shifts(0.4)))
        await asyncio.sleep(0.1)
        draining = asyncio.create_task(drain(leader))
        await asyncio.sleep(0.1)

        assert await seconds_for(follower.propose("log", b"x")) < 0.02
        await draining
    await working


@pytest.mark.parametrize("place", ["work", "nested task", "own task", "cleanup"])
@virtual_time
async def test_work_that_calls_stop_does_not_wait_for_itself(place):
    async def work(_):
        try:
            await may_stop.wait()
            if place == "work":
                await leader.stop()
            elif place == "nested task":
                async with asyncio.TaskGroup() as group:
                    group.create_task(leader.stop())
            else:
                stops.append(asyncio.create_task(leader.stop()))
                await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.1)
            shifts.events.append("ends")
            if place == "cleanup":
                await leader.stop()

    async with cluster() as (_, leader, *followers):
        shifts, may_stop, stops = Shifts(0), asyncio.Event(), []
        working = asyncio.create_task(leader.while_leading(work))
        others = [asyncio.create_task(node.while_leading(shifts)) for node in followers]
        await asyncio.sleep(0.1)
        may_stop.set()

        assert await seconds_for(working) < 0.15

        assert not leader.is_running
        await asyncio.sleep(0.05)
        assert shifts.events == ["ends", "begins"]
    await asyncio.gather(*others, *stops)


@pytest.mark.parametrize("who", [0, 1], ids=["leader", "follower"])
@virtual_time
async def test_while_leading_returns_only_when_consensus_has_stopped(who):
    async with cluster() as (_, *nodes):
        node = nodes.pop(who)
        stopping = asyncio.create_task(node.stop())

        await node.while_leading(Shifts(0))

        assert not node.is_running
        stopping.cancel()
        assert await seconds_for(nodes[0].propose("log", b"x")) < 0.05


@virtual_time
async def test_a_lone_voter_works_on_during_its_drain_and_stops_at_once():
    async with cluster("a") as (_, leader):
        work = Shifts(3)
        working = asyncio.create_task(leader.while_leading(work))
        await asyncio.sleep(0.1)

        await drain(leader)
        await asyncio.sleep(5)

        assert work.events == ["begins"]
        assert await seconds_for(leader.stop()) < 0.02
        await working


@virtual_time
async def test_a_draining_leader_without_a_successor_works_on():
    async with cluster() as (_, leader, *followers):
        work = Shifts(0)
        working = asyncio.create_task(leader.while_leading(work))
        for node in *followers, leader:
            await asyncio.sleep(0.1)
            await drain(node)
        await asyncio.sleep(5)
        assert work.events == ["begins", "ends", "begins"], "the running calls may wait for that work"

        await leader.stop()

        assert work.events == ["begins", "ends", "begins", "ends"]
    await working


# ---------------------------------------------------------------- what a planned stop must not cost a healthy member


@virtual_time
async def test_a_new_clients_command_on_a_follower_is_as_quick_as_any_other():
    async with cluster(delay=0.05) as (_, _, follower, _):
        usual = await seconds_for(follower.propose("log", b"x"))
        await asyncio.sleep(2)

        assert await seconds_for(follower.propose("log", b"x", client="new", seq=1, since=1)) < 1.2 * usual


@virtual_time
async def test_a_followers_proposals_are_applied_in_the_order_of_the_calls():
    async with cluster(delay=0.05) as (_, _, follower, _):
        commands, calls = [b"%d" % number for number in range(100)], []
        for seq, command in enumerate(commands, 1):
            client = "feed" if seq % 10 else f"new-{seq}"
            calls.append(asyncio.create_task(follower.propose("log", command, client=client, seq=seq, since=1)))
            await asyncio.sleep(0.002)
        await asyncio.gather(*calls)

        entries = follower.core.log.slice(follower.core.commit - 99, follower.core.commit)
        assert [entry.command.data for entry in entries] == commands


@virtual_time
async def test_a_member_without_a_leader_names_a_wrong_machine_at_once_and_counts_a_failure():
    async with cluster() as (network, _, follower, _):
        network.isolate(follower.node_id)
        await asyncio.sleep(5)
        for machine, version in ("lgo", 1), ("log", 7):
            with pytest.raises(ConfigurationError):
                await asyncio.wait_for(
                    follower.propose(machine, b"x", client=machine, seq=1, since=1, version=version), 0.01
                )
        failed = follower.metrics.proposals_failed

        with pytest.raises(NotLeader) as refusal:
            await follower.propose("log", b"x", client="new", seq=1, since=1)

        assert refusal.value.executed is Executed.NO
        assert follower.metrics.proposals_failed == failed + 1


# ---------------------------------------------------------------- safety


@pytest.mark.seeds(2, of=40)
@virtual_time
async def test_drains_and_stops_amid_faults_lose_and_repeat_no_write(seed):
    async def start(name):
        journal = journals[name] = EchoingLedger()
        node = RaftConsensus(name, names, config, store=stores[name], machines={"log": journal})
        node.on_leader_elected(lambda _: node.is_leader() and leaders[node.get_current_term()].add(name))
        await network.start(node)

    async def use():
        while True:
            await asyncio.sleep(chance.random() / 10)
            node, data = network.nodes[chance.choice(names)], b"%d" % next(numbers)
            journal, earlier = journals[node.node_id], set(acknowledged)
            with suppress(OrbitError):
                await node.read(timeout=1)
                assert earlier <= set(journal.lines), "a read is stale"
                await node.propose("log", data, timeout=1)
                acknowledged.append(data)

    async def restart(name):
        node = network.nodes[name]
        if chance.random() < 0.7:
            await drain(node)
            await asyncio.sleep(chance.random())
        await node.stop(hand_over=chance.random() < 0.8)
        await asyncio.sleep(chance.random() / 2)
        await start(name)

    chance, numbers = random.Random(seed), count()
    names = [NodeId(name) for name in chance.choice(["abc", "abcde"])]
    config, network = RaftConfig(lease_reads=seed % 2 == 0), MemoryNetwork(delay=chance.choice([0.001, 0.03]))
    stores = {name: MemoryLogStore() for name in names}
    journals, leaders, acknowledged = {}, defaultdict(set), []
    for name in names:
        await start(name)
    async with asyncio.TaskGroup() as tasks:
        users = [tasks.create_task(use()) for _ in range(2)]
        for _ in range(10):
            await asyncio.sleep(2 * chance.random())
            network.cut = {(one, other) for one in names for other in names if chance.random() < 0.1}
            await asyncio.gather(*map(restart, chance.sample(names, chance.randint(1, len(names)))))
        network.heal()
        await asyncio.sleep(5)
        for user in users:
            user.cancel()

    for name in names:
        await network.nodes[name].read()
        assert network.nodes[name].status().fault is None
        assert set(acknowledged) <= set(journals[name].lines)
        assert len(journals[name].lines) == len(set(journals[name].lines))
    assert len(acknowledged) > 20
    assert all(len(elected) == 1 for elected in leaders.values())
    for node in list(network.nodes.values()):
        await network.stop(node)
