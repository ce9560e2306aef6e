"""A node's reports on itself, its cluster and its actors: the values of the NodeAdmin service, and their messages.

Times are seconds here and milliseconds on the wire.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from orbit_lite import _compat
from orbit_lite._compat import old_calls
from orbit_lite.actors import ActorView
from orbit_lite.converters import AddressableReferenceConverter, NodeInfoConverter
from orbit_lite.converters.presence import build, each, fields, optional, required, texts
from orbit_lite.converters.records import call_from_proto, call_to_proto
from orbit_lite.model import NodeInfo, NodeView, RecordedCall, Resolution, TransactionView
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite

__all__ = [
    "ActorListing",
    "ActorReport",
    "Announcement",
    "DrainSummary",
    "NodeReport",
    "NodeView",
    "TransactionListing",
]

#: Longer durations (in seconds) are capped at this value.
_LONGEST = 1e15


@dataclass(frozen=True, slots=True)
class Announcement:
    """What a node tells another one about itself. incarnation: differs with every start of the node."""

    node: NodeInfo
    cluster_id: str
    incarnation: int


@old_calls.node_report
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """A node's state.

    uptime: seconds. python: implementation and version that runs it. problems: why it is not ready to work, one
    sentence each; warnings: why it may soon be unready. samples: the metrics of all its parts since its start; plain
    numbers if they came over the network.
    """

    node: NodeInfo
    cluster_id: str = ""
    version: str = ""
    python: str = ""
    uptime: float = 0.0
    active_actors: int = 0
    in_flight_calls: int = 0
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    samples: tuple[Sample, ...] = ()

    @property
    def metrics(self) -> dict[str, float]:
        """The samples as Prometheus writes them, name and labels → value."""
        return {number.series: number.value for sample in self.samples for number in sample.numbers()}  # type: ignore[misc]

    @property
    @_compat.deprecated("use .samples")
    def calls(self) -> Any:
        return _compat.load("reports").calls_of(self.samples)

    @property
    @_compat.deprecated("use .samples")
    def transport(self) -> Any:
        return _compat.load("reports").transport_of(self.samples)


@dataclass(frozen=True, slots=True)
class ActorListing:
    """Active actors, up to the caller's limit. total: how many there are."""

    actors: tuple[ActorView, ...]
    total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorReport:
    """What a cluster knows of an actor.

    view: what it does now; None: it is not active. home: the node where it is active. silent: nodes that did not
    answer, where it may be active. version: counts the changes of its state; 0: it has none. state: as JSON text; empty
    if the queried node cannot read it. state_bytes: its size. in_doubt: an external transaction whose outcome it
    awaits.
    """

    view: ActorView | None = None
    home: str = ""
    silent: tuple[str, ...] = ()
    version: int = 0
    epoch: int = 0
    state: str = ""
    state_bytes: int = 0
    in_doubt: str = ""
    calls: tuple[RecordedCall, ...] = ()


@dataclass(frozen=True, slots=True)
class TransactionListing:
    """Transactions, the oldest first. silent: nodes that did not answer, and may know of more."""

    transactions: tuple[TransactionView, ...]
    silent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DrainSummary:
    """How many calls ended by themselves during a drain, and how many were cancelled."""

    finished_calls: int
    cancelled_calls: int


# ---------------------------------------------------------------- ⇄ messages


def to_ms(seconds: float) -> int:
    """Return whole milliseconds, within the range of the message's field."""
    return round(min(max(0.0, seconds), _LONGEST) * 1000)


def announcement_from_proto(proto: lite.AnnounceRequest | lite.AnnounceResponse) -> Announcement:
    node = required(fields(proto), "node", NodeInfoConverter.from_proto)
    return Announcement(node, proto.cluster_id, proto.incarnation)


def announcement_to_proto(announcement: Announcement) -> lite.AnnounceResponse:
    node = NodeInfoConverter.to_proto(announcement.node)
    return lite.AnnounceResponse(node, announcement.cluster_id, announcement.incarnation)


