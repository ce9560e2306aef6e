"""Law 6: from every way of serving, a taken port raises an error that is also an OSError, with its `errno`."""

import asyncio
import errno
import pickle
import socket

import pytest

import orbit_lite
from orbit_lite import IoError, NodeId, RaftConsensus, rpc, start_raft_server
from orbit_lite._base.left_out import is_left_out
from orbit_lite.storage import MemoryLogStore

HOST = "127.0.0.1"


@pytest.fixture
def port():
    with socket.create_server((HOST, 0)) as taken:
        yield taken.getsockname()[1]


def server(port, kind=rpc.Server):
    async def start():
        async with kind([]) as server:
            await server.start(HOST, port)

    asyncio.run(start())


def asgi_server(port):
    server(port, rpc.AsgiServer)


def workers(port):
    rpc.run_workers(print, workers=1, host=HOST, port=port)


def raft_server(port):
    async def start():
        me = NodeId("only")
        async with RaftConsensus(me, [me], store=MemoryLogStore()) as member:
            await start_raft_server(member, f"{HOST}:{port}")

    asyncio.run(start())


def node(port, setting="port"):
    async def start():
        async with orbit_lite.OrbitNode(bind=HOST, **{"port": 0, setting: port}):
            pass

    if is_left_out("orbit_lite.node"):
        pytest.skip("nodes are not installed")
    asyncio.run(start())


def admin_page(port):
    node(port, "http_port")


@pytest.mark.parametrize("start", [server, asgi_server, workers, raft_server, node, admin_page])
def test_a_taken_port_raises_an_os_error(start, port):
    with pytest.raises(OSError, match=f"^cannot listen on {HOST}:{port}: ") as raised:
        start(port)
    for error in raised.value, pickle.loads(pickle.dumps(raised.value)):  # noqa: S301
        assert isinstance(error, IoError)
        assert type(error).__name__ == "IoError"
        assert error.errno == errno.EADDRINUSE
        assert error.strerror in str(error)


@pytest.mark.parametrize("is_aio", [False, True])
async def test_the_drop_in_raises_an_os_error_that_is_also_the_runtime_error_of_grpcio(is_aio, port):
    grpc = pytest.importorskip("orbit_lite.grpcio")
    server = pytest.importorskip("orbit_lite.grpcio.aio").server() if is_aio else grpc.server(None)
    with pytest.raises(RuntimeError, match="Failed to bind") as raised:
        server.add_insecure_port(f"{HOST}:{port}")
    assert isinstance(raised.value, OSError)
    assert raised.value.errno == errno.EADDRINUSE
