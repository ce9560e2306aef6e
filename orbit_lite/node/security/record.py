"""The replicated state machine of CAs, invitations, and issued and revoked certificates.

Because it is replicated, a single-use invitation admits one machine whichever nodes are asked, and revoking a name
covers all its certificates. Expired certificates are dropped, since TLS refuses them anyway.

Each entry becomes a JSON list: the name of its class, then its fields. No entry has a key or a secret in it. All times
are in seconds since 1970, by the clock of the node that proposed the entry.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final, TypeAlias, get_args

from orbit_lite.actors.model.entries import UNREADABLE, read_entry, write_entry
from orbit_lite.errors import OrbitError, ParseError, quote
from orbit_lite.model import Identity, Role
from orbit_lite.model.formats import check_format
from orbit_lite.model.json import parse_json
from orbit_lite.security.tokens import fingerprint

#: The name of `SecurityRecord` in the log.
MACHINE: Final = "security"

#: What each kind of invitation grants. A voter holds the CA, so it can do what operators can.
INVITED: Final = {
    "voter": frozenset({Role.VOTER, Role.NODE, Role.OPERATOR}),
    "node": frozenset({Role.NODE}),
    "client": frozenset({Role.CLIENT}),
    "operator": frozenset({Role.CLIENT, Role.OPERATOR}),
}

_MOST_AUTHORITIES: Final = 4
_MOST_INVITATIONS: Final = 1_000
_MOST_CERTIFICATES: Final = 50_000
#: The most certificates of one identity, so that its renewals cannot exhaust the total.
_MOST_OF_ONE: Final = 100
_FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class Trust:
    """A log entry that adds a trusted certificate authority (CA), which signs from now on.

    Attributes:
        root: the CA's certificate, as PEM.
        expires: when the CA expires, in seconds since 1970.
    """

    root: str
    expires: int


@dataclass(frozen=True, slots=True)
class Withdraw:
    """A log entry that ends the trust in a CA.

    Attributes:
        digest: the digest of the CA's certificate.
    """

    digest: str


@dataclass(frozen=True, slots=True)
class Invite:
    """A log entry that creates an invitation: anyone who knows its secret may join the cluster.

    Attributes:
        proof: the hash of the secret; see `JoinToken.proof`.
        roles: the roles that the invitation grants, such as `voter+node`.
        expires: when the invitation expires, in seconds since 1970.
        once: whether the invitation can be used only once.
    """

    proof: str
    roles: str
    expires: int
    once: bool


@dataclass(frozen=True, slots=True)
class Enrol:
    """A log entry that uses an invitation to grant an identity. The certificate is signed after the entry commits.

    Attributes:
        proof: the hash of the invitation's secret.
        name: the requested name.
        serial: the certificate's serial number.
        expires: when the certificate expires, in seconds since 1970.
        now: the time on the proposing node, in seconds since 1970.
    """

    proof: str
    cluster: str
    name: str
    serial: str
    expires: int
    now: int


@dataclass(frozen=True, slots=True)
class Issue:
    """A Raft log entry that registers a new certificate. The certificate is signed after the entry commits.

    Attributes:
        uri: the identity in the certificate.
        by: the serial number of the requester's certificate, or "" for the node that founds the cluster.
    """

    uri: str
    serial: str
    expires: int
    by: str
    now: int


@dataclass(frozen=True, slots=True)
class Revoke:
    """A log entry that revokes certificates or an invitation.

    Attributes:
        name: either the name of a node or client, all of whose certificates are revoked, or the hash of the secret of
            the invitation that is revoked.
    """

    name: str
    now: int


@dataclass(frozen=True, slots=True)
class _Refound:
    """A log entry that is written after a cluster was restored from a backup.

    It cancels all invitations, and revokes the certificates of all nodes. From then on, the record also keeps the
    names of revoked clients. It needs them because certificates that were issued after the backup are missing from
    the log, and so can be revoked only by name.
    """


@dataclass(frozen=True, slots=True)
class _Bar:
    """A log entry that carries the revocation of a certificate over to a cluster that is restored from a backup.

    It is needed if the original cluster revoked the certificate after the backup was made. Without this entry, the
    restored cluster would accept the certificate again.

    Attributes:
        authority: the digest of the CA that signed the certificate.
    """

    serial: str
    uri: str
    expires: int
    authority: str


@dataclass(frozen=True, slots=True)
class _BarName:
    """A log entry that revokes those certificates of the client `name` that the log does not know.

    After a restore, the log lacks the certificates that were issued after the backup.
    """

    name: str


Entry: TypeAlias = Trust | Withdraw | Invite | Enrol | Issue | Revoke | _Refound | _Bar | _BarName

_CLASSES: Final[dict[str, type[Entry]]] = {cls.__name__: cls for cls in get_args(Entry)}


def encode(entry: Entry) -> bytes:
    """Serialize an entry for the log."""
    return write_entry(entry)


def decode(data: bytes) -> Entry:
    """Parse a log entry that `encode` wrote. Raises ParseError."""
    try:
        return read_entry(_CLASSES, data)
    except UNREADABLE as error:
        raise ParseError(f"{quote(repr(data[:80]))} is no entry of this machine") from error


@dataclass(frozen=True, slots=True)
class Issued:
    """The record of a certificate that has not expired.

    Attributes:
        uri: the identity in the certificate.
        authority: the digest of the CA that signed the certificate.
    """

    uri: str
    expires: int
    authority: str
    is_revoked: bool = False


class SecurityRecord:
    """The replicated state machine of a cluster's CAs, invitations and certificates.

    `apply` never raises, and reports each entry's result as text:

    - For an `Enrol` entry, the identity that was granted to the joining machine.
    - For a `Revoke` entry, how many certificates or invitations were revoked.
    - For other entries, an empty text.
    - For any entry that is refused, the character `!` followed by the reason.
    """

    def __init__(self) -> None:
        self._listeners: list[Callable[[], None]] = []
        self._authorities: dict[str, Trust] = {}  # by digest; the last one signs
        self._invitations: dict[str, Invite] = {}  # by proof
        self._issued: dict[str, Issued] = {}  # by serial
        # A restored log lacks the certificates since the backup, so it keeps revoked names. None: it lacks none.
        self._barred: set[str] | None = None

    # ------------------------------------------------------------ queries

    @property
    def authorities(self) -> Mapping[str, Trust]:
        """A live view of the trusted CAs, by digest. The last one signs."""
        return MappingProxyType(self._authorities)

    @property
    def invitations(self) -> Mapping[str, Invite]:
        """A read-only view of the open invitations to join the cluster, by the hash of their secret.

        It may still include invitations that have expired recently.
        """
        return MappingProxyType(self._invitations)

    @property
    def issued(self) -> Mapping[str, Issued]:
        """A read-only view of the issued certificates that have not expired, by serial number."""
        return MappingProxyType(self._issued)

    @property
    def roots(self) -> tuple[str, ...]:
        """The certificates of all trusted CAs, as PEM."""
        return tuple(trust.root for trust in self._authorities.values())

    @property
    def newest(self) -> str:
        """The digest of the current signing CA; "" if the cluster has none."""
        return next(reversed(self._authorities), "")

    def is_revoked(self, serial: str) -> bool:
        """Return whether the certificate with this serial number, as `getpeercert` returns it, is revoked."""
        known = self._issued.get(serial.lower().lstrip("0"))
        return known is not None and known.is_revoked

    def _is_barred(self, serial: str, identity: Identity) -> bool:
        """Return whether a client's certificate counts as revoked although the log has no record of it.

        After a restore from a backup, the log lacks the certificates that were issued after that backup. So they cannot
        be revoked by serial number. Instead, such a certificate counts as revoked if the name of its client has been
        revoked.
        """
        is_named = self._barred is not None and identity.name in self._barred and Role.NODE not in identity.roles
        return is_named and serial.lower().lstrip("0") not in self._issued

    @property
    def _realm(self) -> str:
        """The cluster's name, as written in the most recently issued node certificate; "" if there is none."""
        identities = (Identity.parse(issued.uri) for issued in reversed(self._issued.values()))
        return next((identity.cluster for identity in identities if Role.NODE in identity.roles), "")

    def has_valid(self, uri: str) -> bool:
        """Return whether an identity has a certificate that is not revoked."""
        return any(one.uri == uri and not one.is_revoked for one in self._issued.values())

    def is_taken(self, name: str, now: float) -> bool:
        """Return whether a node or client called `name` has a valid certificate at `now`, in seconds since 1970."""
        valid = (one for one in self._issued.values() if one.expires > now and not one.is_revoked)
        return any(one.authority in self._authorities and Identity.parse(one.uri).name == name for one in valid)

    def late_nodes(self, now: float) -> list[str]:
        """Return the names of the nodes that have not renewed their certificates since the CA was last replaced.

        Such a node has a valid certificate, but only from an older CA.

        Args:
            now: seconds since 1970.
        """
        by_name: dict[str, set[str]] = {}
        for one in self._issued.values():
            identity = Identity.parse(one.uri)
            if Role.NODE in identity.roles and one.expires > now and not one.is_revoked:
                by_name.setdefault(identity.name, set()).add(one.authority)
        return sorted(name for name, authorities in by_name.items() if self.newest not in authorities)

    def listen(self, listener: Callable[[], None]) -> None:
        """Call the listener after each change of CAs or revoked certificates. It must not raise."""
        self._listeners.append(listener)

    # ------------------------------------------------------------ entries

    def apply(self, _: int, data: bytes) -> bytes:
        """Apply a committed log entry, and return its result as encoded text.

        If the entry is refused, the text is the character `!` followed by the reason.
        """
        try:
            return self._apply(decode(data)).encode()
        except OrbitError as error:
            return f"!{error.message}".encode()

    def _apply(self, entry: Entry) -> str:
        match entry:
            case Trust():
                self._trust(entry)
            case Withdraw():
                self._withdraw(entry)
            case Invite():
                self._invite(entry)
            case Enrol():
                return self._enrol(entry)
            case Issue():
                self._issue(entry)
            case Revoke():
                return str(self._revoke(entry))
            case _Refound():
                self._refound()
            case _Bar():
                self._issued[entry.serial] = Issued(entry.uri, entry.expires, entry.authority, is_revoked=True)
                self._tell()
            case _BarName():
                self._bar(entry.name)
        return ""

    def _refound(self) -> None:
        self._invitations.clear()  # they may have been used or revoked since
        self._barred = self._barred or set()
        for serial, issued in self._issued.items():
            if Role.NODE in Identity.parse(issued.uri).roles:
                self._issued[serial] = replace(issued, is_revoked=True)
        self._tell()

    def _bar(self, name: str) -> None:
        if self._barred is not None:
            self._barred.add(name)
            self._tell()

    def _trust(self, entry: Trust) -> None:
        digest = fingerprint(entry.root)
        if digest in self._authorities:
            return
        if len(self._authorities) >= _MOST_AUTHORITIES:
            raise ParseError(f"{_MOST_AUTHORITIES} authorities are trusted: `orbit-lite cert rotate-ca --finish` first")
        self._authorities[digest] = entry
        self._tell()

    def _withdraw(self, entry: Withdraw) -> None:
        if entry.digest == self.newest:
            raise ParseError("this authority signs now: replace it first")
        if self._authorities.pop(entry.digest, None) is not None:
            self._invitations.clear()  # a thief of the old key could have made any of them
            self._tell()

    def _invite(self, entry: Invite) -> None:
        parse_roles(entry.roles)
        if len(self._invitations) >= _MOST_INVITATIONS:
            raise ParseError(f"{_MOST_INVITATIONS} invitations are open: revoke some, or wait until they expire")
        self._invitations[entry.proof] = entry

    def _enrol(self, entry: Enrol) -> str:
        self._sweep(entry.now)
        invitation = self._invitations.get(entry.proof)
        if invitation is None:
            raise ParseError("this invitation is used up, has expired, or was revoked: ask for another one")
        identity = Identity.named(entry.cluster, entry.name, parse_roles(invitation.roles))
        if identity.node_id is None and self.is_taken(identity.name, entry.now):
            raise ParseError(f"the name {quote(identity.name)} is taken: choose another --name")
        self._note(identity.uri, entry.serial, entry.expires)
        if invitation.once:
            del self._invitations[entry.proof]
        return identity.uri

    def _issue(self, entry: Issue) -> None:
        self._sweep(entry.now)
        if entry.by and (asking := self._issued.get(entry.by)) is not None and asking.is_revoked:
            raise ParseError(f"{quote(Identity.parse(asking.uri).name)} is revoked")
        self._note(Identity.parse(entry.uri).uri, entry.serial, entry.expires)

    def _note(self, uri: str, serial: str, expires: int) -> None:
        if len(self._issued) >= _MOST_CERTIFICATES:
            raise ParseError(f"the limit of {_MOST_CERTIFICATES} valid certificates is reached: wait until some expire")
        if sum(one.uri == uri and not one.is_revoked for one in self._issued.values()) >= _MOST_OF_ONE:
            name = Identity.parse(uri).name
            raise ParseError(f"{quote(name)} has {_MOST_OF_ONE} valid certificates: `orbit-lite cert revoke` ends them")
        if serial in self._issued:
            raise ParseError("another certificate has this serial number")
        self._issued[serial] = Issued(uri, expires, self.newest)

    def _revoke(self, entry: Revoke) -> int:
        self._sweep(entry.now)
        if self._invitations.pop(entry.name, None) is not None:
            return 1
        self._bar(entry.name)
        found = 0
        for serial, issued in self._issued.items():
            if not issued.is_revoked and Identity.parse(issued.uri).name == entry.name:
                self._issued[serial] = replace(issued, is_revoked=True)
                found += 1
        if found:
            self._tell()
        return found

    def _sweep(self, now: int) -> None:
        """Drop the CAs, certificates and invitations that have expired.

        The CA that signs new certificates is kept even if it has expired, so that it can be replaced by a new CA.
        """
        newest = self.newest
        for digest in [one for one, trust in self._authorities.items() if trust.expires <= now and one != newest]:
            del self._authorities[digest]
        self._issued = {serial: issued for serial, issued in self._issued.items() if issued.expires > now}
        self._invitations = {proof: one for proof, one in self._invitations.items() if one.expires > now}

    def _tell(self) -> None:
        for listener in self._listeners:
            listener()

    # ------------------------------------------------------------ snapshots

    def snapshot(self) -> bytes:
        """Serialize the CAs, invitations and certificates for a Raft snapshot."""
        document = {
            "format": _FORMAT,
            "authorities": [[trust.root, trust.expires] for trust in self._authorities.values()],
            "invitations": [[one.proof, one.roles, one.expires, one.once] for one in self._invitations.values()],
            "issued": [
                [serial, issued.uri, issued.expires, issued.authority, issued.is_revoked]
                for serial, issued in self._issued.items()
            ],
        }
        if self._barred is not None:
            document["barred"] = sorted(self._barred)
        return json.dumps(document).encode()

    def restore(self, data: bytes) -> None:
        """Replace the CAs, invitations and certificates with those in a Raft snapshot.

        Raises ParseError if the snapshot has a newer format than this release can read.
        """
        document = parse_json(data)
        check_format("the snapshot of the certificates", document["format"], _FORMAT, ParseError)
        self._authorities = {fingerprint(root): Trust(root, expires) for root, expires in document["authorities"]}
        self._invitations = {values[0]: Invite(*values) for values in document["invitations"]}
        self._issued = {serial: Issued(*values) for serial, *values in document["issued"]}
        self._barred = set(document["barred"]) if "barred" in document else None
        self._tell()


def parse_roles(text: str) -> frozenset[Role]:
    """Read roles such as `voter+node`. Raises ParseError."""
    try:
        return frozenset(map(Role, text.split("+")))
    except ValueError:
        raise ParseError(f"{quote(text)!r}: has a role other than {', '.join(role.value for role in Role)}") from None
