"""The messages between nodes, and what the core asks of its driver.

The two RPCs of the Raft paper (figure 2) are in `orbit_lite.model`; the others are here. Every request names its
sender. The core gets each response together with its request, so responses do not repeat what was asked, and the
messages stay those of the paper.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import TypeAlias

from orbit_lite.errors import ParseError
from orbit_lite.model import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    LogEntry,
    NodeId,
    VoteRequest,
    VoteResponse,
)

__all__ = [
    "Answer",
    "Configuration",
    "HardState",
    "InstallSnapshotRequest",
    "InstallSnapshotResponse",
    "Member",
    "Outgoing",
    "PreVoteRequest",
    "PreVoteResponse",
    "ReadIndexRequest",
    "ReadIndexResponse",
    "ReadState",
    "Ready",
    "Request",
    "Response",
    "Role",
    "SnapshotChunk",
    "SnapshotMeta",
    "Stored",
    "TimeoutNowRequest",
    "TimeoutNowResponse",
]


class Role(enum.Enum):
    """The role of a node (Raft §5.1; pre-candidate: thesis 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


# ---------------------------------------------------------------- who is in the cluster


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """One node of a configuration.

    address: endpoint URL; empty when the transport knows it. voter: False for a learner, which receives the log but
    does not vote (thesis 4.2.1).
    """

    node_id: NodeId
    address: str = ""
    voter: bool = True


@dataclass(frozen=True, slots=True)
class Configuration:
    """The members of a cluster. Each change adds, removes, promotes, demotes or moves one node (thesis 4.1).

    founding: the cluster's `founding_id`, which never changes. Empty in clusters that older versions founded.
    """

    cluster_id: str
    members: tuple[Member, ...] = ()
    founding: str = ""
    voters: frozenset[NodeId] = field(init=False, repr=False, compare=False)
    learners: frozenset[NodeId] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        members = tuple(sorted(self.members))
        object.__setattr__(self, "members", members)
        object.__setattr__(self, "voters", frozenset(member.node_id for member in members if member.voter))
        object.__setattr__(self, "learners", frozenset(member.node_id for member in members if not member.voter))
        if len(self.voters) + len(self.learners) != len(members):
            raise ParseError("configuration: a node is listed twice")

    def member(self, node_id: NodeId) -> Member | None:
        """Return the node's entry, or None when it is not in the cluster."""
        return next((member for member in self.members if member.node_id == node_id), None)


# ---------------------------------------------------------------- what is stored


@dataclass(frozen=True, slots=True)
class HardState:
    """What a node must never forget (Raft, figure 2: persistent state).

    commit: a hint, so that a restarted node need not wait for a leader; it never decreases and may be behind.
    """

    term: int = 0
    vote: NodeId | None = None
    commit: int = 0


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """What a snapshot covers: all entries up to index (Raft §7).

    configuration: the one in force at index. size: bytes, at least 1. checksum: their blake2b hash (32 bytes) in
    hexadecimal.
    """

    index: int
    term: int
    configuration: Configuration
    size: int
    checksum: str


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A piece of a snapshot that a leader sends; offset in bytes."""

    meta: SnapshotMeta
    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Stored:
    """What a store holds when it is opened.

    entries: the log, contiguous. It may begin at or before snapshot.index, because some entries that the snapshot
    covers are kept for followers that are a little behind. incoming: the snapshot that was being received, and how many
    of its bytes are there.
    """

    hard_state: HardState = HardState()
    snapshot: SnapshotMeta | None = None
    entries: tuple[LogEntry, ...] = ()
    incoming: tuple[SnapshotMeta, int] | None = None


# ---------------------------------------------------------------- our own RPCs


@dataclass(frozen=True, slots=True)
class PreVoteRequest:
    """Ask for a vote in `term`, the candidate's current one plus 1, without changing any term (thesis 9.6)."""

    term: int
    candidate_id: NodeId
    last_log_index: int
    last_log_term: int


@dataclass(frozen=True, slots=True)
class PreVoteResponse:
    """term: the request's if the vote is granted, otherwise the voter's."""

    term: int
    vote_granted: bool
    voter_id: NodeId


@dataclass(frozen=True, slots=True)
class InstallSnapshotRequest:
    """A chunk of the leader's snapshot (Raft §7, figure 13). The core leaves `data` empty: the driver fills in up to
    `snapshot_chunk_bytes` from the store, from `offset` on."""

    term: int
    leader_id: NodeId
    meta: SnapshotMeta
    offset: int
    data: bytes = b""


@dataclass(frozen=True, slots=True)
class InstallSnapshotResponse:
    """next_offset: how many bytes of this snapshot the follower has durably; meta.size once it is installed."""

    term: int
    follower_id: NodeId
    next_offset: int


@dataclass(frozen=True, slots=True)
class TimeoutNowRequest:
    """Ask a voter to start an election at once, because the leader hands over to it (thesis 3.10)."""

    term: int
    leader_id: NodeId


@dataclass(frozen=True, slots=True)
class TimeoutNowResponse:
    term: int
    follower_id: NodeId


@dataclass(frozen=True, slots=True)
class ReadIndexRequest:
    """Ask the leader up to which index a linearizable read must wait (thesis 6.4)."""

    term: int
    follower_id: NodeId


@dataclass(frozen=True, slots=True)
class ReadIndexResponse:
    """index: None when the node is not the leader, or no longer. leader: the node that it considers the leader."""

    term: int
    index: int | None
    leader: NodeId | None


Request: TypeAlias = (
    VoteRequest | PreVoteRequest | AppendEntriesRequest | InstallSnapshotRequest | TimeoutNowRequest | ReadIndexRequest
)
Response: TypeAlias = (
    VoteResponse
    | PreVoteResponse
    | AppendEntriesResponse
    | InstallSnapshotResponse
    | TimeoutNowResponse
    | ReadIndexResponse
)


# ---------------------------------------------------------------- duties
# Those of every entry are not frozen, which would make them several times as slow to create.


@dataclass(slots=True, unsafe_hash=True)
class Outgoing:
    """A request to send to a node.

    round: the leader's heartbeat round when the request was made. It is not sent. An answer proves that the receiver
    still followed this leader after the round began (thesis 6.4).
    transfer: the leader asked for this VoteRequest with TimeoutNow, so voters may grant it although they hear the
    leader (thesis 4.2.3). It travels beside the request.
    """

    to: NodeId
    request: Request
    round: int = 0
    transfer: bool = False
    _is_notice: bool = field(default=False, repr=False, compare=False)  # it only reports a commit: no answer is needed
    _is_for_reads: bool = field(default=False, repr=False, compare=False)  # a heartbeat that only reads need


@dataclass(slots=True, unsafe_hash=True)
class Answer:
    """The response to a request from a peer. token: the one that came with the request."""

    token: object
    response: Response


@dataclass(frozen=True, slots=True)
class ReadState:
    """Permission to answer a read as soon as everything up to index is applied.

    index: None when this node lost the leadership before it could be sure: ask again.
    """

    token: object
    index: int | None


@dataclass(slots=True, unsafe_hash=True)
class Ready:
    """What the driver must do for the core, from top to bottom (Raft, figure 2).

    restore, committed and reads do not depend on the write above them: committed entries are durable already. A driver
    may handle them while it writes, as long as it keeps the order of the Readys.
    """

    at_once: tuple[Outgoing, ...] = ()  # send before anything below is durable (thesis 10.2.1)
    hard_state: HardState | None = None  # store in one transaction …
    entries: tuple[LogEntry, ...] = ()  # … with these, which replace everything from entries[0].index on …
    chunk: SnapshotChunk | None = None  # … with this piece of an incoming snapshot …
    install: SnapshotMeta | None = None  # … which is now complete: check it and replace the log with it
    requests: tuple[Outgoing, ...] = ()  # send after `RaftCore.persisted`; they may be lost or reordered
    answers: tuple[Answer, ...] = ()  # send after `RaftCore.persisted`, too
    restore: SnapshotMeta | None = None  # then set the state machine to this snapshot
    committed: tuple[LogEntry, ...] = ()  # then apply these, in index order, each once
    reads: tuple[ReadState, ...] = ()  # then answer these, once their index is applied

    @property
    def must_persist(self) -> bool:
        """Whether the store must be written before the rest."""
        return bool(self.hard_state or self.entries or self.chunk or self.install)
