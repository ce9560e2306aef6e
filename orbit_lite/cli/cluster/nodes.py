"""The commands `status` and `nodes`, which ask a node about itself and its cluster, and `drain`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import click

from orbit_lite._base.text import duration, share_of
from orbit_lite.cli.asking import ask, asks_node, remote
from orbit_lite.cli.options import DEFAULT_TIMEOUT, Duration, json_option, run
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.places import endpoint_option

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_lite.model import Json, NodeView
    from orbit_lite.node.admin.status.reports import NodeReport
    from orbit_lite.node.services.remote import Remote
    from orbit_lite.telemetry import Sample


# ---------------------------------------------------------------- status


@click.command(short_help="Show the status of a node.")
@asks_node
def status(*, node: Remote, as_json: bool) -> None:
    """Show the status of a node: its identity, its actors, the calls that it served."""
    report = ask(node, lambda its: its.admin.status())
    if as_json:
        print_json(_status_document(report))
    else:
        _print_status(report)


def _status_document(report: NodeReport) -> Json:
    from orbit_lite.node.admin.status.statistics import transport_of

    transport = transport_of(report.samples)
    return {
        "node_id": str(report.node.id),
        "url": report.node.url,
        "zone": report.node.zone,
        "status": report.node.status.name,
        "problems": list(report.problems),
        "warnings": list(report.warnings),
        "types": list(report.node.capabilities.addressable_types),
        "cluster_id": report.cluster_id,
        "version": report.version,
        "python": report.python,
        "uptime_seconds": report.uptime,
        "active_actors": report.active_actors,
        "in_flight_calls": report.in_flight_calls,
        "shards": [dict(row) for row in _shards(report)],
        "shed_calls": _shed(report),
        "breakers": dict(_breakers(report)),
        "transfers": [transfer._asdict() for transfer in _transfers(report.samples)],
        "transport": {
            "connections": transport.total_connections,
            "requests": transport.total_requests,
            "errors": transport.total_errors,
            "average_latency_ms": round(transport.average_latency * 1000, 3),
            "endpoints": [dict(row) for row in _endpoints(report)],
        },
        "calls": [
            {"method": method, "calls": calls, "errors": errors, "latency_ms": dict(latencies)}
            for method, calls, errors, latencies in _calls(report)
        ],
        "metrics": dict(report.metrics),
    }


def _rows(samples: Iterable[Sample], family: str, label: str) -> dict[str, dict[str, float]]:
    """Arrange the metric samples whose names begin with `family` as a table.

    Each value of `label` is a row. A row maps the rest of each sample's name to the sample's value.
    """
    rows: dict[str, dict[str, float]] = {}
    for sample in samples:
        if sample.name.startswith(family) and isinstance(sample.value, float):
            rows.setdefault(sample.labels[label], {})[sample.name.removeprefix(family)] = sample.value
    return rows


def _endpoints(report: NodeReport) -> list[dict[str, str | float]]:
    """Return a dict for each endpoint to which the node connects, with statistics such as requests and latency."""
    from orbit_lite.node.admin.status.statistics import transport_of

    names = "endpoint", "connections", "open_streams", "requests", "errors"
    return [
        {name: getattr(one, name) for name in names} | {"average_latency_ms": round(one.average_latency * 1000, 3)}
        for one in transport_of(report.samples).endpoints
    ]


def _shed(report: NodeReport) -> int:
    values = (sample.value for sample in report.samples if sample.name == "orbit_server_shed_total")
    return sum(int(value) for value in values if isinstance(value, float))


def _breakers(report: NodeReport) -> Iterator[tuple[str, str]]:
    """Yield each endpoint whose circuit breaker is not closed, with the breaker's state."""
    names = {1.0: "open", 2.0: "half open", 3.0: "recovering"}
    for endpoint, row in _rows(report.samples, "orbit_breaker_", "endpoint").items():
        if state := names.get(row.get("state", 0.0)):
            yield endpoint, state


