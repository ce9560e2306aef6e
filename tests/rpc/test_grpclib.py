"""A program written for grpclib runs after a change of its imports. grpclib itself is the oracle."""

import asyncio
import errno
import json
import pickle
import ssl
import time
from dataclasses import dataclass

import betterproto
import betterproto2
import grpclib.client
import grpclib.server
import pytest
from betterproto.lib.google.protobuf import SourceContext, StringValue
from betterproto2.grpclib import ServiceStub
from google.protobuf.duration_pb2 import Duration
from grpclib import GRPCError, Status, events
from grpclib.config import Configuration
from grpclib.const import Cardinality
from grpclib.encoding.base import CodecBase, StatusDetailsCodecBase
from grpclib.exceptions import StreamTerminatedError

from orbit_lite import rpc
from orbit_lite.errors import ConnectError, Executed
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub
from tests.helpers.echo import PATH, Service, echo_once
from tests.helpers.loopback import closed_port, listening
from tests.helpers.tls import server_context, trusting
from tests.rpc.both_libraries import connected

CLIENT_EVENTS = "SendRequest SendMessage RecvInitialMetadata RecvMessage RecvTrailingMetadata"
SERVER_EVENTS = "RecvRequest RecvMessage SendInitialMetadata SendMessage SendTrailingMetadata"


class Json(CodecBase):
    __content_subtype__ = "json"

    def encode(self, message, message_type):
        return json.dumps(message).encode()

    def decode(self, data, message_type):
        return json.loads(data)


class JsonDetails(StatusDetailsCodecBase):
    def encode(self, status, message, details):
        return json.dumps(details).encode()

    def decode(self, status, message, data):
        return json.loads(data)


def listen_to_all(target, names, log):
    async def note(event):
        name = type(event).__name__
        fields = ("message", "method_name", "content_type", "status", "status_message", "status_details")
        log.append((name, [getattr(event, field, None) for field in fields]))
        if hasattr(event, "message"):
            event.message = [*event.message, name]
        else:
            event.metadata.add("via", name)

    for name in names.split():
        events.listen(target, getattr(events, name), note)


async def story(client, server, cardinality, ending):
    async def handler(stream):
        requests = [request async for request in stream]
        served.append((requests, stream.metadata.getall("via"), stream.metadata.getone("absent", 0)))
        if ending == "error":
            raise GRPCError(Status.NOT_FOUND, "gone", {"id": 7})
        if ending != "return":
            await stream.send_initial_metadata(metadata={"via": "handler"})
        for _ in range(1 + cardinality.server_streaming):
            await stream.send_message(["reply"])
        if ending != "return":
            await stream.send_trailing_metadata(status=Status[ending], metadata={"via": "handler"})

    called, served, service = [], [], Service(handler, cardinality)
    async with connected(service, client, server, codec=Json(), status_details_codec=JsonDetails()) as ends:
        listen_to_all(ends[0], CLIENT_EVENTS, called)
        listen_to_all(ends[1], SERVER_EVENTS, served)
        replies = []
        try:
            async with ends[0].request(PATH, cardinality, None, None, metadata={"via": "caller"}) as stream:
                if cardinality.client_streaming:
                    await stream.send_message(["first"])
                await stream.send_message(["last"], end=True)
                while (reply := await stream.recv_message()) is not None:
                    replies.append(reply)
        except GRPCError as error:
            replies.append((error.status, error.message or None, error.details or None))
    return called, served, replies, stream.initial_metadata, list(stream.trailing_metadata.values())


@pytest.mark.parametrize("ending", ["return", "error", "OK", "ABORTED"])
@pytest.mark.parametrize("cardinality", Cardinality)
async def test_listeners_and_codecs_see_and_change_what_they_do_in_grpclib(cardinality, ending):
    expected = await story(grpclib.client, grpclib.server, cardinality, ending)
    for ends in ((rpc, grpclib.server), (grpclib.client, rpc), (rpc, rpc)):
        assert await story(*ends, cardinality, ending) == expected


