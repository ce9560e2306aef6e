"""Metrics in the libraries that a program may have anyway: the real ones, over HTTP where they use it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_lite.telemetry import Sample, tracing
from orbit_lite.telemetry.bridges import OpenTelemetryProducer, PrometheusCollector
from orbit_lite.telemetry.families import HELP
from orbit_lite.telemetry.metrics import CALLS, Histogram


class Source:
    """What a node counts. thread: who read it last."""

    thread: int | None = None

    def samples(self) -> Iterator[Sample]:
        self.thread = threading.get_ident()
        durations = Histogram(CALLS)
        durations.record(0.3)
        durations.record(20.0)
        yield Sample("process_cpu_seconds_total", 1.0)
        yield Sample("orbit_transport_requests_total", 7, {"endpoint": "http://a:1"})
        yield Sample("orbit_raft_term", 3)
        yield Sample("rpc_server_call_duration_seconds", durations, {"rpc_method": "p.S/M", "rpc_status_code": "OK"})


async def test_a_registry_of_prometheus_client_shows_a_nodes_metrics() -> None:
    client = pytest.importorskip("prometheus_client")
    source, registry = Source(), client.CollectorRegistry(auto_describe=True)
    registry.register(PrometheusCollector(source))
    text = await asyncio.to_thread(client.generate_latest, registry)
    assert source.thread == threading.get_ident()
    lines = text.decode().splitlines()
    assert 'orbit_transport_requests_total{endpoint="http://a:1"} 7.0' in lines
    assert "orbit_raft_term 3.0" in lines
    assert 'rpc_server_call_duration_seconds_bucket{le="0.5",rpc_method="p.S/M",rpc_status_code="OK"} 1.0' in lines
    assert not any(line.startswith("process_") for line in lines)
    assert client.generate_latest(registry) == text


async def test_only_the_event_loop_touches_a_histogram() -> None:
    """Another thread would lose the numbers that are recorded while it sorts."""
    pytest.importorskip("prometheus_client")
    threads = set()

    class Watched(Histogram):
        def sort_in(self) -> None:
            threads.add(threading.get_ident())
            super().sort_in()

    source = SimpleNamespace(samples=lambda: [Sample("orbit_raft_wal_fsync_duration_seconds", Watched())])
    collector = PrometheusCollector(source)
    await asyncio.to_thread(lambda: list(collector.collect()))
    assert threads == {threading.get_ident()}


@pytest.fixture
def receiver() -> Iterator[Any]:
    """An OTLP/HTTP receiver: `url`, and the `bodies` of what came."""
    bodies: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:  # http.server's name
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.end_headers()

        def log_message(self, format: str, *arguments: object) -> None: ...

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield SimpleNamespace(url=f"http://127.0.0.1:{server.server_port}", bodies=bodies)
        server.shutdown()
        thread.join()


async def test_opentelemetrys_exporter_sends_a_nodes_metrics(receiver: Any) -> None:
    pytest.importorskip("opentelemetry.exporter.otlp.proto.http")
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

    exporter = OTLPMetricExporter(f"{receiver.url}/v1/metrics")
    reader = PeriodicExportingMetricReader(exporter, metric_producers=[OpenTelemetryProducer(Source())])
    await asyncio.to_thread(MeterProvider([reader]).shutdown)
    request = ExportMetricsServiceRequest.FromString(receiver.bodies[-1])
    scopes = request.resource_metrics[0].scope_metrics
    (ours,) = (scope.metrics for scope in scopes if scope.scope.name == "orbit_lite")
    requests, term, durations = ours
    assert (requests.name, requests.sum.is_monotonic) == ("orbit.transport.requests", True)
    assert (term.name, term.gauge.data_points[0].as_double) == ("orbit.raft.term", 3)
    assert (durations.name, durations.unit) == ("rpc.server.call.duration", "s")
    (point,) = durations.histogram.data_points
    assert {each.key: each.value.string_value for each in point.attributes} == {
        "rpc.method": "p.S/M",
        "rpc.status_code": "OK",
    }
    assert (point.count, point.sum) == (2, 20.3)
    assert tuple(point.explicit_bounds) == (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
    assert list(point.bucket_counts) == [0] * 7 + [1] + [0] * 6 + [1]


async def test_opentelemetry_gets_a_servers_labels_with_the_names_and_types_of_its_conventions() -> None:
    pytest.importorskip("opentelemetry.sdk")
    labels = {"server_address": "shop", "server_port": "443", "network_peer_address": "10.0.0.1"}
    sample = Sample("rpc_client_call_duration_seconds", Histogram(CALLS), labels)
    [scope] = OpenTelemetryProducer(SimpleNamespace(samples=lambda: [sample])).produce()
    [point] = scope.metrics[0].data.data_points
    assert point.attributes == {"server.address": "shop", "server.port": 443, "network.peer.address": "10.0.0.1"}


async def test_each_metric_gets_its_name_back_on_the_way_from_opentelemetry_to_prometheus() -> None:
    """The suffixes are those of OpenTelemetry's specification, "Prometheus and OpenMetrics Compatibility"."""
    pytest.importorskip("opentelemetry.sdk")
    suffixes = {"": "", "1": "_ratio", "s": "_seconds", "By": "_bytes"}
    names = [name for name in HELP if not name.startswith("process_")]
    [scope] = OpenTelemetryProducer(SimpleNamespace(samples=lambda: [Sample(name, 1) for name in names])).produce()
    assert names == [
        one.name.replace(".", "_") + suffixes[one.unit] + "_total" * getattr(one.data, "is_monotonic", False)
        for one in scope.metrics
    ]


async def test_opentelemetrys_exporter_sends_a_calls_spans(receiver: Any, spans: Any) -> None:
    pytest.importorskip("opentelemetry.exporter.otlp.proto.http")
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

    tracing.start()
    with tracing.span("Till.add", {"orbit.actor.type": "Till"}):
        tracing.finished("fsync", 0.25, tracing.moment())
    exporter = OTLPSpanExporter(f"{receiver.url}/v1/traces")
    await asyncio.to_thread(exporter.export, spans.get_finished_spans())
    request = ExportTraceServiceRequest.FromString(receiver.bodies[-1])
    fsync, call = request.resource_spans[0].scope_spans[0].spans
    assert (fsync.name, fsync.parent_span_id, call.name) == ("fsync", call.span_id, "Till.add")
    assert [(each.key, each.value.string_value) for each in call.attributes] == [("orbit.actor.type", "Till")]
