"""Three nodes of `orbit-lite serve`, behind relays that lose the large packets of some links."""

from __future__ import annotations

import asyncio

import pytest

from benchmarks.cluster.failover import callers_of
from benchmarks.served import NODES, serving
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.node.admin.doctor.checks import examine
from orbit_lite.rpc import Channel
from orbit_lite.services import AdminClient, RaftAdminClient
from tests import needs

pytestmark = [pytest.mark.slow, needs.linux]


async def test_nodes_go_on_serving_after_the_leaders_large_packets_vanish():
    async with serving(relayed=True) as cluster, await cluster.client() as client:
        broken = await cluster.leader()
        callers = await callers_of(cluster, client)
        healthy = [node for node in NODES if node != broken]
        cluster.relays.lose_large({(broken, node) for node in healthy})
        await callers[healthy[0]][0].grow()
        everybody = [caller for node in NODES for caller in callers[node]]
        for caller in everybody:
            await caller.call()
        assert not any(caller.failed for caller in everybody)
        assert await cluster.leader() in healthy


async def test_status_and_doctor_name_a_member_that_large_packets_do_not_reach():
    async with serving(relayed=True) as cluster, await cluster.client() as client:
        leader = await cluster.leader()
        stalled = (leader + 1) % len(NODES)
        callers = await callers_of(cluster, client)
        cluster.relays.lose_large({(leader, stalled)})
        await callers[leader][0].grow()
        words = f"(default:n{stalled}) answers heartbeats, but has taken no entries for"
        async with Channel.from_url(cluster.url(leader)) as channel:
            while not any(words in warning for warning in (await AdminClient(channel).status()).warnings):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            members = (await RaftAdminClient(channel).status()).members
        assert [member.node_id.key for member in members if member.stall] == [f"n{stalled}"]
        assert any(words in finding.evidence for finding in examine(await see(cluster.url(leader), 30.0)))
