"""Rewrites an SQLite file in WAL mode, so that it holds only its live rows and shrinks to their size.

`secure_delete` is not enough: when SQLite moves rows between pages, it may leave copies in their unused parts.
"""

from __future__ import annotations

import shutil
import sqlite3
from pathlib import Path
from typing import Final

#: Bytes that stay free for other writes: a full disk stops the node.
_RESERVE: Final = 64 << 20
#: SQLite's primary result codes after which the file is as it was: FULL, CANTOPEN (no place for the temporary file).
_HARMLESS: Final = {13, 14}


def vacuum(connection: sqlite3.Connection, path: Path) -> str:
    """Rewrite a SQLite file, and empty its -wal file. Return why that was not possible, or an empty string.

    The rows go through a temporary file of SQLite's and then through the -wal file, so the rewrite is atomic. Raises
    sqlite3.Error, OSError.
    """

    def pragma(text: str) -> int:
        rows = connection.execute(f"PRAGMA {text}").fetchall()
        return int(rows[0][0]) if rows else 0

    needed = 2 * (pragma("page_count") - pragma("freelist_count")) * pragma("page_size") + _RESERVE
    problem = ""
    if shutil.disk_usage(path.parent).free < needed:
        problem = f"rewriting {path} needs {needed >> 20} MiB of free space"
    else:
        temp_store = pragma("temp_store")
        try:
            pragma("temp_store=FILE")
            connection.execute("VACUUM").fetchall()
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF not in _HARMLESS:
                raise
            problem = f"{path} could not be rewritten: {error}. SQLITE_TMPDIR chooses the place of the temporary copy"
        finally:
            pragma(f"temp_store={temp_store}")
    if pragma("wal_checkpoint(TRUNCATE)"):
        problem = problem or f"a backup or an export is reading {path}"
    return problem
