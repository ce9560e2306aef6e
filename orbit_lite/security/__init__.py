"""Authentication and authorization: the cluster's certificate authority (CA), certificates, tokens and permissions.

`orbit_lite.node.security` applies them to a cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.security.cluster_file import ClusterFile as ClusterFile
    from orbit_lite.security.credentials import ClusterCredentials as ClusterCredentials
    from orbit_lite.security.credentials import CredentialFiles as CredentialFiles
    from orbit_lite.security.pem_credentials import PemCredentials as PemCredentials
    from orbit_lite.security.tokens import JoinToken as JoinToken

_lazy.offer(__name__)
