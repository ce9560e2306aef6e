"""Open the records file, or create a new one if it cannot be trusted.

No records are lost: the log or the other members have them, as `actors.store.folder` has checked. The old file is kept
under another name.

A damaged file is renamed to `actors.db.damaged`, and only the latest such file stays.
"""

from __future__ import annotations

import logging
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from orbit_lite._base.files import make_directory, replacing
from orbit_lite._base.system.files import replace, sync_directory
from orbit_lite.actors.store.sqlite.copies import DRAFT
from orbit_lite.actors.store.sqlite.receiving import COMPANIONS, delete
from orbit_lite.actors.store.sqlite.tables import SqliteTables
from orbit_lite.raft import StoreFailed
from orbit_lite.storage.database import is_damage
from orbit_lite.storage.rows import Damaged

_log = logging.getLogger("orbit_lite.records")

FILE: Final = "actors.db"
#: A file that flags the records from a restore as unfinished, until their log exists. Any opening removes it.
UNFINISHED: Final = f"{DRAFT}restore"
ASIDE: Final = "actors.db.damaged"
#: A file that describes damage which was found while the records file was in use.
FINDING: Final = "damage.txt"


def open_tables(folder: Path, owner: str) -> SqliteTables:
    """Open the records file in a folder, or create it.

    If the file is damaged or belongs to another log, it is renamed, and a new empty file takes its place.

    Args:
        owner: The id of the log to which the file must belong.

    Raises:
        StoreFailed: The file cannot be opened or created.
        ConfigurationError: The file has a newer format.
    """
    path = folder / FILE
    try:
        make_directory(folder, mode=0o700)  # only the owner may read what the cluster replicates
        for draft in folder.glob(f"{DRAFT}*"):
            draft.unlink()
        if path.exists():
            try:
                return _open(folder, owner)
            except (Damaged, sqlite3.DatabaseError, UnicodeDecodeError) as error:
                if not is_damage(error):
                    raise
                _set_aside(folder, str(error))
        tables = SqliteTables.create(path, owner)
        sync_directory(folder)
    except (sqlite3.Error, OSError) as error:
        raise StoreFailed(f"{path}: {error}") from error
    return tables


def _open(folder: Path, owner: str) -> SqliteTables:
    """Open the existing records file. Raises Damaged if it cannot be trusted, and sqlite3.Error."""
    if (finding := folder / FINDING).exists() and (problem := finding.read_text(encoding="utf-8")):
        raise Damaged(problem)
    with ExitStack() as opened:
        tables = opened.enter_context(closing(SqliteTables(folder / FILE)))
        if tables.head()[1] != owner:
            raise Damaged("it belongs to another node or cluster")
        opened.pop_all()
    return tables


def _set_aside(folder: Path, problem: str) -> None:
    _log.error(
        "%s: %s. It is kept as %s, and this node gets the records of its actors from the log and the other members",
        folder / FILE,
        problem,
        ASIDE,
    )
    for ending in COMPANIONS:
        (folder / f"{ASIDE}{ending}").unlink(missing_ok=True)
        if (file := folder / f"{FILE}{ending}").exists():
            replace(file, folder / f"{ASIDE}{ending}")
    (folder / FINDING).unlink(missing_ok=True)


def discard_unfinished(folder: Path) -> None:
    """Delete the records file if it is left from a restore that stopped before it had created the Raft log.

    Raises OSError.
    """
    if (folder / UNFINISHED).exists():
        delete(folder / FILE)
        for draft in folder.glob(f"{DRAFT}*"):
            draft.unlink()


def distrust(folder: Path, problem: str) -> None:
    """Write a report that the records file is damaged. Raises OSError.

    The next `open_tables` finds the report, and replaces the file with an empty one.
    """
    with replacing(folder / FINDING) as file:
        file.write(problem.encode())


def trust_again(folder: Path) -> None:
    """Delete the report of damage that `distrust` has written. Raises OSError.

    Call this after the damaged records file has been replaced.
    """
    (folder / FINDING).unlink(missing_ok=True)
