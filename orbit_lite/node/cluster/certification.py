"""The part of a node that issues certificates to others and renews its own."""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite import _lazy
from orbit_lite._part import Part
from orbit_lite.node._local import LocalNode
from orbit_lite.node.certificates import Certificates
from orbit_lite.raft import RaftConsensus
from orbit_lite.security.enrolment import EnrolmentService
from orbit_lite.security.registrar import Registrar
from orbit_lite.security.upkeep import Upkeep

__all__ = ["Certification"]


class Certification:
    """Registrar, service and upkeep of one node, as one part of it."""

    def __init__(
        self, node: LocalNode, certificates: Certificates, consensus: RaftConsensus, *, changed: Callable[[], object]
    ) -> None:
        """changed: called in a thread after each change of the node's cluster file."""
        self._consensus = consensus
        self._node = node
        self.registrar = Registrar(
            consensus,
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
        """Raises IoError, ConfigurationError for a damaged CA file."""
        self.registrar.open()
        self._upkeep.start()

    def _endpoints(self) -> list[str]:
        """Return the URLs of all members, this one's first."""
        members = self._consensus.core.configuration.members if self._consensus.is_running else ()
        return list(dict.fromkeys([self._node.info.url, *(member.address for member in members if member.address)]))


_lazy.offer(__name__)