def _shards(report: NodeReport) -> list[dict[str, int | float]]:
    """Return the statistics of each shard, or an empty list if the node has only one shard."""
    return [
        {
            "shard": int(shard),
            "up": bool(row["up"]),
            "actors": int(row.get("actors", 0)),
            **{name: int(row.get(f"{name}_total", 0)) for name in ("calls", "crossed_calls", "restarts")},
            "cpu_seconds": round(row.get("cpu_seconds_total", 0.0), 1),
        }
        for shard, row in _rows(report.samples, "orbit_shard_", "shard").items()
    ]


def _calls(report: NodeReport) -> list[tuple[str, int, int, dict[str, float]]]:
    """Return (name, number of calls, number of errors, latencies) for each method. gRPC methods precede actor methods.

    The latencies are in milliseconds, by quantile, such as "p99".
    """
    from orbit_lite.node.admin.status.statistics import calls_of

    quantiles = "p50", "p90", "p99", "max"
    return [
        (one.method, one.calls, one.errors, {name: round(getattr(one, name) * 1000, 3) for name in quantiles})
        for one in calls_of(report.samples)
    ]


def _print_status(report: NodeReport) -> None:
    print_pairs(
        [
            ("node", report.node.id),
            ("address", report.node.url),
            *([("zone", report.node.zone)] if report.node.zone else []),
            ("status", report.node.status.name),
            ("ready", "; ".join(f"no: {problem}" for problem in report.problems) or "yes"),
            ("types", ", ".join(report.node.capabilities.addressable_types) or "none"),
            ("cluster", report.cluster_id),
            ("version", f"orbit-lite {report.version}, {report.python}"),
            ("uptime", duration(report.uptime)),
            ("actors", report.active_actors),
            ("in flight", f"{report.in_flight_calls} calls"),
            *_directory(report.samples),
            *(("transfer", str(transfer)) for transfer in _transfers(report.samples)),
            *([("shed", f"{shed} calls, under overload")] if (shed := _shed(report)) else []),
            *(("breaker", f"{state}: {endpoint}") for endpoint, state in _breakers(report)),
            *_certificate(report.samples),
            *(("warning", text) for text in report.warnings),
        ]
    )
    if shards := _shards(report):
        print("\nShards; crossed calls went to another shard")
        columns = ["shard", "state", ">actors", ">calls", ">crossed", ">restarts", ">CPU s"]
        print_table(columns, [list((row | {"up": "up" if row["up"] else "DOWN"}).values()) for row in shards])
    if calls := _calls(report):
        print("\nServed; latencies in milliseconds")
        columns = ["method", ">calls", ">errors", ">p50", ">p90", ">p99", ">max"]
        rows = [(*counts, *(f"{latency:.1f}" for latency in latencies.values())) for *counts, latencies in calls]
        print_table(columns, rows)
    if endpoints := _endpoints(report):
        print("\nConnections to others; latencies in milliseconds")
        columns = ["endpoint", ">open", ">streams", ">requests", ">errors", ">average"]
        print_table(columns, [(*list(row.values())[:-1], f"{row['average_latency_ms']:.1f}") for row in endpoints])


class _Transfer(NamedTuple):
    """The progress of a large data transfer, such as a Raft snapshot, that the node is sending or receiving.

    Attributes:
        size_bytes: the total size, or None if it is unknown.
    """

    direction: str
    subject: str
    done_bytes: int
    size_bytes: int | None

    def __str__(self) -> str:
        return f"{self.direction} {self.subject}: {share_of(self.done_bytes, self.size_bytes or 0)}"


def _transfers(samples: Sequence[Sample]) -> Iterator[_Transfer]:
    """Yield the node's large data transfers in progress, such as Raft snapshots, according to its metric samples."""
    labels = {sample.labels["transfer"]: sample.labels for sample in samples if "transfer" in sample.labels}
    for number, row in _rows(samples, "orbit_transfer_", "transfer").items():
        size = int(row.get("size_bytes", 0)) or None
        yield _Transfer(labels[number]["direction"], labels[number]["subject"], int(row["done_bytes"]), size)


