"""Opens a backup at one moment: that of a file, or any that the folder of a following backup keeps."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from orbit_lite._backup.archive import Archive, Base, NotKept
from orbit_lite._backup.file import Backup, Progress, time_of
from orbit_lite._backup.past import Past
from orbit_lite._backup.until import Until
from orbit_lite.errors import ConfigurationError, IoError, OrbitError
from orbit_lite.raft import StoreCorrupt
from orbit_lite.security import SecurityRecord


@dataclass(frozen=True, slots=True)
class Moment:
    """The cluster at one time, as an open backup. text: the time, for people. archive: the one that it is from."""

    backup: Backup
    text: str
    archive: Archive | None = None
    warnings: Sequence[str] = ()

    def newest(self) -> tuple[Backup | None, list[SecurityRecord]]:
        """Return the archive's newest intact base, and the cluster's certificates at that base and at the end."""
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
    """Open a moment of an archive; without `until`, a backup file.

    Raises as `read_backup` does. For a moment that the archive does not keep, raises StoreCorrupt if damage may be the
    reason, and else ConfigurationError.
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
    """Raise an error of the system as an IoError that names the archive's file."""
    try:
        yield
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{error.filename or folder}: {error.strerror or error}") from error


def is_intact(base: Base, progress: Progress = lambda *_: None) -> bool:
    """Check every byte of a base."""
    with suppress(StoreCorrupt), Backup(base.path, progress) as backup:
        return backup.report.through == base.through
    return False
