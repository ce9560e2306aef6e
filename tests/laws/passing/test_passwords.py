"""Law 20: no error, `repr`, log line or span shows a password from an address."""

import logging
import traceback

import pytest

from orbit_lite import BalancedChannel, Channel, ConnectionPool, GrpcRaftTransport, NodeId, OrbitError, Server, grpcio
from orbit_lite.raft import ChangeRefused
from orbit_lite.rpc import BlockingChannel
from tests.laws.passing.scene import NOTIFY, Service, nothing

#: Each password has these parts. They are joined here, since a traceback shows lines of source.
PARTS = "correct", "horse"
ADDRESSES = [
    form.format(*PARTS)
    for form in (
        "ann:{}-{}@127.0.0.1:1",
        "ann:{}-{}@127.0.0.1",
        "{}-{}@127.0.0.1",
        "http://ann:{}-{}@127.0.0.1:1",
        "https://ann:{}@{}@127.0.0.1:x",
        "https://ann:{}/{}@127.0.0.1:1",
        "https://ann:{},{}@127.0.0.1:1",
        "https://ann:{} {}@127.0.0.1:1",
        "https://ann:{}://{}@127.0.0.1:1",
        "postgres://ann:{}-{}@127.0.0.1:1/shop",
        "grpc-web+http://ann:{}-{}@127.0.0.1:1/rpc",
        "grpc-web+http://ann:{}/{}@127.0.0.1:1",
        "dns:///ann:{}-{}@127.0.0.1:1",
        "dns://ann:{}-{}@127.0.0.1/localhost:1",
    )
]


async def in_pool(address):
    async with ConnectionPool() as pool:
        pool.channel(address)


async def as_server(address):
    async with Server([]) as server:
        await server.start(address)


async def in_transport(address):
    async with GrpcRaftTransport(NodeId("a"), {NodeId("b"): address}):
        pass


def in_drop_in(address):
    with grpcio.insecure_channel(address) as channel:
        call = channel.unary_unary(NOTIFY).future(b"", timeout=5)
        logging.getLogger("test").warning("%r %r", channel, call)
        call.result()


async def in_aio(address):
    async with grpcio.aio.insecure_channel(address) as channel:
        call = channel.unary_unary(NOTIFY)(b"", timeout=5)
        logging.getLogger("test").warning("%r %r", channel, call)
        await call


PLACES = {
    "Channel": Channel,
    "Channel with a port": lambda address: Channel(address, 1),
    "authority": lambda address: Channel(authority=address),
    "from_url": Channel.from_url,
    "BlockingChannel": BlockingChannel,
    "pool": in_pool,
    "BalancedChannel": BalancedChannel,
    "Server": as_server,
    "GrpcRaftTransport": in_transport,
    "drop-in": in_drop_in,
    "aio": in_aio,
    "drop-in's server": lambda address: grpcio.server(None).add_insecure_port(address),
}


@pytest.mark.parametrize("place", PLACES)
async def test_an_address_with_a_user_is_refused_and_not_shown(caplog, place):
    caplog.set_level(logging.DEBUG)
    for address in ADDRESSES:
        with pytest.raises((OrbitError, ValueError, RuntimeError, grpcio.RpcError)) as raised:  # noqa: PT012
            if hasattr(made := PLACES[place](address), "__await__"):
                await made
        shown = "".join([*traceback.format_exception(raised.value), repr(raised.value), caplog.text])
        assert not any(part in shown for part in PARTS), address


async def test_no_such_address_reaches_the_log_of_raft(scene):
    (member,) = await scene.members(["lonely"])
    for address in ADDRESSES:
        for change in member.add_node(NodeId("b"), address), member.move_node(member.node_id, address):
            with pytest.raises(ChangeRefused, match="has a user name") as raised:
                await change
            assert not any(part in str(raised.value) for part in PARTS), address


async def test_neither_the_remote_caller_nor_the_log_gets_the_password(scene, caplog):
    for address in ADDRESSES:
        caplog.clear()
        error = await scene.failure(Service(lambda address=address: in_pool(address)))
        assert "ParseError" in caplog.text
        assert not any(part in f"{error} {caplog.text}" for part in PARTS), address


async def test_the_path_of_a_socket_or_of_grpc_web_may_have_an_at_sign(scene):
    assert Channel("unix:/run/shop@1.sock").endpoint.path == "/run/shop@1.sock"
    url = await scene.serve(Service(nothing))
    async with BalancedChannel(f"unix:/run/shop@1.sock,grpc-web+{url}/@shop") as channel:
        assert "/@shop" in repr(channel)
