"""The periodic work on a database, which the nodes share without a leader.

An idle node sends one statement about every second, the *probe*. The probe renews the node's leases, and tells it
whether the database answers, who else uses the schema, and when the next call is due. It also returns the next time
for tidying: expiring results, deleting dropped rows, and counting. The node that succeeds in advancing that time does
the work, in short statements between its reads.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from orbit_lite.actors.store.ports import Counts
from orbit_lite.actors.store.postgres.connection import Conflict
from orbit_lite.actors.store.postgres.excerpt import Excerpt
from orbit_lite.actors.store.postgres.keys import all_entry_rows
from orbit_lite.actors.store.postgres.presence import NODES, Profile
from orbit_lite.actors.store.postgres.schema import ANSWERS, JOURNALS, NOW_MS, REPEATED, TRANSACTIONS, Write
from orbit_lite.actors.store.postgres.store import PostgresStore
from orbit_lite.errors import OrbitError

_log = logging.getLogger("orbit_lite.records")

#: Seconds between two probes. The server sees two statements for each, since the first one makes the settings.
_PROBE: Final = 1.25
#: The same until the node has its first lease, and while the database is down.
_EAGER_PROBE: Final = 0.25
#: Milliseconds between two turns at tidying.
_TURN_MS: Final = 10_000
#: A node that has written nothing since its last turn waits so much longer: it has left nothing to delete or count.
_IDLE_TURN_MS: Final = 110_000
_LOOK: Final = f"""
expire_ms, {NODES}, records, calls, parked, (SELECT min(at_ms) FROM $schema.calls WHERE at_ms > 0)
"""
#: Seconds that counting may take, and the pause after it as a multiple of its duration.
_LONGEST: Final = 300
_REST: Final = 50
#: Rows that one statement deletes.
_ROWS: Final = 1_000
#: Rows that one statement counts.
_COUNTED_ROWS: Final = 5_000
_EXPIRE: Final = f"""
WITH gone AS (
    DELETE FROM $schema.{{0}}
    WHERE id = ANY(ARRAY(
        SELECT id FROM $schema.{{0}} WHERE span >= :first AND span < :span LIMIT {_ROWS} FOR UPDATE SKIP LOCKED
    )) RETURNING 1
) SELECT count(*) FROM gone
"""
_DROPPED: Final = "SELECT id, until FROM $schema.dropped_rows WHERE id > :after ORDER BY id LIMIT 100"
#: No commit writes these rows, so none waits for it.
_SWEEP: Final = f"""
WITH gone AS (
    DELETE FROM $schema.actor_rows WHERE id = ANY(ARRAY(
        SELECT id FROM unnest(:starts::BYTEA[], :ends::BYTEA[]) AS dropped (start, until), LATERAL (
            SELECT id FROM $schema.actor_rows WHERE id >= start AND id < until
            ORDER BY id LIMIT {_ROWS} FOR UPDATE SKIP LOCKED
        ) AS garbage LIMIT {_ROWS}
    )) RETURNING 1
) SELECT count(*) FROM gone
"""
#: A range that has grown meanwhile stays.
_SWEPT: Final = """
DELETE FROM $schema.dropped_rows AS dropped WHERE id = ANY(:starts::BYTEA[]) AND until = ANY(:ends::BYTEA[])
AND (SELECT id FROM $schema.actor_rows WHERE id >= dropped.id AND id < until ORDER BY id LIMIT 1) IS NULL
"""
_UNLISTED: Final = f"""
SELECT id, name, version > 0 AND keys = '' FROM $schema.records
WHERE id >= (SELECT start FROM $schema.unlisted_records WHERE id = 1) ORDER BY id LIMIT {_ROWS}
"""
_LIST: Final = """
WITH listed AS (
    INSERT INTO $schema.index_entries SELECT * FROM unnest(:ids::BYTEA[], :keys::BYTEA[], :actors::BYTEA[])
    ON CONFLICT DO NOTHING
) UPDATE $schema.unlisted_records SET start = :start WHERE id = 1 AND start < :start
"""
#: Follows the ids of all actors.
_ALL_LISTED: Final = b"\xff"
#: For a table and a condition: the rows of one page, those that meet the condition, and the page's last id.
_COUNT: Final = f"""
SELECT count(*), count(*) FILTER (WHERE is_met), (array_agg(id ORDER BY id DESC))[1]
FROM (SELECT id, {{1}} AS is_met FROM $schema.{{0}} WHERE id > :after ORDER BY id LIMIT {_COUNTED_ROWS}) AS page
"""


class Upkeep:
    """Does one node's share of the periodic work on the database.

    It renews the node's heartbeat rows, which show that the node is alive. It also deletes garbage: the expired results
    of calls, and the rows that actors have dropped.

    Args:
        renewals: Returns the writes that renew the heartbeat rows. It returns no writes while the node has no lease.
        is_member: Returns whether another node that uses the schema is in this node's cluster.
        max_interval: The most seconds between two renewals, so that the heartbeat rows do not expire.
    """

    def __init__(
        self,
        store: PostgresStore,
        renewals: Callable[[], Sequence[Write]] = tuple,
        is_member: Callable[[Profile], bool] = lambda _: False,
        max_interval: float = math.inf,
    ) -> None:
        self._store = store
        self._renewals = renewals
        self._is_member = is_member
        self._max_interval = max_interval
        self._database = store.database
        self._run = store.database.reader.attempt
        self._expired_span = 0  # a long snapshot keeps the deleted rows before it, which are not worth another look
        self._is_due = asyncio.Event()
        self._tidied_writes = -1  # `PostgresStore.writes` when it last tried to tidy

    async def run(self) -> NoReturn:
        """Do the periodic work on the database until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._tidy_when_due(), name="tidy the database")
            while True:
                with suppress(OrbitError):  # the store's `problem` reports it
                    await self.probe()
                is_waiting = not self._store.presence.has_row or self._database.reader.failure is not None
                interval = min(_PROBE, self._max_interval, _EAGER_PROBE if is_waiting else _PROBE)
                await asyncio.sleep(interval * random.uniform(0.9, 1.1))

    async def probe(self) -> None:
        """Do one round of this node's regular polling of the database. Raises OrbitError.

        This renews the rows which show other nodes that this node is alive. It then asks which actor activations have
        ended, and which transactions were aborted.
        """
        await self.look()
        database = self._database
        if database.writer.failure is not None:  # a node that is not ready may get no call that would try it
            await database.writer.run("UPDATE $schema.store SET version = version")
        await self._store.poll()

    async def look(self) -> None:
        """Renew the rows that show that this node is alive, and read the database's status in the same statement.

        The status consists of the clock, the numbers of records and scheduled calls, the time of the next scheduled
        call, and the list of live nodes. Raises OrbitError.
        """
        store = self._store
        presence = store.presence
        renewals = self._renewals()
        try:
            columns = await self._database.read_clock(_LOOK, renewals, alive_ms=presence.alive_ms)
        except OrbitError:
            presence.note_failure()
            raise
        due_ms, ends_ms, rows, *counts = columns
        now_ms = self._database.now_ms
        now = asyncio.get_running_loop().time()
        presence.take_in(ends_ms, rows, self._is_member, is_sure=bool(renewals), database_ms=now_ms, now=now)
        store.counted = Counts(*counts)
        next_ms = store.counted.next_ms
        if store.on_recorded is not None and next_ms is not None and store.is_soon(next_ms):
            store.on_recorded()
        has_written = store.writes != self._tidied_writes
        if due_ms + (0 if has_written else _IDLE_TURN_MS) <= now_ms:
            self._tidied_writes = store.writes
            self._is_due.set()

    async def _tidy_when_due(self) -> None:
        while await self._is_due.wait():
            self._is_due.clear()
            try:
                with suppress(Conflict):  # another node does it
                    await self.tidy()
            except OrbitError as error:
                _log.warning("old results and rows stay in the database for now: %s", error)

    async def tidy(self) -> None:
        """Delete expired results of calls and dropped rows, and update the counts of records and scheduled calls.

        Do nothing if this work is not due yet, or if another node has already taken it on. Raises OrbitError.
        """
        if await self._take_turn("expire_ms", _TURN_MS):
            await self._expire()
            if self._database.version > 1:
                await self._list()
                await self._sweep()
            if await self._take_turn("count_ms", _LONGEST * 1000):
                await self._count()

    async def _take_turn(self, column: str, pause_ms: int) -> bool:
        statement = f"UPDATE $schema.store SET {column} = {NOW_MS} + {pause_ms} WHERE {column} <= {NOW_MS} RETURNING 1"
        return bool(await self._database.reader.run(statement))

    async def _expire(self) -> None:
        # One span later than the rules forget them: an entry in flight may have been decided a moment ago.
        span = Excerpt(self._database.now_ms, self._database.version, self._store.presence).state().oldest_span - 1
        for table in (ANSWERS, TRANSACTIONS, REPEATED, JOURNALS):
            while await self._run(_EXPIRE.format(table.name), first=self._expired_span, span=span) == [[_ROWS]]:
                pass
        self._expired_span = span

    async def _list(self) -> None:
        """Add index entries for the actors that were saved before the schema had indexes, so that scans find them."""
        while records := await self._run(_UNLISTED):
            rows = sorted(row for _, name, is_due in records if is_due for row in all_entry_rows(name.decode(), b""))
            ids, keys, actors = zip(*rows, strict=True) if rows else ((), (), ())
            start = records[-1][0] + b"\0" if len(records) == _ROWS else _ALL_LISTED
            await self._run(_LIST, ids=ids, keys=keys, actors=actors, start=start)

    async def _sweep(self) -> None:
        """Delete the rows that actors have dropped, but that are still in the database.

        Rows are dropped when their row space (a named group of rows) is cleared, when all keys below a bound are
        removed from it, or when their actor is deleted.
        """
        after = b""
        while ranges := await self._run(_DROPPED, after=after):
            starts, ends = zip(*ranges, strict=True)
            while await self._run(_SWEEP, starts=starts, ends=ends) == [[_ROWS]]:
                pass
            await self._run(_SWEPT, starts=starts, ends=ends)
            after = starts[-1]

    async def _count(self) -> None:
        began = self._database.now_ms
        _, records = await self._count_rows("records", "version > 0", after=b"")
        calls, parked = await self._count_rows("calls", "at_ms = 0", after=-1)
        await self._run(
            "UPDATE $schema.store SET records = :records, calls = :calls, parked = :parked, count_ms = :next_ms",
            records=records,
            calls=calls,
            parked=parked,
            next_ms=began + _REST * (self._database.now_ms - began),
        )

    async def _count_rows(self, table: str, condition: str, after: bytes | int) -> tuple[int, int]:
        """Count a table's rows whose id is above `after`. Return that count, and how many of them meet `condition`."""
        all_rows = 0
        all_met = 0
        while True:
            [(rows, met, after)] = await self._run(_COUNT.format(table, condition), after=after)
            all_rows += rows
            all_met += met
            if rows < _COUNTED_ROWS:
                return all_rows, all_met
