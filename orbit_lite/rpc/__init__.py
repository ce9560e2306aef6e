"""gRPC calls: channels, servers, statuses, deadlines, metadata. This package knows no message type.

Threads, pools and worker processes are loaded on first use, since many processes do not need them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_lite import _lazy
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.client.channel import Channel
from orbit_lite.rpc.client.retry import RetryBudget, RetryPolicy
from orbit_lite.rpc.context import CallContext, Peer, current_call, current_deadline, current_metadata, deadline_scope
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.method import Cardinality, Method
from orbit_lite.rpc.rpc_config import BreakerConfig, PoolConfig, RetryConfig, ServerConfig, TransportConfig
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.failures import status_of
from orbit_lite.rpc.server.serving import DrainResult, Server
from orbit_lite.rpc.wire.details import StatusDetail
from orbit_lite.rpc.wire.errors import (
    Aborted,
    AlreadyExists,
    Cancelled,
    DataLoss,
    DeadlineExceeded,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    OutOfRange,
    PermissionDenied,
    ResourceExhausted,
    RpcError,
    Unauthenticated,
    Unavailable,
    Unimplemented,
    UnknownError,
    rpc_error,
)
from orbit_lite.rpc.wire.metadata import Metadata, MetadataError
from orbit_lite.rpc.wire.status import Status

if TYPE_CHECKING:  # type checkers do not follow __getattr__
    from orbit_lite.rpc.client.balance.channel import BalancedChannel
    from orbit_lite.rpc.client.balance.resolve import Address
    from orbit_lite.rpc.client.blocking import BlockingChannel, BlockingStub, Replies
    from orbit_lite.rpc.client.pool import ConnectionPool, EndpointStats, PooledChannel, PoolStats
    from orbit_lite.rpc.server.workers import Worker, run_workers

__all__ = [
    "Aborted",
    "Address",
    "AlreadyExists",
    "BalancedChannel",
    "BlockingChannel",
    "BlockingStub",
    "BreakerConfig",
    "CallContext",
    "Cancelled",
    "Cardinality",
    "Channel",
    "ClientCall",
    "ConnectionPool",
    "DataLoss",
    "Deadline",
    "DeadlineExceeded",
    "DrainResult",
    "Endpoint",
    "EndpointStats",
    "FailedPrecondition",
    "Internal",
    "InvalidArgument",
    "Metadata",
    "MetadataError",
    "Method",
    "NotFound",
    "OutOfRange",
    "Peer",
    "PermissionDenied",
    "PoolConfig",
    "PoolStats",
    "PooledChannel",
    "Replies",
    "ResourceExhausted",
    "RetryBudget",
    "RetryConfig",
    "RetryPolicy",
    "RpcError",
    "Server",
    "ServerCall",
    "ServerConfig",
    "Status",
    "StatusDetail",
    "TransportConfig",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "UnknownError",
    "Worker",
    "current_call",
    "current_deadline",
    "current_metadata",
    "deadline_scope",
    "rpc_error",
    "run_workers",
    "status_of",
]


_lazy.offer(
    __name__,
    {
        "orbit_lite.rpc.client.balance.channel": "BalancedChannel",
        "orbit_lite.rpc.client.balance.resolve": "Address",
        "orbit_lite.rpc.client.blocking": "BlockingChannel BlockingStub Replies",
        "orbit_lite.rpc.client.pool": "ConnectionPool EndpointStats PooledChannel PoolStats",
        "orbit_lite.rpc.server.workers": "Worker run_workers",
    },
)
