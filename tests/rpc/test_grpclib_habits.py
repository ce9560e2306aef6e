"""What programs for grpclib do beyond its documented interface goes on working. grpclib itself is the oracle."""

import asyncio
from contextlib import suppress
from pathlib import Path

import grpclib.client
import grpclib.server
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib import GRPCError, Status, events
from grpclib.const import Cardinality
from grpclib.exceptions import StreamTerminatedError

from orbit_lite import rpc
from tests.rpc.conftest import PATH, Service
from tests.rpc.test_grpclib import connected, echo_once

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


# ---------------------------------------------------------------- listeners


async def ends_heard(server, cardinality, ending):
    """End a running call in some way, and return the statuses that the server's listener has heard."""

    async def handler(stream):
        await stream.recv_message()
        tasks.append(asyncio.current_task())
        began.set()
        await wait

    async def note(event):
        await asyncio.sleep(0)
        heard.append(event.status)

    heard, tasks = [], []
    began, wait = asyncio.Event(), asyncio.get_running_loop().create_future()
    async with connected(Service(handler, cardinality), grpclib.client, server) as (channel, serving):
        events.listen(serving, events.SendTrailingMetadata, note)
        with suppress(GRPCError, StreamTerminatedError):
            async with channel.request(PATH, cardinality, StringValue, StringValue) as stream:
                await stream.send_message(StringValue("x"), end=True)
                await began.wait()
                if ending == "the caller cancels":
                    await stream.cancel()
                elif ending == "the connection ends":
                    channel.close()
                elif ending == "the server closes":
                    serving.close()
                else:
                    wait.cancel()
                await asyncio.wait(tasks)
                raise StreamTerminatedError  # grpclib's client would wait for a status that grpclib's server omits
    return heard


@pytest.mark.parametrize("cardinality", Cardinality)
@pytest.mark.parametrize(
    ("ending", "status", "in_grpclib"),
    [
        ("the caller cancels", Status.CANCELLED, [Status.UNKNOWN]),
        ("the connection ends", Status.CANCELLED, []),
        ("the server closes", Status.UNAVAILABLE, []),
        ("the handler's own wait is cancelled", Status.CANCELLED, []),
    ],
)
async def test_a_listener_hears_once_of_the_end_of_each_call(cardinality, ending, status, in_grpclib):
    assert await ends_heard(grpclib.server, cardinality, ending) == in_grpclib
    assert await ends_heard(rpc, cardinality, ending) == [status]
