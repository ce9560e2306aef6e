"""A client that has found no node, or no cluster file, says what to do."""

import asyncio

import pytest

from orbit_lite import BlockingClient, OrbitClient, OrbitNode, actor
from orbit_lite.errors import ConnectError
from orbit_lite.node.client import surroundings
from orbit_lite.rpc import Unauthenticated
from tests.helpers.programs import running_python


@actor("Echo")
class Echo:
    async def echo(self) -> str:
        return "echo"


@pytest.fixture(autouse=True)
def port(reserve_port, monkeypatch, tmp_path):
    """Return the port of the default address, which is moved away from the machine's real nodes."""
    port = reserve_port()
    monkeypatch.setattr(surroundings, "DEFAULT", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return port


async def echo(**options):
    async with OrbitClient(**options) as client:
        return await client.actor(Echo).echo()


async def test_without_a_node_at_the_default_address_the_error_names_the_variable(monkeypatch):
    async with OrbitClient() as client:
        errors = await asyncio.gather(*(client.actor(Echo).echo() for _ in range(3)), return_exceptions=True)
    assert [(type(error), str(error).count("ORBIT_ENDPOINT")) for error in errors] == [(ConnectError, 1)] * 3
    async with OrbitNode(port=0, actors=[Echo]) as node:
        monkeypatch.setenv("ORBIT_ENDPOINT", node.url)
        assert await echo() == "echo"


async def test_a_client_with_a_token_is_told_that_it_does_not_read_the_variable():
    with pytest.raises(ConnectError, match=r"does not read ORBIT_ENDPOINT.*server_urls"):
        await echo(token="secret")


async def test_an_address_that_the_program_has_named_gets_no_advice(monkeypatch):
    with pytest.raises(ConnectError) as by_argument:
        await echo(server_urls=surroundings.DEFAULT)
    monkeypatch.setenv("ORBIT_ENDPOINT", surroundings.DEFAULT)
    with pytest.raises(ConnectError) as by_variable:
        await echo()
    assert by_argument.value.message == by_variable.value.message == "cannot connect: Connection refused"


@pytest.mark.slow
@pytest.mark.parametrize("place", ["default", "variable", "elsewhere"])
def test_a_client_that_is_older_than_its_cluster_is_told_to_make_a_new_one(port, monkeypatch, tmp_path, place):
    if place == "variable":
        monkeypatch.setenv("ORBIT_ENDPOINT", surroundings.DEFAULT)
    options = f"--no-config --json --new-cluster --data-dir data --http-port off -p {port * (place != 'elsewhere')}"
    command = ["-m", "orbit_lite", "serve", *options.split()]
    with BlockingClient() as early, running_python(*command, cwd=tmp_path) as node:
        assert node.stdout.readline()
        with pytest.raises(ConnectError if place == "elsewhere" else Unauthenticated, match="make a new client"):
            early.outcome("order 7")
        with BlockingClient() as new:
            assert not new.outcome("order 7").is_committed
