"""A client that has `ssl=` sends nothing in plain text, unless the address says `http://`."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress

import pytest

import orbit_lite
import orbit_lite.grpcio as grpc
from orbit_lite import GrpcRaftTransport, NodeId, OrbitError
from orbit_lite.etcd import Etcd
from orbit_lite.rpc import Address, BalancedChannel, BlockingChannel, Channel, ConnectionPool, Endpoint

PATH = "/laws.Secret/Tell"
HANDSHAKE = b"\x16"  # the first byte of TLS


async def call(channel):
    await channel.unary_unary(PATH, b"", bytes)


async def by_channel(address, tls):
    async with Channel.from_url(address, ssl=tls) as channel:
        await call(channel)


async def by_blocking(address, tls):
    def work():
        with BlockingChannel.from_url(address, ssl=tls) as channel:
            channel.unary_unary(PATH)(b"")

    await asyncio.to_thread(work)


async def by_pool(address, tls):
    async with ConnectionPool(ssl=tls) as pool:
        await call(pool.channel(address))


async def by_pool_call(address, tls):
    async with ConnectionPool(ssl=tls) as pool:
        await pool.call(address, call)


async def by_reserved(address, tls):
    async with ConnectionPool(ssl=tls) as pool:
        await call(pool.reserve(address))


async def by_balanced(address, tls):
    async with BalancedChannel(address, ssl=tls) as channel:
        await call(channel)


async def by_resolver(address, tls):
    async with ConnectionPool(ssl=tls) as pool, BalancedChannel(lambda: [address], pool=pool) as channel:
        await call(channel)


async def by_endpoint_object(address, tls):
    async with BalancedChannel(lambda: [Address(Endpoint.parse(address))], ssl=tls) as channel:
        await call(channel)


async def by_raft_transport(address, tls):
    me, other = NodeId("a"), NodeId("b")
    async with ConnectionPool(ssl=tls) as pool, GrpcRaftTransport(me, {other: address}, pool=pool) as transport:
        await transport.ask_who(other)


async def by_orbit_client(address, tls):
    pytest.importorskip("orbit_lite.node.client.client", reason="needs the full install")
    async with orbit_lite.OrbitClient(address, ssl=tls, token="sesame") as client:
        await client.invoke(orbit_lite.AddressableReference.of("Safe", "a"), "open", [])


async def by_etcd(address, tls):
    async with Etcd(address, ssl=tls) as etcd:
        await etcd.get("secret")


async def by_drop_in(address, _):
    async with grpc.aio.secure_channel(address, grpc.ssl_channel_credentials()) as channel:
        with suppress(grpc.RpcError):
            await channel.unary_unary(PATH)(b"")


CLIENTS = [
    by_channel,
    by_blocking,
    by_pool,
    by_pool_call,
    by_reserved,
    by_balanced,
    by_resolver,
    by_raft_transport,
    by_orbit_client,
]


@asynccontextmanager
async def listening():
    """Yield a port, and a future for the first byte that arrives there. Each connection is then closed."""
    first = asyncio.get_running_loop().create_future()

    async def read(reader, writer):
        try:
            byte = await reader.read(1)
            if byte and not first.done():
                first.set_result(byte)
        finally:
            writer.close()

    async with await asyncio.start_server(read, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1], first


async def is_encrypted(client, scheme):
    async with listening() as (port, first):
        calling = asyncio.create_task(client(f"{scheme}127.0.0.1:{port}", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)))
        await asyncio.wait([first, calling], return_when=asyncio.FIRST_COMPLETED)
        if client is not by_blocking:  # its thread ends with the connection
            calling.cancel()
        with suppress(OrbitError, asyncio.CancelledError):
            await calling
        return await asyncio.wait_for(first, 60) == HANDSHAKE


@pytest.mark.parametrize("scheme", ["", "grpc://", "GRPC://", "grpcs://", "https://"])
@pytest.mark.parametrize("client", CLIENTS)
async def test_with_ssl_an_address_is_encrypted(client, scheme):
    assert await is_encrypted(client, scheme)


@pytest.mark.parametrize("scheme", ["http://", "HTTP://"])
@pytest.mark.parametrize("client", CLIENTS)
async def test_http_asks_for_plain_text(client, scheme):
    assert not await is_encrypted(client, scheme)


@pytest.mark.parametrize(
    ("client", "scheme", "expected"),
    [
        (by_channel, "grpc-web+http://", False),
        (by_channel, "grpc-web+https://", True),
        (by_balanced, "dns:///", True),
        (by_endpoint_object, "", True),
        (by_endpoint_object, "http://", True),  # the object does not keep how its address was written
        (by_etcd, "", True),
        (by_etcd, "etcd://", True),
        (by_etcd, "http://", True),
        (by_drop_in, "", True),
        (by_drop_in, "dns:///", True),
    ],
)
async def test_the_schemes_of_single_clients(client, scheme, expected):
    assert await is_encrypted(client, scheme) is expected
