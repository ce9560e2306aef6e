"""Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", extended version; thesis 2014)."""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.raft.consensus import RaftConsensus as RaftConsensus
    from orbit_lite.raft.core.errors import ChangeRefused as ChangeRefused
    from orbit_lite.raft.core.errors import ClusterMismatch as ClusterMismatch
    from orbit_lite.raft.core.errors import FoundedApart as FoundedApart
    from orbit_lite.raft.core.errors import JoinRefused as JoinRefused
    from orbit_lite.raft.core.errors import MachineMissing as MachineMissing
    from orbit_lite.raft.core.errors import NotLeader as NotLeader
    from orbit_lite.raft.core.errors import ProposalDropped as ProposalDropped
    from orbit_lite.raft.core.errors import ProposalLost as ProposalLost
    from orbit_lite.raft.core.errors import SessionForgotten as SessionForgotten
    from orbit_lite.raft.core.errors import StoreCorrupt as StoreCorrupt
    from orbit_lite.raft.core.errors import StoreFailed as StoreFailed
    from orbit_lite.raft.core.errors import StoreLocked as StoreLocked
    from orbit_lite.raft.core.errors import TransferFailed as TransferFailed
    from orbit_lite.raft.core.errors import WipedNode as WipedNode
    from orbit_lite.raft.core.messages import Configuration as Configuration
    from orbit_lite.raft.core.messages import HardState as HardState
    from orbit_lite.raft.core.messages import InstallSnapshotRequest as InstallSnapshotRequest
    from orbit_lite.raft.core.messages import InstallSnapshotResponse as InstallSnapshotResponse
    from orbit_lite.raft.core.messages import Member as Member
    from orbit_lite.raft.core.messages import PreVoteRequest as PreVoteRequest
    from orbit_lite.raft.core.messages import PreVoteResponse as PreVoteResponse
    from orbit_lite.raft.core.messages import ReadIndexRequest as ReadIndexRequest
    from orbit_lite.raft.core.messages import ReadIndexResponse as ReadIndexResponse
    from orbit_lite.raft.core.messages import Request as Request
    from orbit_lite.raft.core.messages import Response as Response
    from orbit_lite.raft.core.messages import Role as Role
    from orbit_lite.raft.core.messages import SnapshotChunk as SnapshotChunk
    from orbit_lite.raft.core.messages import SnapshotMeta as SnapshotMeta
    from orbit_lite.raft.core.messages import Stored as Stored
    from orbit_lite.raft.core.messages import TimeoutNowRequest as TimeoutNowRequest
    from orbit_lite.raft.core.messages import TimeoutNowResponse as TimeoutNowResponse
    from orbit_lite.raft.core.progress import ProgressState as ProgressState
    from orbit_lite.raft.core.raft_config import RaftConfig as RaftConfig
    from orbit_lite.raft.core.status import FollowerStatus as FollowerStatus
    from orbit_lite.raft.core.status import RaftStatus as RaftStatus
    from orbit_lite.raft.metrics import RaftMetrics as RaftMetrics
    from orbit_lite.raft.ports import LargeStateMachine as LargeStateMachine
    from orbit_lite.raft.ports import LiteRaftTransport as LiteRaftTransport
    from orbit_lite.raft.ports import LogStore as LogStore
    from orbit_lite.raft.ports import RaftTransport as RaftTransport
    from orbit_lite.raft.ports import StateMachine as StateMachine
    from orbit_lite.raft.ports import StateMachines as StateMachines

_lazy.offer(__name__)
