"""`orbit.lite.Activity`: a node's recent activity, and the state of its whole cluster.

Nodes poll each other for the activity while somebody watches one of them; `orbit-lite top` asks for the state.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from orbit_lite.converters._derived import Converter, Field
from orbit_lite.converters._forms import MILLISECONDS, Form, to_ms
from orbit_lite.converters.presence import fields, text, uint64
from orbit_lite.telemetry.activity import ActiveMethod, ActiveSecond
from orbit_proto.orbit import lite

__all__ = ["ActivityClient", "ActivityService", "NodeActivity"]

_LONGEST_TEXT = 1_000
_MOST_TYPES = 10_000
_MOST_DURATIONS = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeActivity:
    """A node's recent activity and current state.

    now: its Unix time. methods: what the busiest ones did in the last minute. actors: how many are active, by type.
    problems: why it is not ready. uptime, lag: seconds. page_port: its admin page's port; 0: none. certificate_expires:
    Unix time; 0: it has none. errors: recently logged errors, with their Unix times.
    """

    now: float
    seconds: tuple[ActiveSecond, ...] = ()
    methods: tuple[ActiveMethod, ...] = ()
    actors: Mapping[str, int] = field(default_factory=dict)
    problems: tuple[str, ...] = ()
    uptime: float = 0.0
    version: str = ""
    page_port: int = 0
    lag: float = 0.0
    in_flight_calls: int = 0
    certificate_expires: int = 0
    errors: tuple[tuple[float, str], ...] = ()


class Source(Protocol):
    """The node that reports."""

    def activity(self, after: int) -> NodeActivity:
        """Return what this node did since this second of its Unix time."""
        ...

    async def look(self, after: int = 0) -> tuple[int, str]:
        """Return the state of the cluster as JSON, with its number, once there is a newer one than `after`."""
        ...


class ActivityService(lite.ActivityBase):
    """The service over one node."""

    def __init__(self, source: Source) -> None:
        self._source = source

    async def get_activity(self, get_activity_request: lite.GetActivityRequest) -> lite.GetActivityResponse:
        """Return what the node did in the last seconds."""
        return _ActivityConverter.to_proto(self._source.activity(get_activity_request.after))

    async def get_overview(self, get_overview_request: lite.GetOverviewRequest) -> lite.GetOverviewResponse:
        """Return the state of the whole cluster."""
        return lite.GetOverviewResponse(*await self._source.look(get_overview_request.after))


class ActivityClient:
    """Asks the node behind `channel`. Both methods raise OrbitError."""

    def __init__(self, channel: Any) -> None:
        self._stub = lite.ActivityStub(channel)

    async def activity(self, after: int = 0, *, timeout: float | None = None) -> NodeActivity:
        """Return what the node did since this second of its Unix time."""
        answer = await self._stub.get_activity(lite.GetActivityRequest(after), timeout=timeout)
        return _ActivityConverter.from_proto(answer)

    async def look(self, after: int = 0, *, timeout: float | None = None) -> tuple[int, str]:
        """Return the state of the cluster as JSON, with its number, once there is a newer one than `after`."""
        answer = await self._stub.get_overview(lite.GetOverviewRequest(after), timeout=timeout)
        return answer.number, answer.state


def _error(proto: lite.LoggedError) -> tuple[float, str]:
    state = fields(proto)
    return uint64(state, "at_ms") / 1000, text(state, "text", _LONGEST_TEXT)


class _ActivityConverter(Converter[NodeActivity, lite.GetActivityResponse]):
    now = Field("now_ms", MILLISECONDS)
    actors = Field(most=_MOST_TYPES)
    problems = Field(most=100)
    uptime = Field("uptime_ms", MILLISECONDS)
    version = Field(longest=_LONGEST_TEXT)
    lag = Field("lag_ms", MILLISECONDS)
    errors = Field(form=Form(lambda error: lite.LoggedError(to_ms(error[0]), error[1]), _error))


class _SecondConverter(Converter[ActiveSecond, lite.ActiveSecond]):
    latencies = Field(most=_MOST_DURATIONS)


class _MethodConverter(Converter[ActiveMethod, lite.ActiveMethod]):
    name = Field(longest=_LONGEST_TEXT)
    latencies = Field(most=_MOST_DURATIONS)
    problem = Field(longest=_LONGEST_TEXT)
