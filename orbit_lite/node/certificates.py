"""Obtains a node's TLS certificate, and builds the part that renews it and issues certificates to others.

The certificate comes from the user's own CA (`[security]`) or from the cluster's CA. The founder creates the cluster's
CA, and other nodes join with a token. Only a node on loopback, or with --insecure, runs without TLS.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import socket
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import is_loopback
from orbit_lite.actors.store.data_dir import CLUSTER_FILE, kept_name, raft_directory
from orbit_lite.errors import ConfigurationError, InternalError, OrbitError
from orbit_lite.model import Identity, NodeId
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part
from orbit_lite.node.security.enrolment import EnrolmentService, join
from orbit_lite.node.security.origin import Origin
from orbit_lite.node.security.record import INVITED, SecurityRecord
from orbit_lite.node.security.registrar import Registrar
from orbit_lite.node.security.session import SessionLog
from orbit_lite.node.security.upkeep import Upkeep
from orbit_lite.node.settings.naming import holds_state, with_raft
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.raft import RaftConsensus
from orbit_lite.rpc import Endpoint
from orbit_lite.security import ClusterFile
from orbit_lite.security.authority import Authority, draw_serial
from orbit_lite.security.cluster_file import AUTHORITY_FILE
from orbit_lite.security.credentials import CredentialFiles
from orbit_lite.security.signing.tools import can_sign
from orbit_lite.security.tokens import fingerprint
from orbit_lite.storage import describe

_log = logging.getLogger("orbit_lite.security")

#: Lifetime in seconds of a certificate that a voter signs for itself. It is short: the cluster cannot revoke it.
_MAKESHIFT = 86_400.0


class Standing(enum.Enum):
    """Where the certificates of a node come from."""

    NONE = "it has none, and serves without TLS"
    OWN = "files of the user's own authority"
    MEMBER = "its folder has them from an earlier start"
    FOUNDER = "it makes the cluster's authority"
    INVITED = "it gets them for a token"


def standing_of(config: NodeConfig, *, has_log: bool, has_file: bool) -> Standing:
    """Decide from where a node gets its TLS certificates.

    Args:
        has_log: whether the node has taken part in consensus before.
        has_file: whether the node's folder has a cluster file, which holds the node's credentials.

    Raises:
        ConfigurationError: other machines could reach the node, but it has no way to get a certificate. Or the setting
            `secure` contradicts whether the cluster uses certificates.
    """
    if config.security.certificate is not None:
        return Standing.OWN
    if has_file:
        if config.secure is False:
            raise ConfigurationError(
                "secure=false: the cluster of this node has a certificate authority, and talks to nobody without TLS"
            )
        return Standing.MEMBER
    if config.token is not None or config.cluster_file is not None:
        return Standing.INVITED
    if config.secure is False or (config.secure is None and is_loopback(config.bind)):
        return Standing.NONE
    if has_log:
        raise ConfigurationError(
            f"secure={config.secure!r}: the cluster of this node has no certificates. To go on in it, start the node "
            "with --insecure (secure=False), on a network that you trust"
        )
    if config.new_cluster:
        return Standing.FOUNDER
    if config.directory is not None and not config.raft:
        raise ConfigurationError(
            f"bind={config.bind!r}: this node needs certificates, and without Raft the cluster makes none. Make "
            "them with `orbit-lite cert create DIR`, and start all nodes with --cluster-file DIR/node.pem. Or name "
            "your own files in [security]. On a network that you trust, use --insecure"
        )
    raise ConfigurationError(
        f"bind={config.bind!r}: others can reach this node, so it needs certificates. Join with the token that "
        "`orbit-lite invite` prints, or found a cluster with --new-cluster. On a network that you trust, --insecure "
        "turns TLS off"
    )


def _had_cluster(folder: Path) -> bool:
    """Return whether the node was a member of a cluster before, rather than just trying to join."""
    kept = kept_name(folder)
    return raft_directory(folder).exists() and (holds_state(folder) if kept is None else kept.is_member)


def with_cluster_file(config: NodeConfig) -> NodeConfig:
    """Return the configuration, completed from the file of credentials that its setting `cluster_file` names.

    The file supplies the node's id and the cluster's id. It also supplies the addresses to join, unless `join` is set.
    For a file that all nodes share, see `_as_replica`.
    """
    if config.cluster_file is None:
        return config
    file = ClusterFile.read(config.cluster_file)
    if file.identity._is_shared:
        return _as_replica(config, file)
    if (node_id := file.identity.node_id) is None:
        raise ConfigurationError(f"cluster_file={str(config.cluster_file)!r}: is for {file.identity}, not for a node")
    return replace(config, node_id=node_id, cluster_id=file._cluster_id, join=config.join or file.endpoints)


def _as_replica(config: NodeConfig, file: ClusterFile) -> NodeConfig:
    """Return the configuration for a node whose setting `cluster_file` names a credentials file that all nodes share.

    The result has the cluster id from that file, and uses the file as the node's certificate.

    Raises ConfigurationError if the node uses Raft, or if other settings contradict the file.
    """
    setting = f"cluster_file={str(config.cluster_file)!r}"
    if with_raft(config).raft:
        raise ConfigurationError(
            f"{setting}: is shared by all nodes, and members of Raft need a certificate each. Use it with --directory "
            "and --state"
        )
    if config.cluster_id not in ("default", file._cluster_id):  # the id chooses the schema with the state
        raise ConfigurationError(
            f"{setting}: is for cluster {file._cluster_id!r}. Make the files with `orbit-lite cert create DIR "
            f"--cluster-id {shell_word(config.cluster_id)}`"
        )
    if config.secure is False or config.security.certificate not in (None, config.cluster_file):
        raise ConfigurationError(f"{setting}: contradicts --insecure and security.certificate")
    security = replace(config.security, certificate=config.cluster_file)
    return replace(config, cluster_id=file._cluster_id, security=security)


def _origin_of(config: NodeConfig) -> Origin | None:
    """If the node's data was restored from a backup, return the description of the original cluster; else None.

    The restore has saved that description in the node's data folder.
    """
    folder = config.data_dir
    return Origin.read(folder) if config.raft and folder is not None and raft_directory(folder).exists() else None


def _as_restored(config: NodeConfig) -> NodeConfig:
    """If the node's data was restored from a backup, return the configuration with the restored cluster's new id.

    The configured cluster id is replaced only if it is "default", or an id that the cluster had before the restore. In
    all other cases, the configuration is returned unchanged.
    """
    origin = _origin_of(config)
    if origin is None or config.cluster_id not in ("default", *origin.former_ids):
        return config
    return replace(config, cluster_id=origin.cluster_id)


class Certificates:
    """Finds or obtains the TLS certificate of a node. No file is written before `obtain` is called.

    Attributes:
        standing: from where the node gets its certificates.
        files: the files of the node's credentials, or None if it has none.
        record: the replicated list of issued certificates, for a cluster that has its own certificate authority.

    Raises:
        ConfigurationError: other machines could reach the node, but it has no way to get a certificate. Or the setting
            `secure` contradicts whether the cluster uses certificates.
    """

    def __init__(self, config: NodeConfig, node_id: NodeId) -> None:
        self.record = SecurityRecord()
        self.node_id = node_id
        self._config = config
        self._identity = Identity.of_node(config.cluster_id, node_id, *INVITED["voter"])
        folder = config.data_dir or Path()
        #: The node's cluster file, and the cluster's CA, which only voters have.
        self.file, self.authority_file = folder / CLUSTER_FILE, folder / AUTHORITY_FILE
        origin = _origin_of(config)
        if origin is not None and config.has_cluster_file and ClusterFile.read(self.file).founding == origin.founding:
            origin = None
        #: Set if the store was restored, and the node has no certificate of the new cluster yet.
        self._origin = origin
        self._is_alone = True  # that store has no other member, whom a new CA would shut out
        if origin is not None and config.security.certificate is None:
            self.standing = self._standing_after(origin)
        else:
            self.standing = standing_of(
                config,
                has_log=config.raft and _had_cluster(folder),
                has_file=config.raft and config.has_cluster_file and not self._is_replaced_by_token(),
            )

    def _standing_after(self, origin: Origin) -> Standing:
        """Decide where a node gets its certificates if its data was restored from a backup.

        The node either uses no certificates, or issues them itself as the founder of a new cluster. It never gets them
        by joining, even if its settings have a join token or a file of credentials. Those belong to the cluster from
        before the restore.
        """
        config = self._config
        if origin.cluster_id != config.cluster_id:
            raise ConfigurationError(
                f"the store is of cluster {origin.cluster_id!r}: say --cluster-id {shell_word(origin.cluster_id)}"
            )
        has_keys = self.authority_file.exists()
        is_expected = config.has_cluster_file or config.token is not None or config.cluster_file is not None
        is_local = config.secure is None and is_loopback(config.bind) and not is_expected
        if not has_keys and (config.secure is False or is_local):
            return Standing.NONE
        standing_of(config, has_log=True, has_file=True)  # refuses --insecure
        configuration = describe(raft_directory(self.file.parent)).configuration
        is_alone = self._is_alone = configuration is None or len(configuration.members) == 1
        if has_keys or (config.secure and is_alone):
            return Standing.FOUNDER
        anew = "Start it with --secure to make a new CA" if is_alone else "Restore one node alone to make a new CA"
        raise ConfigurationError(
            f"{config.data_dir} was restored without keys. {anew}, for which all clients need new files. Or copy "
            f"{CLUSTER_FILE} and {AUTHORITY_FILE} of an old voter there. On a network that you trust, use --insecure"
        )

    def _is_replaced_by_token(self) -> bool:
        """Return whether the node must use the join token in its settings to get a new certificate.

        That is so in two cases, which both arise while the node is down. Either its certificate has expired, and the
        node cannot sign a new one itself. Or the cluster has switched to a new CA, so the token names a CA that the
        node does not trust yet. Without a token, return False.
        """
        if (token := self._config.token) is None:
            return False
        file = ClusterFile.read(self.file)
        has_expired = file.expires <= time.time() and not self._can_renew
        return has_expired or token.digest not in map(fingerprint, file.roots)

    @property
    def _can_renew(self) -> bool:
        """Whether the node can sign its own certificate."""
        return self.authority_file.exists() and can_sign()

    @property
    def has_authority(self) -> bool:
        """Whether the cluster issues its own certificates."""
        return self.standing not in (Standing.NONE, Standing.OWN)

    @property
    def files(self) -> CredentialFiles | None:
        if self.standing is Standing.NONE:
            return None
        own = self._config.security
        if self.standing is Standing.OWN and own.certificate is not None:
            key, roots = own.key or own.certificate, own.roots or own.certificate
            return CredentialFiles(certificate=own.certificate, key=key, roots=roots)
        return CredentialFiles(certificate=self.file, key=self.file, roots=self.file)

    @property
    def hosts(self) -> tuple[str, ...]:
        """The names and addresses at which others reach the node."""
        url = self._config.advertised_url(port=1, hostname=socket.gethostname())
        return (Endpoint.parse(url).host or "localhost",)

    async def obtain(self) -> None:
        """Get the node's TLS certificate if it has none yet, and renew the certificate if it has expired.

        Raises AuthenticationError if the cluster refuses the node's join token. May also raise ConnectError,
        ConfigurationError or IoError.
        """
        if self.standing is Standing.FOUNDER and self._origin is not None:
            await asyncio.to_thread(self._refound, self._origin)
        elif self.standing is Standing.FOUNDER or await asyncio.to_thread(self._founds_anew):
            await asyncio.to_thread(self._found)
        elif self.standing is Standing.INVITED:
            try:
                file = await self._enrol()
                await asyncio.to_thread(self._check_founding, file)
            except OrbitError as error:
                if not await asyncio.to_thread(self._has_valid_file):
                    raise
                # A service restarts with its first command, whose token names a CA that was rotated out since.
                _log.warning("the token was not accepted, so the node keeps its certificate: %s", error.message)
                self.standing = Standing.MEMBER
                return
            if file._cluster_id != self._config.cluster_id:
                raise ConfigurationError(
                    f"this is the token of cluster {file._cluster_id!r}: "
                    f"say --cluster-id {shell_word(file._cluster_id)}"
                )
            await asyncio.to_thread(file.write, self.file)
        elif self.standing is Standing.MEMBER:
            await asyncio.to_thread(self._renew_expired)

    def _check_founding(self, file: ClusterFile) -> None:
        """Raise ConfigurationError if the new credentials in `file` are from another cluster than the node's old ones.

        Two clusters may have the same name, so their founding ids are compared. A cluster gets that id when it is
        founded, and a restore from a backup gives it a new id. Nothing is checked if this node was never a member.
        """
        is_member = self.file.exists() and _had_cluster(self.file.parent)
        if is_member and ClusterFile.read(self.file).founding != file.founding:
            raise ConfigurationError("a restore lies between this node and that cluster: join with an empty --data-dir")

    def _has_valid_file(self) -> bool:
        return self.file.exists() and ClusterFile.read(self.file).expires > time.time()

    def _founds_anew(self) -> bool:
        """Return whether this node founds a new cluster with the CA of its old cluster, whose other nodes are lost.

        That is so if the node has a copy of the CA, and its settings name another cluster id than its credentials do.
        """
        if self.standing is not Standing.MEMBER or not self.authority_file.exists():
            return False
        return ClusterFile.read(self.file)._cluster_id != self._config.cluster_id

    def _found(self) -> None:
        now = int(time.time())
        authority = Authority.read(self.authority_file) or Authority.found(now)
        authority.write(self.authority_file)
        if self.standing is Standing.FOUNDER:
            self._sign_own(authority, self._config.cluster_id, (), "")
        else:
            file = ClusterFile.read(self.file)
            self._sign_own(authority, file.identity.cluster, file.roots, file.founding)

    def _refound(self, origin: Origin) -> None:
        """Set up the CA of a cluster that was restored from a backup, and write this node's first certificate.

        This writes only local files. `Registrar.found` records the result in the Raft log later.
        """
        from orbit_lite.node.backup.keys import Keys, with_keys  # noqa: PLC0415  (most nodes never need it)

        now, realm = int(time.time()), self._config.cluster_id
        if (keys := Keys.of_node(self.file)) is None:
            authority, roots = Authority.found(now), tuple[str, ...]()
            origin = replace(origin, realm=realm, roots=(), expires=0)
            self.file.unlink(missing_ok=True)
            _log.warning(
                "the restored cluster has a new certificate authority. Each client and operator needs a new file from "
                "`orbit-lite cert export` (--ca with bearer tokens), and each node a token from `orbit-lite invite`"
            )
        else:
            origin = with_keys(origin, keys)
            authority, roots = keys.authority, origin.roots
            if fingerprint(roots[-1]) != authority.digest:  # the key of its successor is lost
                if not self._is_alone:
                    raise ConfigurationError("the keys are from before a rotation: restore one node alone with them")
                authority = Authority.found(now, authority)
                roots = (*roots[-3:], authority.pair.certificate)
                origin = replace(origin, roots=roots)
        replace(origin, is_settled=False).write(self.file.parent)
        authority.write(self.authority_file)
        self._sign_own(authority, origin.realm or realm, roots, origin.founding)

    def _sign_own(self, authority: Authority, realm: str, roots: tuple[str, ...], founding: str) -> None:
        """Issue this node's own certificate, and save it in the node's file of credentials (its cluster file).

        Args:
            realm: the cluster name to write into the certificate's identity.
            roots: the CA certificates that the node trusts.
            founding: for a cluster that was restored from a backup, the id that tells it apart from other clusters of
                the same name. Otherwise "".
        """
        authority.issue(
            replace(self._identity, cluster=realm),
            serial=draw_serial(),
            now=int(time.time()),
            life=self._config.certificate_life,
            hosts=self.hosts,
            roots=roots,
            cluster_id=self._config.cluster_id,
            founding=founding,
        ).write(self.file)

    def _renew_expired(self) -> None:
        """Renew the node's certificate if it has expired while the node was down.

        The node signs the new certificate itself, with its copy of the CA. It cannot rely on other nodes for this,
        because they may all have been down, too.

        Raises ConfigurationError if the certificate has expired and the node cannot sign a new one.
        """
        file, now = ClusterFile.read(self.file), int(time.time())
        if file.expires > now:
            return
        authority = Authority.read(self.authority_file) if self._can_renew else None
        if authority is None:
            raise ConfigurationError(
                "the node's certificate has expired while it was off: run `orbit-lite invite` on another node, and "
                "start this one by the command that it prints"
            )
        life = min(self._config.certificate_life, _MAKESHIFT)
        made = authority.issue(
            file.identity, serial=draw_serial(), now=now, life=life, hosts=self.hosts, founding=file.founding
        )
        replace(made, endpoints=file.endpoints, roots=file.roots, renamed=file.renamed).write(self.file)

    async def _enrol(self) -> ClusterFile:
        if self._config.cluster_file is not None:
            return await asyncio.to_thread(ClusterFile.read, self._config.cluster_file)
        if self._config.token is None:
            raise InternalError("a node without a token was invited")
        return await join(self._config.token, self._config.join, self._identity.name, self.hosts)


class Certification:
    """The part of a node that issues certificates to other machines, and renews the node's own certificate.

    Args:
        changed: called in a thread after each change of the node's cluster file.
    """

    def __init__(
        self, node: LocalNode, certificates: Certificates, consensus: RaftConsensus, *, changed: Callable[[], object]
    ) -> None:
        self._consensus = consensus
        self._node = node
        self.registrar = Registrar(
            SessionLog(consensus),
            certificates.record,
            cluster=node.config.cluster_id,
            authority_file=certificates.authority_file,
            cluster_file=certificates.file,
            life=node.config.certificate_life,
            endpoints=self._endpoints,
            is_member=lambda node_id: consensus.core.configuration.member(node_id) is not None,
        )
        self._upkeep = Upkeep(
            certificates.file,
            certificates.record,
            self.registrar,
            node.pool,
            hosts=certificates.hosts,
            leads=consensus.is_leader,
            changed=changed,
        )
        self.part = Part(
            "certificates",
            services=[EnrolmentService(self.registrar, certificates.record)],
            start=self._start,
            close=self._upkeep.close,
        )

    def _start(self) -> None:
        """Open the cluster's certificate authority (CA), and start the background work that renews certificates.

        Raises IoError, or ConfigurationError if the CA's file is damaged.
        """
        self.registrar.open()
        self._upkeep.start()

    def _endpoints(self) -> list[str]:
        """Return the URLs of all members, this one's first."""
        members = self._consensus.core.configuration.members if self._consensus.is_running else ()
        return list(dict.fromkeys([self._node.info.url, *(member.address for member in members if member.address)]))
