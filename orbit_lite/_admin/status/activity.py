"""`orbit.lite.Activity`: a node's recent activity, and the state of its whole cluster.

Nodes poll each other for the activity while somebody watches one of them; `orbit-lite top` asks for the state.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.converters.presence import counts, each, fields, text, texts, uint32, uint64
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


class ActivityService(lite.ActivityBase):
    """The service over one node. activity, look: see `ActivityClient`."""

    def __init__(
        self, activity: Callable[[int], NodeActivity], look: Callable[[int], Awaitable[tuple[int, str]]]
    ) -> None:
        self._activity = activity
        self._look = look

    async def get_activity(self, get_activity_request: lite.GetActivityRequest) -> lite.GetActivityResponse:
        """Return what the node did in the last seconds."""
        return _to_proto(self._activity(get_activity_request.after))

    async def get_overview(self, get_overview_request: lite.GetOverviewRequest) -> lite.GetOverviewResponse:
        """Return the state of the whole cluster."""
        return lite.GetOverviewResponse(*await self._look(get_overview_request.after))


class ActivityClient:
    """Asks the node behind `channel`. Both methods raise OrbitError."""

    def __init__(self, channel: Any) -> None:
        self._stub = lite.ActivityStub(channel)

    async def activity(self, after: int = 0, *, timeout: float | None = None) -> NodeActivity:
        """Return what the node did since this second of its Unix time."""
        return _from_proto(await self._stub.get_activity(lite.GetActivityRequest(after), timeout=timeout))

    async def look(self, after: int = 0, *, timeout: float | None = None) -> tuple[int, str]:
        """Return the state of the cluster as JSON, with its number, once there is a newer one than `after`."""
        answer = await self._stub.get_overview(lite.GetOverviewRequest(after), timeout=timeout)
        return answer.number, answer.state


def _to_proto(activity: NodeActivity) -> lite.GetActivityResponse:
    return lite.GetActivityResponse(
        now_ms=round(activity.now * 1000),
        seconds=[lite.ActiveSecond(one.at, one.errors, dict(one.latencies)) for one in activity.seconds],
        methods=[lite.ActiveMethod(one.name, one.errors, dict(one.latencies), one.problem) for one in activity.methods],
        actors=dict(activity.actors),
        problems=list(activity.problems),
        uptime_ms=round(activity.uptime * 1000),
        version=activity.version,
        page_port=activity.page_port,
        lag_ms=round(activity.lag * 1000),
        in_flight_calls=activity.in_flight_calls,
        certificate_expires=activity.certificate_expires,
        errors=[lite.LoggedError(round(at * 1000), words) for at, words in activity.errors],
    )


def _from_proto(proto: lite.GetActivityResponse) -> NodeActivity:
    state = fields(proto)
    return NodeActivity(
        now=uint64(state, "now_ms") / 1000,
        seconds=each(state, "seconds", _second),
        methods=each(state, "methods", _method),
        actors=counts(state, "actors", str, most=_MOST_TYPES),
        problems=texts(state, "problems", most=100),
        uptime=uint64(state, "uptime_ms") / 1000,
        version=text(state, "version", _LONGEST_TEXT),
        page_port=uint32(state, "page_port"),
        lag=uint32(state, "lag_ms") / 1000,
        in_flight_calls=uint32(state, "in_flight_calls"),
        certificate_expires=uint64(state, "certificate_expires"),
        errors=each(state, "errors", _error),
    )


def _error(proto: lite.LoggedError) -> tuple[float, str]:
    state = fields(proto)
    return uint64(state, "at_ms") / 1000, text(state, "text", _LONGEST_TEXT)


def _second(proto: lite.ActiveSecond) -> ActiveSecond:
    state = fields(proto)
    latencies = counts(state, "latencies", int, most=_MOST_DURATIONS)
    return ActiveSecond(uint64(state, "at"), uint32(state, "errors"), latencies)


def _method(proto: lite.ActiveMethod) -> ActiveMethod:
    state = fields(proto)
    latencies = counts(state, "latencies", int, most=_MOST_DURATIONS)
    problem = text(state, "problem", _LONGEST_TEXT)
    return ActiveMethod(text(state, "name", _LONGEST_TEXT), uint32(state, "errors"), latencies, problem)
