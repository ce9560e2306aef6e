"""The SQL statements on the outbox, which is the table of the model `PendingTask`.

They are plain SQL, because the ORM would cost more than all else in an `enqueue` and in an idle node. A node opens no
transaction, so it holds no lock while it is paused.
"""

# ruff: noqa: S608  # statements are put together from constants and whole numbers

from __future__ import annotations

import json
import threading
import time
from collections.abc import Collection, Sequence
from contextlib import nullcontext
from typing import Any, Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from orbit_lite.django.results import Call
from orbit_lite.django.settings import outbox_connection

_NAME: Final = "orbit_lite_pendingtask"

#: In a database in memory, as in Django's tests, SQLite fails a statement that it would otherwise let wait.
_in_memory_lock = threading.RLock()


class Row(NamedTuple):
    """A row of the outbox table: an enqueued task that waits for a node to start it.

    The Django model `PendingTask` describes the fields.
    """

    id: int
    result_id: str
    backend: str
    task_path: str
    payload: str
    failures: int
    problem: str


_SELECT: Final = f"SELECT {', '.join(Row._fields)} FROM {_NAME}"


class Table:
    """Reads and writes the outbox table through this thread's database connection.

    The constructor raises ImproperlyConfigured if the project has no outbox. The methods raise Django's errors.
    """

    def __init__(self) -> None:
        self.connection = outbox_connection()
        if self.connection is None:
            raise ImproperlyConfigured(
                'OutboxBackend has no table: when Django starts, "orbit_lite.django" must be in INSTALLED_APPS, '
                "and the backend in TASKS"
            )
        vendor = self.connection.vendor
        self._lock = _in_memory_lock if vendor == "sqlite" and self.connection.is_in_memory_db() else nullcontext()
        # MariaDB would scan a small table, and wait there for the rows of open transactions.
        self._by_id = f"{_NAME} FORCE INDEX (PRIMARY)" if vendor == "mysql" else _NAME
        self._delete = f"DELETE {_NAME}" if vendor == "mysql" else "DELETE"

    def insert(self, result_id: str, alias: str, path: str, call: Call) -> None:
        """Add a row, in the caller's transaction."""
        self._execute(
            f"INSERT INTO {_NAME} (result_id, backend, task_path, payload, niceness, due, claim, failures, problem) "
            "VALUES (%s, %s, %s, %s, %s, 0, 0, 0, '')",
            [result_id, alias, path, json.dumps(call), -call["priority"]],
        )

    def find(self, result_id: str, alias: str) -> Row | None:
        """Return the row with this result id and backend, or None if the outbox no longer has it."""
        found = self._execute(f"{_SELECT} WHERE result_id = %s AND backend = %s", [result_id, alias])
        return Row(*found[0]) if found else None

    def seconds_until_due(self) -> float | None:
        """Return the seconds until a row can be claimed: 0 if one is due, and None if the table is empty."""
        [(due,)] = self._execute(f"SELECT MIN(due) FROM {_NAME}")
        return None if due is None else max(0, int(due) - _time_in(0)) / 1000

    def claims_ending(self, earliest: float, latest: float) -> list[int]:
        """Return the claim numbers of up to 200 outbox rows whose claims expire within a period.

        The period lasts from `earliest` to `latest` seconds from now. A node writes a claim number, which identifies
        the node, into each row that it takes.
        """
        window = f"due BETWEEN {_time_in(earliest)} AND {_time_in(latest)}"
        found = self._execute(f"SELECT claim FROM {_NAME} WHERE {window} AND failures = 0 LIMIT 200")
        return [claim for (claim,) in found]

    def claim(self, count: int, seconds: float, without: Collection[int], claim: int) -> list[Row]:
        """Claim up to `count` rows that are due, so that no other node gets them for `seconds`, and return them.

        Args:
            without: the ids of rows to leave alone.
            claim: a new claim number, from `new_claim`.
        """
        now = _time_in(0)
        new = self._first_ids("due <= 0", count)
        others = f" AND NOT {_among(without)}" if without else ""
        old = self._first_ids(f"due > 0 AND due <= {now}{others}", count)
        ids = old[: max(count // 2, count - len(new))]  # neither kind holds up the other
        ids += new[: count - len(ids)]
        if not ids:
            return []
        self._execute(
            f"UPDATE {self._by_id} SET due = %s, claim = %s WHERE {_among(ids)} AND due <= %s",
            [_time_in(seconds), claim, now],
        )
        rows = [Row(*row) for row in self._execute(f"{_SELECT} WHERE {_among(ids)} AND claim = %s", [claim])]
        return sorted(rows, key=lambda row: ids.index(row.id))

    def postpone(self, ids: Collection[int], seconds: float, problem: str) -> None:
        """Record why the runs of these rows could not be started, and delay their next attempt by `seconds`."""
        self._execute(
            f"UPDATE {self._by_id} SET due = %s, failures = failures + 1, problem = %s WHERE {_among(ids)}",
            [_time_in(seconds), problem.encode("unicode_escape").decode()],  # any character set can hold that
        )

    def delete(self, rows: Collection[Row]) -> None:
        """Delete these rows from the outbox, matching both their id and their `result_id`.

        The id alone may belong to a new row by now, if the table has been flushed or restored.
        """
        params = ", ".join(["%s"] * len(rows))
        self._execute(
            f"{self._delete} FROM {self._by_id} WHERE {_among([row.id for row in rows])} AND result_id IN ({params})",
            [row.result_id for row in rows],
        )

    def _first_ids(self, condition: str, count: int) -> list[int]:
        found = self._execute(f"SELECT id FROM {_NAME} WHERE {condition} ORDER BY due, niceness, id LIMIT {count}")
        return [row_id for (row_id,) in found]

    def _execute(self, statement: str, values: Sequence[object] | None = None) -> Sequence[Any]:
        with self._lock, self.connection.cursor() as cursor:
            cursor.execute(statement, values)
            return cursor.fetchall() if statement.startswith("SELECT") else ()


def _among(ids: Collection[int]) -> str:
    return f"id IN ({', '.join(map(str, ids))})"


def _time_in(seconds: float) -> int:
    return int((time.time() + seconds) * 1000)
