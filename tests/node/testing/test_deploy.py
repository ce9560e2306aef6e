"""A test deploys new classes: on one node, and node by node."""

import pytest

from orbit_lite import ConfigurationError, DurableList, actor, workflow
from orbit_lite.testing import MemoryCluster, MemoryNode, simulate, virtual_time


@actor("Order")
class Order:
    log: DurableList[str]

    def __init__(self, shop, unused=None):
        self.shop = shop

    @workflow
    async def fulfil(self) -> str:
        await self.context.wait("paid")
        return await self.context.step("ship", self.version)

    async def pay(self) -> None:
        self.context.signal("paid")

    async def version(self) -> str:
        return f"old {self.shop}"


@actor("Order")
class NewOrder(Order):
    def __init__(self, shop):
        self.shop = shop

    async def version(self) -> str:
        return f"new {self.shop}"


@actor("Other")
class Other:
    async def ping(self) -> str:
        return "pong"


async def deploy_in_mid_run(orbit, deploy):
    orbit.register(Order, shop="shop", unused=1)
    orbit.register(Other)
    order = orbit.actor(Order, "1")
    run = await orbit.launch(order.fulfil)
    with pytest.raises(ConfigurationError, match="not an actor"):
        await deploy(actors=[NewOrder, MemoryNode])
    assert await order.version() == "old shop"
    await deploy(actors=[NewOrder])
    await order.pay()
    assert await run.result() == "new shop"


@virtual_time
async def test_a_node_restarts_with_new_classes_and_keeps_the_others(orbit_node):
    await deploy_in_mid_run(orbit_node, orbit_node.restart)
    assert await orbit_node.actor(Other).ping() == "pong"


def test_each_node_of_a_cluster_has_its_own_classes():
    async def deploy(actors):
        cluster.restart("n1", actors=actors)
        assert {await cluster.actor(Order, key).version() for key in range(30)} == {"old shop", "new shop"}
        cluster.restart("n2", actors=actors)

    cluster = MemoryCluster(2)
    cluster.play(deploy_in_mid_run(cluster, deploy))


@simulate(seeds=3)
async def test_a_simulation_deploys_node_by_node(cluster):
    await deploy_in_mid_run(cluster, cluster.restart)