async def test_listeners_that_come_late_reach_generated_stubs_and_may_refuse_a_call():
    class Health(HealthBase):
        async def check(self, request):
            return HealthCheckResponse(status=1)

    async def refuse(stream):
        raise GRPCError(Status.UNAUTHENTICATED)

    async def check(event):
        if "token" not in event.metadata:
            event.method_func = refuse

    async def sign(event):
        event.metadata["token"] = "1"

    async with connected(Health()) as (channel, server):
        stub = HealthStub(channel)
        await stub.check(HealthCheckRequest())
        events.listen(server, events.RecvRequest, check)
        with pytest.raises(rpc.Unauthenticated):
            await stub.check(HealthCheckRequest())
        events.listen(channel, events.SendRequest, sign)
        assert (await stub.check(HealthCheckRequest())).status == 1


async def test_a_server_with_a_codec_refuses_another(serve):
    served = await serve(pytest.fail, codec=Json())
    with pytest.raises(GRPCError, match=r"instead of application/grpc\+json"):
        await served.unary()


@dataclass(eq=False, repr=False)
class First(betterproto.Message):
    text: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class Second(betterproto2.Message):
    text: str = betterproto2.field(1, betterproto2.TYPE_STRING)


default_message_pool = betterproto2.MessagePool()
default_message_pool.register_message("test", "Second", Second)


@pytest.mark.parametrize(
    ("detail", "name"),
    [
        (HealthCheckRequest("a"), "grpc.health.v1.HealthCheckRequest"),
        (Duration(seconds=3), "google.protobuf.Duration"),
        (SourceContext("a"), "google.protobuf.SourceContext"),
        (First("a"), f"{__name__}.First"),
        (Second("a"), "test.Second"),
    ],
)
async def test_a_status_is_a_grpc_error_whose_details_are_messages(serve, detail, name):
    async def handler(stream):
        raise GRPCError(Status.NOT_FOUND, "gone", [detail])

    served = await serve(handler)
    with pytest.raises(GRPCError) as caught:
        await served.channel.unary_unary(PATH, b"", type(detail))
    error = caught.value
    assert error.status is Status.NOT_FOUND
    assert error.code is rpc.Status.NOT_FOUND
    assert (error.message, error.details) == ("gone", [detail])
    (got,) = error.details
    assert isinstance(got, type(detail))
    assert got.SerializeToString() == detail.SerializeToString()
    assert isinstance(got, rpc.StatusDetail)
    assert got.type_name.endswith(name)
    copied = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert copied.details == (rpc.StatusDetail(got.type_url, detail.SerializeToString()),)


@pytest.mark.parametrize(("details", "why"), [("text", "of type str"), ([First("x" * 9000)], "the limit is 8192")])
async def test_details_that_cannot_be_sent_are_logged(serve, caplog, details, why):
    async def handler(stream):
        raise GRPCError(Status.NOT_FOUND, "gone", details)

    with pytest.raises(rpc.NotFound):
        await (await serve(handler)).unary()
    assert why in caplog.text


async def test_a_lost_connection_is_a_terminated_stream(serve):
    async def handler(stream):
        stream.stream.connection.abort()
        await asyncio.Event().wait()

    with pytest.raises(StreamTerminatedError):
        await (await serve(handler)).unary()


async def test_the_certificate_must_have_the_name_that_overrides_the_host(authority):
    issued = authority.issue(dns="api.test")
    trusted = ssl.get_default_verify_paths()._replace(cafile=str(issued.roots), capath=None)

    async def connect(**options):
        async with rpc.Channel("127.0.0.1", server.port, ssl=trusted, **options) as channel:
            await channel.connect()

    async with rpc.Server([], config=Configuration(_keepalive_time=77)) as server:
        assert server.config.keep_alive_interval == 77
        await server.start("127.0.0.1", 0, ssl=server_context(issued), reuse_address=True)
        await connect(config=Configuration(ssl_target_name_override="api.test"))
        await connect(server_hostname="api.test")
        for name in (None, "other.test"):
            with pytest.raises(ConnectError, match="certificate"):
                await connect(server_hostname=name)


