"""What programs for grpclib do beyond its documented interface goes on working. grpclib itself is the oracle."""

import asyncio
import errno
import pickle
import socket
import ssl
from contextlib import asynccontextmanager, suppress

import grpclib.client
import grpclib.server
import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib import GRPCError, Status, events
from grpclib.config import Configuration
from grpclib.const import Cardinality
from grpclib.exceptions import StreamTerminatedError

from orbit_lite import rpc
from orbit_lite.actors.raised import read_exception, write_exception
from orbit_lite.errors import ConfigurationError, ConnectError, Executed
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthStub
from tests.helpers.echo import PATH, Service, echo_once
from tests.helpers.loopback import closed_port, listening
from tests.helpers.tls import PEM, server_context, trusting
from tests.rpc.both_libraries import connected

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

    async with listening(Named()) as server:
        assert server._server == "mine"


async def test_a_subclass_that_makes_its_own_connections_must_name_their_replacement():
    class Tunnel:
        async def _create_connection(self):
            raise AssertionError

    class Tunnelled(Tunnel, rpc.Channel):
        pass

    class Lazy(rpc.Channel):
        def __getattr__(self, name):
            return name

    async with listening(rpc.Server([Service(echo_once, Cardinality.UNARY_UNARY)])) as server:
        for kind, proxy in ((rpc.Channel, None), (Lazy, None), (Tunnelled, False)):
            async with kind("127.0.0.1", server.port, proxy=proxy) as channel:
                assert await say(channel) == StringValue("x")
    Tunnelled(ssl=True, server_hostname="shop").close()
    with pytest.raises(ConfigurationError, match=r"Tunnelled\._create_connection .* proxy= or server_hostname="):
        Tunnelled()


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


# ---------------------------------------------------------------- errors


@CLIENTS
@pytest.mark.parametrize("method", ["check", "watch"])
async def test_closing_the_channel_terminates_its_streams(client, method):
    class Health(HealthBase):
        async def check(self, request):
            channel.close()
            await asyncio.Event().wait()

        async def watch(self, request):
            yield await self.check(request)

    async with connected(Health(), client) as (channel, _):
        call = getattr(HealthStub(channel), method)(HealthCheckRequest())
        with pytest.raises(StreamTerminatedError) as caught:
            await (call if method == "check" else anext(call))
    if client is rpc:
        for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):  # noqa: S301  # our own
            assert isinstance(error, rpc.Cancelled)
            assert (type(error).__name__, error.status) == ("Cancelled", Status.CANCELLED)


@asynccontextmanager
async def peer(answer=b"", tls=None):
    """Listen on a port, and close each connection after its first bytes and this answer. Yield the port."""

    async def serve(reader, writer):
        with suppress(OSError):
            await reader.read(65536)
            writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as listener:
        yield listener.sockets[0].getsockname()[1]


@asynccontextmanager
async def unreachable(cause, folder, monkeypatch):
    """Yield the arguments of a channel whose dial fails for this cause."""
    tls = server_context()
    tls.set_alpn_protocols(["h2"])
    if cause == "no socket":
        yield {"path": str(folder / "s")}
    elif cause == "a file in the path":
        yield {"path": f"{PEM}/s"}
    elif cause == "no permission":  # root may open any socket, so the system's refusal is imitated

        async def refuse(*_, **__):
            raise PermissionError(errno.EACCES, "Permission denied")

        monkeypatch.setattr(asyncio.get_running_loop(), "create_unix_connection", refuse)
        yield {"path": str(folder / "s")}
    elif cause == "no such service":  # the system knows this without a name server
        yield {"host": "localhost", "port": "no-such-service"}
    elif cause == "a closed port":
        with closed_port() as closed:
            yield {"port": closed.getsockname()[1]}
    elif cause == "an unknown authority":
        async with peer(tls=tls) as port:
            yield {"port": port, "ssl": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}
    elif cause == "another name":
        async with peer(tls=tls) as port:
            yield {"port": port, "ssl": trusting(), "config": Configuration(ssl_target_name_override="other.test")}
    elif cause == "no TLS":
        async with peer(b"HTTP/1.1 400 Bad Request\r\n\r\n") as port:
            yield {"port": port, "ssl": trusting()}
    else:
        async with peer() as port:
            yield {"port": port, "ssl": trusting() if cause == "closed in the handshake" else None}


