"""`OrbitNode` and `MemoryNode` take the setup function that `serve` takes."""

import os
from functools import partial

import pytest

from orbit_lite import ConfigurationError, OrbitNode, actor, workflow
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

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


@pytest.mark.parametrize("earlier", ["nothing", "a class", "a setup", "a deployed class"])
async def test_a_restart_deploys_a_setup(orbit_node, earlier):
    @actor("Greeter")
    class Older(Greeter):
        async def greet(self) -> str:
            return "older"

    old_pools = []
    pools = []
    orbit_node.register(Plain)
    if earlier == "a class":
        orbit_node.register(Greeter, pool=["old"])
    elif earlier != "nothing":
        orbit_node.register(setup_with(old_pools))
    if earlier == "a deployed class":
        await orbit_node.restart(actors=[Older])
    await orbit_node.restart(actors=[setup_with(pools)])
    old_starts = len(old_pools)
    assert await orbit_node.actor(Greeter, "1").greet() == "pool 0"
    await orbit_node.restart()
    assert await orbit_node.actor(Greeter, "1").greet() == "pool 1"
    await orbit_node.actor(Plain, "1").ping()
    assert [pool[-1] for pool in old_pools] == ["closed"] * old_starts


async def test_a_restart_with_a_setup_counts_as_a_deploy():
    @actor("Flow")
    class Flow:
        @workflow
        async def run(self) -> None:
            pass

    def setup(registry):
        registry.register(Flow)

    async with MemoryNode(actors=[setup]) as node:
        programs = []
        for actors in ([], [], [setup]):
            await node.restart(actors=actors)
            programs.append(node._registry._workflows.programs["Flow"])
    assert programs[0] == programs[1] != programs[2]


@pytest.fixture
def set_up_node(orbit_node):
    orbit_node.register(setup_with([]))
    return orbit_node


def test_the_fixture_takes_a_setup_in_a_synchronous_test(set_up_node):
    assert set_up_node.blocking().actor(Greeter, "1").greet() == "pool 0"


@virtual_time
async def test_the_fixture_takes_a_setup_in_virtual_time_but_only_before_it_starts(set_up_node):
    assert await set_up_node.actor(Greeter, "1").greet() == "pool 0"
    with pytest.raises(ConfigurationError, match=r"in a fixture, or .*restart"):
        set_up_node.register(setup_by_process)


@pytest.mark.slow
async def test_each_shard_runs_the_setup(monkeypatch, pytestconfig):
    monkeypatch.syspath_prepend(pytestconfig.rootpath)  # the other shard imports this module
    async with OrbitNode(port=0, shards=2, shard_carrier="process", actors=[setup_by_process]) as node:
        assert len({await node.actor(Greeter, key).greet() for key in range(40)}) == 2


def test_a_setup_that_cannot_be_taken_is_refused():
    with pytest.raises(ConfigurationError, match="a setup function"):
        OrbitNode(port=0, shards=2, actors=[setup_with([])])
    with pytest.raises(ConfigurationError, match="takes no arguments"):
        MemoryNode().register(setup_by_process, pool=[])
    with pytest.raises(ConfigurationError, match=r"as actors=\[setup_by_process\]"):
        MemoryCluster(actors=[setup_by_process])