@pytest.mark.parametrize("cardinality", Cardinality)
async def test_both_kinds_of_stub_of_betterproto2_work(serve, cardinality):
    async def handler(stream):
        await stream.send_message(StringValue("".join([request.value async for request in stream]).upper()))

    def call_and_block():  # as the code of a synchronous stub does
        with rpc.BlockingChannel("127.0.0.1", served.server.port) as channel:
            reply = getattr(channel, shape)(PATH, Second.SerializeToString, Second.FromString)(request)
            return list(reply) if cardinality.server_streaming else [reply]

    served, shape = await serve(handler, cardinality), cardinality.name.lower()
    request = [Second("a"), Second("b")] if cardinality.client_streaming else Second("ab")
    assert await asyncio.to_thread(call_and_block) == [Second("AB")]
    types = [Second] * (1 + cardinality.client_streaming)
    call = getattr(ServiceStub(served.channel), f"_{shape}")(PATH, request, *types)
    assert ([reply async for reply in call] if cardinality.server_streaming else [await call]) == [Second("AB")]


@pytest.mark.parametrize("client", [grpclib.client, rpc], ids=["grpclib", "ours"])
@pytest.mark.parametrize("cardinality", Cardinality)
async def test_a_call_knows_its_peer_once_the_request_is_sent(client, cardinality):
    async with (
        connected(Service(echo_once, cardinality), client) as (channel, server),
        channel.request(PATH, cardinality, StringValue, StringValue) as stream,
    ):
        await stream.send_message(StringValue("a"), end=True)
        assert (stream.peer.addr(), stream.peer.cert()) == (("127.0.0.1", server.port), None)
        assert [reply.value async for reply in stream] == ["a"]


@pytest.mark.parametrize("client", [grpclib.client, rpc])
async def test_a_failed_dial_is_an_os_error(client, tmp_path):
    with closed_port() as closed:
        for address, kind, number in [
            ({"port": closed.getsockname()[1]}, ConnectionRefusedError, errno.ECONNREFUSED),
            ({"path": str(tmp_path / "s")}, OSError, errno.ENOENT),
        ]:
            async with client.Channel(**address) as channel:
                for _ in range(2):  # ours fails the second call without a dial
                    with pytest.raises(kind) as raised:
                        await HealthStub(channel).check(HealthCheckRequest())
                    assert raised.value.errno == number
                    assert isinstance(pickle.loads(pickle.dumps(raised.value)), kind)  # noqa: S301  # our own
                    assert isinstance(raised.value, ConnectError) == (client is rpc)


async def test_channel_and_server_take_a_loop():
    class Health(HealthBase):
        async def check(self, request):
            return HealthCheckResponse(1)

    async with connected(Health(), loop=asyncio.get_running_loop()) as (channel, _):
        assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1


@pytest.mark.parametrize("server", [grpclib.server, rpc])
async def test_a_codec_refuses_a_request_with_a_status_of_its_own(server):
    class Strict(Json):
        def decode(self, data, message_type):
            raise GRPCError(Status.INVALID_ARGUMENT, "no such colour")

    service = Service(lambda stream: stream.recv_message(), Cardinality.UNARY_UNARY)
    async with connected(service, rpc, server, codec=Strict()) as (channel, _):
        with pytest.raises(rpc.InvalidArgument, match="no such colour"):
            await channel.unary_unary(PATH, ["mauve"], list)


async def test_details_that_crash_their_codec_are_a_bug(caplog):
    async def handler(stream):
        raise GRPCError(Status.NOT_FOUND, "gone", object())

    service = Service(handler, Cardinality.UNARY_UNARY)
    async with connected(service, codec=Json(), status_details_codec=JsonDetails()) as (channel, _):
        with pytest.raises(rpc.Internal, match="cannot be sent"):
            await channel.unary_unary(PATH, [], list)
    assert "not JSON serializable" in caplog.text


async def test_a_status_survives_details_that_its_codec_makes_too_large(caplog):
    async def handler(stream):
        raise GRPCError(Status.NOT_FOUND, "gone", "x" * 10_000)

    service = Service(handler, Cardinality.UNARY_UNARY)
    async with connected(service, codec=Json(), status_details_codec=JsonDetails()) as (channel, _):
        with pytest.raises(rpc.NotFound, match="gone"):
            await channel.unary_unary(PATH, [], list)
    assert "sent without some of its details" in caplog.text


