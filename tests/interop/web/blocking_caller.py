"""Synchronous programs for Pyodide. test_blocking.py runs each function whose name begins with `check_`."""

import asyncio
import os
from unittest import TestCase, mock

import orbit_lite.grpcio

orbit_lite.grpcio.install()

import grpc  # noqa: E402
from probe_pb2 import Request  # noqa: E402
from probe_pb2_grpc import ProbeStub  # noqa: E402
from probe_proto import probe  # noqa: E402

from orbit_lite.errors import ConfigurationError, ConnectError  # noqa: E402
from orbit_lite.rpc import BlockingChannel, Cancelled, DeadlineExceeded, NotFound, Unimplemented  # noqa: E402

TARGET = os.environ["TARGET"]
URL = f"grpc-web+http://{TARGET}/rpc"
SENT = [("x-sent", "hello")]

raises = TestCase().assertRaisesRegex


def unique():
    return os.urandom(8).hex()


async def check_a_stub_of_grpcio_makes_a_blocking_call_and_reads_a_stream():
    with mock.patch.dict(os.environ, ORBIT_GRPC_WEB=URL), grpc.insecure_channel(TARGET) as channel:
        grpc.channel_ready_future(channel).result(100)
        stub = ProbeStub(channel)
        reply, call = stub.Get.with_call(Request(text="tea"), metadata=SENT)
        assert reply.text == "tea"
        assert ("x-header", "hello") in call.initial_metadata()
        assert ("x-trailer", "hello") in call.trailing_metadata()
        replies = stub.Watch(Request(action="flood", text="x" * 20_000), metadata=SENT)
        assert [len(reply.text) for reply in replies] == [5] + [20_000] * 99
        with raises(grpc.RpcError, "NOT_FOUND"):
            stub.Get(Request(action="fail"), metadata=SENT)
        with raises(grpc.RpcError, "DEADLINE_EXCEEDED"):
            stub.Get(Request(action="hang"), metadata=SENT, timeout=0.05)


async def check_a_blocking_channel_makes_a_call_and_reads_a_stream():
    with BlockingChannel.from_url(URL, metadata=SENT) as channel:
        stub = channel.stub(probe.ProbeStub)
        assert stub.get(probe.Request(text="tea")).text == "tea"
        assert len(list(stub.watch(probe.Request(action="flood")))) == 100
        with raises(NotFound, "no tea"):
            stub.get(probe.Request(action="fail", text="no tea"))
        with raises(DeadlineExceeded, "eadline"):
            stub.get(probe.Request(action="hang"), timeout=0.05)
    with raises(ConnectError, "closed"):
        stub.get(probe.Request())


async def check_aio_calls():
    async with grpc.aio.insecure_channel(URL) as channel:
        stub = ProbeStub(channel)
        assert (await stub.Get(Request(text="tea"), metadata=SENT)).text == "tea"
        assert [reply.text async for reply in stub.Watch(Request(text="tea"), metadata=SENT)] == ["first", "tea"]


async def check_a_cancelled_call_ends_on_the_server_and_its_callback_may_block():
    name = unique()
    told = asyncio.Future()
    with grpc.insecure_channel(URL) as channel:
        stub = ProbeStub(channel)
        call = stub.Watch(Request(action="hang", text=name), metadata=SENT)
        after = Request(action="await cancellation", text=name)
        call.add_done_callback(lambda _: told.set_result(stub.Get.future(after, metadata=SENT).result()))
        assert next(call).text == "first"
        with raises(grpc.FutureTimeoutError, ""):
            call.result(0.01)
        assert call.cancel()
        assert (await told).text == name


async def check_tasks_block_at_the_same_time():
    async def get(text):
        task = asyncio.current_task()
        reply = ProbeStub(channel).Get(Request(text=text), metadata=SENT)
        assert asyncio.current_task() is task
        return reply.text

    for channel in grpc.insecure_channel(URL), BlockingChannel.from_url(URL):
        with channel:
            assert await asyncio.gather(*map(get, "abcdefgh")) == list("abcdefgh")


async def check_a_waiting_caller_does_not_poll_and_closing_its_channel_wakes_it():
    loop = asyncio.get_running_loop()
    for channel, error in (grpc.insecure_channel(URL), grpc.RpcError), (BlockingChannel.from_url(URL), Cancelled):
        replies = ProbeStub(channel).Watch(Request(action="hang"), metadata=SENT)
        assert next(replies).text == "first"
        loop.call_later(0.5, channel.close)
        # Pyodide's loop schedules every callback by this method.
        with mock.patch.object(loop, "call_later", wraps=loop.call_later) as schedule, raises(error, "closed"):
            next(replies)
        assert schedule.call_count < 40, schedule.call_args_list


async def check_streams_of_requests_are_refused():
    for channel, error in (grpc.insecure_channel(URL), grpc.RpcError), (BlockingChannel.from_url(URL), Unimplemented):
        with channel:
            with raises(error, "HTTP/2"):
                channel.stream_unary("/probe.Probe/Get")(iter([b""] * 20))
            with raises(error, "HTTP/2"):
                next(channel.stream_stream("/probe.Probe/Watch")(iter([b""])))


async def check_a_plain_target_is_grpc_web_without_a_prefix():
    with grpc.insecure_channel(TARGET.replace("127.0.0.1", "localhost")) as channel:
        assert channel.unary_unary("/rpc/probe.Probe/Get")(b"", metadata=SENT) == b""


async def check_a_secure_channel_gives_https_and_its_token_to_fetch():
    import js

    fetch = js.fetch
    requests = []

    def fetch_without_tls(url, **options):  # the browser would not trust a certificate of the test
        requests.append((url, dict(options["headers"].to_py())["authorization"]))
        return fetch(url.replace(f"https://{TARGET}", f"http://{TARGET}/rpc"), **options)

    token = grpc.access_token_call_credentials("secret")
    credentials = grpc.composite_channel_credentials(grpc.ssl_channel_credentials(), token)
    js.fetch = fetch_without_tls
    try:
        with grpc.secure_channel(TARGET, credentials) as channel:
            assert ProbeStub(channel).Get(Request(text="tea"), metadata=SENT).text == "tea"
    finally:
        js.fetch = fetch
    assert requests == [(f"https://{TARGET}/probe.Probe/Get", "Bearer secret")]


async def check_own_certificates_are_refused():
    for given in [b"roots"], [None, b"key", b"chain"]:
        with raises(ValueError, "the browser handles TLS"):
            grpc.secure_channel(TARGET, grpc.ssl_channel_credentials(*given))


def refuse_blocking_calls(reason):
    """Check that each channel refuses a blocking call with this reason. Return the text that the calls would record."""
    request = Request(action="record", text=unique())
    for channel, advice in (
        (grpc.insecure_channel(URL), "grpc.aio"),
        (BlockingChannel.from_url(URL), "Channel and await"),
    ):
        with raises(ConfigurationError, f"Pyodide.*JSPI.*{reason}.*{advice}"):
            ProbeStub(channel).Get(request, metadata=SENT)
    return request.text


def record(text):
    """Return how often the server has got this text."""
    with grpc.insecure_channel(URL) as channel:
        return int(ProbeStub(channel).Get(Request(action="record", text=text), metadata=SENT).text)
