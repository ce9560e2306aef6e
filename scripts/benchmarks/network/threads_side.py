"""A server whose handler runs in a thread, and grpcio's synchronous client for it."""

from __future__ import annotations

from typing import Any

from benchmarks import works
from benchmarks.network.grpcio_side import SyncClient
from benchmarks.network.orbit_side import SCHEMA, OrbitServer
from orbit_lite.rpc import in_thread
from orbit_proto.orbit.shared import HealthServiceBase

__all__ = ["SyncClient", "ThreadServer"]


class Health(HealthServiceBase):
    @in_thread
    def check(self, health_check_request: Any) -> Any:
        return works.answer_tiny(SCHEMA, health_check_request)


class ThreadServer(OrbitServer):
    services = (Health,)
