"""Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", extended version; thesis 2014)."""

from orbit_lite import _lazy
from orbit_lite.raft.consensus import (
    RaftConsensus,
)
from orbit_lite.raft.core.configurations import (
    bootstrap_state,
    decode_configuration,
    encode_configuration,
    founding_id,
)
from orbit_lite.raft.core.errors import (
    ChangeRefused,
    ClusterMismatch,
    FoundedApart,
    JoinRefused,
    MachineMissing,
    NotLeader,
    ProposalDropped,
    ProposalLost,
    SessionForgotten,
    StoreCorrupt,
    StoreFailed,
    StoreLocked,
    TransferFailed,
    WipedNode,
)
from orbit_lite.raft.core.messages import (
    Answer,
    Configuration,
    HardState,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    Member,
    Outgoing,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    ReadState,
    Ready,
    Request,
    Response,
    Role,
    SnapshotChunk,
    SnapshotMeta,
    Stored,
    TimeoutNowRequest,
    TimeoutNowResponse,
)
from orbit_lite.raft.core.node import (
    RaftCore,
)
from orbit_lite.raft.core.progress import (
    ProgressState,
)
from orbit_lite.raft.core.raft_config import (
    RaftConfig,
)
from orbit_lite.raft.core.status import (
    FollowerStatus,
    RaftStatus,
)
from orbit_lite.raft.metrics import (
    RaftMetrics,
)
from orbit_lite.raft.ports import (
    LargeStateMachine,
    LiteRaftTransport,
    LogStore,
    RaftTransport,
    StateMachine,
    StateMachines,
)

__all__ = [
    "Answer",
    "ChangeRefused",
    "ClusterMismatch",
    "Configuration",
    "FollowerStatus",
    "FoundedApart",
    "HardState",
    "InstallSnapshotRequest",
    "InstallSnapshotResponse",
    "JoinRefused",
    "LargeStateMachine",
    "LiteRaftTransport",
    "LogStore",
    "MachineMissing",
    "Member",
    "NotLeader",
    "Outgoing",
    "PreVoteRequest",
    "PreVoteResponse",
    "ProgressState",
    "ProposalDropped",
    "ProposalLost",
    "RaftConfig",
    "RaftConsensus",
    "RaftCore",
    "RaftMetrics",
    "RaftStatus",
    "RaftTransport",
    "ReadIndexRequest",
    "ReadIndexResponse",
    "ReadState",
    "Ready",
    "Request",
    "Response",
    "Role",
    "SessionForgotten",
    "SnapshotChunk",
    "SnapshotMeta",
    "StateMachine",
    "StateMachines",
    "StoreCorrupt",
    "StoreFailed",
    "StoreLocked",
    "Stored",
    "TimeoutNowRequest",
    "TimeoutNowResponse",
    "TransferFailed",
    "WipedNode",
    "bootstrap_state",
    "decode_configuration",
    "encode_configuration",
    "founding_id",
]


_lazy.offer(__name__)
