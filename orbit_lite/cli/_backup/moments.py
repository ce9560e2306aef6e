"""Finds a moment in the folder of `backup --follow`, or says which moments it has."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_lite.cli._meter import Meter
from orbit_lite.cli.output import print_json, print_pairs
from orbit_lite.errors import ConfigurationError, IoError, OrbitError, ParseError, quote

if TYPE_CHECKING:
    from orbit_lite._backup.archive import Archive, Base
    from orbit_lite.model import LogEntry
    from orbit_lite.security import SecurityRecord

__all__ = ["Moment", "Until", "find_moment", "verify_archive"]

_EPOCH = datetime.fromtimestamp(0, UTC)
_MS = timedelta(milliseconds=1)
#: `fromisoformat` takes more, and reads 13:59.30 as 13:59:00.30.
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d([.,]\d+)?)?\s*(UTC|Z|[+-]\d\d(:?\d\d)?)?")


@dataclass(frozen=True, slots=True)
class Until:
    """A time that an operator has written, in Unix milliseconds; None: the latest. zone: None if it named none."""

    unix_ms: int | None = None
    zone: tzinfo | None = None

    @classmethod
    def parse(cls, text: str) -> Until:
        """Read ISO 8601; without a zone, this machine's. Raises ParseError, also if that zone has it twice or never."""
        try:
            if not _TIME.fullmatch(text.strip()):
                raise ValueError(text)
            written = datetime.fromisoformat(re.sub(r"\s*(UTC|Z)$", "+00:00", re.sub(r"\s+(?=[+-])", "", text.strip())))
            earlier, later = (written.replace(fold=fold).astimezone() for fold in (0, 1))
        except (ValueError, OverflowError, OSError):
            raise ParseError(
                f'--until {quote(text)!r}: write a date and a time, such as "2026-12-26 13:59" or '
                '"2026-12-26 13:59:30 +01:00"'
            ) from None
        if earlier != later:
            raise ParseError(
                f"--until {quote(text)!r}: the clocks of this machine's time zone changed then. Add the offset that "
                f"you mean: {_offset(earlier)} or {_offset(later)}"
            )
        return cls((earlier - _EPOCH) // _MS, written.tzinfo)

    def show(self, unix_ms: int) -> str:
        """Return a time in the operator's zone, as `parse` reads it."""
        local = (_EPOCH + unix_ms * _MS).astimezone(self.zone)
        fraction = f".{unix_ms % 1000:03}" if unix_ms % 1000 else ""
        return f"{local:%Y-%m-%d %H:%M:%S}{fraction} {_offset(local)}"

    def describe(self, unix_ms: int) -> str:
        """Return a time, and the zone that was assumed for it."""
        if self.unix_ms is None:
            return f"{self.show(unix_ms)} (the latest)"
        name = (_EPOCH + unix_ms * _MS).astimezone().tzname()
        return self.show(unix_ms) + ("" if self.zone else f" (assuming this machine's time zone, {name})")


def _offset(time: datetime) -> str:
    return f"{time:%z}"[:3] + ":" + f"{time:%z}"[3:5]


@dataclass(frozen=True, slots=True)
class Moment:
    """The cluster at one time: a backup file, and the entries after it. text: the time, for people."""

    base: Path
    entries: list[LogEntry]
    unix_ms: int
    text: str
    archive: Archive
    warnings: list[str]

    def newest(self) -> tuple[Path, list[SecurityRecord]]:
        """Return the newest intact base, and the last that the archive knows of the cluster's certificates."""
        from orbit_lite._backup.file import Backup
        from orbit_lite._backup.restore import Past
        from orbit_lite.model import LiteCommand
        from orbit_lite.raft import StoreCorrupt
        from orbit_lite.security.registrar import MACHINE

        with _reading(self.archive.folder):
            for base in reversed(self.archive.bases()):
                with suppress(StoreCorrupt), Backup(base.path) as backup:
                    record = Past.of_backup(backup).certificates
                    for entry in self.archive.leftovers(base.through):
                        if isinstance(entry.command, LiteCommand) and entry.command.kind == MACHINE:
                            record.apply(entry.index, entry.command.data)
                    return base.path, [record]
        raise StoreCorrupt(f"{self.base} has changed while it was read: try again")


@contextmanager
def _reading(folder: Path) -> Iterator[None]:
    try:
        yield
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{error.filename or folder}: {error.strerror or error}") from error


def find_moment(folder: Path, until: Until, *, as_json: bool) -> Moment:
    """Return a moment of an archive.

    Raises ConfigurationError for a moment that it does not keep; StoreCorrupt if damage may be the reason.
    """
    from orbit_lite._backup.archive import Archive, NotKept
    from orbit_lite.raft import StoreCorrupt

    with _reading(folder), Meter(as_json=as_json) as meter:
        archive, damage, reason = Archive(folder), list[str](), ""
        bases = archive.bases()
        for base in reversed(bases.copy()):
            if until.unix_ms is not None and base.taken_ms > until.unix_ms:
                continue
            if problem := _problem_with(base, meter):
                damage.append(problem)
                bases.remove(base)
                continue
            reached, entries = [base.taken_ms], []
            try:
                for entry in archive.entries(base, until.unix_ms, reached.append):
                    entries.append(entry)
                    meter("reading the changes")
            except NotKept as error:
                reason = str(error)
                break
            unix_ms = reached[-1] if until.unix_ms is None else until.unix_ms
            warnings = [f"{problem}. An older base takes its place" for problem in damage]
            return Moment(base.path, entries, unix_ms, until.describe(unix_ms), archive, warnings)
        is_damaged = bool(damage or archive.damage)
        kept = " and ".join(_spans(archive.ranges(bases, with_entries=is_damaged), until))
    wanted = "the latest moment" if until.unix_ms is None else until.describe(until.unix_ms)
    why = "; ".join(filter(None, [*damage, reason]))
    raise (StoreCorrupt if is_damaged else ConfigurationError)(
        f"{folder} cannot restore {wanted}{f': {why}' if why else ''}. "
        + (f"It has the moments {kept}: name one with --until" if kept else "It has no moment")
    )


def _problem_with(base: Base, meter: Meter) -> str:
    """Check every byte of a base. Return what is wrong with it, or ""."""
    from orbit_lite._backup.file import Backup
    from orbit_lite.raft import StoreCorrupt

    with suppress(StoreCorrupt), Backup(base.path, meter) as backup:
        if backup.report.through == base.through:
            return ""
    return f"{base.path} is damaged"


def _spans(ranges: list[tuple[int, int]], until: Until) -> Iterator[str]:
    for first, last in ranges:
        seconds = -(-first // 1000) * 1000, last // 1000 * 1000
        yield "from {} to {}".format(*map(until.show, seconds if seconds[0] <= seconds[1] else (first, last)))


def verify_archive(folder: Path, check_keys: Callable[[Path, Meter], str], *, as_json: bool) -> None:
    """Check every byte of an archive, and its newest keys, and print its moments. Raises StoreCorrupt for damage."""
    from orbit_lite._backup.archive import Archive
    from orbit_lite.raft import StoreCorrupt

    with _reading(folder), Meter(as_json=as_json) as meter:
        archive = Archive(folder)
        problems = {base: _problem_with(base, meter) for base in archive.bases()}
        bases = [base for base, problem in problems.items() if not problem]
        ranges = archive.ranges(bases, with_entries=True, read=lambda size: meter("checking the changes", size))
        keys = check_keys(bases[-1].path, meter) if bases else ""
    damage = [*filter(None, problems.values()), *archive.damage]
    if as_json:
        moments = [{"from_ms": first, "to_ms": last} for first, last in ranges]
        print_json(
            {"folder": str(folder), "bases": len(bases), "has_keys": bool(keys), "moments": moments, "damage": damage}
        )
    else:
        spans = [("moments", span) for span in _spans(ranges, Until())]
        gaps = [("gaps", f"{len(ranges) - 1}, whose moments cannot be restored")] if len(ranges) > 1 else []
        print_pairs([("backup", folder), ("bases", len(bases)), *spans, *gaps, ("keys", keys or "none")])
    if damage or not ranges:
        raise StoreCorrupt("; ".join(damage) or f"{folder} has no moment yet")
