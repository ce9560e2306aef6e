"""Open the records file, or create a new one if it cannot be trusted.

No records are lost: the log and the other members have them. The old file is kept under another name.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from orbit_lite._files import make_directory, replacing, sync_directory
from orbit_lite._store.sqlite.tables import Damaged, SqliteTables
from orbit_lite.raft import StoreFailed
from orbit_lite.storage.database import is_damage

__all__ = ["DRAFT", "distrust", "draft_in", "open_draft", "open_tables"]

_log = logging.getLogger("orbit_lite.records")

#: Prefix of files that can be deleted after a crash.
DRAFT: Final = "draft-"
_FILE: Final = "actors.db"
_ASIDE: Final = "actors.db.damaged"
#: Describes damage found while the file was in use.
_FINDING: Final = "damage.txt"
#: The suffixes of a database's file and of the files that SQLite puts beside it.
_COMPANIONS: Final = ("", "-wal", "-shm")


def open_tables(folder: Path, owner: str) -> SqliteTables:
    """Open the file in a folder, or create it. owner: its expected owner.

    Raises StoreFailed; ConfigurationError for a newer format.
    """
    path = folder / _FILE
    try:
        make_directory(folder, mode=0o700)  # only the owner may read what the cluster replicates
        for draft in folder.glob(f"{DRAFT}*"):
            draft.unlink()
        if path.exists():
            try:
                return _open(folder, owner)
            except (Damaged, sqlite3.DatabaseError) as error:
                if not is_damage(error):
                    raise
                _set_aside(folder, str(error))
        tables = SqliteTables.create(path, owner)
        sync_directory(folder)
    except (sqlite3.Error, OSError) as error:
        raise StoreFailed(f"{path}: {error}") from error
    return tables


def _open(folder: Path, owner: str) -> SqliteTables:
    """Return the tables. Raises Damaged if they cannot be trusted, sqlite3.Error."""
    if (finding := folder / _FINDING).exists() and (problem := finding.read_text(encoding="utf-8")):
        raise Damaged(problem)
    with ExitStack() as opened:
        tables = opened.enter_context(closing(SqliteTables(folder / _FILE)))
        if tables.head()[1] != owner:
            raise Damaged("it belongs to another node or cluster")
        opened.pop_all()
    return tables


def _set_aside(folder: Path, problem: str) -> None:
    _log.error(
        "%s: %s. It is kept as %s, and this node gets the records of its actors from the log and the other members",
        folder / _FILE,
        problem,
        _ASIDE,
    )
    for ending in _COMPANIONS:
        (folder / f"{_ASIDE}{ending}").unlink(missing_ok=True)
        if (file := folder / f"{_FILE}{ending}").exists():
            file.rename(folder / f"{_ASIDE}{ending}")
    (folder / _FINDING).unlink(missing_ok=True)


def distrust(folder: Path, problem: str) -> None:
    """Note that the file is damaged, so that the next `open_tables` starts afresh. Raises OSError."""
    with replacing(folder / _FINDING) as file:
        file.write(problem.encode())


@contextmanager
def draft_in(folder: Path | None) -> Iterator[Path]:
    """Yield an empty file, and delete it at the end. folder: None for the system's. Raises OSError.

    The file is closed, because Windows lets nobody open a temporary file a second time.
    """
    descriptor, name = tempfile.mkstemp(prefix=DRAFT, dir=folder)
    os.close(descriptor)
    try:
        yield Path(name)
    finally:
        with suppress(PermissionError):  # Windows: `open_draft` has it
            os.unlink(name)


def open_draft(path: Path) -> BinaryIO:
    """Open a file from `draft_in`, to read it after that block. Windows deletes it when it is closed."""
    return open(path, "rb", opener=lambda name, flags: os.open(name, flags | getattr(os, "O_TEMPORARY", 0)))
