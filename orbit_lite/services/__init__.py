"""Orbit's RPCs: the services that this process offers to peers, and the clients with which it calls others.

Its folders and files have these subjects:

    app                       `RaftApp`, and the other parts of a program that serves without a node
    raft                      Raft over gRPC: its transport, its server, and the calls for operators
    connection, transactions  the stream on which Orbit-RS calls actors; its transaction messages
    health, reflection        health and reflection, with their clients beside them
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.model import NodeView as NodeView
    from orbit_lite.node.admin.status.client import AdminClient as AdminClient
    from orbit_lite.node.admin.status.reports import ActorListing as ActorListing
    from orbit_lite.node.admin.status.reports import ActorReport as ActorReport
    from orbit_lite.node.admin.status.reports import DrainSummary as DrainSummary
    from orbit_lite.node.admin.status.reports import NodeReport as NodeReport
    from orbit_lite.node.admin.status.reports import TransactionListing as TransactionListing
    from orbit_lite.node.services.actors.service import ActorsService as ActorsService
    from orbit_lite.node.services.transactions.coordination import TransactionsService as TransactionsService
    from orbit_lite.services.connection.service import OrbitConnectionService as OrbitConnectionService
    from orbit_lite.services.connection.stream import InvocationStream as InvocationStream
    from orbit_lite.services.health import GrpcHealthService as GrpcHealthService
    from orbit_lite.services.health import HealthState as HealthState
    from orbit_lite.services.health import HealthWatch as HealthWatch
    from orbit_lite.services.health import ServingStatus as ServingStatus
    from orbit_lite.services.health_client import HealthClient as HealthClient
    from orbit_lite.services.orbit_health import OrbitHealthService as OrbitHealthService
    from orbit_lite.services.raft.admin import RaftAdminClient as RaftAdminClient
    from orbit_lite.services.raft.admin import RaftAdminService as RaftAdminService
    from orbit_lite.services.raft.admin import RaftMemberReport as RaftMemberReport
    from orbit_lite.services.raft.admin import RaftReport as RaftReport
    from orbit_lite.services.raft.service import RaftServer as RaftServer
    from orbit_lite.services.raft.service import raft_services as raft_services
    from orbit_lite.services.raft.service import start_raft_server as start_raft_server
    from orbit_lite.services.raft.transport import GrpcRaftTransport as GrpcRaftTransport
    from orbit_lite.services.reflection import reflection_services as reflection_services
    from orbit_lite.services.reflection_client import ReflectionClient as ReflectionClient
    from orbit_lite.services.transactions.deliveries import BroadcastFailed as BroadcastFailed
    from orbit_lite.services.transactions.deliveries import BroadcastResult as BroadcastResult
    from orbit_lite.services.transactions.deliveries import Delivery as Delivery
    from orbit_lite.services.transactions.sender import GrpcTransactionMessageSender as GrpcTransactionMessageSender
    from orbit_lite.services.transactions.service import OrbitTransactionService as OrbitTransactionService

_lazy.offer(__name__)
