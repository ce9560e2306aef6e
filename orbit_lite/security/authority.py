"""The cluster's certificate authority (CA). It issues keys and certificates to nodes, operators and clients.

Every voter keeps a copy in a file, so the founder may fail. The key is in no log or snapshot. The old CA
cross-signs a new one, so peers that know only the old CA accept the new certificates.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from orbit_lite.errors import ConfigurationError, ParseError, quote
from orbit_lite.model import Identity, Role
from orbit_lite.security.certificates import Pair, Subject
from orbit_lite.security.cluster_file import ClusterFile, blocks, read_private, write_private
from orbit_lite.security.signing.tools import sign
from orbit_lite.security.tokens import fingerprint

#: Seconds. Ten years, like the CAs of most clusters; it can be rotated at any time.
AUTHORITY_LIFE: Final = 3650 * 86_400

#: Names, IPv4 and IPv6 addresses. `signing` tells them apart.
_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?|[0-9a-fA-F:.]{2,45}", re.ASCII)
_MOST_HOSTS: Final = 8
#: The prefix of the common name in the certificates of a restored cluster's nodes. The id of the restore follows.
_RESTORED: Final = "orbit-lite restored "


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority (CA), which signs the certificates of a cluster.

    Attributes:
        pair: the CA's key and certificate.
        expires: when the CA expires, in seconds since 1970.
        cross: a chain of up to three PEM certificates, by which peers that trust only an older CA can verify this
            CA. The first is this CA's certificate as signed by its predecessor. The next is the predecessor's as
            signed by the CA before it, and so on.
    """

    pair: Pair
    expires: int
    cross: tuple[str, ...] = field(default=(), repr=False)

    @classmethod
    def found(cls, now: int, before: Authority | None = None, *, life: int = AUTHORITY_LIFE) -> Self:
        """Create a new CA. Blocks, and raises the errors of `sign`.

        Args:
            now: seconds since 1970.
            before: the CA to replace, which cross-signs the new CA.
            life: the new CA's lifetime, in seconds.
        """
        serial, expires = draw_serial(), now + life
        subject = Subject(name=f"orbit-lite authority {serial % 0xFFFFFFFF:08x}", serial=serial, expires=expires)
        pair = sign(subject, now)
        if before is None:
            return cls(pair, expires)
        crossed = Subject(name=subject.name, serial=draw_serial(), expires=min(expires, before.expires))
        return cls(pair, expires, (sign(crossed, now, before.pair, key=pair.key).certificate, *before.cross[:2]))

    @property
    def digest(self) -> str:
        """The digest of the CA's certificate, as a join token contains it."""
        return fingerprint(self.pair.certificate)

    def issue(
        self,
        identity: Identity,
        *,
        serial: int,
        now: int,
        life: float,
        hosts: tuple[str, ...] = (),
        endpoints: tuple[str, ...] = (),
        roots: tuple[str, ...] = (),
        cluster_id: str = "",
        founding: str = "",
    ) -> ClusterFile:
        """Generate a key and a certificate for an identity, and return them as a cluster file.

        This method blocks. It raises the errors of `sign`, ParseError for an invalid host, and ConfigurationError
        if the CA has expired.

        Args:
            life: the certificate's lifetime in seconds. The certificate never outlasts the CA.
            hosts: a node's host names and IP addresses, for clients that verify the host instead of the identity.
            endpoints: the URLs of the cluster's nodes.
            roots: the certificates of all CAs that the cluster trusts. By default that is only this CA.
            cluster_id: the cluster's current id, if a restore from a backup has changed it.
            founding: if the cluster was restored from a backup, the id of that restore. It is written into a node's
                certificate, and nodes accept each other only if their certificates have the same such id.
        """
        founding = founding if Role.NODE in identity.roles else ""
        check_hosts(hosts)
        expires = min(now + int(life), self.expires)
        if expires <= now:
            raise ConfigurationError("the cluster's certificate authority has expired: `orbit-lite cert rotate-ca`")
        subject = Subject(
            name=_RESTORED + founding if founding else "orbit-lite",
            serial=serial,
            expires=expires,
            uri=identity.uri,
            hosts=tuple(dict.fromkeys(("localhost", *hosts[:_MOST_HOSTS]))),
            serves=Role.NODE in identity.roles,
        )
        pair = sign(subject, now, self.pair)
        return ClusterFile(
            identity=identity,
            serial=serial,
            issued=now,
            expires=expires,
            endpoints=endpoints,
            key=pair.key,
            chain=(pair.certificate, *self.cross[: len(roots[1:])]),
            roots=roots or (self.pair.certificate,),
            renamed="" if cluster_id == identity.cluster else cluster_id,
            founding=founding,
        )

    # ------------------------------------------------------------ its file

    @property
    def text(self) -> str:
        """The text of the CA's file, which includes its private key."""
        return "\n".join((f"expires: {self.expires}", self.pair.key, self.pair.certificate, *self.cross)) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the text of a CA's file. Raises ConfigurationError, which never quotes the text."""
        keys, certificates = blocks(text, "PRIVATE KEY"), blocks(text, "CERTIFICATE")
        written = re.match(r"expires: ([0-9]{1,12})\n", text, re.ASCII)
        if len(keys) != 1 or not certificates or written is None:
            raise ConfigurationError("this is no file of a certificate authority")
        return cls(Pair(keys[0], certificates[0]), int(written[1]), tuple(certificates[1:]))

    @classmethod
    def read(cls, path: Path) -> Self | None:
        """Read a CA from a file. Return None if the file does not exist. Raises IoError, ConfigurationError."""
        if not path.exists():
            return None
        text = read_private(path)
        try:
            return cls.parse(text)
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error.message}") from None

    def write(self, path: Path) -> None:
        """Write the CA to a file atomically, readable only by the file's owner. Raises IoError."""
        write_private(path, self.text)


def check_hosts(hosts: Sequence[str]) -> None:
    """Raise ParseError unless a certificate can have these host names and addresses."""
    for host in hosts[:_MOST_HOSTS]:
        if not _HOST.fullmatch(host):
            raise ParseError(f"{quote(host)!r} is neither a host name nor an address")


def draw_serial() -> int:
    """Return a new serial number: nobody can guess it, so nobody can prepare a certificate that collides with it."""
    return secrets.randbits(126) | 1 << 126
