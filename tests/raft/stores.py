"""Stores from which a member starts."""

from __future__ import annotations

from collections.abc import Sequence

from orbit_lite.model import LiteCommand, LiteKind, LogEntry, NodeId
from orbit_lite.raft import Configuration, HardState, Member, RaftConfig
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.raft.machines import Machines
from orbit_lite.storage import MemoryLogStore
from tests.helpers.machines import Ledger
from tests.storage.contract import put_snapshot, snapshot_of

ME, LEADER, LATER = NodeId("me"), NodeId("leader"), NodeId("later")
FOUNDERS = Configuration("default", (Member(ME), Member(LEADER)))
CONFIG = RaftConfig(snapshot_entries=1_000_000)


def data(first: int, count: int) -> list[LogEntry]:
    return [
        LogEntry(1, index, LiteCommand(LiteKind.DATA, "", 0, b"%d" % index)) for index in range(first, first + count)
    ]


def store_of(entries: Sequence[LogEntry], *, with_snapshot: bool) -> MemoryLogStore:
    """Return a founder's store with these entries committed after entry 1, which a snapshot covers."""
    store = MemoryLogStore()
    begin = bootstrap_state(FOUNDERS)
    store.save(hard_state=HardState(1, None, entries[-1].index), entries=[*begin.entries, *entries])
    if with_snapshot:
        machines = Machines({"data": Ledger()}, max_sessions=CONFIG.max_sessions)
        machines.apply(begin.entries[0])
        meta, content = snapshot_of(machines, FOUNDERS)
        put_snapshot(store, meta, [content], first_index=2)
    return store
