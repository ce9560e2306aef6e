"""The system's vocabulary as plain values: no wire format, tasks, clock or randomness."""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.model.identifiers import DEFAULT_NAMESPACE as DEFAULT_NAMESPACE
    from orbit_lite.model.identifiers import AddressableReference as AddressableReference
    from orbit_lite.model.identifiers import Int32Key as Int32Key
    from orbit_lite.model.identifiers import Int64Key as Int64Key
    from orbit_lite.model.identifiers import Key as Key
    from orbit_lite.model.identifiers import KeyKind as KeyKind
    from orbit_lite.model.identifiers import NamespacedAddressableReference as NamespacedAddressableReference
    from orbit_lite.model.identifiers import NodeId as NodeId
    from orbit_lite.model.identifiers import NoKey as NoKey
    from orbit_lite.model.identifiers import StringKey as StringKey
    from orbit_lite.model.identifiers import TransactionId as TransactionId
    from orbit_lite.model.identity import Identity as Identity
    from orbit_lite.model.identity import Role as Role
    from orbit_lite.model.messages import Attempt as Attempt
    from orbit_lite.model.messages import Content as Content
    from orbit_lite.model.messages import ErrorContent as ErrorContent
    from orbit_lite.model.messages import InfoRequest as InfoRequest
    from orbit_lite.model.messages import InfoResponse as InfoResponse
    from orbit_lite.model.messages import InvocationError as InvocationError
    from orbit_lite.model.messages import InvocationReason as InvocationReason
    from orbit_lite.model.messages import InvocationRequest as InvocationRequest
    from orbit_lite.model.messages import InvocationResponse as InvocationResponse
    from orbit_lite.model.messages import Json as Json
    from orbit_lite.model.messages import JsonText as JsonText
    from orbit_lite.model.messages import Message as Message
    from orbit_lite.model.messages import RoutedUnicast as RoutedUnicast
    from orbit_lite.model.messages import Target as Target
    from orbit_lite.model.messages import Unicast as Unicast
    from orbit_lite.model.nodes import AddressableLease as AddressableLease
    from orbit_lite.model.nodes import NodeCapabilities as NodeCapabilities
    from orbit_lite.model.nodes import NodeInfo as NodeInfo
    from orbit_lite.model.nodes import NodeLease as NodeLease
    from orbit_lite.model.nodes import NodeStatus as NodeStatus
    from orbit_lite.model.nodes import NodeView as NodeView
    from orbit_lite.model.participation import Resolution as Resolution
    from orbit_lite.model.participation import TransactionView as TransactionView
    from orbit_lite.model.ports import Directory as Directory
    from orbit_lite.model.ports import InvocationHandler as InvocationHandler
    from orbit_lite.model.ports import NodeResolver as NodeResolver
    from orbit_lite.model.ports import TransactionHandler as TransactionHandler
    from orbit_lite.model.ports import TransactionSender as TransactionSender
    from orbit_lite.model.raft import KIND as KIND
    from orbit_lite.model.raft import AppendEntriesRequest as AppendEntriesRequest
    from orbit_lite.model.raft import AppendEntriesResponse as AppendEntriesResponse
    from orbit_lite.model.raft import CoordinatorAssignment as CoordinatorAssignment
    from orbit_lite.model.raft import ElectLeader as ElectLeader
    from orbit_lite.model.raft import HeartBeat as HeartBeat
    from orbit_lite.model.raft import LiteCommand as LiteCommand
    from orbit_lite.model.raft import LiteKind as LiteKind
    from orbit_lite.model.raft import LogEntry as LogEntry
    from orbit_lite.model.raft import NodeJoin as NodeJoin
    from orbit_lite.model.raft import NodeLeave as NodeLeave
    from orbit_lite.model.raft import RaftCommand as RaftCommand
    from orbit_lite.model.raft import VoteRequest as VoteRequest
    from orbit_lite.model.raft import VoteResponse as VoteResponse
    from orbit_lite.model.records import LaterCall as LaterCall
    from orbit_lite.model.records import Outcome as Outcome
    from orbit_lite.model.records import RecordedCall as RecordedCall
    from orbit_lite.model.transactions import Abort as Abort
    from orbit_lite.model.transactions import Acknowledge as Acknowledge
    from orbit_lite.model.transactions import Commit as Commit
    from orbit_lite.model.transactions import Prepare as Prepare
    from orbit_lite.model.transactions import QueryStatus as QueryStatus
    from orbit_lite.model.transactions import StateType as StateType
    from orbit_lite.model.transactions import StatusResponse as StatusResponse
    from orbit_lite.model.transactions import TransactionMessage as TransactionMessage
    from orbit_lite.model.transactions import TransactionOperation as TransactionOperation
    from orbit_lite.model.transactions import TransactionState as TransactionState
    from orbit_lite.model.transactions import TransactionVote as TransactionVote
    from orbit_lite.model.transactions import Vote as Vote
    from orbit_lite.model.transactions import VoteType as VoteType

_lazy.offer(__name__)
