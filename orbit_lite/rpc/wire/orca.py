"""Load reports of servers (ORCA, gRFC A51), as far as weighted balancing uses them.

This module declares the messages privately, since rpc imports no generated code.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

import betterproto

from orbit_lite import codec
from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import SerializationError

#: Trailing metadata with the report of one call.
LOAD_METADATA = "endpoint-load-metrics-bin"
#: The method that streams reports out of band.
STREAM_LOAD = "/xds.service.orca.v3.OpenRcaService/StreamCoreMetrics"


@dataclass(eq=False, repr=False)
class LoadReport(betterproto.Message):
    """A server's report of its load: the message xds.data.orca.v3.OrcaLoadReport.

    Attributes:
        cpu_utilization: 1 means fully used.
        qps: calls per second.
        eps: errors per second.
        application_utilization: the application's own figure, on the same scale as `cpu_utilization`.
    """

    cpu_utilization: float = betterproto.double_field(1)
    qps: float = betterproto.double_field(6)
    eps: float = betterproto.double_field(7)
    application_utilization: float = betterproto.double_field(9)


@dataclass(eq=False, repr=False)
class LoadRequest(betterproto.Message):
    """A client's request for a stream of load reports: the message xds.service.orca.v3.OrcaLoadReportRequest."""

    report_interval: timedelta = betterproto.message_field(1)  # noqa: RUF009  # betterproto's own form


@lru_cache(128)  # a server repeats its report until it has a new one
def read_report(data: bytes) -> LoadReport | None:
    """Decode the load report that a server has sent in a call's trailers.

    For malformed data, return None instead of raising, because a bad report must not make the call fail.
    """
    try:
        return codec.decode(LoadReport, data)
    except SerializationError:
        return None
