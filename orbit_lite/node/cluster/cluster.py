"""Cluster: a node's three independent choices.

- whether it runs Raft: `NodeConsensus`
- its directory: a `Membership`
- where the records of durable actors are: a `Storage`

Only this module builds them. Calls, actors and transactions see nothing but their ports.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from importlib.util import find_spec

from orbit_lite.admin._readiness import Facts
from orbit_lite.durable._machine import ACTORS
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Directory
from orbit_lite.node.cluster._fallback import Fallback
from orbit_lite.node.cluster.announced import AnnouncedMembership
from orbit_lite.node.cluster.consensus import NodeConsensus
from orbit_lite.node.cluster.ports import LocalNode, Membership, Storage
from orbit_lite.node.cluster.replicated import ReplicatedMembership
from orbit_lite.node.cluster.storage import MemoryStorage, RaftStorage
from orbit_lite.node.cluster.two_phase import NodeTwoPhase
from orbit_lite.node.parts import Parts
from orbit_lite.raft import RaftConsensus, StateMachines
from orbit_lite.services._fallback import FallbackService
from orbit_lite.two_phase._driver import TwoPhaseCommit
from orbit_lite.two_phase._holds import HoldingJournal

__all__ = ["Cluster"]


class Cluster:
    """The cluster, as one node sees it.

    foundation: parts that start before the node's actors, and stop after them. presence: parts that start when it
    serves, and drain before any work ends.
    """

    def __init__(self, node: LocalNode, machines: StateMachines) -> None:
        """Raises ConfigurationError, StoreLocked, StoreCorrupt."""
        raft = self.raft = NodeConsensus(node, machines) if node.config.raft else None
        try:
            self.membership = _membership(node, raft, lambda: self.storage.identity)
            self.directory = self.membership.directory
            leave = Parts(*(part for part in self.membership.foundation if part.name == "directory")).close
            fallback = self._fallback = None if raft is None else Fallback(node, raft, self.directory, leave)
            #: The directory for the node's actors and calls.
            self.homes: Directory = fallback or self.directory
            self.storage: Storage = _storage(node, raft, self.membership, fallback)
        except BaseException:
            if raft is not None:
                raft.store.close()
            raise
        self.records, self.kept = self.storage.records, self.storage.kept
        self.foundation = [*self.membership.foundation, *self.storage.foundation]
        self.presence = [*self.storage.presence, *self.membership.presence]
        self._two_phase: NodeTwoPhase | None = None
        if raft is not None and fallback is not None:
            self.foundation.insert(0, raft.part)
            self.foundation.append(fallback.part(FallbackService(raft.consensus, self.directory, self.records, ACTORS)))
            if isinstance(self.records, HoldingJournal):
                self._two_phase = NodeTwoPhase(node, raft, self.directory, self.records)
                self.foundation.append(self._two_phase.part)

    @property
    def consensus(self) -> RaftConsensus:
        """The replicated log. Raises ConfigurationError when there is none."""
        if self.raft is None:
            raise ConfigurationError("this node takes no part in consensus: it needs raft=True")
        return self.raft.consensus

    @property
    def two_phase(self) -> TwoPhaseCommit:
        """Transactions with participants outside the log. Raises ConfigurationError when there is none."""
        if self._two_phase is None:
            raise ConfigurationError("a two-phase commit needs a log: start the node with data_dir")
        return self._two_phase.driver

    @property
    def is_stranded(self) -> bool:
        """Whether the node has failed, was removed, or has had no majority for so long that it runs no actors."""
        if self.raft is None:
            return False
        facts = self.raft.standing()
        return bool(facts.failure) or not facts.is_member or (not facts.has_leader and self.directory.permit() is None)

    def is_cut_off(self) -> bool:
        """Return whether the node has lost its lease, and cannot serve through other members either."""
        return self.membership.has_lost_lease and not (self._fallback is not None and self._fallback.is_on)

    def facts(self, *, is_starting: bool, is_stopping: bool) -> Facts:
        """Return what the node knows about itself, together with its state in the cluster."""
        consensus = None if self.raft is None else self.raft.standing()
        if consensus is not None and consensus.is_member and self._fallback is not None and self._fallback.is_on:
            consensus = replace(consensus, failure=consensus.failure or "it was removed, and added again while it ran")
        facts = Facts(is_starting=is_starting, is_stopping=is_stopping, consensus=consensus)
        return self.storage.facts(self.membership.facts(facts))


def _membership(node: LocalNode, raft: NodeConsensus | None, identity: Callable[[], str | None]) -> Membership:
    if node.config.directory is not None:
        from orbit_lite.node.cluster.etcd import EtcdMembership  # noqa: PLC0415  (only for nodes that use it)

        return EtcdMembership(node, raft, node.config.directory, identity)
    return AnnouncedMembership(node) if raft is None else ReplicatedMembership(node, raft)


def _storage(node: LocalNode, raft: NodeConsensus | None, membership: Membership, fallback: Fallback | None) -> Storage:
    if node.config.state is None:
        if raft is None or fallback is None:
            return MemoryStorage(node, membership.directory)
        return RaftStorage(node, raft, fallback)
    if find_spec("pg8000") is None:
        raise ConfigurationError("`state` needs a driver for PostgreSQL: pip install 'orbit-lite[postgres]'")
    from orbit_lite.node.cluster.database import PostgresStorage  # noqa: PLC0415  (it needs the extra)

    return PostgresStorage(node, raft, membership, node.config.state)