def view_to_proto(view: NodeView) -> lite.NodeView:
    return lite.NodeView(
        node=NodeInfoConverter.to_proto(view.node),
        reachable=view.reachable,
        is_self=view.is_self,
        last_seen_ms=to_ms(view.last_seen),
        last_error=view.last_error,
    )


def view_from_proto(proto: lite.NodeView) -> NodeView:
    return NodeView(
        node=required(fields(proto), "node", NodeInfoConverter.from_proto),
        reachable=proto.reachable,
        is_self=proto.is_self,
        last_seen=proto.last_seen_ms / 1000,
        last_error=proto.last_error,
    )


def actor_to_proto(view: ActorView) -> lite.ActorView:
    return lite.ActorView(
        reference=AddressableReferenceConverter.to_proto(view.reference),
        state=view.state,
        mailbox_depth=view.mailbox_depth,
        calls=view.calls,
        idle_ms=to_ms(view.idle),
        method=view.method,
        transaction=view.transaction,
        waited_ms=to_ms(view.waited),
    )


def actor_from_proto(proto: lite.ActorView) -> ActorView:
    reference = required(fields(proto), "reference", AddressableReferenceConverter.from_proto)
    return ActorView(
        reference,
        proto.state,
        proto.mailbox_depth,
        proto.calls,
        proto.idle_ms / 1000,
        proto.method,
        proto.transaction,
        proto.waited_ms / 1000,
    )


def report_to_proto(report: ActorReport) -> lite.GetActorResponse:
    return build(
        lite.GetActorResponse,
        view=None if report.view is None else actor_to_proto(report.view),
        home=report.home,
        silent=list(report.silent),
        version=report.version,
        epoch=report.epoch,
        state=report.state,
        state_bytes=report.state_bytes,
        in_doubt=report.in_doubt,
        calls=[recorded_to_proto(recorded) for recorded in report.calls],
    )


def report_from_proto(proto: lite.GetActorResponse) -> ActorReport:
    state = fields(proto)
    return ActorReport(
        view=optional(state, "view", actor_from_proto),
        home=proto.home,
        silent=texts(state, "silent"),
        version=proto.version,
        epoch=proto.epoch,
        state=proto.state,
        state_bytes=proto.state_bytes,
        in_doubt=proto.in_doubt,
        calls=each(state, "calls", recorded_from_proto),
    )


def recorded_to_proto(recorded: RecordedCall) -> lite.RecordedCall:
    proto = call_to_proto(recorded.call)
    proto.at_ms, proto.attempts, proto.problem = recorded.at or 0, recorded.attempts, recorded.problem
    return proto


def recorded_from_proto(proto: lite.RecordedCall) -> RecordedCall:
    return RecordedCall(call_from_proto(proto), proto.at_ms or None, proto.attempts, proto.problem)


def transaction_to_proto(view: TransactionView) -> lite.TransactionView:
    decided = view.resolution
    return build(
        lite.TransactionView,
        id=view.id,
        state=view.state,
        coordinator=view.coordinator,
        since=view.since,
        actors=[AddressableReferenceConverter.to_proto(actor) for actor in view.actors],
        waiting=view.waiting,
        in_doubt=view.is_in_doubt,
        resolution=None
        if decided is None
        else lite.Resolution(decided.is_commit, decided.operator, decided.reason, decided.at),
    )


def transaction_from_proto(proto: lite.TransactionView) -> TransactionView:
    def resolution(said: lite.Resolution) -> Resolution:
        return Resolution(proto.id, said.commit, said.operator, said.reason, said.at)

    state = fields(proto)
    return TransactionView(
        proto.id,
        proto.state,
        proto.coordinator,
        proto.since,
        each(state, "actors", AddressableReferenceConverter.from_proto),
        proto.waiting,
        proto.in_doubt,
        optional(state, "resolution", resolution),
    )
