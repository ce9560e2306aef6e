"""Storage for the records of durable actors that needs no server: memory, and the Raft log."""

from __future__ import annotations

import logging
import time
from dataclasses import replace

from orbit_lite.admin._readiness import Facts
from orbit_lite.admin._records import RecordsAdministration
from orbit_lite.durable._deliveries import Deliveries
from orbit_lite.durable._journal import MOVED, Journal
from orbit_lite.durable._lone import LoneLog
from orbit_lite.durable._machine import RecordsMachine
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Directory
from orbit_lite.model._limits import LARGEST_ENTRY
from orbit_lite.node.cluster._fallback import Fallback, FallbackJournal
from orbit_lite.node.cluster.consensus import NodeConsensus
from orbit_lite.node.cluster.ports import LocalNode
from orbit_lite.node.parts import Part

__all__ = ["NO_STORAGE", "MemoryStorage", "RaftStorage", "delivering"]

_log = logging.getLogger("orbit_lite.node")

NO_STORAGE = (
    "etcd keeps only the directory, and this node has no place for states and transactions. Give all nodes "
    "--state postgresql://…, or start the first one with --new-cluster and the others with --join"
)


class MemoryStorage:
    """See `Storage`. The records live as long as this node, and only as long as it is alone."""

    def __init__(self, node: LocalNode, directory: Directory) -> None:
        self.identity = None
        self._directory = directory
        self._is_refused = node.config.directory is not None
        machine = self._machine = RecordsMachine()
        log = LoneLog(machine, self._check_alone)
        self.records = Journal(log, machine, name="lone", clock=_monotonic_ms, max_bytes=LARGEST_ENTRY)
        self.kept = RecordsAdministration(self.records, machine)
        self.foundation = (Part("records", drain=self.records.drain, close=self._close, samples=self.kept.samples),)
        self.presence = (delivering(Deliveries(self.records, machine, leads=lambda: True), node),)

    def facts(self, facts: Facts) -> Facts:
        """See `Storage`."""
        return facts

    def _check_alone(self) -> None:
        """Raise ConfigurationError if the node knows others: each would have records of its own."""
        if self._is_refused:
            raise ConfigurationError(NO_STORAGE)
        if len(self._directory.members()) > 1:
            raise ConfigurationError(
                "actors with a durable `state` need consensus when there are several nodes: start the first one with "
                "--new-cluster and the others with --join"
            )
        if not self._machine.applied_index:
            _log.warning("the state of actors is in memory, and is lost when the node ends: set data_dir to keep it")

    async def _close(self) -> None:
        await self.records.close()
        self._machine.close()


class RaftStorage:
    """See `Storage`. Each member has all records, and the leader delivers the recorded calls."""

    def __init__(self, node: LocalNode, raft: NodeConsensus, fallback: Fallback) -> None:
        machine = self._machine = raft.records
        self._consensus = raft.consensus
        records = self.records = FallbackJournal(
            raft,
            fallback,
            name=f"{node.node_id}/{node.incarnation}",
            # The directory's clock also runs while no records change, but only if the directory is in the log.
            clock=lambda: max(raft.directory.now_ms, machine.advance_clock()),
            max_bytes=node.config.consensus.max_entry_bytes,
            read=lambda seconds: raft.consensus.read(timeout=seconds),
            is_in_doubt=raft.decisions.is_in_doubt,
        )
        self.kept = RecordsAdministration(records, machine)
        self.foundation = (Part("records", drain=records.drain, close=records.close, samples=self.kept.samples),)
        deliveries = Deliveries(
            records, machine, leads=lambda: raft.consensus.is_leader() and not machine.state.head.moved_to
        )
        self.presence = (delivering(deliveries, node),)

    def facts(self, facts: Facts) -> Facts:
        """See `Storage`."""
        return replace(facts, records=MOVED) if self._machine.state.head.moved_to else facts

    @property
    def identity(self) -> str:
        """See `Storage`."""
        return f"raft {self._consensus.founding}" if self._consensus.applied_index else ""


def delivering(deliveries: Deliveries, node: LocalNode) -> Part:
    """Return the part of a node that delivers recorded calls."""

    async def end(_: float = 0.0) -> None:
        await deliveries.close()

    return Part("recorded calls", start=lambda: deliveries.start(node.actors), drain=end, close=end)


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
