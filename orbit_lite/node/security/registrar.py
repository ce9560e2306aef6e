"""Admits machines, renews and revokes certificates, and rotates the CA.

Every node has a registrar. It signs if the node has the CA's key and a signing tool; otherwise the caller asks another
node. It commits each certificate to the log before it signs, so that each can be revoked.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from orbit_lite.errors import AuthenticationError, ConfigurationError, Executed, OverloadedError, ParseError, quote
from orbit_lite.model import Identity, NodeId, Role
from orbit_lite.node.security.origin import Origin
from orbit_lite.node.security.record import (
    MACHINE,
    Enrol,
    Entry,
    Invite,
    Issue,
    Revoke,
    SecurityRecord,
    Trust,
    Withdraw,
    encode,
)
from orbit_lite.node.security.session import SessionLog
from orbit_lite.raft import RaftConsensus
from orbit_lite.rpc import FailedPrecondition, Unavailable
from orbit_lite.security.authority import Authority, check_hosts, draw_serial
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.signing.tools import can_sign
from orbit_lite.security.tokens import ID_LENGTH, SECRET_BYTES, JoinToken, fingerprint

_log = logging.getLogger("orbit_lite.security")


#: Unknown secrets that are looked up at once: each costs a request to the leader.
_MOST_LOOKED_UP: Final = 4
#: Certificates that are issued at once: each costs two processes. Others wait.
_MOST_MADE: Final = 4
#: Seconds for an entry to be committed.
_STEP: Final = 10.0


class Registrar:
    """Issues and revokes the cluster's certificates, and the invitations with which new machines join.

    Each node has one registrar. Call `open` before using it.

    Args:
        authority_file: the file with the key and certificate of the cluster's CA.
        cluster_file: the file with this node's own key and certificate.
        life: the lifetime of new certificates, in seconds.
        endpoints: returns the URLs of the nodes.
        is_member: returns whether a node id belongs to a current member. A machine that asks to join under such an
            id is refused.

    Attributes:
        authority: the cluster's CA with its private key, or None if this node has no copy.
    """

    def __init__(
        self,
        log: RaftConsensus | SessionLog,
        record: SecurityRecord,
        *,
        cluster: str,
        authority_file: Path,
        cluster_file: Path,
        life: float,
        endpoints: Callable[[], Sequence[str]],
        is_member: Callable[[NodeId], bool],
    ) -> None:
        self._log = log
        self._record = record
        self._cluster = self._cluster_id = cluster  # its name in certificates, which a restore keeps, and its id
        self._restore = ""  # the id of the restore that the certificates of nodes name
        self._unsettled: Origin | None = None
        self._file = authority_file
        self._cluster_file = cluster_file
        self._lifetime = life
        self._endpoints = endpoints
        self._is_member = is_member
        self._looked_up = 0
        self._turns = asyncio.Semaphore(_MOST_MADE)
        self._founding = asyncio.Lock()
        self.authority: Authority | None = None

    def open(self) -> None:
        """Load the cluster's certificate authority (CA) from its file, if this node has that file.

        Also read the cluster's name from the node's cluster file. Raises IoError and ConfigurationError.
        """
        self.authority = Authority.read(self._file)
        if self._cluster_file.exists():
            file, origin = ClusterFile.read(self._cluster_file), Origin.read(self._cluster_file.parent)
            self._cluster, self._restore = file.identity.cluster, file.founding
            if origin is not None and origin.founding == file.founding and not origin.is_settled:
                self._unsettled = origin

    @property
    def can_sign(self) -> bool:
        """Whether this node can sign certificates. It needs the current CA's key, and `openssl` or `cryptography`."""
        return self.authority is not None and not self.lacks and can_sign()

    @property
    def others(self) -> tuple[str, ...]:
        """The URLs of the cluster's nodes. A requester can try them if this node cannot sign certificates."""
        return tuple(self._endpoints())

    async def _propose(self, entry: Entry) -> str:
        """Commit an entry to the Raft log, and return the state machine's answer.

        Raises AuthenticationError if the state machine refuses the entry, and the errors of the log's `propose`.
        """
        answer = (await self._log.propose(MACHINE, encode(entry), timeout=_STEP)).decode()
        if answer.startswith("!"):
            raise AuthenticationError(answer[1:])
        return answer

    # ------------------------------------------------------------ certificates

    async def found(self) -> None:
        """In a new or restored cluster, write the CA and this node's certificate to the Raft log.

        This does nothing if the log already has them, or if this node has no copy of the CA.
        """
        async with self._founding:
            if self.authority is not None and self._unsettled is not None:
                await self._settle(self.authority, self._unsettled)
            if self.authority is None or self._record.authorities:
                return
            file = await asyncio.to_thread(ClusterFile.read, self._cluster_file)
            await self._propose(Trust(self.authority.pair.certificate, self.authority.expires))
            await self._propose(Issue(file.identity.uri, f"{file.serial:x}", file.expires, "", _now()))

    async def _settle(self, authority: Authority, origin: Origin) -> None:
        """After a restore from a backup, make the cluster trust exactly the CAs that this node's cluster file lists.

        This writes log entries that add the missing CAs and withdraw all others. It also records the node's own
        certificate in the log. If this method is interrupted, calling it again finishes the work.
        """
        await self._log.read(_STEP)
        file, record = await asyncio.to_thread(ClusterFile.read, self._cluster_file), self._record
        wanted = set(map(fingerprint, file.roots))

        async def withdraw_others() -> None:
            for digest in [digest for digest in record.authorities if digest not in {*wanted, record.newest}]:
                await self._propose(Withdraw(digest))

        await withdraw_others()
        for root in file.roots:
            if fingerprint(root) not in record.authorities:
                await self._propose(Trust(root, authority.expires))
                await withdraw_others()
        if f"{file.serial:x}" not in record.issued:
            await self._propose(Issue(file.identity.uri, f"{file.serial:x}", file.expires, "", _now()))
        await asyncio.to_thread(replace(origin, is_settled=True).write, self._cluster_file.parent)
        self._unsettled = None

    async def enrol(self, secret: str, name: str, hosts: Sequence[str]) -> ClusterFile | None:
        """Issue a key and a certificate to a machine that joins the cluster with the secret of an invitation.

        Return None if this node cannot sign certificates.

        Raises:
            AuthenticationError: the secret belongs to no valid invitation.
            OverloadedError: this node does not know the secret, and must catch up with the Raft leader to check it.
                But too many other requests are already waiting for that.
            ConfigurationError: another node or client has the name.
        """
        check_hosts(hosts)
        proof = JoinToken("", secret).proof
        if proof not in self._record.invitations:
            await self._catch_up()
        async with self._turns:
            return await self._admit(proof, name, hosts)

    async def _catch_up(self) -> None:
        """Wait until this node has caught up with the Raft leader, so that it knows the latest invitations to join."""
        if self._looked_up >= _MOST_LOOKED_UP:
            raise OverloadedError(f"{self._looked_up} others with unknown invitations want to join at this moment")
        self._looked_up += 1
        try:
            await self._log.read(_STEP)
        finally:
            self._looked_up -= 1

    async def _admit(self, proof: str, name: str, hosts: Sequence[str]) -> ClusterFile | None:
        invitation = self._record.invitations.get(proof)
        if invitation is None:  # write no log entry: anybody may try
            raise AuthenticationError("this invitation is used up, has expired, or was revoked: ask for another one")
        identity = Identity.named(self._cluster, name, frozenset(map(Role, invitation.roles.split("+"))))
        # Rules and revocation go by names. A node that has not become a member tries again, and one that was away until
        # its certificate expired comes back.
        if self._record.is_taken(identity.name, _now()):
            if identity.node_id is None:
                raise ConfigurationError(
                    f"somebody else is called {quote(name)}: choose another --name, or end that one's rights with "
                    "`orbit-lite cert revoke`"
                )
            if self._is_member(identity.node_id):
                raise ConfigurationError(
                    f"another node is called {quote(name)}: choose another --node-id, or remove that node with "
                    "`orbit-lite raft remove`"
                )
        if not self.can_sign:
            return None
        serial, now = draw_serial(), _now()
        expires = now + int(self._lifetime)
        uri = await self._propose(Enrol(proof, self._cluster, name, f"{serial:x}", expires, now))
        _log.info("%s has joined by an invitation", quote(uri))
        return await self._sign(Identity.parse(uri), serial, hosts)

    async def issue(self, identity: Identity, *, by: str, hosts: Sequence[str] = ()) -> ClusterFile | None:
        """Issue a key and a certificate for an identity. Return None if this node cannot sign certificates.

        Args:
            by: the serial number of the requester's certificate.

        Raises:
            AuthenticationError: the requester's certificate is revoked.
        """
        await self.found()
        if not self.can_sign:
            return None
        check_hosts(hosts)
        by = by.lower().lstrip("0")
        async with self._turns:
            serial, now = draw_serial(), _now()
            await self._propose(Issue(identity.uri, f"{serial:x}", now + int(self._lifetime), by, now))
            return await self._sign(identity, serial, hosts)

    async def _sign(self, identity: Identity, serial: int, hosts: Sequence[str]) -> ClusterFile:
        if identity._is_shared:  # it could speak in the name of any voter
            raise ParseError(f"a node of this cluster needs a name of its own, not {identity.name}")
        if self.authority is None or self.lacks:
            raise Unavailable("the authority is being replaced: try again", executed=Executed.NO)
        return await asyncio.to_thread(
            self.authority.issue,
            identity,
            serial=serial,
            now=_now(),
            life=self._lifetime,
            hosts=tuple(hosts),
            endpoints=self.others,
            roots=self._record.roots,
            cluster_id=self._cluster_id,
            founding=self._restore,
        )

    # ------------------------------------------------------------ for operators

    async def invite(self, roles: frozenset[Role], seconds: float, *, once: bool) -> JoinToken:
        """Create an invitation, and return the token with which other machines join.

        Args:
            seconds: the token's lifetime.
            once: whether only one machine may use the token.
        """
        await self.found()
        if not self._record.newest:
            raise FailedPrecondition("this cluster has no certificate authority")
        token = JoinToken.of(self._record.roots[-1], secrets.token_bytes(SECRET_BYTES))
        written = "+".join(role.value for role in Role if role in roles)
        await self._propose(Invite(token.proof, written, _now() + int(seconds), once))
        return token

    async def revoke(self, name: str) -> int:
        """Revoke certificates or an invitation, and return how many were newly revoked.

        Args:
            name: the name of a node or client, to revoke all its certificates. Or an invitation's join token or id,
                to revoke that invitation.
        """
        holders = (Identity.parse(issued.uri).name for issued in self._record.issued.values())
        if name.startswith("ORB1-") and name not in holders:
            name = JoinToken.parse(name.partition("@")[0]).proof
        elif name.startswith("("):  # as other commands show a node
            name = Identity.of_node(self._cluster, NodeId.parse(name)).name
        else:
            name = next((proof for proof in self._record.invitations if proof[:ID_LENGTH] == name), name)
        return int(await self._propose(Revoke(name, _now())))

    # ------------------------------------------------------------ the authority

    async def rotate(self, *, finish: bool) -> str:
        """Replace the CA with a new CA, and return the digest of the CA that signs now.

        The old CA stays trusted until this method is called with `finish`. Raises FailedPrecondition if finishing would
        lock out a member, or if this node does not have the current CA.
        """
        await self.found()
        if finish:
            if late := [name for name in self._record.late_nodes(_now()) if self._is_member(NodeId.parse(name))]:
                raise FailedPrecondition(
                    f"{quote(', '.join(late), 500)}: would be shut out, without a certificate of the new authority. "
                    "Start the node, or give it up with `orbit-lite cert revoke`"
                )
            for digest in tuple(self._record.authorities)[:-1]:
                await self._propose(Withdraw(digest))
            return self._record.newest
        if self.authority is None or self.authority.digest not in self._record.authorities:
            raise FailedPrecondition("this node does not have the authority: ask a voter")
        new = await asyncio.to_thread(Authority.found, _now(), self.authority)
        await self._propose(Trust(new.pair.certificate, new.expires))
        await self.keep(new)
        return new.digest

    async def replace_old_authority(self, now: float) -> None:
        """Replace the cluster's CA with a new CA if it expires soon.

        "Soon" means within twice the lifetime of a certificate. That leaves all nodes and clients enough time to
        get a certificate from the new CA at their regular renewal.
        """
        newest = self._record.authorities.get(self._record.newest)
        if newest is not None and newest.expires - now < 2 * self._lifetime and self.can_sign:
            _log.warning("the cluster's certificate authority is replaced, because it expires soon")
            await self.rotate(finish=False)

    async def keep(self, authority: Authority) -> None:
        """Save a CA with its private key in this node's CA file, and use it for signing from now on.

        Raises ParseError if the cluster does not trust that CA, and IoError if the file cannot be written.
        """
        if authority.digest not in self._record.authorities:
            raise ParseError("this is not an authority of the cluster")
        await asyncio.to_thread(authority.write, self._file)
        self.authority = authority

    @property
    def lacks(self) -> str:
        """The digest of the CA that now signs the cluster's certificates, if this node lacks that CA's private key.

        It is "" if the node has the key.
        """
        newest = self._record.newest
        return "" if self.authority is not None and self.authority.digest == newest else newest


def _now() -> int:
    return int(time.time())
