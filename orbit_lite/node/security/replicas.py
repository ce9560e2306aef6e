"""Creates the certificate files for a cluster of identical replicas.

Such a cluster has no disk for a certificate authority (CA), and no Raft to issue certificates. So the CA stays in a
folder on the operator's machine. All nodes share one certificate, which is valid for any node id.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.model import Identity
from orbit_lite.model.identity import ANY_NODE
from orbit_lite.node.security.record import INVITED
from orbit_lite.security.authority import Authority, draw_serial
from orbit_lite.security.cluster_file import ClusterFile

#: Seconds for which the certificates are valid.
_LIFE: Final = 365 * 86_400
_AUTHORITY: Final = "authority.pem"
_NODE: Final = "node.pem"
_CLIENT_NAME: Final = re.compile(r"(?!(?i:authority|node|operator)$)\w[\w.@-]{0,99}")


def create_files(folder: Path, cluster_id: str | None, clients: Sequence[str], now: int) -> dict[Path, ClusterFile]:
    """Write credential files for the nodes, the operator and the clients into `folder`. Return them by path.

    The certificates are signed by the certificate authority (CA) in the folder, which is created if it is missing.
    Credential files that are already in the folder get new certificates.

    Args:
        cluster_id: the cluster's id. None takes the id from the folder's files, or "default" if there are none.
        clients: the names of the clients for which files are added.
        now: seconds since 1970.

    Raises:
        ConfigurationError: for example, a name is invalid, or the folder belongs to another cluster. Nothing was
            written.
        IoError: a file cannot be read or written.
    """
    authority = Authority.read(folder / _AUTHORITY)
    earlier = {path: ClusterFile.read(path) for path in sorted(folder.glob("*.pem")) if path.name != _AUTHORITY}
    for path, file in earlier.items():
        if authority is None or file.roots != (authority.pair.certificate,) or file.endpoints:
            raise ConfigurationError(f"`cert create` has not made {path} with this {_AUTHORITY}: name another folder")
        cluster_id = cluster_id or file.identity.cluster
        if cluster_id != file.identity.cluster:
            raise ConfigurationError(f"{folder} is for cluster {file.identity.cluster!r}: name another folder")
    identities = _identities(folder, cluster_id or "default", clients if clients or earlier else ["client"])
    identities |= {path: file.identity for path, file in earlier.items()}
    if authority is None:
        authority = Authority.found(now)
        authority.write(folder / _AUTHORITY)
    files = {
        path: authority.issue(identity, serial=draw_serial(), now=now, life=_LIFE)
        for path, identity in identities.items()
    }
    for path, file in files.items():
        file.write(path)
    return files


def _identities(folder: Path, cluster_id: str, clients: Sequence[str]) -> dict[Path, Identity]:
    identities = {
        folder / _NODE: Identity(cluster_id, ANY_NODE, INVITED["node"]),
        folder / "operator.pem": Identity(cluster_id, "operator", INVITED["operator"]),
    }
    for name in clients:
        if not _CLIENT_NAME.fullmatch(name):
            raise ConfigurationError(
                f"{quote(name)!r} cannot name a client's file: use letters, digits and - . @, and neither authority, "
                "node nor operator"
            )
        identities[folder / f"{name}.pem"] = Identity(cluster_id, name, INVITED["client"])
    return identities
