"""`orbit.lite.Diagnosis`: a node reports its measurements and recent events, for troubleshooting."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Protocol

from orbit_lite.config import suggestion
from orbit_lite.converters._derived import Converter, Custom, Field
from orbit_lite.converters._forms import quoted
from orbit_lite.converters.presence import Fields, each, fields, pairs
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import NodeId
from orbit_lite.model.shards import node_of
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import check_name, check_node
from orbit_lite.telemetry.recorder import Event
from orbit_proto.orbit import lite

__all__ = [
    "Contact",
    "Diagnosable",
    "DiagnosisClient",
    "DiagnosisService",
    "Examination",
    "Stall",
    "judge_attempt",
    "send_stall",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Contact:
    """How a node reaches a member at the address that the cluster knows. Durations in seconds.

    error: why it is unreachable; "" = reachable. answers: the id of the node that answers there. clock_offset: how far
    that clock is ahead. version: "" for Orbit-RS.
    """

    node_id: str
    address: str
    error: str = ""
    orb_code: str = ""
    answers: str = ""
    round_trip: float = 0.0
    clock_offset: float = 0.0
    version: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stall:
    """A time in which an event loop did only one thing.

    node_id: the node or shard. at: Unix time of its beginning. method, actor: empty if the code belongs to no actor.
    stack: files, lines and functions, the outermost first.
    """

    node_id: str
    at: float
    seconds: float
    method: str = ""
    actor: str = ""
    stack: str = ""
    has_ended: bool = False

    @property
    def name(self) -> str:
        """The node or shard, as commands take it."""
        return self.node_id.strip("()").removeprefix("default:")

    @property
    def summary(self) -> str:
        """Who blocks which loop."""
        cause = f"{quote(self.method)} ({quote(self.actor, 60)})" if self.method else "code outside of actors"
        blocks = f"blocked the event loop of {self.name} for {self.seconds:.1f} s"
        return f"{cause} {blocks if self.has_ended else f'blocks the event loop of {self.name}'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Examination:
    """What a node says about itself. Durations in seconds; None: not applicable.

    now: Unix time. problems: why it is not ready. loop_lag: its worst event loop lag. sync: how long a small write to
    `data_dir` takes to reach the disk. contacts: other members. etcd: its endpoints. stalls: the recent
    ones of any member. code: a digest of each actor type's source. compatible_with: that setting, if it is set.
    ruled, hosted: the types and methods that its rules name, and that it has, as `Type` and `Type:method`.
    free_bytes, store_bytes: the room on its tightest disk, and the size of the log and the records there.
    """

    node_id: str
    cluster_id: str
    version: str
    now: float
    problems: tuple[str, ...] = ()
    loop_lag: float = 0.0
    sync: float | None = None
    free_bytes: int | None = None
    store_bytes: int = 0
    data_dir: str = ""
    election_timeout: float | None = None
    certificate_expires_in: float | None = None
    contacts: tuple[Contact, ...] = ()
    etcd: tuple[Contact, ...] = ()
    stalls: tuple[Stall, ...] = ()
    code: Mapping[str, str] = field(default_factory=dict, hash=False)
    compatible_with: str = ""
    ruled: tuple[str, ...] = ()
    hosted: tuple[str, ...] = ()


def unmatched(ruled: Iterable[str], hosted: set[str], unlisted: set[str]) -> Iterator[str]:
    """Describe the rules that match nothing; see `Examination`. unlisted: types whose methods are not known."""
    for name in sorted({*ruled} - hosted):
        actor, _, method = name.partition(":")
        if actor not in unlisted and (not method or actor in hosted):
            what = f"method {method!r} of {actor}" if method else f"actor type {actor!r}"
            yield f"security.allow names the unknown {what}{suggestion(name, sorted(hosted))}"


class Diagnosable(Protocol):
    """The node behind the service."""

    async def examine(self, *, thoroughly: bool) -> Examination:
        """Describe the node. thoroughly: measure it, and call the other members."""
        ...

    @property
    def events(self) -> Sequence[Event]:
        """The last events, the oldest first."""
        ...


@dataclass(eq=False, repr=False)
class DiagnosisService(lite.DiagnosisBase):
    """The service over one node. note: takes the reports of stalls. judge: see `Probation.verdict`."""

    node_id: str
    node: Diagnosable
    _: KW_ONLY
    note: Callable[[Stall], None] = lambda _: None
    judge: Callable[[str, str], Awaitable[bool | None]] | None = None

    async def examine(self, examine_request: lite.ExamineRequest) -> lite.ExamineResponse:
        """Return the node's description and measurements."""
        return _ExaminationConverter.to_proto(await self.node.examine(thoroughly=examine_request.thoroughly))

    async def note_stall(self, stall: lite.Stall) -> lite.NoteStallResponse:
        """Take another event loop's report."""
        check_node(current_call())
        check_name(node_of(NodeId.parse(stall.node_id)))
        self.note(_StallConverter.from_proto(stall))
        return lite.NoteStallResponse()

    async def judge_attempt(self, judge_attempt_request: lite.JudgeAttemptRequest) -> lite.JudgeAttemptResponse:
        """Say whether an attempt has cost this node its lease or its life."""
        check_node(current_call())
        asked = judge_attempt_request
        return lite.JudgeAttemptResponse(None if self.judge is None else await self.judge(asked.life, asked.mark))

    async def list_events(self, list_events_request: lite.ListEventsRequest) -> lite.ListEventsResponse:
        """Return the last events."""
        events = [_EventConverter.to_proto(event) for event in self.node.events]
        return lite.ListEventsResponse(self.node_id, events)


