"""Authentication and authorization: the cluster's certificate authority (CA), certificates, tokens and permissions.

The names below load on first use, so that `bookmarks` can be imported without TLS and gRPC.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_lite import _lazy

if TYPE_CHECKING:
    from orbit_lite.security.cluster_file import ClusterFile
    from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
    from orbit_lite.security.record import SecurityRecord
    from orbit_lite.security.tokens import JoinToken

__all__ = ["ClusterCredentials", "ClusterFile", "CredentialFiles", "JoinToken", "SecurityRecord"]


_lazy.offer(
    __name__,
    {
        "orbit_lite.security.cluster_file": "ClusterFile",
        "orbit_lite.security.credentials": "ClusterCredentials CredentialFiles",
        "orbit_lite.security.record": "SecurityRecord",
        "orbit_lite.security.tokens": "JoinToken",
    },
)
