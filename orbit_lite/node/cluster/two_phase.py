"""Connects two-phase commit to a node: its decisions are in the Raft log, wherever directory and records are."""

from __future__ import annotations

from collections.abc import Sequence

from orbit_lite.errors import ClusterError, quote
from orbit_lite.model import AddressableReference, Directory, NodeId, TransactionId, TransactionOperation
from orbit_lite.node.cluster.consensus import NodeConsensus
from orbit_lite.node.cluster.ports import LocalNode
from orbit_lite.node.parts import Part
from orbit_lite.services import GrpcTransactionMessageSender
from orbit_lite.two_phase._conductor import CommitOwn
from orbit_lite.two_phase._driver import TwoPhaseCommit
from orbit_lite.two_phase._holds import ActorResource, HoldingJournal

__all__ = ["NodeTwoPhase"]


class NodeTwoPhase:
    """Runs two-phase commit on one node. `part` starts and stops it."""

    def __init__(self, node: LocalNode, raft: NodeConsensus, directory: Directory, records: HoldingJournal) -> None:
        self._node = node
        self._raft = raft
        self._directory = directory
        self._records = records
        self.driver = TwoPhaseCommit(
            node.node_id,
            raft.consensus,
            raft.decisions,
            GrpcTransactionMessageSender(node.node_id, directory, node.config.transport, pool=node.pool),
            is_alive=self._is_alive,
            actors=self._take_part,
            check=self._check_transaction,
            records=records,
        )
        node.transactions.set_default_handler(self.driver, remembers=True)
        self.part = Part("two-phase commit", start=self._start, close=self.driver.close, samples=self.driver.samples)

    def _start(self) -> None:
        self._node.actors.transactions.commit_outside = self._commit_outside
        self.driver.start()

    async def _commit_outside(self, operations: Sequence[TransactionOperation], own: CommitOwn) -> None:
        await self.driver.commit(operations, own=own)

    def _is_alive(self, node_id: NodeId) -> bool:
        return any(view.node.id == node_id and view.is_active for view in self._directory.members())

    def _take_part(self, actor: AddressableReference) -> ActorResource | None:
        """Return an actor's participant for external transactions; None: nobody hosts its type."""
        if not self._directory.hosts_of(actor.addressable_type):
            return None
        return ActorResource(actor, self._node.actors, self._records)

    async def _check_transaction(self, transaction: TransactionId) -> None:
        """Raise OrbitError for a transaction that would hold an actor forever: its coordinator does not know it."""
        coordinator = transaction.coordinator
        await self._directory.resolve_node(coordinator)
        if coordinator in self._raft.directory.nodes or coordinator in self._raft.consensus.get_cluster_nodes():
            await self._raft.consensus.read()
            if transaction.id not in self.driver.machine.begun:
                raise ClusterError(f"{coordinator} has begun no transaction {quote(transaction.id)}")
