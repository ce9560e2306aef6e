"""A service whose handler does some work and then fails, and the servers and members of Raft that it calls."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite import Channel, ConnectionPool, GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, Server
from orbit_lite.rpc import AsgiServer, current_call, in_thread
from orbit_lite.services import raft_services
from orbit_lite.storage import MemoryLogStore
from tests.helpers.loopback import closed_port, listening
from tests.helpers.machines import Tally
from tests.rpc.web.hosting import hosted

PAY = "/shop.Payments/Pay"
NOTIFY = "/shop.Mail/Notify"
WAYS = ["server", "in_thread", "asgi", "stream"]


class Service:
    """Counts its calls, and awaits `work()` in each."""

    def __init__(self, work, path=PAY, way="server"):
        self.work = work
        self.path = path
        self.way = way
        self.runs = 0

    async def serve(self, call):
        await call.recv_message()
        self.runs += 1
        if self.way == "in_thread":
            await self._work_from_thread(asyncio.get_running_loop())
        else:
            await self.work()
        await call.send_message(b"done")

    @in_thread
    def _work_from_thread(self, loop):
        async def work():
            await self.work()

        asyncio.run_coroutine_threadsafe(work(), loop).result()

    def __mapping__(self):
        kind = Cardinality.UNARY_STREAM if self.way == "stream" else Cardinality.UNARY_UNARY
        return {self.path: Handler(self.serve, kind, bytes, bytes)}


def raising(error):
    """Return a handler's work that raises the error."""

    async def work():
        raise error

    return work


def refusing(error):
    """Return a handler's work that refuses its call with the error."""

    async def work():
        raise current_call().refuse(error)

    return work


async def nothing():
    pass


class Scene(AsyncExitStack):
    """Closes all that it has made."""

    async def serve(self, service, **options):
        """Return the URL of a new server."""
        if service.way == "asgi":
            pytest.importorskip("uvicorn")
            server = await self.enter_async_context(AsgiServer([service], **options))
            return (await self.enter_async_context(hosted(server))).url
        server = await self.enter_async_context(listening(Server([service], **options)))
        return f"http://127.0.0.1:{server.port}"

    async def channel(self, url):
        return await self.enter_async_context(Channel.from_url(url))

    async def mail(self, work, **options):
        """Return a channel to a new server whose method NOTIFY awaits `work()`."""
        return await self.channel(await self.serve(Service(work, NOTIFY), **options))

    def listening_socket(self):
        return self.enter_context(socket.create_server(("127.0.0.1", 0)))

    def closed_port(self):
        """Return the URL of a port that refuses connections."""
        bound = self.enter_context(closed_port())
        return f"http://127.0.0.1:{bound.getsockname()[1]}"

    async def members(self, names):
        """Return the members of a new cluster of Raft, which has committed its first command."""
        sockets = {NodeId(name): socket.create_server(("127.0.0.1", 0)) for name in names}
        addresses = {node: f"127.0.0.1:{bound.getsockname()[1]}" for node, bound in sockets.items()}
        members = []
        for node, bound in sockets.items():
            transport = await self.enter_async_context(GrpcRaftTransport(node, addresses))
            consensus = RaftConsensus(node, list(addresses), store=MemoryLogStore(), machines={"total": Tally()})
            await self.enter_async_context(consensus)
            await consensus.start(transport)
            server = await self.enter_async_context(Server(raft_services(consensus)))
            await server.start(sock=bound)
            members.append(consensus)
        await members[0].propose("total", b"0")
        return members

    async def stopped_member(self):
        (member,) = await self.members(["lonely"])
        await member.stop()
        return member

    async def failure(self, service, *, retries=True, **options):
        """Serve the service, call it, and return the error. With `retries`, a pool with defaults makes the call."""
        url = await self.serve(service, **options)
        async with _channel_to(url, retries=retries) as channel:
            return await failure_of(channel, service)


@asynccontextmanager
async def _channel_to(url, *, retries):
    if retries:
        async with ConnectionPool() as pool:
            yield pool.channel(url)
    else:
        async with Channel.from_url(url) as channel:
            yield channel


async def failure_of(channel, service):
    kind = service.__mapping__()[service.path].cardinality
    with pytest.raises(OrbitError) as raised:  # noqa: PT012  # a call has several steps
        async with channel.request(service.path, kind, bytes, bytes) as call:
            await call.send_message(b"", end=True)
            await call.recv_message()
    return raised.value


def notify(channel, **options):
    return channel.unary_unary(NOTIFY, b"", bytes, **options)


async def try_to(work):
    with suppress(OrbitError):
        await work
