"""Keeps the old forms of functions in `orbit_lite.storage` working, for programs written against earlier releases."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import IO

from orbit_lite._compat import deprecated, warn
from orbit_lite.raft import LogStore, SnapshotMeta
from orbit_lite.storage import BackupReport, begin_backup


@deprecated("use begin_backup(store, out)()")
def write_backup(store: LogStore, out: IO[bytes], *, through: int | None = None) -> BackupReport:
    """Write a backup of `store` to the open file `out`, in the format of `export_snapshot`. Do not sync the file."""
    return begin_backup(store, out, through=through)()


def write_snapshot(
    new: Callable[..., None], self: LogStore, meta: SnapshotMeta, data: Iterable[bytes], *, first_index: int
) -> None:
    warn("write_snapshot(meta, data)", "give the data to draft_snapshot first")
    offset = 0
    self.draft_snapshot(0, b"")
    for part in data:
        self.draft_snapshot(offset, part)
        offset += len(part)
    new(self, meta, first_index=first_index)
