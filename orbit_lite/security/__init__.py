"""Authentication and authorization: the cluster's certificate authority (CA), certificates, tokens and permissions.

The names below load on first use, so that `bookmarks` can be imported without TLS and gRPC.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_lite.security.cluster_file import ClusterFile
    from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
    from orbit_lite.security.record import SecurityRecord
    from orbit_lite.security.tokens import JoinToken

__all__ = ["ClusterCredentials", "ClusterFile", "CredentialFiles", "JoinToken", "SecurityRecord"]

_MODULES = {
    "ClusterCredentials": "credentials",
    "ClusterFile": "cluster_file",
    "CredentialFiles": "credentials",
    "JoinToken": "tokens",
    "SecurityRecord": "record",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
