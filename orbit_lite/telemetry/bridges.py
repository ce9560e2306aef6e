"""Exports samples to the monitoring library that a program already has: prometheus-client or OpenTelemetry.

Both collect from their own threads. The event loop of the node answers, so that nothing else needs a lock.
"""

from __future__ import annotations

import asyncio
import importlib
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Protocol

from orbit_lite._base.runtime.internals import running_loop
from orbit_lite.telemetry.exposition import by_name, describe, series
from orbit_lite.telemetry.metrics import Histogram, Sample

if TYPE_CHECKING:  # users' type checkers compare the class with this one; the SDK itself does not
    from opentelemetry.sdk.metrics.export import MetricProducer
else:
    MetricProducer = object

__all__ = ["OpenTelemetryProducer", "PrometheusCollector"]

#: Longest time in seconds to wait for a busy event loop.
_PATIENCE = 5.0

#: OpenTelemetry names that contain dots, by label.
_ATTRIBUTES = {
    "error_type": "error.type",
    "exception_type": "exception.type",
    "network_peer_address": "network.peer.address",
    "rpc_method": "rpc.method",
    "rpc_status_code": "rpc.status_code",
    "rpc_system_name": "rpc.system.name",
    "server_address": "server.address",
    "server_port": "server.port",
    "url_path": "url.path",
}
_UNITS = {"seconds": "s", "bytes": "By"}


class Source(Protocol):
    """An object that reports metrics, such as a node or a connection pool."""

    def samples(self) -> Iterable[Sample]: ...


class _Reader:
    """Reads the metrics of a node or connection pool from any thread. Create it in that source's event loop.

    Args:
        convert: turns a metric's name and samples into an object of prometheus-client or OpenTelemetry. It is called in
            the source's event loop, so that no histogram changes while it is being read.
    """

    def __init__(self, source: Source, convert: Callable[[str, list[Sample]], Any]) -> None:
        self._source = source
        self._convert = convert
        self._loop = asyncio.get_running_loop()

    def metrics(self, timeout: float = _PATIENCE) -> list[Any]:
        """Return the metrics of the node or connection pool, without the metrics about the operating system's process.

        prometheus-client and OpenTelemetry report on the process themselves. The metrics are read in the event loop of
        the node or pool. Raises TimeoutError if that loop does not answer within `timeout` seconds.
        """
        if self._loop.is_closed():
            return []
        if running_loop() is self._loop:
            return self._converted()
        return asyncio.run_coroutine_threadsafe(self._read(), self._loop).result(timeout)

    async def _read(self) -> list[Any]:
        return self._converted()

    def _converted(self) -> list[Any]:
        families = by_name(sample for sample in self._source.samples() if not sample.name.startswith("process_"))
        return [self._convert(name, samples) for name, samples in families.items()]


class PrometheusCollector:
    """Exposes a node's metrics in a prometheus-client registry: `REGISTRY.register(PrometheusCollector(node))`."""

    def __init__(self, source: Source) -> None:
        self._type = importlib.import_module("prometheus_client.metrics_core").Metric
        self._reader = _Reader(source, self._metric)

    def describe(self) -> Iterable[Any]:
        """Return nothing, so that the registry does not call `collect` at registration."""
        return ()

    def collect(self) -> Iterable[Any]:
        """Return the node's current metrics as prometheus-client's metric families. The registry calls this."""
        return self._reader.metrics()

    def _metric(self, name: str, samples: list[Sample]) -> Any:
        kind, text = describe(samples[0])
        metric = self._type(name.removesuffix("_total"), text, kind)
        for sample in samples:
            for suffix, labels, value in series(sample):
                metric.add_sample(name + suffix, labels, value)
        return metric


class OpenTelemetryProducer(MetricProducer):  # type: ignore[misc, unused-ignore]  # unknown where the SDK is missing
    """Exports a node's metrics through OpenTelemetry. Pass it to a metric reader of OpenTelemetry's SDK.

        PeriodicExportingMetricReader(OTLPMetricExporter(), metric_producers=[OpenTelemetryProducer(node)])

    The metrics are read only when they are exported, so actor calls get no slower. Recording each call with an
    instrument of opentelemetry-api would add 20 µs, which is about half the time of a call.
    """

    def __init__(self, source: Source) -> None:
        self._reader = _Reader(source, self._metric)
        self._sdk = importlib.import_module("opentelemetry.sdk.metrics.export")
        scope = importlib.import_module("opentelemetry.sdk.util.instrumentation").InstrumentationScope
        self._scope = scope("orbit_lite")
        self._started = time.time_ns()

    def produce(self, timeout_millis: float = _PATIENCE * 1000) -> Iterable[Any]:
        """Return all metrics, cumulative since the start."""
        return [self._sdk.ScopeMetrics(self._scope, self._reader.metrics(timeout_millis / 1000), "")]

    def _metric(self, name: str, samples: list[Sample]) -> Any:
        sdk, (kind, text), now = self._sdk, describe(samples[0]), time.time_ns()
        points = [self._point(sample, now) for sample in samples]
        if kind == "gauge":
            data = sdk.Gauge(points)
        elif kind == "counter":
            data = sdk.Sum(points, sdk.AggregationTemporality.CUMULATIVE, is_monotonic=True)
        else:
            data = sdk.Histogram(points, sdk.AggregationTemporality.CUMULATIVE)
        stem, _, unit = name.removesuffix("_total").rpartition("_")
        if unit not in _UNITS:
            stem, unit = name.removesuffix("_total"), ""
        # rpc.server.call.duration is all dots; after that, our own names have two, as in orbit.transport.connections.
        dotted = stem.replace("_", ".", -1 if stem.startswith("rpc_") else 2)
        # A count has no unit. "1" would mean a ratio, and Prometheus would append _ratio to the name of a gauge.
        return sdk.Metric(dotted, text, _UNITS.get(unit, ""), data)

    def _point(self, sample: Sample, now: int) -> Any:
        labels: dict[str, str | int] = {_ATTRIBUTES.get(label, label): value for label, value in sample.labels.items()}
        if "server.port" in labels:
            labels["server.port"] = int(labels["server.port"])
        if not isinstance(value := sample.value, Histogram):
            return self._sdk.NumberDataPoint(labels, self._started, now, float(value))
        bounds, seen = zip(*value.cumulative(), strict=True)
        counts = [count - before for count, before in zip(seen, (0, *seen), strict=False)]
        return self._sdk.HistogramDataPoint(
            labels, self._started, now, seen[-1], value.total, counts, bounds[:-1], None, value.largest
        )
