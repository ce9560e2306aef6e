"""Opens a backup as of one moment: the time of a backup file, or any time that a continuous backup has kept."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from orbit_lite.errors import ConfigurationError, IoError, OrbitError
from orbit_lite.node.backup.archive import Archive, Base, NotKept
from orbit_lite.node.backup.past import Past
from orbit_lite.node.backup.until import Until
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.raft import StoreCorrupt
from orbit_lite.storage.backup import Backup, Progress, time_of


@dataclass(frozen=True, slots=True)
class Moment:
    """An open backup that shows the cluster as of one time.

    Attributes:
        text: The time, formatted for people.
        archive: The continuous backup from which it was assembled, or None for a backup file.
    """

    backup: Backup
    text: str
    archive: Archive | None = None
    warnings: Sequence[str] = ()

    def newest(self) -> tuple[Backup | None, list[SecurityRecord]]:
        """Return the newest intact full backup in a continuous backup, and its data on the cluster's certificates.

        The second value is a list of two `SecurityRecord`s, each with the cluster's CAs and certificates at one time.
        One record is as of that full backup, and the next is as of the continuous backup's last log entry.

        If this object was opened from a single backup file instead, return None and an empty list.
        """
        if self.archive is None:
            return None, []
        with reading(self.archive.folder):
            for base in reversed(self.archive.bases()):
                with suppress(StoreCorrupt), Backup(base.path) as backup:
                    at_base = Past.of_backup(backup).certificates
                    entries = chain(backup.entries, self.archive.leftovers(base.through))
                    return backup, [at_base, Past(backup.report.snapshot, backup.snapshot(), entries).certificates]
        raise StoreCorrupt(f"{self.backup.path} has changed while it was read: try again")


@contextmanager
def open_moment(path: Path, until: Until | None, progress: Progress) -> Iterator[Moment]:
    """Open a backup, and yield the `Moment` that shows the cluster as of one time.

    With `until`, `path` is the folder of a continuous backup, and `until` is the time. Without it, `path` is a backup
    file.

    Raises the same errors as `read_backup`. If a continuous backup cannot be restored to that time, it raises
    StoreCorrupt when damage may be the reason, and ConfigurationError otherwise.
    """
    if until is None:
        with Backup(path, progress) as backup:
            yield Moment(backup, time_of(backup.report))
    else:
        moment = _find(path, until, progress)
        with moment.backup:
            yield moment


def _find(folder: Path, until: Until, progress: Progress) -> Moment:
    with reading(folder):
        archive, damage, reason = Archive(folder), list[str](), ""
        bases = archive.bases()
        for base in reversed(bases.copy()):
            if until.unix_ms is not None and base.taken_ms > until.unix_ms:
                continue
            if not is_intact(base, progress):
                damage.append(f"{base.path} is damaged")
                bases.remove(base)
                continue
            reached, entries = [base.taken_ms], []
            try:
                for entry in archive.entries(base, until.unix_ms, reached.append):
                    entries.append(entry)
                    progress("reading the changes")
            except NotKept as error:
                reason = str(error)
                break
            unix_ms = reached[-1] if until.unix_ms is None else until.unix_ms
            warnings = [f"{problem}. An older base takes its place" for problem in damage]
            backup = Backup(base.path, progress)
            backup.extend(entries, unix_ms)
            return Moment(backup, until.describe(unix_ms), archive, [*warnings, *archive.doubts])
        is_damaged = bool(damage or archive.damage)
        kept = " and ".join(until.spans(archive.ranges(bases, with_entries=is_damaged)))
    wanted = "the latest moment" if until.unix_ms is None else until.describe(until.unix_ms)
    why = "; ".join(filter(None, [*damage, reason]))
    raise (StoreCorrupt if is_damaged else ConfigurationError)(
        f"{folder} cannot restore {wanted}{f': {why}' if why else ''}. "
        + (f"It has the moments {kept}: name one with --until" if kept else "It has no moment")
    )


@contextmanager
def reading(folder: Path) -> Iterator[None]:
    """Convert an OSError within the block to an IoError that names the file, or else the archive's folder."""
    try:
        yield
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{error.filename or folder}: {error.strerror or error}") from error


def is_intact(base: Base, progress: Progress = lambda *_: None) -> bool:
    """Return whether a full backup in an archive is undamaged. This reads every byte of it."""
    with suppress(StoreCorrupt), Backup(base.path, progress) as backup:
        return backup.report.through == base.through
    return False
