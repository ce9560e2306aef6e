"""A `Snapshot` of the SQLite file: a read transaction on a connection of its own, which delays no write."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from orbit_lite.actors.store.answers import METHOD_OF
from orbit_lite.actors.store.dump import Choice, Snapshot, StoredActor
from orbit_lite.actors.store.layers import StoredCall, StoredSpace
from orbit_lite.actors.store.rows import unpack_spaces
from orbit_lite.actors.store.sqlite.rows import checked
from orbit_lite.actors.store.sqlite.tables import SqliteTables, checked_call, checked_record
from orbit_lite.raft import StoreCorrupt, StoreFailed
from orbit_lite.storage.rows import Damaged

_WITHOUT_ROWS = "SELECT actor, epoch, version, state, checksum, NULL, NULL FROM records"
_WITH_ROWS = (
    "SELECT actor, epoch, version, state, records.checksum, packed, spaces.checksum"
    " FROM records LEFT JOIN spaces USING (actor)"
)


@contextmanager
def reading(open_tables: Callable[[], SqliteTables]) -> Iterator[Snapshot]:
    """Open the tables, and yield a read-only view of them as they are now. Raises StoreCorrupt, StoreFailed."""
    try:
        with closing(open_tables()) as tables:
            tables._reader.execute("BEGIN")
            tables.head()  # the first read fixes the moment
            yield _SqliteSnapshot(tables)
    except Damaged as error:
        raise StoreCorrupt(f"the records of actors: {error}. Ask another node") from error
    except sqlite3.Error as error:
        raise StoreFailed(f"the records of actors: {error}") from error


class _SqliteSnapshot:
    def __init__(self, tables: SqliteTables) -> None:
        self._tables = tables
        self._execute = tables._reader.execute

    def order(self, actor: str) -> bytes:
        return actor.encode()

    def actors(self, choice: Choice) -> Iterator[StoredActor]:
        condition, values = _condition(choice)
        query = f"{_WITH_ROWS if self._tables._has_rows() else _WITHOUT_ROWS} WHERE {condition} ORDER BY actor"
        for actor, epoch, version, state, checksum, packed, packed_checksum in self._execute(query, values):
            checked_record(actor, epoch, version, state, checksum)
            if version:
                spaces = unpack_spaces(checked(actor.encode(), packed, packed_checksum)) if packed else {}
                yield StoredActor(actor, version, state, spaces)

    def scheduled(self, choice: Choice) -> Iterator[StoredCall]:
        condition, values = _condition(choice)
        query = f"SELECT actor, call FROM calls WHERE {condition} ORDER BY actor, name"  # noqa: S608
        for actor, call in self._execute(query, values):
            yield checked_call(actor, call)

    def answers(self) -> Iterator[tuple[str, str, str, str]]:
        return self._execute(
            "SELECT actor, kept.call, kept.result, note.result FROM results kept CROSS JOIN results note"
            " USING (span, actor) WHERE actor != '' AND note.call = CASE WHEN kept.call LIKE '=%'"
            " AND length(kept.call) = 66 THEN substr(kept.call, 1, 33) ELSE ? || kept.call END",
            (METHOD_OF,),
        )

    def outcomes(self) -> Iterator[tuple[str, str]]:
        return self._execute("SELECT call, result FROM results WHERE actor = '' AND result LIKE '%$%'")

    def rows(self, space: StoredSpace) -> Iterator[tuple[bytes, bytes]]:
        return self._tables.scan_rows(space.id, space.floor, None, is_reversed=False)


def _condition(choice: Choice) -> tuple[str, tuple[str, ...]]:
    if choice.is_one:
        return "actor = ?", (choice.text,)
    return ("actor >= ? AND actor < ?", (choice.text, f"{choice.text[:-1]};")) if choice.text else ("1", ())
