"""Connects two-phase commit to the members and the actors of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from orbit_lite._two_phase.conductor import CommitOwn
from orbit_lite._two_phase.driver import TwoPhaseCommit
from orbit_lite._two_phase.holds import ActorResource, HoldingJournal
from orbit_lite._two_phase.machine import DecisionMachine
from orbit_lite._two_phase.ports import TransactionLog
from orbit_lite.actors import ActorSystem
from orbit_lite.errors import ClusterError, quote
from orbit_lite.model import (
    AddressableReference,
    Directory,
    NodeId,
    TransactionId,
    TransactionOperation,
    TransactionSender,
)

__all__ = ["connect_two_phase"]


def connect_two_phase(
    actors: ActorSystem,
    records: HoldingJournal,
    directory: Directory,
    log: TransactionLog,
    machine: DecisionMachine,
    *,
    sender: TransactionSender,
    is_member: Callable[[NodeId], bool],
) -> TwoPhaseCommit:
    """Return a node's two-phase commit: its actors take part in others' transactions, and others in theirs."""

    def is_alive(node_id: NodeId) -> bool:
        return any(view.node.id == node_id and view.is_active for view in directory.members())

    def resource_of(actor: AddressableReference) -> ActorResource | None:
        return ActorResource(actor, actors, records) if directory.hosts_of(actor.addressable_type) else None

    async def check(transaction: TransactionId) -> None:
        """Raise OrbitError for a transaction that would hold an actor forever: its coordinator does not know it."""
        coordinator = transaction.coordinator
        await directory.resolve_node(coordinator)
        if is_member(coordinator):
            await log.read()
            if transaction.id not in machine.begun:
                raise ClusterError(f"{coordinator} has begun no transaction {quote(transaction.id)}")

    async def commit_outside(operations: Sequence[TransactionOperation], own: CommitOwn) -> None:
        await driver.commit(operations, own=own)

    driver = TwoPhaseCommit(
        actors.node_id, log, machine, sender, is_alive=is_alive, actors=resource_of, check=check, records=records
    )
    actors.transactions.commit_outside = commit_outside
    return driver
