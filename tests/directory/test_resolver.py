"""A balanced channel follows the members of a cluster."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite import BalancedChannel, ConfigurationError, OrbitNode, actor, members_of
from orbit_lite.rpc import PoolConfig


@actor("Worker")
class Worker:
    async def work(self) -> None: ...


async def test_calls_go_to_the_hosts_of_a_type_in_the_nodes_own_zone_while_there_is_one() -> None:
    async def moves_to(node: OrbitNode) -> None:
        while {(await channel.pick()).endpoint.url for _ in range(4)} != {node.url}:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    async with OrbitNode(port=0, zone="b", actors=[Worker]) as far:
        seeds = {far.node_id: far.url}
        async with OrbitNode(port=0, zone="a", seed_nodes=seeds, pool=PoolConfig(policy="round_robin")) as caller:
            await caller.wait_for_members(2)
            channel = BalancedChannel(members_of(caller.directory, hosting="Worker"), pool=caller.pool)
            await moves_to(far)
            async with OrbitNode(port=0, zone="a", seed_nodes={caller.node_id: caller.url}, actors=[Worker]) as near:
                await moves_to(near)
                await near.drain(asked_by_call=True)
                await moves_to(far)
            assert "round_robin" in repr(channel)
            assert "orbit_balancer_endpoints" in {sample.name for sample in caller.samples()}


def test_a_node_checks_its_service_config_before_it_starts() -> None:
    with pytest.raises(ConfigurationError, match="loadBalancingPolicy"):
        OrbitNode(pool=PoolConfig(service_config='{"loadBalancingPolicy": "best"}'))
