"""The libraries that every change is checked with: `nox -s isolated`."""

from queue import Queue

import aetcd
import grpc
import pytest
from google.api_core.exceptions import NotFound
from google.auth.credentials import AnonymousCredentials
from google.cloud import pubsub_v1
from google.protobuf.empty_pb2 import Empty
from google.pubsub_v1 import PublisherAsyncClient, types
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation import grpc as instrumentation
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from orbit_lite.testing.etcd import LocalEtcd, find_etcd

CHECK, SERVING, NOT_SERVING = health_pb2.HealthCheckRequest(), 1, 2


def test_health_checking_has_more_watchers_than_threads(serve):
    servicer = health.HealthServicer()
    with grpc.insecure_channel(serve(health_pb2_grpc.add_HealthServicer_to_server, servicer)) as channel:
        watches = [health_pb2_grpc.HealthStub(channel).Watch(CHECK) for _ in range(6)]
        assert {next(watch).status for watch in watches} == {SERVING}
        servicer.enter_graceful_shutdown()
        assert {next(watch).status for watch in watches} == {NOT_SERVING}


def test_reflection(serve):
    name = "grpc.health.v1.Health"
    with grpc.insecure_channel(serve(reflection.enable_server_reflection, [name])) as channel:
        database = ProtoReflectionDescriptorDatabase(channel)
        assert database.get_services() == [name]
        assert database.FindFileContainingSymbol(name).package == "grpc.health.v1"


def not_found():
    status = Status(code=5, message="no topic")
    status.details.add().Pack(ErrorInfo(reason="DELETED"))
    return status


def refuse(request, context):
    context.abort_with_status(rpc_status.to_status(not_found()))


async def test_status(mock):
    target = mock(unary={"Do": refuse})
    with grpc.insecure_channel(target) as channel:
        assert rpc_status.from_call(channel.unary_unary("/test.Any/Do").future(b"").exception()) == not_found()
    async with grpc.aio.insecure_channel(target) as channel:
        assert await rpc_status.aio.from_call(channel.unary_unary("/test.Any/Do")(b"")) == not_found()


def test_the_otlp_exporter(serve):
    names = []

    class Collector:
        def Export(self, request, context):  # noqa: N802
            names.extend(span.name for span in request.resource_spans[0].scope_spans[0].spans)
            return trace_service_pb2.ExportTraceServiceResponse()

    target, provider = serve(trace_service_pb2_grpc.add_TraceServiceServicer_to_server, Collector()), TracerProvider()
    exporter = OTLPSpanExporter(target, insecure=True, compression=grpc.Compression.Gzip)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    provider.get_tracer("shop").start_span("buy").end()
    provider.shutdown()
    assert names == ["buy"]


@pytest.mark.parametrize("kind", ["Grpc", "GrpcAio"])
async def test_the_instrumentation_joins_the_spans_of_both_sides(stack, serve, spans, kind):
    for side in "Client", "Server":
        instrumentor = getattr(instrumentation, f"{kind}Instrumentor{side}")()
        instrumentor.instrument()
        stack.callback(instrumentor.uninstrument)
    add = health_pb2_grpc.add_HealthServicer_to_server
    if kind == "Grpc":
        with grpc.insecure_channel(serve(add, health.HealthServicer())) as channel:
            assert health_pb2_grpc.HealthStub(channel).Check(CHECK).status == SERVING
    else:
        add(health.aio.HealthServicer(), server := grpc.aio.server())
        async with grpc.aio.insecure_channel(f"localhost:{server.add_insecure_port('localhost:0')}") as channel:
            await server.start()
            assert (await health_pb2_grpc.HealthStub(channel).Check(CHECK)).status == SERVING
        await server.stop(None)
    served, called = spans.get_finished_spans()
    assert served.parent.span_id == called.context.span_id
    assert served.name == called.name == "/grpc.health.v1.Health/Check"


async def test_google_cloud_pubsub_over_tls(serve, authority, monkeypatch):
    topic, stored, received = "projects/shop/topics/orders", Queue(), Queue()

    def publish(data, context):
        stored.put(types.PublishRequest.deserialize(data).messages[0])
        return types.PublishResponse.serialize({"message_ids": ["7"]})

    def pull(requests, context):
        yield types.StreamingPullResponse.serialize({"received_messages": [{"ack_id": "a", "message": stored.get()}]})
        list(requests)

    def add(_, server):
        unary, done = grpc.unary_unary_rpc_method_handler, lambda *_: Empty().SerializeToString()
        methods = {"Publish": unary(publish), "GetTopic": unary(refuse), "ModifyAckDeadline": unary(done)}
        methods["StreamingPull"] = grpc.stream_stream_rpc_method_handler(pull)
        for service in "Publisher", "Subscriber":
            server.add_registered_method_handlers(f"google.pubsub.v1.{service}", methods)

    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(authority.roots))
    monkeypatch.delenv("PUBSUB_EMULATOR_HOST", raising=False)
    issued = authority.issue()
    target = serve(add, None, grpc.ssl_server_credentials([(issued.key.read_bytes(), issued.certificate.read_bytes())]))
    options = {"credentials": AnonymousCredentials(), "client_options": {"api_endpoint": target}}
    with pubsub_v1.PublisherClient(**options) as publisher, pubsub_v1.SubscriberClient(**options) as subscriber:
        assert publisher.publish(topic, b"order").result() == "7"
        with pytest.raises(NotFound, match="DELETED"):
            publisher.get_topic(topic=topic)
        subscription = subscriber.subscribe("projects/shop/subscriptions/all", received.put)
        assert received.get().data == b"order"
        subscription.cancel()
        subscription.result()
    async with PublisherAsyncClient(**options) as publisher:
        assert (await publisher.publish(topic=topic, messages=[{"data": b"a"}])).message_ids == ["7"]
        with pytest.raises(NotFound):
            await publisher.get_topic(topic=topic)


@pytest.mark.skipif(find_etcd() is None, reason="needs etcd")
async def test_an_etcd_client(tmp_path):
    async with LocalEtcd(tmp_path) as etcd, aetcd.Client("127.0.0.1", int(etcd.url.rpartition(":")[2])) as client:
        watch, lease = await client.watch(b"key"), await client.lease(60)
        await client.put(b"key", b"value", lease=lease)
        assert (await client.get(b"key")).value == (await anext(aiter(watch))).kv.value == b"value"
        assert (await lease.refresh()).TTL == 60
        await lease.revoke()
        assert await client.get(b"key") is None
        await watch.cancel()
