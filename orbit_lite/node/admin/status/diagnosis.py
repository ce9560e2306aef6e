"""`orbit.lite.Diagnosis`: a node reports its measurements and recent events, for troubleshooting."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.config import suggestion
from orbit_lite.converters.derived import Converter, Custom, Field
from orbit_lite.converters.forms import quoted
from orbit_lite.converters.presence import Fields, each, fields, pairs
from orbit_lite.errors import ParseError, quote
from orbit_lite.node.admin.status.recorder import Event
from orbit_proto.orbit import lite


@dataclass(frozen=True, slots=True, kw_only=True)
class Contact:
    """The result of a node's test call to a member, at the address that the cluster knows.

    Attributes:
        error: why the member is unreachable, or "" if it is reachable.
        answers: the id of the node that answers at the address.
        round_trip: the call's duration in seconds.
        clock_offset: the seconds by which the member's clock is ahead.
        version: the member's release, or "" for Orbit-RS.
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
    """A period in which one piece of code blocked an event loop.

    Attributes:
        node_id: the node or shard whose loop was blocked.
        at: the Unix time at which the stall began.
        method: the blocking actor method, or "" if the code belongs to no actor.
        actor: the blocking actor, or "" if the code belongs to no actor.
        stack: the files, lines and functions of the code, the outermost first.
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
        """The id of the node or shard, in the form that commands accept."""
        return self.node_id.strip("()").removeprefix("default:")

    @property
    def summary(self) -> str:
        """A sentence that says which code blocks which event loop."""
        cause = f"{quote(self.method)} ({quote(self.actor, 60)})" if self.method else "code outside of actors"
        blocks = f"blocked the event loop of {self.name} for {self.seconds:.1f} s"
        return f"{cause} {blocks if self.has_ended else f'blocks the event loop of {self.name}'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Examination:
    """A node's description and measurements of itself, for `orbit-lite doctor`.

    Durations are seconds. A field is None if it does not apply.

    Attributes:
        now: the node's Unix time.
        problems: why the node is not ready.
        loop_lag: the worst lag of its event loop.
        sync: how long a small write to `data_dir` takes to reach the disk.
        free_bytes: the free space on the disk with the least room to spare.
        store_bytes: the size of the log and the records on that disk.
        contacts: the results of test calls to the other members.
        etcd: the results of test calls to etcd's endpoints.
        stalls: the recent stalls of any member.
        code: a digest of each actor type's source.
        compatible_with: the setting of that name, if it is set.
        ruled: the types and methods that the node's access rules name, as `Type` and `Type:method`.
        hosted: the types and methods that the node has, in the same form.
        refusals: for each class that does not fit its saved data, why its calls are refused, and how to go on.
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
    refusals: tuple[str, ...] = ()


def unmatched(ruled: Iterable[str], hosted: set[str], unlisted: set[str]) -> Iterator[str]:
    """Yield a message for each access rule that names an unknown actor type or method.

    Args:
        ruled: the names in the rules, as `Type` or `Type:method`.
        hosted: the types and methods that exist, in the same form.
        unlisted: types that exist, but whose methods are not known. Their rules are not checked.
    """
    for name in sorted({*ruled} - hosted):
        actor, _, method = name.partition(":")
        if actor not in unlisted and (not method or actor in hosted):
            what = f"method {method!r} of {actor}" if method else f"actor type {actor!r}"
            yield f"security.allow names the unknown {what}{suggestion(name, sorted(hosted))}"


class DiagnosisClient:
    """The client of the gRPC service `orbit.lite.Diagnosis`.

    Its methods raise OrbitError: Unimplemented if the node's release lacks the service.
    """

    def __init__(self, channel: Any) -> None:
        self._stub = lite.DiagnosisStub(channel)

    async def examine(self, *, thoroughly: bool = True, timeout: float | None = None) -> Examination:
        """Return the node's description and measurements. Their texts are safe to print on a terminal."""
        answer = await self._stub.examine(lite.ExamineRequest(thoroughly), timeout=timeout)
        return ExaminationConverter.from_proto(answer)

    async def events(self, *, timeout: float | None = None) -> tuple[str, tuple[Event, ...]]:
        """Return the node's id and its recent events, such as its log lines, the oldest first."""
        answer = await self._stub.list_events(lite.ListEventsRequest(), timeout=timeout)
        return quote(answer.node_id), each(fields(answer), "events", EventConverter.from_proto)


async def send_stall(channel: Any, stall: Stall) -> None:
    """Tell the node behind `channel` about a stall, a period in which an event loop is blocked. Raises OrbitError."""
    await lite.DiagnosisStub(channel).note_stall(StallConverter.to_proto(stall))


async def judge_attempt(channel: Any, incarnation: str, record_id: str, *, timeout: float) -> bool | None:
    """Ask a node whether an attempt at an actor call has crashed the node's process, or made the node lose its lease.

    Return None if the node does not know `incarnation`. Raises OrbitError.

    Args:
        incarnation: identifies the start of the node's process in which the attempt ran.
        record_id: identifies the attempt. A call that is suspected of crashing nodes, because an earlier attempt at it
            was lost, saves a record with this id before it runs.
    """
    request = lite.JudgeAttemptRequest(incarnation, record_id)
    answer = await lite.DiagnosisStub(channel).judge_attempt(request, timeout=timeout)
    return answer.is_guilty


def _code_in(state: Fields) -> dict[str, str]:
    return {quote(name): quote(digest) for name, digest in pairs(state, "code").items()}


class ExaminationConverter(Converter[Examination, lite.ExamineResponse], text=quoted()):
    problems = Field(form=quoted(500))
    refusals = Field(form=quoted(1000))
    code = Custom(["code"], lambda code: [dict(code)], _code_in)


class StallConverter(Converter[Stall, lite.Stall], text=quoted()):
    stack = Field(form=quoted(1000))

    @classmethod
    def from_proto(cls, proto: lite.Stall) -> Stall:
        if not (math.isfinite(proto.at) and math.isfinite(proto.seconds)):
            raise ParseError("the times of a stall must be finite")
        return super().from_proto(proto)


class _ContactConverter(Converter[Contact, lite.Contact], text=quoted()):
    error = Field(form=quoted(500))


class EventConverter(Converter[Event, lite.Event]):
    text = Field(form=quoted(500))
