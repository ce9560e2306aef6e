"""An embedded node does not keep states in memory while its environment names a place for them."""

import pytest

from orbit_lite import ConfigurationError, OrbitNode
from orbit_lite.cli.demo.bank import Account
from orbit_lite.testing import MemoryNode


@pytest.fixture(params=["ORBIT_STATE", "ORBIT_DATA_DIR"])
def variable(request, monkeypatch):
    monkeypatch.setenv(request.param, "unread")
    return request.param


async def test_a_node_without_a_place_does_not_start(variable):
    with pytest.raises(ConfigurationError, match=f"{variable} is set.*`state=` or `data_dir=`"):
        await OrbitNode(port=0, actors=[Account]).start()


async def test_a_class_that_is_registered_later_saves_nothing(variable):
    async with OrbitNode(port=0) as node:
        node.register(Account)
        with pytest.raises(ConfigurationError, match=f"{variable} is set"):
            await node.actor(Account, "ann").credit(5)


@pytest.mark.usefixtures("variable")
@pytest.mark.parametrize("place", ["data_dir", pytest.param("state", marks=pytest.mark.server), "dev_mode"])
async def test_the_advice_works(request, tmp_path, place):
    value = request.getfixturevalue("database_url") if place == "state" else place == "dev_mode" or tmp_path
    for count in 1, 2:
        async with OrbitNode(port=0, actors=[Account], **{place: value}) as node:
            assert await node.actor(Account, "ann").credit(1) == (1 if place == "dev_mode" else count)


@pytest.mark.usefixtures("variable")
async def test_a_node_for_tests_ignores_it():
    async with MemoryNode(actors=[Account]) as node:
        assert await node.actor(Account, "ann").credit(5) == 5
