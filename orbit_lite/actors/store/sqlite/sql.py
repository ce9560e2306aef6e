"""Helpers that handle many rows in one SQLite statement, because each statement releases and reacquires the GIL.

Every statement is read to its end: an open statement keeps the -wal file from being reused.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from typing import Any, Final

#: Rows per statement, of five values at most. SQLite allows 32766 values since 3.32, and 999 before.
ROWS: Final = 500 if sqlite3.sqlite_version_info >= (3, 32) else 199
#: Inserts a whole table. After a plain INSERT, SQLite keeps each page that it overwrites in memory, to undo only that.
COPY: Final = "INSERT OR ROLLBACK INTO"


def first(connection: sqlite3.Connection, query: str, *values: object) -> Any:
    """Return the first row of a query, or None."""
    rows = connection.execute(query, values).fetchall()
    return rows[0] if rows else None


@contextmanager
def transaction(connection: sqlite3.Connection, mode: str = "IMMEDIATE") -> Iterator[None]:
    """Run the `with` block in a SQLite transaction. Commit at its end, or roll back if it raises."""
    try:
        first(connection, f"BEGIN {mode}")
        yield
        first(connection, "COMMIT")
    finally:
        if connection.in_transaction:
            first(connection, "ROLLBACK")


def for_keys(connection: sqlite3.Connection, start: str, keys: Iterable[object], *values: object) -> list[Any]:
    """Run a statement for many keys, in batches, and return all its rows.

    Args:
        start: The statement's text up to its final IN.
        values: The values of the parameters in that text.
    """
    waiting, rows = iter(keys), []
    while part := list(islice(waiting, ROWS)):
        rows += connection.execute(f"{start} ({','.join('?' * len(part))})", [*values, *part]).fetchall()
    return rows


def put(connection: sqlite3.Connection, start: str, rows: Iterable[tuple[object, ...]], end: str = "") -> None:
    """Run a statement with a VALUES list for many rows, in batches.

    Args:
        start: The statement's text up to VALUES.
        end: Its text after the rows.
    """
    waiting = iter(rows)
    while part := list(islice(waiting, ROWS)):
        places = ",".join([f"({','.join('?' * len(part[0]))})"] * len(part))
        connection.execute(f"{start} {places}{end}", list(chain.from_iterable(part))).fetchall()


def batches(rows: Iterable[Any]) -> Iterator[list[Any]]:
    """Group rows into lists of about a megabyte.

    The size is estimated from the last column of each row, so all other columns must be small.
    """
    batch, size = [], 0
    for row in rows:
        batch.append(row)
        size += 200 + len(row[-1] or "")
        if size >= 1 << 20:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