def _directory(samples: Iterable[Sample]) -> Iterator[tuple[str, str]]:
    """Yield the line about the directory of actors that the command `status` prints, as (label, text).

    Yield nothing unless the directory is kept in etcd or PostgreSQL.
    """
    family = "orbit_directory_"
    counts = {
        sample.labels.get("state", sample.name.removeprefix(family)): f"{sample.value:,.0f}"
        for sample in samples
        if sample.name.startswith(family) and isinstance(sample.value, float)
    }
    if counts.keys() >= {"members", "serving", "placements", "rebuilding"}:
        text = "{members} members; serves {serving} partitions with {placements} actors, rebuilds {rebuilding}"
        if counts.get("ownerless_partitions", "0") != "0":
            text += "; {ownerless_partitions} partitions have no owner"
        yield "directory", text.format_map(counts)


def _certificate(samples: Iterable[Sample]) -> Iterator[tuple[str, str]]:
    """Yield the line about the certificate's expiry that the command `status` prints, as (label, text).

    Yield nothing if the node has no certificate.
    """
    for sample in samples:
        if sample.name == "orbit_tls_cert_expiry_seconds" and isinstance(sample.value, float):
            yield "certificate", f"valid for {duration(sample.value)}" if sample.value > 0 else "EXPIRED"


# ---------------------------------------------------------------- nodes


@click.command(short_help="List the members of the cluster.")
@asks_node
def nodes(*, node: Remote, as_json: bool) -> None:
    """List the members of the cluster, as the queried node sees them."""
    views = ask(node, lambda its: its.admin.nodes())
    if as_json:
        print_json([_node_document(view) for view in views])
        return
    rows = [
        (
            f"{view.node.id}{' (asked)' if view.is_self else ''}",
            view.node.url,
            view.node.status.name if view.reachable or view.is_self else f"{view.node.status.name}, unreachable",
            ", ".join(view.node.capabilities.addressable_types),
            f"{duration(view.last_seen)} ago" if view.last_seen else "",
            view.last_error,
        )
        for view in views
    ]
    print_table(["node", "address", "status", "types", "seen", "last error"], rows)


def _node_document(view: NodeView) -> Json:
    return {
        "node_id": str(view.node.id),
        "url": view.node.url,
        "zone": view.node.zone,
        "status": view.node.status.name,
        "types": list(view.node.capabilities.addressable_types),
        "is_self": view.is_self,
        "reachable": view.reachable,
        "last_seen_seconds": view.last_seen,
        "last_error": view.last_error,
    }


# ---------------------------------------------------------------- drain


@click.command()
@click.option("--stop", is_flag=True, help="Stop the node's process once it is drained.")
@click.option(
    "--timeout", type=Duration(), metavar="DURATION", help="Time for running calls. Default: as the node is configured."
)
@click.option("--force", is_flag=True, help="Do it even if the cluster loses its majority.")
@endpoint_option
@json_option
def drain(*, stop: bool, force: bool, timeout: float | None, endpoint: str, as_json: bool) -> None:
    """Let a node finish its running calls and accept no new ones.

    The node first tells its peers, so that they place no actors on it. It cancels calls that do not finish in time.
    Unless configured otherwise, a node accepts this only from its own machine.

    With three or more voters, the command refuses if another voter is already down, and the cluster would lose its
    majority without this node.
    """
    from orbit_lite.node.admin.rounds import keep_majority

    node = remote(endpoint, DEFAULT_TIMEOUT)
    if not force:
        run(keep_majority(node))
    summary = ask(node, lambda its: its.admin.drain(timeout, stop=stop))
    if as_json:
        print_json({"finished_calls": summary.finished_calls, "cancelled_calls": summary.cancelled_calls})
    else:
        print(f"drained: {summary.finished_calls} calls finished, {summary.cancelled_calls} were cancelled")
