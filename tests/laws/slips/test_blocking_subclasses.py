"""On a `BlockingChannel`, a subclass of a stub sees what its caller gave, although the caller goes on meanwhile."""

import asyncio
import threading
from collections import OrderedDict, UserDict, defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from types import MappingProxyType

import betterproto
import pytest
from betterproto.lib.google.protobuf import BytesValue
from multidict import CIMultiDict, MultiDict, MultiDictProxy

from orbit_lite import ConfigurationError, rpc
from orbit_lite.codec import Message, ServiceStub
from orbit_lite.codec.generated import NullableMessage
from tests.laws.handed_over.scene import Recorder, generated
from tests.laws.neighbours.scene import KINDS

IN_TOKYO = datetime(2027, 1, 4, 8, tzinfo=timezone(timedelta(hours=9)))
UNKNOWN_FIELD = b"\x78\x01"


def query_of(base):
    @dataclass(eq=False, repr=False)
    class Part(base):
        value: bytes = betterproto.bytes_field(1)

    @dataclass(eq=False, repr=False)
    class Query(base):
        value: bytes = betterproto.bytes_field(1)
        since: datetime = betterproto.message_field(2)  # noqa: RUF009
        parts: list[Part] = betterproto.message_field(3)  # noqa: RUF009

    return Query(bytearray(b"first"), IN_TOKYO, [Part.FromString(b"\n\x01a" + UNKNOWN_FIELD)])


class Looking(generated(ServiceStub)):
    """Waits until its caller has gone on, and then records what it has got."""

    def __init__(self, channel, *, tenant="nobody", **options):
        super().__init__(channel, **options)
        self.tenant = tenant
        self.plain = generated(ServiceStub)(channel)

    async def unary_stream(self, request, *, metadata, **options):
        await asyncio.to_thread(request.has_gone_on.wait)
        request.seen.append((request, metadata, self.tenant))
        async for reply in self.plain.unary_stream(BytesValue(request.value), metadata=metadata, **options):
            yield reply


async def download(request, metadata=None, change=lambda: None, **options):
    """Return what the subclass has seen of a download, whose caller runs `change` as soon as it has control again."""
    request.seen = []
    request.has_gone_on = threading.Event()

    def read(channel):
        replies = channel.call(Looking(channel, **options).unary_stream, request, metadata=metadata)
        change()
        request.has_gone_on.set()
        return list(replies)

    async with Recorder() as service:
        await service.start()
        async with rpc.BlockingChannel.from_url(service.address) as channel:
            assert await asyncio.to_thread(read, channel) == [BytesValue(b"first")]
    (seen,) = request.seen
    return seen


@pytest.mark.parametrize("base", [betterproto.Message, Message, NullableMessage])
async def test_the_request_keeps_its_values_its_zones_and_its_attributes(base):
    request = query_of(base)
    request.parts[0].lock = lock = threading.Lock()  # it cannot be copied
    data = bytes(request)

    def change():
        request.value[:] = b"later"
        request.parts[0].value = b"later"
        request.parts.clear()

    seen, *_ = await download(request, change=change)
    assert (type(seen), bytes(seen)) == (type(request), data)
    assert seen.since.isoformat() == IN_TOKYO.isoformat()
    assert seen.parts[0].lock is lock


@pytest.mark.parametrize(
    ("source", "view"),
    [
        *[(kind, None) for kind in (dict, OrderedDict, UserDict, MultiDict, CIMultiDict, list, set)],
        (lambda pairs: defaultdict(str, pairs), None),
        (dict, MappingProxyType),
        (MultiDict, MultiDictProxy),
    ],
)
async def test_the_metadata_keeps_its_class_and_its_values(source, view):
    pairs = source([("user", "ann")])
    metadata = pairs if view is None else view(pairs)
    _, seen, *_ = await download(query_of(Message), metadata, pairs.clear)
    assert (type(seen), dict(seen)) == (type(metadata), {"user": "ann"})


async def test_the_stub_keeps_its_own_attributes():
    *_, tenant = await download(query_of(Message), tenant="shop")
    assert tenant == "shop"


@pytest.mark.parametrize("kind", KINDS)
async def test_each_kind_of_call_gets_the_programs_objects(kind):
    seen = []

    def look(request, metadata):
        seen.append((request.tenant, type(metadata)))
        return request

    async def each(requests, metadata):
        async for request in requests:
            yield look(request, metadata)

    class Routing(generated(ServiceStub)):
        async def unary_unary(self, request, *, metadata, **options):
            return await super().unary_unary(look(request, metadata))

        async def stream_unary(self, requests, *, metadata, **options):
            return await super().stream_unary(each(requests, metadata))

        async def unary_stream(self, request, *, metadata, **options):
            async for reply in super().unary_stream(look(request, metadata)):
                yield reply

        async def stream_stream(self, requests, *, metadata, **options):
            async for reply in super().stream_stream(each(requests, metadata)):
                yield reply

    def call(channel):
        request = BytesValue(b"first")
        request.tenant = "shop"
        method = getattr(channel.stub(Routing), kind)
        answer = method([request] if KINDS[kind].client_streaming else request, metadata=OrderedDict(user="ann"))
        return list(answer) if KINDS[kind].server_streaming else [answer]

    async with Recorder() as service:
        await service.start()
        async with rpc.BlockingChannel.from_url(service.address) as channel:
            assert await asyncio.to_thread(call, channel) == [BytesValue(b"first")]
    assert seen == [("shop", OrderedDict)]


class Settings(dict):
    __getattr__ = dict.__getitem__  # raises KeyError


@pytest.mark.parametrize("kind", KINDS)
async def test_an_attribute_of_the_stub_may_wrap_the_channel(kind):
    class Delegating(generated(ServiceStub)):
        def __init__(self, channel, **options):
            super().__init__(channel, **options)
            self.settings = Settings()
            self.stubs = {"main": generated(ServiceStub)(channel)}

        async def ask(self, request, **options):
            return await getattr(self.stubs["main"], kind)(request, **options)

        async def download(self, request, **options):
            async for reply in getattr(self.stubs["main"], kind)(request, **options):
                yield reply

    def call(channel):
        stub = channel.stub(Delegating)
        request = [BytesValue(b"first")] if KINDS[kind].client_streaming else BytesValue(b"first")
        if not KINDS[kind].server_streaming:
            return [stub.ask(request)]
        with stub.download(request) as replies:
            received = list(replies)
            assert replies.trailing_metadata is not None
        return received

    async with Recorder() as service:
        await service.start()
        async with rpc.BlockingChannel.from_url(service.address) as channel:
            assert await asyncio.to_thread(call, channel) == [BytesValue(b"first")]
            with pytest.raises(ConfigurationError, match="cannot be awaited"):
                await Delegating(channel).unary_unary(BytesValue(b"first"))
