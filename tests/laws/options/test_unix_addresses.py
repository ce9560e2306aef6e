"""Every client takes a Unix socket's address in each of gRPC's forms."""

import asyncio

import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import rpc
from orbit_lite.errors import ParseError
from tests import needs
from tests.laws.options.scene import CLIENTS, Recorder

pytestmark = needs.unix_sockets


@pytest.fixture(params=["unix:law.sock", "unix:{}/law.sock", "unix://{}/law.sock"])
async def served(request, tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("unix")  # the path of a socket must be short
    monkeypatch.chdir(folder)
    async with Recorder() as recorder, rpc.Server([recorder]) as server:
        recorder.address = request.param.format(folder)
        await server.start(recorder.address)
        yield recorder


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_client_takes_the_address_that_its_server_has_taken(client, served):
    assert await served.call(await client(served, served.address)) == b"word"


async def test_so_does_the_drop_in(served):
    path = served.paths["unary_unary"]
    async with grpc.aio.insecure_channel(served.address) as channel:
        assert await channel.unary_unary(path)(b"word") == b"word"
    with grpc.insecure_channel(served.address) as channel:
        assert await asyncio.to_thread(channel.unary_unary(path), b"word") == b"word"


@pytest.mark.parametrize("client", [rpc.Channel, rpc.BlockingChannel])
def test_a_host_before_the_path_is_refused(client):
    with pytest.raises(ParseError, match="names no socket"):
        client("unix://run/law.sock")
