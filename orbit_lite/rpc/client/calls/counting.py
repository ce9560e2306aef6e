"""Count a call in `rpc.client.call.duration`: once, with all its attempts and its final status (gRFC A66)."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING

from orbit_lite.errors import OrbitError, Status
from orbit_lite.rpc.wire.headers import OK

if TYPE_CHECKING:  # only pools and balancers count
    from orbit_lite.telemetry.metrics import MethodStats


def count_call(stats: MethodStats, status: Status, started: float) -> None:
    """Count a call that has begun at the monotonic time `started`, and ends now."""
    if status is OK:
        stats.latency.record(monotonic() - started)
    else:
        stats.failed(status.name, monotonic() - started)


def status_after(error: BaseException) -> Status:
    """Return the status of a call that raises `error`. An exception of the program's own cancels the call."""
    return error.code if isinstance(error, OrbitError) else Status.CANCELLED