class DiagnosisClient:
    """Asks the node behind `channel`. Raises OrbitError: Unimplemented from versions that have no Diagnosis."""

    def __init__(self, channel: Any) -> None:
        self._stub = lite.DiagnosisStub(channel)

    async def examine(self, *, thoroughly: bool = True, timeout: float | None = None) -> Examination:
        """Return what the node says about itself. Text is safe for a terminal."""
        answer = await self._stub.examine(lite.ExamineRequest(thoroughly), timeout=timeout)
        return _ExaminationConverter.from_proto(answer)

    async def events(self, *, timeout: float | None = None) -> tuple[str, tuple[Event, ...]]:
        """Return the node's id, and its last events, the oldest first."""
        answer = await self._stub.list_events(lite.ListEventsRequest(), timeout=timeout)
        return quote(answer.node_id), each(fields(answer), "events", _EventConverter.from_proto)


async def send_stall(channel: Any, stall: Stall) -> None:
    """Report a stall to the node behind `channel`. Raises OrbitError."""
    await lite.DiagnosisStub(channel).note_stall(_StallConverter.to_proto(stall))


async def judge_attempt(channel: Any, incarnation: str, record_id: str, *, timeout: float) -> bool | None:
    """Return the verdict of the node behind `channel`; see `Probation.verdict`. Raises OrbitError."""
    request = lite.JudgeAttemptRequest(incarnation, record_id)
    answer = await lite.DiagnosisStub(channel).judge_attempt(request, timeout=timeout)
    return answer.is_guilty


def _code_in(state: Fields) -> dict[str, str]:
    return {quote(name): quote(digest) for name, digest in pairs(state, "code").items()}


class _ExaminationConverter(Converter[Examination, lite.ExamineResponse], text=quoted()):
    problems = Field(form=quoted(500))
    code = Custom(["code"], lambda code: [dict(code)], _code_in)


class _StallConverter(Converter[Stall, lite.Stall], text=quoted()):
    stack = Field(form=quoted(1000))

    @classmethod
    def from_proto(cls, proto: lite.Stall) -> Stall:
        if not (math.isfinite(proto.at) and math.isfinite(proto.seconds)):
            raise ParseError("the times of a stall must be finite")
        return super().from_proto(proto)


class _ContactConverter(Converter[Contact, lite.Contact], text=quoted()):
    error = Field(form=quoted(500))


class _EventConverter(Converter[Event, lite.Event]):
    text = Field(form=quoted(500))
