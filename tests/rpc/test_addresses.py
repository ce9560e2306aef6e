"""Channels and servers take an address in each usual spelling."""

import pytest

from orbit_lite import BlockingChannel, Channel, ConfigurationError, NodeId, RaftConsensus, Server, start_raft_server
from orbit_lite.storage import MemoryLogStore


@pytest.mark.parametrize("kind", [Channel, BlockingChannel])
@pytest.mark.parametrize(
    ("arguments", "url"),
    [
        (["shop:7"], "http://shop:7"),
        (["shop:7", 7], "http://shop:7"),
        (["shop"], "http://shop:50051"),
        ([":7"], "http://127.0.0.1:7"),
        (["[::1]:7"], "http://[::1]:7"),
        (["[::1]", 7], "http://[::1]:7"),
        (["::1", 7], "http://[::1]:7"),
        (["::1:7"], "http://[::1:7]:50051"),
        (["fe80::1%eth0", 7], "http://[fe80::1%eth0]:7"),
        (["unix:/run/shop"], "unix:/run/shop"),
    ],
)
def test_a_channel_takes_each_spelling(kind, arguments, url):
    assert kind(*arguments).endpoint.url == url


@pytest.mark.parametrize("spelling", ["127.0.0.1:{}", "http://127.0.0.1:{}", "grpc://127.0.0.1:{}/"])
async def test_servers_take_each_spelling(spelling, reserve_port):
    port = reserve_port()
    async with Server([]) as server, Channel(f"127.0.0.1:{port}") as channel:
        await server.start(spelling.format(port))
        assert server.addresses == (f"127.0.0.1:{port}",)
        await channel.connect()
    port = reserve_port()
    node = RaftConsensus(NodeId("a"), [NodeId("a")], store=MemoryLogStore())
    async with await start_raft_server(node, spelling.format(port)) as raft_server:
        assert raft_server.address == f"127.0.0.1:{port}"


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["127.0.0.1:x"], "must be host:port"),
        (["127.0.0.1:65536"], "from 0 to 65535"),
        (["127.0.0.1:0", 8], "leave out port=8"),
        (["https://127.0.0.1:0"], "needs `ssl`"),
        (["ftp://127.0.0.1:0"], "begin with http://"),
    ],
)
async def test_a_wrong_address_is_refused_as_such(arguments, problem):
    async with Server([]) as server:
        with pytest.raises(ConfigurationError, match=problem):
            await server.start(*arguments)
        assert server.addresses == ()
