"""The connections that a drain needs: members open them ahead of time, and a draining server keeps them."""

import asyncio

import pytest

from orbit_lite import NodeId, OrbitError
from orbit_lite.errors import DrainingError
from orbit_lite.rpc import Channel, ConnectionPool, DrainResult, ServerConfig, TransportConfig, deadline_scope
from orbit_lite.services.raft import standby
from orbit_lite.services.raft.links import IDENTIFY, PeerLink, Purpose
from orbit_lite.services.raft.standby import stand_by
from orbit_proto.orbit import lite
from tests.laws.members.deployment import WRITE, deployed, until

pytestmark = [pytest.mark.pypy, pytest.mark.usefixtures("idle_time")]


async def test_a_draining_follower_finishes_its_call_although_the_leader_leaves(reserve_port):
    async with deployed(reserve_port) as cluster:
        leader, follower, other = cluster.members
        call = await cluster.begin_call(follower)
        drain = await cluster.begin_drain(follower)

        await leader.server.drain(5)
        await leader.stop()
        follower.may_propose.set()

        await call
        assert await drain == DrainResult(finished=1, cancelled=0)
        assert other.node.is_leader()


@pytest.mark.slow
async def test_a_follower_that_has_never_forwarded_writes_through_a_leader_that_has_no_successor(reserve_port):
    async with deployed(reserve_port) as cluster:
        for member in reversed(cluster.members):
            await cluster.begin_drain(member)

        await cluster.write(cluster.members[1])

        assert cluster.members[0].node.is_leader()


@pytest.mark.slow
async def test_a_drain_does_not_close_the_idle_connections_of_members(reserve_port):
    async with deployed(reserve_port, server_config=ServerConfig(max_connection_idle=1)) as cluster:
        leader, follower, _ = cluster.members
        await cluster.begin_drain(follower)
        await asyncio.sleep(1.5)

        await leader.stop()

        await cluster.write(follower)


async def test_a_connection_that_raft_shares_with_a_client_takes_no_new_calls_of_the_client(reserve_port):
    async with deployed(reserve_port, "a") as cluster, Channel(cluster.members[0].address) as proxy:
        await proxy.unary_unary(IDENTIFY, b"", bytes)

        assert await cluster.members[0].server.drain(5) == DrainResult(finished=0, cancelled=0)

        with pytest.raises(DrainingError):
            await proxy.unary_unary(WRITE, b"x", bytes)
        assert await proxy.unary_unary(IDENTIFY, b"", bytes)


async def test_standing_by_keeps_no_connection_to_another_member_and_trusts_nobody(reserve_port):
    async with deployed(reserve_port, "ab") as cluster, ConnectionPool() as pool:
        us, peer = cluster.members
        right = PeerLink(peer.name, peer.address, pool, pool.config)
        wrong = PeerLink(NodeId("c"), peer.address, pool, pool.config)
        before = peer.server.connections

        await stand_by(right, us.node)
        with pytest.raises(OrbitError, match="answers where"):
            await stand_by(wrong, us.node)

        await until(lambda: peer.server.connections == before + 3)
        assert right.identified_as is None


@pytest.mark.slow
@pytest.mark.parametrize("was_used", [False, True])
async def test_a_silent_spare_connection_is_tested_and_replaced_if_it_is_dead(was_used, reserve_port, monkeypatch):
    def connection():
        return link._lane(Purpose.CONSENSUS).channel._orbit_connector.connection

    async with deployed(reserve_port, "ab") as cluster, ConnectionPool() as pool:
        us, peer = cluster.members
        link = PeerLink(peer.name, peer.address, pool, TransportConfig(request_timeout=0.5))
        await stand_by(link, us.node)
        if was_used:
            await link.call(us.node, IDENTIFY, lite.IdentifyRequest(), lite.IdentifyResponse, Purpose.CONSENSUS)
        await asyncio.sleep(0.1)
        first, heard_at = connection(), connection().last_received
        await stand_by(link, us.node)
        assert first.last_received == heard_at

        monkeypatch.setattr(standby, "_QUIET", 0.05)
        await stand_by(link, us.node)
        assert connection() is first
        assert first.last_received > heard_at

        await asyncio.sleep(0.1)
        first._transport.pause_reading()  # as if a tunnel had forgotten it
        with pytest.raises(TimeoutError):
            await stand_by(link, us.node)
        await stand_by(link, us.node)
        assert connection() not in (first, None)
        link.close()


async def test_no_connection_stands_by_for_a_removed_member_or_for_an_unknown_store_of_its_name(reserve_port):
    def is_connected():
        return any(lane.channel.is_connected for lane in follower.transport._links[removed.name]._lanes.values())

    async with deployed(reserve_port) as cluster:
        leader, follower, removed = cluster.members
        await until(is_connected)

        await leader.node.remove_node(removed.name)
        await until(lambda: not is_connected())

        await leader.node.add_node(removed.name, learner=True)
        await until(lambda: removed.name in follower.node.get_cluster_nodes())
        await asyncio.sleep(0.3)
        assert not is_connected()


@pytest.mark.slow
async def test_standing_by_outlasts_the_deadline_under_which_the_member_has_started(reserve_port):
    async with deployed(reserve_port, "ab") as cluster:
        leader, follower = cluster.members
        await follower.stop()
        await until(lambda: leader.server.connections == 0)

        with deadline_scope(0):
            await follower.start()
        await asyncio.sleep(0.5)

        await until(lambda: leader.server.connections == 3)
        await cluster.begin_drain(follower)
        await cluster.begin_drain(leader)
        await cluster.write(follower)