async def errors_of(client, options):
    """Return the errors of two calls. Ours fails the second call without a dial."""
    errors = []
    async with client.Channel(**options) as channel:
        for _ in range(2):
            with pytest.raises((OSError, StreamTerminatedError)) as caught:
                await say(channel)
            errors.append(caught.value)
    return errors


@pytest.mark.parametrize(
    ("cause", "kind"),
    [
        ("no socket", FileNotFoundError),
        ("a file in the path", NotADirectoryError),
        ("no permission", PermissionError),
        ("no such service", socket.gaierror),
        ("a closed port", ConnectionRefusedError),
        ("an unknown authority", ssl.SSLCertVerificationError),
        ("another name", ssl.SSLCertVerificationError),
        ("no TLS", ssl.SSLError),
        ("closed in the handshake", ConnectionResetError),
        ("closed at once", StreamTerminatedError),
    ],
)
async def test_a_failed_dial_has_the_class_and_the_facts_that_it_has_in_grpclib(cause, kind, tmp_path, monkeypatch):
    async with unreachable(cause, tmp_path, monkeypatch) as options:
        expected, _ = await errors_of(grpclib.client, options)
        errors = await errors_of(rpc, options)
    assert type(expected) is kind
    for error in errors:
        for name in ("errno", "reason", "verify_code", "verify_message"):
            assert getattr(error, name, None) == getattr(expected, name, None)
        pickled = pickle.loads(pickle.dumps(error))  # noqa: S301  # our own
        saved = read_exception(write_exception(error, ConnectError), [ConnectError])  # as for a workflow's step
        for copy in (error, pickled, saved):
            assert all(isinstance(copy, base) for base in (kind, ConnectError, OSError))
            assert (type(copy).__name__, copy.executed, str(copy)) == ("ConnectError", Executed.NO, str(error))


def test_a_failed_dial_that_an_earlier_release_has_saved_keeps_its_class():
    module = "orbit_lite.rpc.client.channel"
    saved = f'["ConnectError",["no"],{{"message":"no","__classes__":[["{module}","_DialRefused"]]}}]'
    assert isinstance(read_exception(saved, [ConnectError]), ConnectionRefusedError)


def test_a_failed_dial_has_the_path_that_the_last_release_pickles():
    kind = pickle.loads(b"corbit_lite.rpc.client._dial_errors\n_DialUnresolved\n.")  # noqa: S301  # our own
    assert issubclass(kind, socket.gaierror)
    assert b"orbit_lite.rpc.client._dial_errors" in pickle.dumps(kind("no"))


@CLIENTS
async def test_a_silent_server_is_a_timeout_if_the_deadline_comes_before_connect_timeout(client):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with client.Channel(*silent.getsockname()) as channel:
            with pytest.raises(TimeoutError):
                await say(channel, timeout=0.05)


@pytest.mark.parametrize("server", [grpclib.server, rpc], ids=["grpclib", "ours"])
async def test_no_listener_hears_of_an_end_if_the_connection_ends_during_the_first_listener(server):
    async def authenticate(event):
        tasks.append(asyncio.current_task())
        began.set()
        await asyncio.Event().wait()

    async def note(event):
        heard.append(event.status)

    heard, tasks, began = [], [], asyncio.Event()
    async with connected(Service(echo_once, Cardinality.UNARY_UNARY), grpclib.client, server) as (channel, serving):
        events.listen(serving, events.RecvRequest, authenticate)
        events.listen(serving, events.SendTrailingMetadata, note)
        with suppress(StreamTerminatedError):
            async with channel.request(PATH, Cardinality.UNARY_UNARY, StringValue, StringValue) as stream:
                await stream.send_message(StringValue("x"), end=True)
                await began.wait()
                channel.close()
                await asyncio.wait(tasks)
    assert heard == []
