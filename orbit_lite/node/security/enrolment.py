"""`orbit.lite.Enrolment`: issues certificates to machines, and the CA's key to voters.

A joining machine has only a token. It first fetches the cluster's CA certificates over an unverified connection. If one
matches the token's digest, it reconnects, verifies the node against that CA, and sends the secret.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from orbit_lite._base.runtime.host import ssl
from orbit_lite.errors import AuthenticationError, ConnectError, quote
from orbit_lite.model import Identity, Role
from orbit_lite.node.security.record import SecurityRecord, parse_roles
from orbit_lite.node.security.registrar import Registrar
from orbit_lite.rpc import Channel, TransportConfig, current_call
from orbit_lite.rpc.tls import restrict_to_http2
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile, blocks
from orbit_lite.security.signing.tools import SIGNING_ADVICE
from orbit_lite.security.tokens import JoinToken, fingerprint
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.security")

#: Seconds to connect, and seconds for a request, which waits for a log entry and for the signing programs.
_PATIENCE: Final = 5.0
_REQUEST: Final = 20.0


class EnrolmentService(lite.EnrolmentBase):
    """Serves a node's `Registrar`, which issues certificates, over gRPC. `permissions` says who may call what."""

    def __init__(self, registrar: Registrar, record: SecurityRecord) -> None:
        self._registrar = registrar
        self._record = record

    async def introduce(self, introduce_request: lite.IntroduceRequest) -> lite.IntroduceResponse:
        return lite.IntroduceResponse(authorities=list(self._record.roots))

    async def enrol(self, enrol_request: lite.EnrolRequest) -> lite.Credentials:
        asked = enrol_request
        return self._answer(await self._registrar.enrol(asked.secret, asked.name, asked.hosts))

    async def renew(self, renew_request: lite.RenewRequest) -> lite.Credentials:
        identity, certificate = _caller()
        hosts = renew_request.hosts or [name.strip() for kind, name in certificate["subjectAltName"] if kind != "URI"]
        return self._answer(await self._registrar.issue(identity, by=certificate["serialNumber"], hosts=hosts))

    async def issue(self, issue_request: lite.IssueRequest) -> lite.Credentials:
        caller, certificate = _caller()
        identity = Identity.named(caller.cluster, issue_request.name, parse_roles(issue_request.roles))
        return self._answer(await self._registrar.issue(identity, by=certificate["serialNumber"]))

    def _answer(self, file: ClusterFile | None) -> lite.Credentials:
        if file is None:
            return lite.Credentials(others=list(self._registrar.others))
        return lite.Credentials(file=file.text)

    async def fetch_authority(self, fetch_authority_request: lite.FetchAuthorityRequest) -> lite.FetchAuthorityResponse:
        authority = self._registrar.authority
        if authority is None or authority.digest != fetch_authority_request.digest:
            return lite.FetchAuthorityResponse()
        call = current_call()
        _log.info("%s has fetched the key of the certificate authority", quote(str(call and call.identity)))
        return lite.FetchAuthorityResponse(file=authority.text)

    async def invite(self, invite_request: lite.InviteRequest) -> lite.InviteResponse:
        asked = invite_request
        token = await self._registrar.invite(parse_roles(asked.roles), asked.seconds, once=asked.once)
        return lite.InviteResponse(token=token.text)

    async def revoke(self, revoke_request: lite.RevokeRequest) -> lite.RevokeResponse:
        count = await self._registrar.revoke(revoke_request.name)
        return lite.RevokeResponse(count=count, is_barred=revoke_request.name in (self._record._barred or ()))

    async def rotate(self, rotate_request: lite.RotateRequest) -> lite.RotateResponse:
        return lite.RotateResponse(digest=await self._registrar.rotate(finish=rotate_request.finish))

    async def report(self, certificate_report_request: lite.CertificateReportRequest) -> lite.CertificateReport:
        record = self._record
        return lite.CertificateReport(
            authorities=[
                lite.CertificateReportAuthority(digest, trust.expires) for digest, trust in record.authorities.items()
            ],
            certificates=[
                lite.CertificateReportCertificate(one.uri, serial, one.expires, one.authority, one.is_revoked)
                for serial, one in record.issued.items()
            ],
            invitations=[
                lite.CertificateReportInvitation(one.proof, one.roles, one.expires, one.once)
                for one in record.invitations.values()
            ],
            can_sign=self._registrar.can_sign,
        )


def _caller() -> tuple[Identity, Mapping[str, Any]]:
    """Return the caller's identity and certificate. Raises AuthenticationError."""
    call = current_call()
    certificate = None if call is None else call.peer.certificate
    identity = Identity.of_certificate(certificate)
    if certificate is None or identity is None:
        raise AuthenticationError("this needs a certificate of the cluster")
    return identity, certificate


# ---------------------------------------------------------------- the other side


