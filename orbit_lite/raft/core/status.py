"""The status of a node, for operators."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_lite.model import NodeId
from orbit_lite.raft.core.messages import Configuration, Role, SnapshotMeta
from orbit_lite.raft.core.progress import ProgressState

__all__ = ["FollowerStatus", "RaftStatus"]


@dataclass(frozen=True, slots=True)
class FollowerStatus:
    """What the leader knows about one other node.

    Attributes:
        silence: seconds since its last answer.
        snapshot_offset: bytes of the snapshot that it has, in state SNAPSHOT.
        stall: seconds for which it has answered heartbeats but taken no entries. 0 until that is overdue.
    """

    node_id: NodeId
    is_voter: bool
    state: ProgressState
    match_index: int
    next_index: int
    silence: float
    inflight_appends: int
    inflight_bytes: int
    snapshot_offset: int
    stall: float = 0.0


def describe_stall(node_id: NodeId, seconds: float) -> str:
    """Return the message for operators about a member that answers heartbeats, but accepts no entries."""
    return f"{node_id} answers heartbeats, but has taken no entries for {seconds:.0f} s"


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The state of one Raft node at one moment, for operators.

    Attributes:
        durable: the last log entry that is on disk.
        transfer: the node to which this leader is handing over the leadership, if any.
        followers: the progress of the other members. Empty unless this node leads.
        fault: a description of the latest safety rule that a peer broke; None if all is well.
    """

    node_id: NodeId
    role: Role
    term: int
    vote: NodeId | None
    leader: NodeId | None
    commit: int
    applied: int
    durable: int
    first_index: int
    last_index: int
    last_term: int
    snapshot: SnapshotMeta | None
    configuration: Configuration
    configuration_index: int
    transfer: NodeId | None
    followers: tuple[FollowerStatus, ...]
    fault: str | None
