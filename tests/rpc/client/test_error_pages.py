"""A proxy's own answer means the same at every moment of a call, however it ends, for every kind of call."""

import asyncio
import itertools

import pytest
from betterproto.lib.google.protobuf import StringValue
from hyperframe.frame import DataFrame, HeadersFrame

from orbit_lite.grpcio import aio
from orbit_lite.rpc import (
    BalancedChannel,
    Cardinality,
    ConnectionPool,
    RetryConfig,
    RpcError,
    TransportConfig,
    Unavailable,
)
from tests.helpers.echo import PATH
from tests.helpers.frames import OK

#: More than the first window, which the proxy does not extend: the client cannot finish sending it.
LARGE = StringValue("x" * 100_000)
SMALL = StringValue("x")
BAD_GATEWAY = [(":status", "502"), ("content-type", "text/html")]
MOMENTS = ["before", "during", "after"]
#: What follows the page's headers.
ENDINGS = {
    "page": lambda peer, stream: peer.data(stream, b"<html>", end=True),
    "page and reset": lambda peer, stream: (peer.data(stream, b"<html>", end=True), peer.reset(stream, 0)),
    "page and trailers": lambda peer, stream: (peer.data(stream, b"<html>"), peer.headers(stream, OK, end=True)),
    "half a page": lambda peer, stream: peer.data(stream, b"<ht"),
    "half a page and reset": lambda peer, stream: (peer.data(stream, b"<ht"), peer.reset(stream, 2)),
    "half a page and close": lambda peer, stream: (peer.data(stream, b"<ht"), peer.writer.write_eof()),
    "silence": lambda peer, stream: None,
}


class Proxy:
    """Answers its first call with a page, and later calls as a server does."""

    def __init__(self, moment, ending="page and reset", head=BAD_GATEWAY):
        self.moment, self.ending, self.head = moment, ending, head
        self.request = LARGE if moment == "during" else SMALL
        self.calls = 0
        self.has_answered = asyncio.Event()

    async def __call__(self, peer):
        while True:
            stream = (await peer.next(HeadersFrame)).stream_id
            self.calls += 1
            if self.calls > 1:
                peer.headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
                peer.data(stream, b"\0\0\0\0\4\n\2ok")
                peer.headers(stream, OK, end=True)
                continue
            while self.moment != "before":
                frame = await peer.next(DataFrame, stream)
                if self.moment == "during" or "END_STREAM" in frame.flags:
                    break
            peer.headers(stream, self.head)
            ENDINGS[self.ending](peer, stream)
            self.has_answered.set()

    async def call(self, channel, cardinality):
        """Send the whole request, and only then look at the response."""
        async with channel.request(PATH, cardinality, StringValue, StringValue, timeout=10) as call:
            if self.moment == "before":
                await call.send_request()
                await self.has_answered.wait()
                await asyncio.sleep(0.001)  # for the page to be read
            await call.send_message(self.request, end=True)
            return await call.recv_message()


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("moment", MOMENTS)
async def test_a_page_gives_the_status_of_its_headers(raw_server, moment, ending):
    for cardinality in Cardinality:
        proxy = Proxy(moment, ending)
        with pytest.raises(Unavailable, match="HTTP status 502"):
            await proxy.call(await raw_server(proxy), cardinality)


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize(
    ("head", "code"),
    [
        ([(":status", "401")], "UNAUTHENTICATED"),
        ([(":status", "429")], "UNAVAILABLE"),
        ([(":status", "200"), ("content-type", "text/html")], "UNKNOWN"),
        ([(":status", "429"), ("grpc-status", "8")], "RESOURCE_EXHAUSTED"),
    ],
)
async def test_the_headers_decide_the_status(raw_server, moment, head, code):
    proxy = Proxy(moment, head=head)
    with pytest.raises(RpcError) as caught:
        await proxy.call(await raw_server(proxy), Cardinality.STREAM_STREAM)
    assert caught.value.code.name == code


@pytest.mark.parametrize("moment", MOMENTS)
async def test_a_page_that_claims_success_is_no_empty_stream(raw_server, moment):
    proxy = Proxy(moment, head=[*BAD_GATEWAY, *OK])
    with pytest.raises(Unavailable, match="HTTP status 502"):
        await proxy.call(await raw_server(proxy), Cardinality.UNARY_STREAM)


@pytest.mark.parametrize("kind", ["pool", "retryPolicy"])
@pytest.mark.parametrize("moment", MOMENTS)
async def test_a_page_is_no_reply_so_the_call_is_retried(raw_server, moment, kind):
    policy = {
        "maxAttempts": 2,
        "initialBackoff": "0.001s",
        "maxBackoff": "0.001s",
        "backoffMultiplier": 1,
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    config = {"methodConfig": [{"name": [{}], "retryPolicy": policy}]}
    retry = RetryConfig(idempotent_methods=frozenset({PATH} if kind == "pool" else ()))
    for cardinality in Cardinality:
        proxy = Proxy(moment)
        url = (await raw_server(proxy)).endpoint.url
        async with ConnectionPool(TransportConfig(retry_backoff_initial=0.0), retry=retry) as pool:
            channel = pool.channel(url) if kind == "pool" else BalancedChannel(url, pool=pool, service_config=config)
            assert await proxy.call(channel, cardinality) == StringValue("ok")
        assert proxy.calls == 2


@pytest.mark.parametrize("ending", ["page and reset", "half a page"])
@pytest.mark.parametrize("moment", MOMENTS)
async def test_the_drop_in_reads_a_page_in_the_same_way(raw_server, moment, ending):
    for requests, replies in itertools.product(["unary", "stream"], repeat=2):
        proxy = Proxy(moment, ending)
        target = (await raw_server(proxy)).endpoint.authority
        async with aio.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
            method = getattr(channel, f"{requests}_{replies}")(PATH, bytes)
            call = method(proxy.request if requests == "unary" else iter([proxy.request] * 3), timeout=10)
            assert (await call.code()).name == "UNAVAILABLE"
            assert await call.details() == "Received http2 header with status: 502"
