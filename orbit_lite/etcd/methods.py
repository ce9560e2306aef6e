"""The methods of etcd that the client calls, and which of them may run twice."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Generic, TypeVar

from orbit_lite._base.fast import FAST
from orbit_lite.codec import decode
from orbit_proto import etcdserverpb as pb

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Method(Generic[R]):
    """A unary gRPC method of etcd: its path, its response's class, and whether it is safe to run twice."""

    path: str
    response: type[R]
    is_idempotent: bool


_ID, _NUMBER = rb"[\x80-\xff]{0,9}[\x00-\x7f]", rb"[\x80-\xff]{0,8}[\x00-\x7f]"  # varints of 64 and 63 bits
#: A response with only a header: its length, cluster, member, revision and term.
_HEADER = re.compile(rb"\x0a[\x08-\x7f]\x08%b\x10%b\x18(%b)\x20%b" % (_ID, _ID, _NUMBER, _NUMBER)).fullmatch


class Revision(int):
    """A stand-in for the class of etcd's response to a put, which decodes only the revision.

    It skips the two 64-bit ids in the response's header, because they are slow to decode.
    """

    @staticmethod
    def FromString(data: bytes) -> int:  # noqa: N802  # the name by which a channel decodes
        """Return the revision in a serialized response of etcd.

        The usual byte layout is parsed here, for speed. Any other layout goes to the protobuf decoder.
        """
        if not FAST or (match := _HEADER(data)) is None or data[1] != len(data) - 2:
            return decode(pb.HeaderResponse, data).header.revision
        revision = 0
        for byte in match[1][::-1]:
            revision = revision << 7 | byte & 0x7F
        return revision


RANGE = Method("/etcdserverpb.KV/Range", pb.RangeResponse, is_idempotent=True)
# A second put or delete could undo what another client wrote after the first.
PUT = Method("/etcdserverpb.KV/Put", Revision, is_idempotent=False)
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
