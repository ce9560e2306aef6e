"""A call's metadata replaces its stub's. If it lacks one of the stub's names, the call raises, and is not sent."""

import asyncio
from contextlib import asynccontextmanager

import betterproto
import grpclib.client
import pytest
from betterproto.lib.google.protobuf import StringValue
from multidict import MultiDict

from orbit_lite import Executed, rpc
from orbit_lite.codec import ServiceStub
from orbit_lite.rpc._stubs import BlockingServiceStub
from tests.laws.options.scene import KINDS, Recorder, balanced, blocking, blocking_pool, channel, pool

OWN = {"authorization": "Bearer ada", "x-tenant": "acme"}
WORD = StringValue("word")
PATHS = Recorder().paths


class Methods:
    """One method of each kind, as generators write them."""

    async def unary_unary(self, request, **options):
        return await self._unary_unary(PATHS["unary_unary"], request, StringValue, **options)

    async def stream_unary(self, requests, **options):
        return await self._stream_unary(PATHS["stream_unary"], requests, StringValue, StringValue, **options)

    async def unary_stream(self, request, **options):
        async for reply in self._unary_stream(PATHS["unary_stream"], request, StringValue, **options):
            yield reply

    async def stream_stream(self, requests, **options):
        async for reply in self._stream_stream(PATHS["stream_stream"], requests, StringValue, StringValue, **options):
            yield reply


class OurStub(Methods, ServiceStub):
    def __methods__(self):
        return {kind: (PATHS[kind], KINDS[kind], StringValue, StringValue) for kind in KINDS}


class BetterprotoStub(Methods, betterproto.ServiceStub):
    pass


class OurBlockingStub(BlockingServiceStub):
    _async_stub = OurStub

    def __getattr__(self, kind):
        begin = getattr(self, f"_{kind}")
        return lambda request, metadata: begin(getattr(OurStub, kind), request, None, None, metadata)


def request_of(kind):
    return [WORD] if KINDS[kind].client_streaming else WORD


async def by_awaiting(stub, kind, metadata):
    answer = getattr(stub, kind)(request_of(kind), metadata=metadata)
    return [reply async for reply in answer] if KINDS[kind].server_streaming else [await answer]


async def by_open_call(stub, kind, metadata):
    async with rpc.open_call(getattr(stub, kind), metadata=metadata) as call:
        await call.send_message(WORD, end=True)
        return [reply async for reply in call]


def by_blocking(stub, kind, metadata):
    def call():
        answer = getattr(stub, kind)(request_of(kind), metadata=metadata)
        return list(answer) if KINDS[kind].server_streaming else [answer]

    return asyncio.to_thread(call)


async def of_grpclib(server, _):
    opened = grpclib.client.Channel("127.0.0.1", server.port)
    server.callback(opened.close)
    return opened


def wrapped(kind):
    return lambda opened, metadata: opened.stub(kind, metadata=metadata)


#: For each way to call: the client, what makes the stub, and what makes a call.
WAYS = {
    "channel": (channel, OurStub, by_awaiting),
    "pool": (pool, OurStub, by_awaiting),
    "balanced": (balanced, OurStub, by_awaiting),
    "grpclib": (of_grpclib, OurStub, by_awaiting),
    "open_call": (channel, OurStub, by_open_call),
    "blocking": (blocking, OurBlockingStub, by_blocking),
    "blocking_pool": (blocking_pool, OurBlockingStub, by_blocking),
    "channel.stub": (blocking, wrapped(OurStub), by_blocking),
    "channel.stub of betterproto": (blocking, wrapped(BetterprotoStub), by_blocking),
}


@asynccontextmanager
async def calling(way, own):
    """Yield the server, and a function that takes a call's kind and metadata. The stub has the metadata `own`."""
    client, make_stub, call = WAYS[way]
    async with Recorder() as server:
        await server.start()
        stub = make_stub(await client(server, server.address), metadata=own)
        yield server, lambda kind, metadata: call(stub, kind, metadata)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("way", WAYS)
async def test_a_call_that_lacks_a_name_of_its_stub_raises_unsent(way, kind):
    async with calling(way, OWN) as (server, call):
        for metadata in {}, {"x-request-id": "7"}, {"authorization": "Bearer bob"}:
            with pytest.raises(rpc.MetadataError, match=r"lacks .*'x-tenant'") as caught:
                await call(kind, metadata)
            assert caught.value.executed is Executed.NO
            assert "acme" not in str(caught.value)
        assert server.seen == []

        assert await call(kind, None) == [WORD]
        assert await call(kind, {**OWN, "x-request-id": "7"}) == [WORD]
        assert server.seen == [OWN, {**OWN, "x-request-id": "7"}]


@pytest.mark.parametrize("form", [dict, list, iter, MultiDict, rpc.Metadata])
@pytest.mark.parametrize("way", ["channel", "open_call", "blocking", "channel.stub"])
async def test_metadata_of_any_form_is_checked_and_sent_as_it_is(way, form):
    others = [("authorization", "Bearer bob"), ("x-tenant", "globex")]
    async with calling(way, form(list(OWN.items()))) as (server, call):
        for kind in KINDS:
            with pytest.raises(rpc.MetadataError, match="lacks 'x-tenant'"):
                await call(kind, form(others[:1]))
            await call(kind, form(others))
            await call(kind, None)
    assert server.seen == [dict(others), OWN] * len(KINDS)


@pytest.mark.parametrize("way", ["channel", "blocking"])
async def test_what_is_no_metadata_gets_the_error_of_the_channel(way):
    async with calling(way, OWN) as (_, call):
        for metadata in 7, "x-tenant", ["x-tenant"]:
            with pytest.raises(rpc.MetadataError, match="must be a dict"):
                await call("unary_unary", metadata)


@pytest.mark.parametrize("base", [OurStub, BetterprotoStub])
async def test_a_subclass_may_add_its_stubs_entries_itself(base):
    class Merging(base):
        async def unary_unary(self, request, *, metadata, **options):
            return await super().unary_unary(request, metadata=self.metadata | metadata, **options)

    async with Recorder() as server:
        await server.start()
        stub = (await blocking(server, server.address)).stub(Merging, metadata=OWN)
        await by_blocking(stub, "unary_unary", {"x-request-id": "7"})
    assert server.seen == [{**OWN, "x-request-id": "7"}]