@pytest.mark.parametrize("name", CLIENT_EVENTS.split())
async def test_the_deadline_covers_each_listener(name):
    async def hang(event):
        heard.append(event)
        await asyncio.Event().wait()

    heard = []
    timeout = 0.05
    async with connected(Service(echo_once, Cardinality.UNARY_UNARY)) as (channel, _), asyncio.timeout(20):
        events.listen(channel, getattr(events, name), hang)
        while not heard:  # on a busy machine, the call may expire before the event
            with pytest.raises(rpc.DeadlineExceeded) as caught:
                await channel.unary_unary(PATH, StringValue("x"), StringValue, timeout=timeout)
            timeout *= 2
        assert channel.open_streams == 0
    assert caught.value.executed is (Executed.NO if name == "SendRequest" else Executed.MAYBE)


async def test_leaving_raises_nothing_after_a_listener_has_met_the_deadline():
    async def hang(event):
        asyncio.get_running_loop().call_soon(time.sleep, 0.1)  # so the call's timer fires together with the listener's
        await asyncio.Event().wait()

    async with connected(Service(echo_once, Cardinality.STREAM_UNARY)) as (channel, _):
        events.listen(channel, events.SendMessage, hang)
        async with channel.request(PATH, Cardinality.STREAM_UNARY, StringValue, StringValue, timeout=0.05) as call:
            with pytest.raises(rpc.DeadlineExceeded):
                await call.send_message(StringValue("x"))


async def read_after(pause, name, listener):
    """Make a call with a timeout of 0.3 s, and read its replies after a pause."""
    async with connected(Service(echo_once, Cardinality.UNARY_STREAM)) as (channel, _), asyncio.timeout(20):
        events.listen(channel, getattr(events, name), listener)
        async with channel.request(PATH, Cardinality.UNARY_STREAM, StringValue, StringValue, timeout=0.3) as call:
            await call.send_message(StringValue("x"), end=True)
            await asyncio.sleep(pause)
            return [reply.value async for reply in call]


@pytest.mark.usefixtures("idle_time")
@pytest.mark.parametrize("name", ["RecvInitialMetadata", "RecvMessage", "RecvTrailingMetadata"])
@pytest.mark.parametrize("pause", [0.25, 0.35], ids=["across the deadline", "after the deadline"])
async def test_a_listener_that_awaits_loses_no_answer_that_came_in_time(name, pause):
    async def audit(event):
        await asyncio.sleep(0.1)
        heard.append(type(event).__name__)

    heard = []
    assert await read_after(pause, name, audit) == ["x"]
    assert heard == [name]


@pytest.mark.usefixtures("idle_time")
async def test_a_listener_that_hangs_after_the_deadline_is_cancelled():
    with pytest.raises(rpc.DeadlineExceeded):
        await read_after(0.35, "RecvMessage", lambda event: asyncio.Event().wait())


async def test_a_server_warns_once_of_clients_without_alpn_and_its_advice_works(caplog):
    async def ask():
        config = Configuration(ssl_target_name_override="localhost")
        async with grpclib.client.Channel("127.0.0.1", server.port, ssl=calling, config=config) as channel:
            try:
                return await grpclib.client.UnaryUnaryMethod(channel, PATH, StringValue, StringValue)(StringValue("x"))
            except AttributeError as error:
                if grpclib.__version__ != "0.4.7":
                    raise
                raise error.__context__ from None  # that version's clean-up hides the call's error

    serving = server_context()
    calling = trusting()
    async with listening(rpc.Server([Service(echo_once, Cardinality.UNARY_UNARY)]), ssl=serving) as server:
        for _ in range(2):
            with pytest.raises((StreamTerminatedError, OSError)):
                await ask()
        calling.set_alpn_protocols(["h2"])
        assert await ask() == StringValue("x")
    (warning,) = [record for record in caplog.records if record.name == "orbit_lite.rpc" and record.levelno > 20]
    assert "set_alpn_protocols(['h2'])" in warning.message
