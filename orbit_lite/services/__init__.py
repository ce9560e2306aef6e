"""Orbit's RPCs: the services that this process offers to peers, and the clients with which it calls others."""

from typing import TYPE_CHECKING

from orbit_lite import _lazy
from orbit_lite.services.actors.connection import OrbitConnectionService
from orbit_lite.services.actors.peers import PeerStreams
from orbit_lite.services.actors.service import ActorsService
from orbit_lite.services.actors.stream import InvocationStream
from orbit_lite.services.health import GrpcHealthService, HealthState, HealthWatch, OrbitHealthService, ServingStatus
from orbit_lite.services.health_client import HealthClient
from orbit_lite.services.raft.admin import RaftAdminClient, RaftAdminService, RaftMemberReport, RaftReport
from orbit_lite.services.raft.service import RaftServer, raft_services, start_raft_server
from orbit_lite.services.raft.transport import GrpcRaftTransport
from orbit_lite.services.reflection import reflection_services
from orbit_lite.services.reflection_client import ReflectionClient
from orbit_lite.services.transactions.coordination import TransactionsService
from orbit_lite.services.transactions.participation import TransactionPeers, TransactionPeerService
from orbit_lite.services.transactions.sender import BroadcastResult, Delivery, GrpcTransactionMessageSender
from orbit_lite.services.transactions.service import OrbitTransactionService

if TYPE_CHECKING:  # `admin` builds on this package, so these load on first use
    from orbit_lite._admin.status.activity import ActivityClient, ActivityService, NodeActivity
    from orbit_lite._admin.status.diagnosis import Contact, DiagnosisClient, DiagnosisService, Examination
    from orbit_lite._admin.status.reports import (
        ActorListing,
        ActorReport,
        Announcement,
        DrainSummary,
        NodeReport,
        NodeView,
        TransactionListing,
    )
    from orbit_lite._admin.status.service import AdminClient, DrainOutcome, NodeAdministration, NodeAdminService

__all__ = [
    "ActivityClient",
    "ActivityService",
    "ActorListing",
    "ActorReport",
    "ActorsService",
    "AdminClient",
    "Announcement",
    "BroadcastResult",
    "Contact",
    "Delivery",
    "DiagnosisClient",
    "DiagnosisService",
    "DrainOutcome",
    "DrainSummary",
    "Examination",
    "GrpcHealthService",
    "GrpcRaftTransport",
    "GrpcTransactionMessageSender",
    "HealthClient",
    "HealthState",
    "HealthWatch",
    "InvocationStream",
    "NodeActivity",
    "NodeAdminService",
    "NodeAdministration",
    "NodeReport",
    "NodeView",
    "OrbitConnectionService",
    "OrbitHealthService",
    "OrbitTransactionService",
    "PeerStreams",
    "RaftAdminClient",
    "RaftAdminService",
    "RaftMemberReport",
    "RaftReport",
    "RaftServer",
    "ReflectionClient",
    "ServingStatus",
    "TransactionListing",
    "TransactionPeerService",
    "TransactionPeers",
    "TransactionsService",
    "raft_services",
    "reflection_services",
    "start_raft_server",
]


_lazy.offer(
    __name__,
    {
        "orbit_lite._admin.status.activity": "ActivityClient ActivityService NodeActivity",
        "orbit_lite._admin.status.diagnosis": "Contact DiagnosisClient DiagnosisService Examination",
        "orbit_lite._admin.status.reports": (
            "ActorListing ActorReport Announcement DrainSummary NodeReport NodeView TransactionListing"
        ),
        "orbit_lite._admin.status.service": "AdminClient DrainOutcome NodeAdministration NodeAdminService",
    },
)
