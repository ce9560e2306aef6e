"""A typed program for grpclib passes our channels to the stubs that it has kept, and may subclass them."""

import asyncio
from typing import Any, Self, TypeVar

import betterproto
import betterproto2.grpclib
import grpclib.client
from grpclib.events import RecvRequest, SendRequest, listen
from grpclib.health.v1.health_grpc import HealthStub

from orbit_lite.config import Duration
from orbit_lite.rpc import BalancedChannel, Cardinality, Channel, ClientCall, ConnectionPool, PooledChannel, Server
from orbit_lite.rpc.method import CardinalityLike
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike

Q = TypeVar("Q")
R = TypeVar("R")


class KeptStub(betterproto.ServiceStub): ...


class KeptSecondStub(betterproto2.grpclib.ServiceStub): ...


def make_stubs(channel: Channel | PooledChannel | BalancedChannel) -> None:
    KeptStub(channel)
    KeptSecondStub(channel)
    HealthStub(channel)
    assert not isinstance(widened(channel), grpclib.client.Channel)


def widened(value: object) -> object:
    return value


class Counting(Channel):
    """Overrides our signatures, and uses names that grpclib's class has for something else."""

    def __init__(self, port: int) -> None:
        super().__init__("127.0.0.1", port)
        self._port = str(port)
        self._connected = False
        self._state = "new"
        self._calls_started = [0.0]
        listen(self, SendRequest, note)

    def request(
        self, name: str, cardinality: Any, request_type: type[Q], reply_type: type[R], **options: Any
    ) -> ClientCall[Q, R]:
        return super().request(name, cardinality, request_type, reply_type, **options)

    def close(self) -> Any:
        return super().close()

    async def __aenter__(self) -> Self:
        return self


class Tunnelled(Channel):
    """Its types are right, although a channel of this class raises ConfigurationError."""

    async def _create_connection(self) -> Any: ...


class Exact(Channel):
    def request(
        self,
        name: str,
        cardinality: CardinalityLike,
        request_type: type[Q],
        reply_type: type[R],
        *,
        timeout: Duration | None = None,
        deadline: object | None = None,
        metadata: MetadataLike | Metadata | None = None,
    ) -> ClientCall[Q, R]:
        return super().request(name, cardinality, request_type, reply_type, timeout=timeout, metadata=metadata)

    def close(self) -> None:
        super().close()


class Logging(BalancedChannel):
    async def close(self) -> None:  # type: ignore[override]  # mypy compares it with grpclib's, too
        await super().close()


class Labelled(Channel):
    def label(self) -> None:
        self._port: str = "http"  # type: ignore[assignment]  # mypy compares a declared type with grpclib's, too


class CountingCall(ClientCall[Q, R]):
    async def send_message(self, message: Q, *, end: bool = False) -> None:
        self._messages_sent = [message]
        await super().send_message(message, end=end)


def release(channel: Channel | PooledChannel) -> None:
    if hasattr(channel, "close"):
        channel.close()


def opened(target: Channel | str) -> Channel:
    return target if isinstance(target, Channel) else Channel(target)


async def note(event: object) -> None: ...


async def main() -> None:
    async with Server([]) as server, ConnectionPool() as pool:
        await server.start("127.0.0.1", 0)
        port: int = server._server.sockets[0].getsockname()[1]
        address = f"127.0.0.1:{port}"
        async with opened(address) as channel, Logging(address) as balanced:
            listen(server, RecvRequest, note)
            listen(channel, SendRequest, note)
            make_stubs(channel)
            make_stubs(balanced)
            make_stubs(pool.channel(address))
        await Counting(port).close()


async def mistakes(channel: Channel, balanced: BalancedChannel, pool: ConnectionPool) -> None:
    KeptStub(pool)  # wrong
    channel.clsoe()  # wrong
    print(balanced.is_conected)  # wrong
    print(pool.channel("a:1").open_stream)  # wrong
    pool.channel(channel)  # wrong
    balanced.close()  # wrong
    async with channel.request("/a.B/C", Cardinality.UNARY_UNARY, bytes, bytes) as call:
        await call.send_message("text")  # wrong
        await call.recv_mesage()  # wrong
    channel.request("/a.B/C", Cardinality.UNARY_UNARY)  # wrong


asyncio.run(main())
