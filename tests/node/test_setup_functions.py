"""`OrbitNode` and `MemoryNode` take the setup function that `serve` takes."""

import os
from functools import partial

import pytest

from orbit_lite import ConfigurationError, OrbitNode, actor
from orbit_lite.testing import MemoryCluster, MemoryNode

either_node = pytest.mark.parametrize("make_node", [MemoryNode, partial(OrbitNode, port=0)], ids=["memory", "real"])


@actor("Greeter")
class Greeter:
    def __init__(self, pool: list[str]) -> None:
        self.pool = pool

    async def greet(self) -> str:
        return self.pool[-1]

    async def on_deactivate(self) -> None:
        self.pool.append("deactivated")


@actor("Plain")
class Plain:
    async def ping(self) -> None:
        pass


def setup_with(pools):
    async def setup(registry):
        pool = [f"pool {len(pools)}"]
        pools.append(pool)
        registry.register(Greeter, pool=pool)
        yield
        pool.append("closed")

    return setup


def setup_by_process(registry):
    registry.register(Greeter, pool=[str(os.getpid())])


@either_node
async def test_a_setup_runs_at_the_start_and_cleans_up_after_the_actors(make_node):
    pools = []
    node = make_node(actors=iter([Plain, setup_with(pools)]))
    assert pools == []
    async with node:
        await node.actor(Plain, "1").ping()
        assert await node.actor(Greeter, "1").greet() == "pool 0"
    assert pools == [["pool 0", "deactivated", "closed"]]


@either_node
async def test_a_failing_setup_names_its_line_and_the_earlier_ones_clean_up(make_node):
    def broken(_):
        raise OSError("no database")

    pools = []
    with pytest.raises(ConfigurationError, match=r"the setup 'broken' failed: OSError: no database .* line \d+"):
        async with make_node(actors=[setup_with(pools), broken]):
            pass
    assert pools == [["pool 0", "closed"]]


async def test_a_restart_runs_the_setup_again_and_keeps_a_deployed_class():
    @actor("Greeter")
    class Louder(Greeter):
        async def greet(self) -> str:
            return self.pool[-1].upper()

    pools = []
    async with MemoryNode(actors=[setup_with(pools)]) as node:
        greetings = []
        for actors in ([], [Louder], []):
            await node.restart(actors=actors)
            greetings.append(await node.actor(Greeter, "1").greet())
    assert greetings == ["pool 1", "POOL 2", "POOL 3"]
    assert [pool[-1] for pool in pools] == ["closed"] * 4


@pytest.mark.slow
async def test_each_shard_runs_the_setup():
    async with OrbitNode(port=0, shards=2, shard_carrier="process", actors=[setup_by_process]) as node:
        assert len({await node.actor(Greeter, key).greet() for key in range(40)}) == 2


def test_a_setup_that_cannot_be_taken_is_refused():
    with pytest.raises(ConfigurationError, match="a setup function"):
        OrbitNode(port=0, shards=2, actors=[setup_with([])])
    with pytest.raises(ConfigurationError, match=r"as actors=\[setup_by_process\]"):
        MemoryCluster(actors=[setup_by_process])
