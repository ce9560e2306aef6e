"""What programs for grpclib do beyond its documented interface goes on working. grpclib itself is the oracle."""

from pathlib import Path

import grpclib.client
import grpclib.server
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite import rpc
from tests.rpc.conftest import PATH, Service
from tests.rpc.test_grpclib import echo_once

PEM = Path(__file__).with_name("localhost.pem")
CLIENTS = pytest.mark.parametrize("client", [grpclib.client, rpc], ids=["grpclib", "ours"])
SERVERS = pytest.mark.parametrize("server", [grpclib.server, rpc], ids=["grpclib", "ours"])


def say(channel, **options):
    return grpclib.client.UnaryUnaryMethod(channel, PATH, StringValue, StringValue)(StringValue("x"), **options)


# ---------------------------------------------------------------- private names


@SERVERS
@pytest.mark.parametrize("hosts", [["127.0.0.1"], ["127.0.0.1", "127.0.0.2"]], ids=["one address", "two addresses"])
async def test_a_server_shows_its_sockets(server, hosts):
    async with server.Server([Service(echo_once, Cardinality.UNARY_UNARY)]) as serving:
        assert serving._server is None
        await serving.start(hosts, 0)
        addresses = sorted(listener.getsockname() for listener in serving._server.sockets)
        assert [host for host, _ in addresses] == hosts
        for address in addresses:
            async with rpc.Channel(*address) as channel:
                assert await say(channel) == StringValue("x")


async def test_a_subclass_of_server_keeps_its_own_attribute_of_that_name():
    class Named(rpc.Server):
        def __init__(self):
            super().__init__([])
            self._server = "mine"

    async with Named() as server:
        await server.start("127.0.0.1", 0)
        assert server._server == "mine"


async def test_a_subclass_that_makes_its_own_connections_gets_one_warning(caplog):
    class Tunnel:
        async def _create_connection(self):
            raise AssertionError

    class Tunnelled(Tunnel, rpc.Channel):
        pass

    class Lazy(rpc.Channel):
        def __getattr__(self, name):
            return name

    async with rpc.Server([Service(echo_once, Cardinality.UNARY_UNARY)]) as server:
        await server.start("127.0.0.1", 0)
        for kind in (rpc.Channel, Lazy, Tunnelled, Tunnelled):
            async with kind("127.0.0.1", server.port) as channel:
                assert await say(channel) == StringValue("x")
    [warning] = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert "Tunnelled._create_connection never runs" in warning
    assert "proxy=" in warning
    assert "server_hostname=" in warning
