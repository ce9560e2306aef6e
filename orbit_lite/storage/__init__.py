"""Durable storage for the Raft log and its snapshots, on the standard library's SQLite."""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.storage.backup import BackupReport as BackupReport
    from orbit_lite.storage.backup import export_snapshot as export_snapshot
    from orbit_lite.storage.backup import import_snapshot as import_snapshot
    from orbit_lite.storage.backup import read_backup as read_backup
    from orbit_lite.storage.backup import restore_machines as restore_machines
    from orbit_lite.storage.inspection import StoreReport as StoreReport
    from orbit_lite.storage.inspection import describe as describe
    from orbit_lite.storage.memory import MemoryLogStore as MemoryLogStore
    from orbit_lite.storage.raft_log import SqliteLogStore as SqliteLogStore
    from orbit_lite.storage.recovery import RecoveryReport as RecoveryReport
    from orbit_lite.storage.recovery import TermReport as TermReport
    from orbit_lite.storage.recovery import lower_term as lower_term
    from orbit_lite.storage.recovery import recover_unsafe as recover_unsafe

_lazy.offer(__name__)
