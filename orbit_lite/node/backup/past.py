"""Replays a log or a backup to learn its cluster's certificates and earlier restores."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from orbit_lite.actors.store.data_dir import NAME_FILE, raft_directory
from orbit_lite.errors import ConfigurationError, IdempotencyKeyReused
from orbit_lite.model import LiteCommand, LiteKind, LogEntry
from orbit_lite.node.backup.machine import RESTORES, RestoresMachine
from orbit_lite.node.security.record import MACHINE as CERTIFICATES
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.raft import SessionForgotten, SnapshotMeta, StateMachine
from orbit_lite.raft.machines import _SESSIONS, _Bytes, _pieces
from orbit_lite.raft.sessions import Sessions
from orbit_lite.storage.backup import Backup
from orbit_lite.storage.database import exists
from orbit_lite.storage.files import as_store_failure
from orbit_lite.storage.inspection import reading


class Past:
    """A cluster's certificates and earlier restores, as rebuilt from its Raft snapshot and the log entries after it.

    The data of actors is skipped, so memory use does not grow with their number. The constructor raises ParseError for
    unreadable data.

    Args:
        parts: The bytes of the snapshot, in pieces.
        entries: The entries after the snapshot.
    """

    def __init__(self, snapshot: SnapshotMeta | None, parts: Iterable[bytes], entries: Iterable[LogEntry]) -> None:
        self.certificates, self.restores = SecurityRecord(), RestoresMachine()
        machines: dict[str, StateMachine] = {CERTIFICATES: self.certificates, RESTORES: self.restores}
        used, sessions = set[str](), Sessions(sys.maxsize)
        for _, name, state in () if snapshot is None else _pieces(_Bytes(parts, snapshot.size)):
            used.add(name)
            if name in machines:
                machines[name].restore(state)
            elif name == _SESSIONS:
                sessions.load(state)

        def apply(index: int, command: LiteCommand) -> bytes:
            return machines[command.kind].apply(index, command.data)

        for entry in entries:
            if isinstance(command := entry.command, LiteCommand):
                used.add(command.kind)
                if command.kind not in machines:
                    continue
                if command.client:  # the log may have it twice
                    with suppress(SessionForgotten, IdempotencyKeyReused):
                        sessions.apply(command, apply, entry.index)
                else:
                    apply(entry.index, command)
        #: Whether the log is that of an `OrbitNode`. A program with only `RaftConsensus` has none of its machines.
        self.is_of_nodes = LiteKind.DIRECTORY in used

    @classmethod
    def of_backup(cls, backup: Backup) -> Past:
        """Read the cluster's certificates and earlier restores from a backup."""
        return cls(backup.report.snapshot, backup.snapshot(), backup.entries)

    @classmethod
    def of_node(cls, data_dir: Path) -> Past:
        """Read the cluster's certificates, and the history of its restores, from the Raft store of a stopped node.

        All log entries are read, even those that may be uncommitted.

        Raises:
            StoreLocked: A node has the store open.
            StoreCorrupt: The store is damaged.
            StoreFailed: The store cannot be read.
            ConfigurationError: There is no store.
        """
        with reading(find_store(data_dir)) as (stored, parts):
            covered = 0 if stored.snapshot is None else stored.snapshot.index
            return cls(stored.snapshot, parts, (entry for entry in stored.entries if entry.index > covered))


def find_store(folder: Path) -> Path:
    """Return the folder of the Raft log, if `folder` is a node's `data_dir` or was given to `SqliteLogStore.open`."""
    with as_store_failure(folder):
        return folder if not exists(raft_directory(folder)) and exists(folder) else raft_directory(folder)


def whole_store(data_dir: Path) -> Path:
    """Return the folder of the Raft log, as `find_store` does, for a command that needs all of a member's data.

    Raises ConfigurationError if `data_dir` is only the log of an `OrbitNode`, whose records and keys lie beside it.
    """
    store = find_store(data_dir)
    if store == data_dir:
        parent = store.absolute().parent
        is_in_data_dir = raft_directory(parent) == store.absolute() and (parent / NAME_FILE).exists()
        if is_in_data_dir or Past.of_node(store).is_of_nodes:
            raise ConfigurationError(f"{store} has only the log of a node: name the node's data folder, as in {parent}")
    return store
