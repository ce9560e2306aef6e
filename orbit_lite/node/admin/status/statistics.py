"""Sums up a node's metric samples by endpoint and by method, as `orbit-lite status` shows them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from orbit_lite.telemetry import Sample


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointReport:
    """Statistics of a node's connections and calls to one endpoint. `average_latency` is in seconds."""

    endpoint: str
    connections: int = 0
    requests: int = 0
    errors: int = 0
    average_latency: float = 0.0
    open_streams: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class TransportReport:
    """Statistics of the connections and calls that a node has made since it started.

    `average_latency` is in seconds.
    """

    total_connections: int = 0
    total_requests: int = 0
    total_errors: int = 0
    average_latency: float = 0.0
    endpoints: tuple[EndpointReport, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodReport:
    """The calls of one method that a node has served. Latencies are seconds."""

    method: str
    calls: int = 0
    errors: int = 0
    p50: float = 0.0
    p90: float = 0.0
    p99: float = 0.0
    max: float = 0.0


def transport_of(samples: Iterable[Sample]) -> TransportReport:
    rows: defaultdict[str, Any] = defaultdict(Counter)
    for sample in samples:
        if sample.name.startswith("orbit_transport_"):
            rows[sample.labels["endpoint"]][sample.name.removeprefix("orbit_transport_")] += sample.value
    endpoints = tuple(
        EndpointReport(
            endpoint=endpoint,
            connections=int(row["connections"]),
            requests=int(row["requests_total"]),
            errors=int(row["errors_total"]),
            average_latency=row["latency_ms"] / 1000,
            open_streams=int(row["open_streams"]),
        )
        for endpoint, row in rows.items()
    )
    latencies = [one.average_latency for one in endpoints if one.average_latency]
    return TransportReport(
        total_connections=sum(one.connections for one in endpoints),
        total_requests=sum(one.requests for one in endpoints),
        total_errors=sum(one.errors for one in endpoints),
        average_latency=sum(latencies) / (len(latencies) or 1),
        endpoints=endpoints,
    )


_FAMILIES = {"rpc_server_call_duration_seconds": "rpc_method", "orbit_actor_call_duration_seconds": "method"}
_QUANTILES = {"0.5": "p50", "0.9": "p90", "0.99": "p99", "1": "max"}


def calls_of(samples: Iterable[Sample]) -> tuple[MethodReport, ...]:
    """Derive a report for each method from metric samples: first the gRPC methods, then the methods of actors.

    The latencies are those of a method's successful calls, if it has any.
    """
    numbers = [number for sample in samples if sample.name.startswith(tuple(_FAMILIES)) for number in sample.numbers()]
    reports: list[MethodReport] = []
    for family, label in _FAMILIES.items():
        rows: defaultdict[str, Any] = defaultdict(lambda: {"calls": 0, "errors": 0})
        for number in (number for number in numbers if number.name.startswith(family)):
            row, has_failed = rows[number.labels[label]], "error_type" in number.labels
            if number.name.endswith("_count"):
                row["calls"] += int(number.value)  # type: ignore[arg-type]  # a plain number
                row["errors"] += int(number.value) * has_failed  # type: ignore[arg-type]
            elif (column := _QUANTILES.get(number.labels.get("quantile", ""))) and not (has_failed and column in row):
                row[column] = number.value
        reports += (MethodReport(method=method, **row) for method, row in sorted(rows.items()))
    return tuple(reports)
