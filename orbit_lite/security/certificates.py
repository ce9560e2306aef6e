"""What a certificate says: its subject and key for signing, and its names for verifying."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from orbit_lite._base.text import ip_of


@dataclass(frozen=True, slots=True)
class Pair:
    """A private key and its certificate, as PEM."""

    key: str = field(repr=False)
    certificate: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The contents of a certificate that is to be signed.

    Attributes:
        name: the human-readable common name.
        serial: the serial number: positive, and of at most 159 bits.
        expires: when the certificate expires, in seconds since 1970.
        uri: the holder's identity, or "" for a CA.
        hosts: names and addresses that clients may verify.
        serves: whether the holder may act as a server.
    """

    name: str
    serial: int
    expires: int
    uri: str = ""
    hosts: tuple[str, ...] = ()
    serves: bool = False


#: A wildcard stands for one whole label, the first, and at least two labels follow it.
_WILDCARD_LABEL = re.compile(r"^[a-z0-9-]+(?=(\.[a-z0-9-]+){2,}\Z)")


def is_for_host(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a result of `getpeercert` is valid for a host name or an IP address.

    OpenSSL checks that during a handshake, but must be told so before it has seen the certificate. A client that
    accepts nodes at any address cannot know in time. The rules here are those that Python gives OpenSSL.
    """
    alternatives = certificate.get("subjectAltName", ())
    address = ip_of(host)
    if address is not None:
        return any(kind == "IP Address" and ip_of(name.strip()) == address for kind, name in alternatives)
    names = [name for kind, name in alternatives if kind == "DNS"] or common_names(certificate)
    exact = host.encode("idna").decode("ascii").lower()
    wildcard = _WILDCARD_LABEL.sub("*", exact)
    return any(name.isascii() and name.lower() in (exact, wildcard) for name in names)


def common_names(certificate: Mapping[str, Any]) -> list[str]:
    """Return the common names in the subject of a result of `getpeercert`."""
    return [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
