"""A node's reports on itself, its cluster and its actors: the values of the NodeAdmin service, and their messages.

Times are seconds here and milliseconds on the wire.
"""

from __future__ import annotations

from dataclasses import dataclass

from orbit_lite.actors import ActorView
from orbit_lite.actors.wire.records import call_from_proto, call_to_proto
from orbit_lite.converters.derived import Converter, Custom, Field
from orbit_lite.converters.forms import MILLISECONDS, Form
from orbit_lite.converters.presence import Fields, optional, text
from orbit_lite.converters.samples import samples_in, samples_to_proto
from orbit_lite.model import NodeInfo, NodeView, RecordedCall, Resolution, TransactionView
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite


@dataclass(frozen=True, slots=True)
class Announcement:
    """The identity with which a node introduces itself to another node.

    Attributes:
        incarnation: a number that differs with every start of the node.
    """

    node: NodeInfo
    cluster_id: str
    incarnation: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """A node's report on its own state.

    Attributes:
        python: the implementation and version of Python that runs the node.
        uptime: the seconds since the node started.
        problems: why the node is not ready to work, one sentence each.
        warnings: why the node may soon be unready.
        samples: the metrics of all its parts since its start. They are plain numbers if they came over the network.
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
        """The samples as a dict. Each key is a name with its labels, as Prometheus writes them."""
        return {number.series: number.value for sample in self.samples for number in sample.numbers()}  # type: ignore[misc]


@dataclass(frozen=True, slots=True)
class ActorListing:
    """A list of a node's active actors.

    Attributes:
        actors: the actors, up to the caller's limit.
        total: how many active actors there are, regardless of the limit.
    """

    actors: tuple[ActorView, ...]
    total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorReport:
    """Everything that a cluster knows about one actor.

    Attributes:
        view: what the actor is doing now, or None if it is not active.
        home: the node on which the actor is active.
        silent: the nodes that did not answer. The actor may be active on one of them.
        version: counts the changes of the actor's state; 0 if it has no saved state.
        state: the state as JSON text. It is empty if the queried node cannot read it.
        state_bytes: the size of the saved state.
        in_doubt: the id of an external transaction whose outcome the actor awaits.
        calls: the actor's scheduled calls.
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
    """A list of a cluster's transactions.

    Attributes:
        transactions: the transactions, the oldest first.
        silent: the nodes that did not answer, and may know of more transactions.
    """

    transactions: tuple[TransactionView, ...]
    silent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DrainSummary:
    """The result of draining a node: how many of its running calls finished in time, and how many were cancelled."""

    finished_calls: int
    cancelled_calls: int


# ---------------------------------------------------------------- ⇄ messages


class AnnounceRequestConverter(Converter[Announcement, lite.AnnounceRequest]):
    """Converts the calling node's `Announcement` to and from the request of Announce."""


class AnnounceResponseConverter(Converter[Announcement, lite.AnnounceResponse]):
    """Converts the answering node's `Announcement` to and from the reply of Announce."""


class NodeReportConverter(Converter[NodeReport, lite.GetStatusResponse]):
    """Converts a `NodeReport` to and from the reply of GetStatus."""

    uptime = Field("uptime_ms", MILLISECONDS)
    samples = Custom(["samples"], lambda samples: [samples_to_proto(samples)], samples_in)


class NodeViewConverter(Converter[NodeView, lite.NodeView]):
    last_seen = Field("last_seen_ms", MILLISECONDS)


class ActorViewConverter(Converter[ActorView, lite.ActorView]):
    idle = Field("idle_ms", MILLISECONDS)
    waited = Field("waited_ms", MILLISECONDS)


class ActorListingConverter(Converter[ActorListing, lite.ListActorsResponse]):
    """Converts an `ActorListing` to and from the reply of ListActors."""


def _scheduled_to_proto(scheduled: RecordedCall) -> lite.RecordedCall:
    proto = call_to_proto(scheduled.call)
    proto.at_ms, proto.attempts, proto.problem = scheduled.at or 0, scheduled.attempts, scheduled.problem
    return proto


def _scheduled_from_proto(proto: lite.RecordedCall) -> RecordedCall:
    return RecordedCall(call_from_proto(proto), proto.at_ms or None, proto.attempts, proto.problem)


class ActorReportConverter(Converter[ActorReport, lite.GetActorResponse]):
    calls = Field(form=Form(_scheduled_to_proto, _scheduled_from_proto))


def _resolution_in(view: Fields) -> Resolution | None:
    """Read an operator's decision to commit or abort from a TransactionView message, or return None if it has none.

    The field `resolution` does not repeat the transaction's id, so the id is taken from the enclosing message.
    """
    id = text(view, "id")
    return optional(view, "resolution", lambda said: Resolution(id, said.commit, said.operator, said.reason, said.at))


class TransactionViewConverter(Converter[TransactionView, lite.TransactionView]):
    is_in_doubt = Field("in_doubt")
    resolution = Custom(
        ["resolution"], lambda one: [lite.Resolution(one.is_commit, one.operator, one.reason, one.at)], _resolution_in
    )


class TransactionListingConverter(Converter[TransactionListing, lite.ListTransactionsResponse]):
    """Converts a `TransactionListing` to and from the reply of ListTransactions."""
