"""Law 12, for proposals and reads that wait for a leader.

Waiting costs next to no CPU, and cancelling one waiter costs the same among 10,000 as among 100.
"""

import asyncio
from contextlib import aclosing
from dataclasses import replace

import pytest

from orbit_lite.raft import NotLeader
from tests.helpers.tracing import counted_calls
from tests.helpers.waiting import cancel
from tests.laws.members import cluster as members

pytestmark = [pytest.mark.pypy, pytest.mark.usefixtures("idle_time")]

REQUESTS = {
    "proposal": lambda node: node.propose("tally", b"", timeout=600),
    "read": lambda node: node.read(timeout=600),
}


async def no_majority(cluster, monkeypatch):
    *others, follower = cluster.by_role()
    for machine in others:
        await machine.stop()
    while follower.node.get_leader() is not None:
        with pytest.raises(NotLeader):
            await follower.node.read(timeout=0.2)
    return follower.node


async def unnoticed_death(cluster, monkeypatch):
    """Return a follower whose leader is dead, and whose election timeout has not passed."""
    *others, follower = cluster.by_role()
    with monkeypatch.context() as patch:
        patch.setattr(members, "CONFIG", replace(members.CONFIG, election_timeout_max=3600))
        await cluster.restart(follower.name)
    await cluster.write()
    for machine in others:
        await machine.stop()
    return follower.node


async def calls_during(work):
    """Return how many functions this thread calls while it awaits `work`."""
    with counted_calls() as count:
        await work
    return count[0]


@pytest.mark.parametrize("many", [1000, pytest.param(10_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize("outage", [no_majority, unnoticed_death])
async def test_many_waiters_cost_no_more_than_a_few(tmp_path, reserve_port, monkeypatch, *, outage, kind, many):
    async with aclosing(members.Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        node = await outage(cluster, monkeypatch)
        waiters = []
        waiting = {}
        cancelling = {}
        for count in (100, many):
            waiters += [asyncio.create_task(REQUESTS[kind](node)) for _ in range(count - len(waiters))]
            await asyncio.sleep(0.1)
            # The least of several counts leaves out a campaign, and the last of the first attempts.
            waiting[count] = min([await calls_during(asyncio.sleep(0.1)) for _ in range(3)])
            cancelling[count] = min([await calls_during(cancel([waiters.pop(count // 2)])) for _ in range(10)])
        assert waiting[many] < 3 * waiting[100] + 500
        assert cancelling[many] < 1.5 * cancelling[100]

        for machine in cluster.members.values():
            if not machine.is_up:
                await machine.start()
        async with asyncio.timeout(members.PATIENCE):
            results = await asyncio.gather(*waiters)
        if kind == "proposal":
            counts = sorted(map(int, results))
            assert counts == [*range(counts[0], counts[0] + len(waiters))]


@pytest.mark.slow
async def test_all_waiters_learn_that_their_node_was_removed_while_it_was_down(tmp_path, reserve_port):
    async with aclosing(members.Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        removed = cluster.by_role()[-1]
        await removed.stop()
        await cluster.remove_node(removed.name)
        await cluster.aclose()
        await removed.start()
        waiters = [asyncio.create_task(request(removed.node)) for request in [*REQUESTS.values()] * 500]
        for machine in cluster.members.values():
            await machine.start()
        await asyncio.wait(waiters, timeout=members.PATIENCE)
        assert all("was removed" in str(waiter.exception()) for waiter in waiters)
