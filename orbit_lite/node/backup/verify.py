"""Checks every byte of a backup, and that a restore would accept its keys."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, NamedTuple

from orbit_lite.node.backup.archive import Archive
from orbit_lite.node.backup.keys import KeySources, NoPassphrase
from orbit_lite.node.backup.moments import is_intact, reading
from orbit_lite.node.backup.passage import read_pipe
from orbit_lite.node.backup.past import Past
from orbit_lite.node.backup.restore import check_keys
from orbit_lite.storage.backup import Backup, BackupReport, Progress


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of checking a backup file.

    Attributes:
        has_authority: Whether the backed-up cluster has its own CA.
        keys: A description of the backup's CA keys, for the operator; empty if it has none.
        left_out: For a backup of a stopped node: the indices of the node's log entries that the backup omits.
        size: The file's size in bytes.
    """

    report: BackupReport
    has_authority: bool
    keys: str = ""
    left_out: range = range(0)
    size: int = 0


class CheckedArchive(NamedTuple):
    """The result of checking the folder of a continuous backup.

    Attributes:
        bases: How many of its full backups are intact.
        ranges: The (first, last) Unix milliseconds of each span of time that it can restore.
        keys: A description of the keys of the newest intact full backup; empty if it has none.
        damage: A sentence for each flaw.
        doubts: A sentence for each finding that may be a flaw.
    """

    bases: int
    ranges: list[tuple[int, int]]
    keys: str
    damage: list[str]
    doubts: list[str]


def verify_file(file: Path, sources: KeySources, progress: Progress) -> Checked:
    """Check a backup file. Raises OrbitError.

    Keys that a passphrase protects are checked only if the passphrase is given.
    """
    return _verify(Backup(file, progress), sources)


def verify_pipe(pipe: IO[bytes], spool: Path, sources: KeySources, progress: Progress) -> Checked:
    """Check a backup from a pipe, as `verify_file` does.

    The backup is copied to the file `spool`. To keep that copy small, the state of each `LargeStateMachine`, such as
    the actors' records, is read but left out.
    """

    def drop(report: BackupReport, past: Past, name: str, pieces: Iterator[bytes]) -> bool:
        for _ in pieces:
            pass
        return True

    return _verify(read_pipe(pipe, spool, drop, progress), sources)


def _verify(backup: Backup, sources: KeySources) -> Checked:
    with backup:
        past, keys = Past.of_backup(backup), ""
        try:
            found, _ = sources.find(backup)
        except NoPassphrase:
            keys = "not checked without --passphrase-file"
        else:
            if found is not None:
                check_keys(past, found)
                keys = f"of authority {found.authority.digest[:8]}, checked"
    return Checked(backup.report, bool(past.certificates.newest), keys, size=backup.size)


def verify_archive(folder: Path, sources: KeySources, progress: Progress) -> CheckedArchive:
    """Check the folder of a continuous backup. Raises OrbitError if it cannot be read at all."""
    with reading(folder):
        archive = Archive(folder)
        archive.check_sizes()
        bases = archive.bases()
        intact = [base for base in bases if is_intact(base, progress)]
        ranges = archive.ranges(intact, with_entries=True, read=lambda size: progress("checking the changes", size))
        keys = verify_file(intact[-1].path, sources, progress).keys if intact else ""
    damage = [f"{base.path} is damaged" for base in bases if base not in intact]
    return CheckedArchive(len(intact), ranges, keys, [*damage, *archive.damage], [*archive.doubts])
