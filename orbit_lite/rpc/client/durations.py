"""The series of `rpc.client.call.duration`, with the labels of OpenTelemetry's semantic conventions for gRPC."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from time import monotonic

from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.telemetry.metrics import GRPC, GRPC_CALLS, CallStats, Sample


def labels_of(endpoint: Endpoint) -> dict[str, str]:
    """Return the labels that name a server in the metrics of calls."""
    labels = {"server_address": endpoint.path or endpoint.host or ""}
    if endpoint.name is not None:
        labels = {"server_address": endpoint.name, "network_peer_address": labels["server_address"]}
    if endpoint.port is not None:
        labels["server_port"] = str(endpoint.port)
    if endpoint.web_prefix:
        labels["url_path"] = endpoint.web_prefix
    return labels


class Durations:
    """The durations of the calls to one server, or to the target of balanced channels.

    Args:
        labels: name the server or the target.

    Attributes:
        method: returns the statistics of the method with a path.
        left_at: when a balanced channel to the target was last closed, in monotonic seconds.
    """

    def __init__(self, labels: Mapping[str, str]) -> None:
        self._labels = {**GRPC, **labels}
        self._stats = CallStats(_buckets=GRPC_CALLS)
        self.method = self._stats.method
        self.left_at = monotonic()

    def samples(self) -> Iterator[Sample]:
        """Yield a histogram for each method and status."""
        return self._stats.samples("rpc_client", "rpc_method", "rpc_status_code", self._labels)
