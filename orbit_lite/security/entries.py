"""The log entries that record who may join a cluster, and whom it trusts.

Each entry becomes a JSON list: the name of its class, then its fields. No entry has a key or a secret in it. All times
are in seconds since 1970, by the clock of the node that proposed the entry.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, TypeAlias, get_args

from orbit_lite.errors import ParseError, quote
from orbit_lite.model._entries import UNREADABLE, read_entry, write_entry

__all__ = ["Enrol", "Entry", "Invite", "Issue", "Revoke", "Trust", "Withdraw", "decode", "encode"]


@dataclass(frozen=True, slots=True)
class Trust:
    """Trust a certificate authority, which signs from now on. root: its certificate, as PEM."""

    root: str
    expires: int


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Stop trusting a CA. digest: its certificate's digest."""

    digest: str


@dataclass(frozen=True, slots=True)
class Invite:
    """Admit anyone who knows a secret. proof: see `JoinToken.proof`. roles: as in an identity. once: single use."""

    proof: str
    roles: str
    expires: int
    once: bool


@dataclass(frozen=True, slots=True)
class Enrol:
    """Give an identity to somebody who knows a secret. The certificate is signed after this.

    serial, expires: the certificate's serial number and expiry. name: the requested name. now: see above.
    """

    proof: str
    cluster: str
    name: str
    serial: str
    expires: int
    now: int


@dataclass(frozen=True, slots=True)
class Issue:
    """Record a certificate before it is signed. uri: the identity. by: serial of the certificate that asks for it, or
    "" for the node that founds the cluster."""

    uri: str
    serial: str
    expires: int
    by: str
    now: int


@dataclass(frozen=True, slots=True)
class Revoke:
    """Revoke all certificates of a name, or the invitation with a proof."""

    name: str
    now: int


@dataclass(frozen=True, slots=True)
class _Refound:
    """The cluster was restored: end the invitations and the nodes' certificates. Others may be missing from the log."""


@dataclass(frozen=True, slots=True)
class _Bar:
    """Revoke a certificate that the old cluster revoked after the backup. authority: the digest of its CA."""

    serial: str
    uri: str
    expires: int
    authority: str


@dataclass(frozen=True, slots=True)
class _BarName:
    """Revoke the certificates of a name that are missing from the log."""

    name: str


Entry: TypeAlias = Trust | Withdraw | Invite | Enrol | Issue | Revoke | _Refound | _Bar | _BarName

_CLASSES: Final[dict[str, type[Entry]]] = {cls.__name__: cls for cls in get_args(Entry)}


def encode(entry: Entry) -> bytes:
    """Serialize an entry for the log."""
    return write_entry(entry)


def decode(data: bytes) -> Entry:
    """Read an entry. Raises ParseError."""
    try:
        return read_entry(_CLASSES, data)
    except UNREADABLE as error:
        raise ParseError(f"{quote(repr(data[:80]))} is no entry of this machine") from error
