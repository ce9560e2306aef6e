"""Checks a whole records file that nobody has open, and changes nothing."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from orbit_lite.actors.store.sqlite.opening import FILE, FINDING
from orbit_lite.actors.store.sqlite.rows import checked, has_rows
from orbit_lite.actors.store.sqlite.sql import first
from orbit_lite.actors.store.sqlite.tables import SavedHead, checked_call, checked_record, read_head
from orbit_lite.raft import StoreFailed, StoreLocked
from orbit_lite.storage.database import connect_read_only, is_damage, is_locked
from orbit_lite.storage.rows import Damaged


@dataclass(frozen=True)
class Checkup:
    """The result of checking a records file for damage.

    Attributes:
        index: The index of the last log entry that was applied to the file. It is 0 if there is no file, or if the
            file's metadata cannot be read.
        owner: The id of the log to which the file belongs. It is None if there is no file, or no readable metadata.
        problem: How the file is damaged; empty if it is intact or absent.
    """

    index: int = 0
    owner: str | None = None
    problem: str = ""


def check_records(folder: Path) -> Checkup:
    """Read the whole records file in a folder, and report any damage.

    Raises:
        StoreLocked: Another program keeps the file locked.
        StoreFailed: The file cannot be read, for a reason other than damage.
        ConfigurationError: The file has a newer format.
    """
    path = folder / FILE
    checkup = Checkup()
    try:
        if not path.exists():
            return checkup
        if not path.stat().st_size:  # SQLite would delete the -wal file beside it
            raise Damaged("it is empty")
        with connect_read_only(path) as connection:
            connection.text_factory = lambda text: text.decode(errors="replace")
            saved = read_head(connection)
            checkup = Checkup(saved.head.index, saved.owner)
            _check_wal(path, saved)
            _check_content(connection, saved)
        finding = folder / FINDING
        if finding.exists() and finding.stat().st_size:
            raise Damaged(f"{finding} says: {finding.read_text(encoding='utf-8', errors='replace')}")
    except (Damaged, sqlite3.Error, OSError, UnicodeDecodeError) as error:
        if is_locked(error):
            raise StoreLocked(f"{path} is open in another program: {error}") from error
        if not is_damage(error):
            raise StoreFailed(f"{path}: {error}") from error
        return replace(checkup, problem=" ".join(str(error).split()))
    return checkup


def _check_wal(path: Path, saved: SavedHead) -> None:
    """Raise Damaged if a database file and its -wal file do not belong together. SQLite does not check this.

    They do not belong together if, for example, they were copied at different times.
    """
    index = None
    # After a crash in a checkpoint, the file makes no sense without its -wal file.
    with suppress(Damaged, sqlite3.Error, UnicodeDecodeError), connect_read_only(path, with_wal=False) as connection:
        connection.text_factory = lambda text: text.decode(errors="replace")
        index = read_head(connection).head.index
    if index is not None and not saved.may_follow(index):
        raise Damaged("it is of another moment than its -wal file")


def _check_content(connection: sqlite3.Connection, saved: SavedHead) -> None:
    # Unlike quick_check, this compares each table with its indexes, and so finds a changed name of an actor.
    [finding] = first(connection, "PRAGMA integrity_check(1)")
    if finding != "ok":
        raise Damaged(f"its pages do not fit together: {finding}")
    records = 0
    for actor, epoch, version, state, checksum in connection.execute(
        "SELECT actor, epoch, version, state, checksum FROM records"
    ):
        checked_record(actor, epoch, version, state, checksum)
        records += version > 0
    calls = 0
    for actor, data in connection.execute("SELECT actor, call FROM calls"):
        checked_call(actor, data)
        calls += 1
    if (records, calls) != (saved.head.records, saved.head.calls):
        raise Damaged("it does not have as many records and scheduled calls as were written")
    if has_rows(connection):
        for query in (
            "SELECT CAST(actor AS BLOB), packed, checksum FROM spaces",
            "SELECT CAST(actor AS BLOB), packed, checksum FROM index_keys",
            "SELECT CAST(space || key AS BLOB), value, checksum FROM rows",
        ):
            for name, value, checksum in connection.execute(query):
                checked(name or b"", value, checksum)
