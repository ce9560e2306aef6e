"""Durable storage behind the ports of consensus, on the standard library's SQLite."""

from orbit_lite import _lazy
from orbit_lite._backup.file import (
    BackupReport,
    StoreReport,
    begin_backup,
    describe,
    export_snapshot,
    import_snapshot,
    read_backup,
    restore_machines,
    states_for_backup,
)
from orbit_lite.storage.memory import MemoryLogStore
from orbit_lite.storage.raft_log import SqliteLogStore
from orbit_lite.storage.recovery import RecoveryReport, recover_unsafe
from orbit_lite.storage.terms import TermReport, lower_term

__all__ = [
    "BackupReport",
    "MemoryLogStore",
    "RecoveryReport",
    "SqliteLogStore",
    "StoreReport",
    "TermReport",
    "begin_backup",
    "describe",
    "export_snapshot",
    "import_snapshot",
    "lower_term",
    "read_backup",
    "recover_unsafe",
    "restore_machines",
    "states_for_backup",
]


_lazy.offer(__name__)
