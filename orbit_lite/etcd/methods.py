"""The methods of etcd that the client calls, and which of them may run twice."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

from orbit_proto import etcdserverpb as pb

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Method(Generic[R]):
    """A unary gRPC method of etcd: its path, its response's class, and whether it is safe to run twice."""

    path: str
    response: type[R]
    is_idempotent: bool


RANGE = Method("/etcdserverpb.KV/Range", pb.RangeResponse, is_idempotent=True)
# A second put or delete could undo what another client wrote after the first.
PUT = Method("/etcdserverpb.KV/Put", pb.HeaderResponse, is_idempotent=False)
DELETE = Method("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeResponse, is_idempotent=False)
TXN = Method("/etcdserverpb.KV/Txn", pb.TxnResponse, is_idempotent=False)
IDEMPOTENT_TXN = Method(TXN.path, pb.TxnResponse, is_idempotent=True)
COMPACT = Method("/etcdserverpb.KV/Compact", pb.HeaderResponse, is_idempotent=True)
# A lease whose response was lost has no keys, and expires.
GRANT = Method("/etcdserverpb.Lease/LeaseGrant", pb.LeaseResponse, is_idempotent=True)
# A stream of one request and one response has the same bytes as a unary call.
RENEW = Method("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseResponse, is_idempotent=True)
REVOKE = Method("/etcdserverpb.Lease/LeaseRevoke", pb.HeaderResponse, is_idempotent=True)
AUTHENTICATE = Method("/etcdserverpb.Auth/Authenticate", pb.AuthenticateResponse, is_idempotent=True)
STATUS = Method("/etcdserverpb.Maintenance/Status", pb.StatusResponse, is_idempotent=True)
WATCH_PATH = "/etcdserverpb.Watch/Watch"