class EnrolmentClient:
    """A client of one node's Enrolment service, which issues and revokes certificates.

    Args:
        channel: a channel to the node, as `lite.EnrolmentStub` takes it.
    """

    def __init__(self, channel: Any) -> None:
        self._stub = lite.EnrolmentStub(channel)

    async def roots(self) -> tuple[str, ...]:
        """Return the certificates of the CAs that the cluster trusts, as PEM."""
        answer = await self._stub.introduce(lite.IntroduceRequest(), timeout=_REQUEST)
        return tuple(root for text in answer.authorities for root in blocks(text, "CERTIFICATE"))

    async def enrol(self, token: JoinToken, name: str, hosts: Sequence[str]) -> ClusterFile | tuple[str, ...]:
        """Exchange a join token for credentials. If the node cannot sign, return the URLs of other nodes to ask."""
        request = lite.EnrolRequest(secret=token.secret, name=name, hosts=list(hosts))
        return _read(await self._stub.enrol(request, timeout=_REQUEST))

    async def renew(self, hosts: Sequence[str] = ()) -> ClusterFile | tuple[str, ...]:
        """Ask the node for a new key and certificate for this client's identity, and return them as a cluster file.

        If the node cannot sign certificates, return the URLs of other nodes to ask.
        """
        return _read(await self._stub.renew(lite.RenewRequest(hosts=list(hosts)), timeout=_REQUEST))

    async def issue(self, name: str, roles: frozenset[Role]) -> ClusterFile | tuple[str, ...]:
        """Return credentials for another identity, or the URLs of other nodes if this node cannot sign."""
        return _read(await self._stub.issue(lite.IssueRequest(name, _written(roles)), timeout=_REQUEST))

    async def fetch_authority(self, digest: str) -> Authority | None:
        """Fetch a certificate authority (CA) from the node, including its private key.

        Return None if the node does not have that CA.

        Args:
            digest: the digest of the CA's certificate.
        """
        answer = await self._stub.fetch_authority(lite.FetchAuthorityRequest(digest), timeout=_REQUEST)
        return Authority.parse(answer.file) if answer.file else None

    async def invite(self, roles: frozenset[Role], seconds: float, *, once: bool) -> JoinToken:
        """Ask the node to create an invitation, and return the token with which other machines join the cluster.

        The arguments are those of `Registrar.invite`.
        """
        request = lite.InviteRequest(roles=_written(roles), seconds=int(seconds), once=once)
        return JoinToken.parse((await self._stub.invite(request, timeout=_REQUEST)).token)

    async def revoke(self, name: str) -> int:
        """Ask the node to revoke certificates or an invitation, and return how many it has newly revoked.

        Args:
            name: the name of a node or client, to revoke all its certificates. Or a join token, to revoke the
                token's invitation.
        """
        return (await self._stub.revoke(lite.RevokeRequest(name), timeout=_REQUEST)).count

    async def rotate(self, *, finish: bool) -> str:
        """Ask the node to replace the cluster's CA with a new CA, and return the digest of the CA that signs now.

        The old CA stays trusted until you call this method with `finish`. See `Registrar.rotate`.
        """
        return (await self._stub.rotate(lite.RotateRequest(finish=finish), timeout=_REQUEST)).digest

    async def report(self, *, timeout: float) -> lite.CertificateReport:
        """Return what the cluster knows about its certificates."""
        return await self._stub.report(lite.CertificateReportRequest(), timeout=timeout)


def _written(roles: frozenset[Role]) -> str:
    return "+".join(role.value for role in Role if role in roles)


def _read(answer: lite.Credentials) -> ClusterFile | tuple[str, ...]:
    return ClusterFile.parse(answer.file) if answer.file else tuple(answer.others)


async def join(token: JoinToken, contacts: Sequence[str], name: str, hosts: Sequence[str] = ()) -> ClusterFile:
    """Obtain credentials from a cluster that this machine knows only by a join token.

    Args:
        contacts: the URLs of nodes. One running node is enough.
        name: the name of the joining node or client.
        hosts: the joining node's addresses.

    Raises:
        AuthenticationError: another cluster answers, or the invitation is invalid.
        ConnectError: no node that can sign was reached.
        OrbitError: the node refused for another reason.
    """
    waiting, asked, problem = list(contacts), set[str](), ""
    while waiting:
        if (contact := waiting.pop(0)) in asked:
            continue
        asked.add(contact)
        try:
            found = await _join_at(contact, token, name, hosts)
        except ConnectError as error:  # another one may be up
            problem = problem or f"cannot join the cluster at {contact}: {error.message}"
            continue
        if isinstance(found, ClusterFile):
            return found
        waiting += found
    raise ConnectError(problem or f"no node of the cluster can sign certificates: on a voter, {SIGNING_ADVICE}")


async def _join_at(contact: str, token: JoinToken, name: str, hosts: Sequence[str]) -> ClusterFile | tuple[str, ...]:
    async with _channel(contact, None) as channel:
        trusted = await EnrolmentClient(channel).roots()
    root = next((root for root in trusted if fingerprint(root) == token.digest), None)
    if root is None:
        raise AuthenticationError(
            f"the node at {contact} does not belong to the cluster of this token, so nothing was sent to it. If the "
            "cluster has a new authority, ask for another invitation"
        )
    async with _channel(contact, root) as channel:
        return await EnrolmentClient(channel).enrol(token, name, hosts)


def _channel(url: str, root: str | None) -> Channel:
    """Return a TLS channel to a node.

    Args:
        root: the certificate of the only trusted CA. None trusts any server, so send no secrets on such a channel.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    restrict_to_http2(context)
    context.check_hostname = False  # only nodes of the cluster have certificates that are valid for servers
    if root is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=root)
    secure = "https://" + url.partition("://")[2] if "://" in url else f"https://{url}"
    config = TransportConfig(connect_timeout=_PATIENCE, request_timeout=_REQUEST)
    return Channel.from_url(secure, ssl=context, config=config)
