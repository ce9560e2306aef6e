"""Opens a database for use, after moving the records of a Raft log into it if there are any.

1. The Raft group reserves the new store, so that nobody uses the store while it is incomplete.
2. An entry seals the records in the log: it names the new store, and the records never change again.
3. Members copy the sealed records. All members have the same records, so each can finish what another has begun.
4. The first member to finish opens the store. From then on it refuses copies, which could bring deleted rows back.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from orbit_lite.actors.store.journal import Log
from orbit_lite.actors.store.layers import Recent
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.actors.store.postgres.database import Database
from orbit_lite.actors.store.postgres.excerpt import rows_of
from orbit_lite.actors.store.postgres.keys import all_entry_rows
from orbit_lite.actors.store.postgres.schema import ENTRIES, RECORDS, Row, Table, import_statement
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.actors.store.rows import pack_spaces
from orbit_lite.errors import ConfigurationError, StateUnavailable
from orbit_lite.model.actor_text import key_of
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.records")

#: Columns of the records that are copied later than the other columns.
_SPACES: Final = Table("records", {"id": "BYTEA", "spaces": "BYTEA"})
_KEYS: Final = Table("records", {"id": "BYTEA", "keys": "BYTEA"})


async def open_store(database: Database, importer: str = "") -> None:
    """Mark the PostgreSQL store as open, so that all nodes may use it.

    Raises StateUnavailable while a Raft group other than `importer` is still copying its records into the store.
    """
    statement = "UPDATE $schema.store SET is_open = true WHERE NOT is_open AND importer = :importer"
    await database.writer.run(statement, importer=importer)
    if await database.read_clock("is_open") != [True]:
        raise StateUnavailable(f"the nodes with the Raft log have not finished copying its records to {database}")


async def move_records(database: Database, log: Log, machine: RecordsMachine, group: str) -> None:
    """Move the actors' records from the Raft log to PostgreSQL, and then mark the database as open to all nodes.

    If the records have already moved, they are not moved again. After any failure other than ConfigurationError, call
    this function again.

    Args:
        group: The id of the Raft group.

    Raises:
        ConfigurationError: The records have moved to another database, or this database is already in use.
    """
    await database.read_clock()
    if machine.state.head.moved_to in ("", database.identity):
        reserve = "UPDATE $schema.store SET importer = :ours WHERE NOT is_open AND importer IN ('', :ours) RETURNING 1"
        is_reserved = bool(await database.writer.run(reserve, ours=group))
        if not machine.state.head.moved_to:
            move = lite.RecordsMove(database.identity, only_if_empty=not is_reserved)
            await log.propose(ACTORS, bytes(lite.RecordsEntry(move=move)))
        if machine.state.head.moved_to == database.identity:
            if is_reserved:
                await _copy(database, machine)
            return await open_store(database, group)
    if moved_to := machine.state.head.moved_to:
        raise ConfigurationError(
            f"{database} does not hold this cluster's records ({moved_to}): give all nodes the same `state`"
        )
    raise ConfigurationError(
        f"the Raft log has records of actors, and {database} is in use already: nothing was moved. "
        "To go on with the actors and runs in the database, start without this data folder, and rename the folder. "
        "To go on with those in the folder, add ?schema=NAME to `state`, with a new name. Neither deletes anything"
    )


async def _copy(database: Database, machine: RecordsMachine) -> None:
    batches = machine.export()
    while (recent := await asyncio.to_thread(next, batches, None)) is not None:
        if database.version == 1 and (recent.spaces or recent.index_keys):
            await database.upgrade()  # all members can use it, or the log would not have these
        tables: dict[Table, list[Row]] = {}
        for table, row in _rows(recent, database):
            tables.setdefault(table, []).append(row)
        for table, rows in tables.items():
            statement, values = import_statement(table, rows, "put" if table in (_SPACES, _KEYS) else "insert")
            if not await database.writer.run(statement, **values):
                return  # another member has finished
    head = machine.state.head
    _log.info("moved %d records and %d scheduled calls to %s", head.records, head.calls, database)


def _rows(recent: Recent, database: Database) -> Iterator[tuple[Table, Row]]:
    """Convert a batch of records from the Raft store to PostgreSQL rows, and yield each as (table, row).

    In PostgreSQL even an actor without index keys needs one index entry, so that scans find it. This function leaves
    those entries out, and the periodic work in `Upkeep` adds them later.
    """
    span = database.now_ms // SPAN_MS  # the log has a different clock, so retention restarts
    for actor, answers in recent.repeated.items():
        recent.repeated[actor] = [(span, call, result) for _, call, result in answers]
    yield from ((table, row) for table, _, row in rows_of(recent, 1, span, {}) if row is not None)
    for actor, record in recent.records.items():
        if record is not None:
            yield RECORDS[database.version], (key_of(actor), *record, actor.encode(), b"", b"")
    for actor, spaces in recent.spaces.items():
        yield _SPACES, (key_of(actor), pack_spaces(spaces))
    for actor, packed in recent.index_keys.items():
        if packed:
            yield _KEYS, (key_of(actor), packed)
            yield from ((ENTRIES, row) for row in all_entry_rows(actor, packed))
