"""Serves a `HealthState` as `orbit.shared.HealthService`. `health` says how that differs from gRPC's protocol."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from typing import Any

from orbit_lite._base.kinds import check_kind
from orbit_lite.services.health import HealthState, ServingStatus, connection_of_caller
from orbit_proto.orbit import shared


class _Done:
    """An awaitable that has nothing left to do. Unlike a coroutine, it need not be awaited."""

    def __await__(self) -> Generator[None, None, None]:
        yield from ()


class OrbitHealthService(shared.HealthServiceBase):
    """Implements Orbit-RS's health protocol, `orbit.shared.HealthService`, with its methods Check and Watch.

    Callers may ask about any service in the `HealthState`, or about "", which means the whole process. Clients of
    Orbit-RS ask about "orbit". That also means the whole process, unless the `HealthState` has a service of this name.
    """

    def __init__(self, state: HealthState | None = None) -> None:
        self.state = HealthState() if state is None else state
        check_kind("state", self.state, HealthState, "get", "set", "subscribe")

    def set_serving_status(self, status: ServingStatus | int) -> Any:  # so that it also passes for `-> None`
        """Set the health status of the whole process at once. You may await the result, as in Orbit-RS."""
        check_kind("state", self.state, HealthState, "set")  # a dict is enough for `check`
        self.state.set("", status)
        return _Done()

    async def check(self, health_check_request: shared.HealthCheckRequest) -> shared.HealthCheckResponse:
        """Return the health status of the requested service, or SERVICE_UNKNOWN if it was never given one."""
        return _orbit_response(self.state.get(self._name(health_check_request)))

    async def watch(
        self, health_check_request: shared.HealthCheckRequest
    ) -> AsyncGenerator[shared.HealthCheckResponse, None]:
        """Yield a service's current health status, and then each change, until the `HealthState` is closed.

        This differs from an Orbit-RS server, which ends the stream after its first message.
        """
        with self.state.subscribe(self._name(health_check_request), connection=connection_of_caller()) as watch:
            async for status in watch:
                yield _orbit_response(status)

    def _name(self, request: shared.HealthCheckRequest) -> str:
        return "" if request.service == "orbit" and self.state.get("orbit") is None else request.service


def _orbit_response(status: ServingStatus | None) -> shared.HealthCheckResponse:
    number = ServingStatus.SERVICE_UNKNOWN if status is None else status
    return shared.HealthCheckResponse(shared.HealthCheckResponseServingStatus(number))
