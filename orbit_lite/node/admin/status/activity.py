"""`orbit.lite.Activity`: a node's recent activity, and the state of its whole cluster.

While somebody watches a node, that node polls the others for their activity. `orbit-lite top` asks a node for the state
of the cluster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import MILLISECONDS, Form, to_ms
from orbit_lite.converters.presence import fields, text, uint64
from orbit_lite.node.admin.status.seconds import ActiveMethod, ActiveSecond
from orbit_proto.orbit import lite

_LONGEST_TEXT = 1_000
_MOST_TYPES = 10_000
_MOST_DURATIONS = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeActivity:
    """A node's recent activity and current state.

    Attributes:
        now: the node's Unix time.
        seconds: the calls in each recent second.
        methods: the calls of each method in the last minute, up to a limit.
        actors: how many actors are active, by type.
        problems: why the node is not ready.
        uptime: the seconds since the node started.
        page_port: the port of the node's admin page, or 0 if it has none.
        lag: how late the event loop runs, in seconds.
        certificate_expires: the Unix time at which the node's certificate expires, or 0 if it has none.
        errors: recently logged errors, each with its Unix time.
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
    """Implements the gRPC service `orbit.lite.Activity` on one node.

    Args:
        activity: returns the node's current state, and its activity since a Unix time, by the node's clock.
        look: waits for a snapshot of the cluster after the given number, and returns its number and JSON.
    """

    def __init__(
        self, activity: Callable[[int], NodeActivity], look: Callable[[int], Awaitable[tuple[int, str]]]
    ) -> None:
        self._activity = activity
        self._look = look

    async def get_activity(self, get_activity_request: lite.GetActivityRequest) -> lite.GetActivityResponse:
        """Return what the node did in the last seconds."""
        return _ActivityConverter.to_proto(self._activity(get_activity_request.after))

    async def get_overview(self, get_overview_request: lite.GetOverviewRequest) -> lite.GetOverviewResponse:
        """Return the state of the whole cluster."""
        return lite.GetOverviewResponse(*await self._look(get_overview_request.after))


class ActivityClient:
    """The client of the gRPC service `orbit.lite.Activity`. Both methods raise OrbitError."""

    def __init__(self, channel: Any) -> None:
        self._stub = lite.ActivityStub(channel)

    async def activity(self, after: int = 0, *, timeout: float | None = None) -> NodeActivity:
        """Return the node's current state, and its activity since the Unix time `after`, by the node's clock."""
        answer = await self._stub.get_activity(lite.GetActivityRequest(after), timeout=timeout)
        return _ActivityConverter.from_proto(answer)

    async def look(self, after: int = 0, *, timeout: float | None = None) -> tuple[int, str]:
        """Return a snapshot of the cluster's state, as (the snapshot's sequence number, its JSON text).

        This waits until the node has a snapshot whose number is greater than `after`.
        """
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
