"""The cluster file: everything that a program needs to call a cluster, in one file.

It is a PEM file whose first lines say which cluster it is for. OpenSSL skips such lines, so every tool that takes
certificates takes this file, too:

    identity: orbit://shop/node-2?roles=voter+node+operator
    serial: 1f0c…                        of the certificate
    issued: 1793785600                   seconds since 1970
    expires: 1801561600
    endpoints: https://10.0.0.1:50051, https://10.0.0.2:50051
    -----BEGIN PRIVATE KEY-----          of the identity
    -----BEGIN CERTIFICATE-----          of the identity, then those that lead from it to an older authority
    -----BEGIN CERTIFICATE-----          of each authority that is trusted: Go reads no other kind of block
    -----BEGIN TRUSTED CERTIFICATE-----  the same again, which tells them from the chain

Anyone who has the file can act as its identity. So only its owner may read it, and we refuse one that others can read.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from orbit_lite._base.files import as_io_error, make_directory, replacing
from orbit_lite._base.system.files import mode_allows, patiently, user_id
from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import decode, trim
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import Identity
from orbit_lite.model.formats import check_format

#: The file in a voter's `data_dir` with the CA.
AUTHORITY_FILE: Final = "authority.pem"
#: The version of the file's format. Later versions state their number in a line `format`, below `identity`.
_FORMAT: Final = 1
#: Larger than any key, certificates of two CAs and the endpoints of many nodes.
_MOST_BYTES: Final = 256 * 1024

_BLOCK = re.compile(r"-----BEGIN ([A-Z ]{1,40})-----\s[A-Za-z0-9+/=\s]{1,65536}-----END \1-----", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFile:
    """The content of a cluster file: an identity with its key and certificates, and the addresses of the nodes.

    Attributes:
        serial: the certificate's serial number.
        issued: when the certificate was issued, in seconds since 1970.
        expires: when the certificate expires, in seconds since 1970.
        endpoints: the URLs of nodes.
        key: the private key, as PEM.
        chain: the certificate, followed by any cross-signed certificates that link its CA to older CAs.
        roots: the certificates of the trusted CAs.
        renamed: the cluster's new id, if a restore from a backup has changed it, or else "". The identities in
            certificates still contain the original id.
        founding: in a node's file, the id of the restore that created the cluster, as written in the node's
            certificate. It is "" if the cluster was never restored, and in a client's file.
    """

    identity: Identity
    serial: int
    issued: int
    expires: int
    endpoints: tuple[str, ...]
    key: str = field(repr=False)
    chain: tuple[str, ...] = field(repr=False)
    roots: tuple[str, ...] = field(repr=False)
    renamed: str = ""
    founding: str = ""

    @property
    def _cluster_id(self) -> str:
        return self.renamed or self.identity.cluster

    @property
    def text(self) -> str:
        """This object in the format of a cluster file: `name: value` lines, then the key and certificates as PEM."""
        lines = (
            f"identity: {self.identity.uri}",
            f"serial: {self.serial:x}",
            f"issued: {self.issued}",
            f"expires: {self.expires}",
            f"endpoints: {', '.join(self.endpoints)}",
            *(f"{name}: {text}" for name, text in (("renamed", self.renamed), ("founding", self.founding)) if text),
            self.key,
            *self.chain,
            *self.roots,
            *(root.replace(" CERTIFICATE-", " TRUSTED CERTIFICATE-") for root in self.roots),
        )
        return "\n".join(lines) + "\n"

    @classmethod
    def parse(cls, text: str) -> ClusterFile:
        """Parse the text of a cluster file.

        Raises ConfigurationError if the text is invalid. The error never quotes the text, which has a private key.
        """
        head = header(text)
        if re.fullmatch(r"[1-9][0-9]{0,8}", version := head.get("format", "")):
            check_format("this cluster file", int(version), _FORMAT)
        keys, chain, roots = (blocks(text, kind) for kind in ("PRIVATE KEY", "CERTIFICATE", "TRUSTED CERTIFICATE"))
        roots = [root.replace(" TRUSTED ", " ") for root in roots]
        chain = [certificate for certificate in chain if certificate not in roots]
        try:
            if len(keys) != 1 or not chain or not roots:
                raise ValueError("blocks")
            return cls(
                identity=Identity.parse(head["identity"]),
                serial=int(head["serial"], 16),
                issued=int(head["issued"]),
                expires=int(head["expires"]),
                endpoints=tuple(filter(None, map(trim, head["endpoints"].split(",")))),
                renamed=head.get("renamed", ""),
                founding=head.get("founding", ""),
                key=keys[0],
                chain=tuple(chain),
                roots=tuple(roots),
            )
        except (LookupError, ValueError, OrbitError):
            raise ConfigurationError(
                "this is no cluster file: `orbit-lite cert export` writes one, on a machine of the cluster"
            ) from None

    @classmethod
    def read(cls, path: Path) -> ClusterFile:
        """Read a file. Raises IoError, and ConfigurationError if others can read it or it is damaged."""
        text = read_private(path)
        try:
            return cls.parse(text)
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error.message}") from None

    def write(self, path: Path) -> None:
        """Write the file atomically, readable only by its owner. Raises IoError."""
        write_private(path, self.text)


def header(text: str) -> dict[str, str]:
    """Return the `name: value` lines before the first PEM block, as a dict."""
    lines = (line.partition(":") for line in text.partition("-----BEGIN")[0].splitlines())
    return {trim(name): trim(value) for name, colon, value in lines if colon}


def blocks(text: str, kind: str) -> list[str]:
    """Return the PEM blocks of one kind, such as `CERTIFICATE`."""
    return ["\n".join(map(trim, match[0].split("\n"))) for match in _BLOCK.finditer(text) if match[1] == kind]


def read_private(path: Path) -> str:
    """Return the text of a file that holds a key. Raises IoError, and ConfigurationError if others can read it."""
    with as_io_error(path), patiently(lambda: path.open("rb")) as file:
        about = os.fstat(file.fileno())
        data = file.read(_MOST_BYTES + 1)
    if _is_exposed(about):
        raise ConfigurationError(f"{path} holds a key, and others can read it: chmod 600 {shell_word(path)}")
    if len(data) > _MOST_BYTES:
        raise ConfigurationError(f"{path} is larger than {_MOST_BYTES} bytes")
    try:
        return decode(data)
    except ValueError as error:
        raise ConfigurationError(f"{path} {error}") from None


def _is_exposed(about: os.stat_result) -> bool:
    """Return whether a file's permissions give access to users other than its owner.

    There is one exception. If the file belongs to another user than the current one, read permission for the file's
    group is tolerated, because Kubernetes mounts secrets that way.
    """
    return mode_allows(about, 0o077 if about.st_uid == user_id() else 0o037)


def write_private(path: Path, text: str, *, follows: bool = False) -> None:
    """Atomically write a file that holds a private key, readable only by its owner. Raises IoError.

    Args:
        follows: what to do if `path` is a symbolic link. True replaces the link's target, and False replaces the
            link itself. Pass True for a path that a user has given explicitly.
    """
    with as_io_error(path):
        make_directory(path.absolute().parent)
        with replacing(path, follows=follows) as file:
            file.write(text.encode())
