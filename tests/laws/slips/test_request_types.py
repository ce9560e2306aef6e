"""A request of another type raises before anything is sent, on each client whose stub knows the method's types."""

import asyncio
from dataclasses import dataclass

import betterproto
import grpclib.client
import pytest
from betterproto.lib.google import protobuf as pb
from grpclib.const import Cardinality, Handler

from orbit_lite import Executed, SerializationError, rpc
from orbit_lite.codec import well_known
from orbit_lite.codec.well_known import default
from orbit_lite.rpc._stubs import check_request
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponse, HealthStub
from orbit_proto.orbit import shared
from tests.laws.neighbours.scene import HEDGING, HOST, Echo


class Health(Echo):
    async def answer(self, call):
        self.whole_uploads.append((await call.recv_message()).service)
        await call.send_message(HealthCheckResponse())

    def __mapping__(self):
        kinds = {"Check": Cardinality.UNARY_UNARY, "Watch": Cardinality.UNARY_STREAM}
        return {
            f"/grpc.health.v1.Health/{name}": Handler(self.answer, kind, HealthCheckRequest, HealthCheckResponse)
            for name, kind in kinds.items()
        }


@dataclass(eq=False, repr=False)
class SameFields(betterproto.Message):
    """The request as betterproto's own plugin generates it: the class does not know its name in the .proto file."""

    service: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class OtherFields(betterproto.Message):
    password: str = betterproto.string_field(1)


def grpclib_channel(service):
    channel = grpclib.client.Channel(HOST, service.port)
    service.callback(channel.close)
    return channel


async def channel_of(service, client):
    await (service.start_web if client == "web" else service.start)()
    if client == "grpclib":
        return grpclib_channel(service)
    if client in ("channel", "web", "blocking"):
        kind = rpc.BlockingChannel if client == "blocking" else rpc.Channel
        return await service.enter_async_context(kind.from_url(service.address))
    pool = await service.enter_async_context(rpc.ConnectionPool())
    if client == "pool":
        return pool.channel(service.address)
    hedging = {"methodConfig": [{"name": [{}], "hedgingPolicy": HEDGING}]}
    return rpc.BalancedChannel(service.address, pool=pool, service_config=hedging if client == "hedged" else None)


async def call(channel, method, request):
    if isinstance(channel, rpc.BlockingChannel):
        stub = channel.stub(HealthStub)
        await asyncio.to_thread(lambda: stub.check(request) if method == "check" else list(stub.watch(request)))
    elif method == "check":
        await HealthStub(channel).check(request)
    else:
        assert [reply async for reply in HealthStub(channel).watch(request)]


@pytest.mark.parametrize("method", ["check", "watch"])
@pytest.mark.parametrize("client", ["channel", "web", "pool", "balanced", "hedged", "blocking", "grpclib"])
async def test_only_a_request_of_the_methods_type_is_sent(client, method):
    async with Health() as service:
        channel = await channel_of(service, client)
        for request in shared.NodeIdProto(key="a"), shared.HealthCheckRequest(service="a"), OtherFields("a"):
            for _ in range(2):
                with pytest.raises(SerializationError, match=r"takes grpc\.health\.v1\.HealthCheckRequest") as caught:
                    await call(channel, method, request)
                assert type(request).__name__ in caught.value.message
                assert caught.value.executed is Executed.NO
        assert service.whole_uploads == []
        await call(channel, method, HealthCheckRequest(service="ours"))
        await call(channel, method, SameFields("theirs"))
        assert service.whole_uploads == ["ours", "theirs"]


@pytest.mark.parametrize("module", [well_known, default])
def test_a_well_known_type_of_betterproto_stands_only_for_itself(module):
    check_request("/law.Clock/Set", pb.Int64Value(2), module.Int64Value)
    for request, expected in (pb.DoubleValue(2.0), module.Int64Value), (pb.Duration(2), module.Timestamp):
        with pytest.raises(SerializationError, match=type(request).__name__):
            check_request("/law.Clock/Set", request, expected)
