"""Keeps the deprecated form of a node's statistics working: the fields `transport` and `calls`.

`NodeReport` and the answer to GetStatus have these fields. They are now derived from metric samples.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from typing import Any

from orbit_lite._compat import warn
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite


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


class Given(tuple[Sample, ...]):  # noqa: SLOT001  (it needs attributes)
    """A tuple of metric samples with two extra attributes: the deprecated statistics `transport` and `calls`.

    A `NodeReport` normally derives these statistics from its samples. If its samples are a `Given`, it returns these
    attributes instead.
    """

    transport: TransportReport
    calls: tuple[MethodReport, ...]

    @classmethod
    def of(cls, samples: Iterable[Sample], transport: TransportReport, calls: Iterable[MethodReport]) -> Given:
        given = cls(samples)
        given.transport, given.calls = transport, tuple(calls)
        return given


def transport_of(samples: Iterable[Sample]) -> TransportReport:
    if isinstance(samples, Given):
        return samples.transport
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
    if isinstance(samples, Given):
        return samples.calls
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


# ---------------------------------------------------------------- ⇄ messages, which have milliseconds

_SECONDS = ("average_latency", *_QUANTILES.values())


def _to_wire(report: Any) -> dict[str, Any]:
    return dict((f"{k}_ms", v * 1000) if k in _SECONDS else (k, v) for k, v in asdict(report).items())


def _from_wire(cls: Any, proto: object, **others: object) -> Any:
    names = cls.__dataclass_fields__.keys() - others.keys()
    values = {k: getattr(proto, f"{k}_ms") / 1000 if k in _SECONDS else getattr(proto, k) for k in names}
    return cls(**values, **others)


def status_fields(samples: Iterable[Sample]) -> dict[str, Any]:
    """Return the deprecated fields `transport` and `calls` for a GetStatusResponse, derived from metric samples."""
    transport = transport_of(samples)
    endpoints = [lite.EndpointStats(**_to_wire(one)) for one in transport.endpoints]
    return {
        "transport": lite.TransportStats(**_to_wire(transport) | {"endpoints": endpoints}),
        "calls": [lite.MethodStats(**_to_wire(one)) for one in calls_of(samples)],
    }


def samples_of(answer: lite.GetStatusResponse) -> tuple[Sample, ...]:
    """Return `NodeReport.samples` for the answer of an old node, which sends only `transport` and `calls`."""
    endpoints = tuple(_from_wire(EndpointReport, one) for one in answer.transport.endpoints)
    transport = _from_wire(TransportReport, answer.transport, endpoints=endpoints)
    return Given.of((), transport, (_from_wire(MethodReport, one) for one in answer.calls))


# ---------------------------------------------------------------- NodeReport


def node_report(
    new: Callable[..., None],
    self: object,
    *,
    node: object,
    transport: TransportReport | None = None,
    calls: Iterable[MethodReport] = (),
    **others: Any,
) -> None:
    warn("NodeReport(transport=, calls=)", "pass samples=")
    samples = Given.of(others.pop("samples", ()), transport or TransportReport(), calls)
    new(self, node=node, samples=samples, **others)
