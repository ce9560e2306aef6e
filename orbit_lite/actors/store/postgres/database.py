"""One node's access to its cluster's tables: a connection that writes, one that reads, and the database's clock.

The sequence `call_numbers` is not copied by logical replication, so the first node advances it. If its role may not,
the node exits, and prints the statement for the owner.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
import threading
import time
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeAlias

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.actors.store.dump import Snapshot
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.authors import WRITES_PER_ROW
from orbit_lite.actors.store.postgres.connection import Conflict, Connection, Run
from orbit_lite.actors.store.postgres.driver import Server
from orbit_lite.actors.store.postgres.excerpt import CALL_PAGES, LARGE_COLUMNS, SCANS, Lookup
from orbit_lite.actors.store.postgres.replies import Reply, limited, reply_of
from orbit_lite.actors.store.postgres.scans import Scan, hits_of, statement_for
from orbit_lite.actors.store.postgres.schema import (
    IS_TICK_DUE,
    NOW_MS,
    TICK,
    UPGRADE,
    VERSION,
    Row,
    Write,
    advance_call_numbers,
    create,
    identify,
    schema_of,
)
from orbit_lite.actors.store.postgres.snapshot import reading
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.errors import ConfigurationError, OrbitError, StateUnavailable

_log = logging.getLogger("orbit_lite.records")

_Found: TypeAlias = dict[Lookup, list[Row]]

#: Attempts to create the tables. Each failure means a lost race with another node.
_ATTEMPTS: Final = 30
#: Seconds for which a node extrapolates the database's clock, which stops during an outage.
_EXTRAPOLATED: Final = 10.0
#: Once a statement has so many scans, no further caller's scans are added to it.
_MOST_SCANS: Final = 128
#: A statement for so few keys or groups of scans is not worth the cost of limiting its reply.
_FEW: Final = 4
#: All commits of the cluster wait while the upgrade waits for its lock. Autovacuum gives way after a second.
_UPGRADE: Final = ";\n".join(("SELECT 1 WHERE set_config('lock_timeout', '1500', true) IS NULL", *UPGRADE))
#: Seconds for which a failed upgrade is not tried again.
_UPGRADE_PAUSE: Final = 5.0
#: Seconds that a snapshot waits for the one before it, and for each answer.
_SNAPSHOT_PATIENCE: Final = 60.0
#: Writes a row that means nothing, and expires. Like a commit, it waits while the records are locked.
_CONFIRM: Final = f"""
INSERT INTO $schema.journals SELECT :id::BYTEA, 0, {NOW_MS} / {SPAN_MS}, NULL
WHERE NOT EXISTS (SELECT 1 FROM $schema.records WHERE id = '' FOR UPDATE)
ON CONFLICT (id) DO UPDATE SET span = excluded.span
"""


class Database:
    """A node's connections to its cluster's tables, and its estimate of the database's clock. Call `close` at the end.

    Args:
        timeout: Seconds of silence after which a connection counts as broken.
    """

    def __init__(self, address: Address, cluster_id: str, *, timeout: float = 10.0) -> None:
        #: Identifies these records. Empty until the first connection, unless the node expects a specific id.
        self.identity = ""
        #: The version of the schema. It may be outdated, but then statements about records fail.
        self.version = 1
        #: Set when another server answers, or the same one after a restart. It may lack changes that were committed.
        self.has_new_server = asyncio.Event()
        self._starts: set[str] = set()
        self._fsync = "on"
        self._address = address
        self._schema = address.schema or schema_of(cluster_id)
        self.writer, self.reader = self.connect(timeout), self.connect(timeout)
        self._read_ms, self._read_at = 0, 0.0
        self._batch: tuple[set[Lookup], asyncio.Future[_Found]] | None = None  # the next read, which has not begun
        self._loading: set[asyncio.Future[_Found]] = set()
        self._turn = asyncio.Lock()
        self._refused_upgrade: tuple[float, OrbitError] | None = None
        self._confirmations = 0
        self._confirming_row = b""
        self._snapshot_turn = threading.BoundedSemaphore(2)  # a long export leaves room for a short one

    def connect(self, timeout: float) -> Connection:
        """Return a new, separate connection to the same database and schema. The caller must close it."""
        return Connection(self._address, self._schema, self._check, timeout, self._note)

    @contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        """Yield a read-only view of the tables as they are now. This blocks.

        Each snapshot needs a connection of its own. At most two are open at once, so a third waits.
        """
        if not self._snapshot_turn.acquire(timeout=_SNAPSHOT_PATIENCE):
            raise StateUnavailable("this node is still busy with other exports or checks: ask another node, or wait")
        try:
            with reading(lambda: self.connect(_SNAPSHOT_PATIENCE), self._schema) as snapshot:
                yield snapshot
        finally:
            self._snapshot_turn.release()

    async def confirm(self) -> None:
        """Wait until this node can write, and all data that it has read so far has reached the synchronous standbys.

        A read may return a commit that a failover would still lose. That happens if the commit's wait for the standbys
        was cancelled. So this method makes a dummy write. Once the standbys have that write, they have all earlier
        commits too.

        Raises OrbitError.
        """
        if self._confirmations % WRITES_PER_ROW == 0:
            self._confirming_row = uuid.uuid4().hex.encode()
        self._confirmations += 1
        server = self.reader.server
        try:
            await self.writer.run(_CONFIRM, id=self._confirming_row)
        except OrbitError as error:
            raise type(error)(error.message) from error  # it has changed nothing that matters
        if self.writer.server != server:
            raise StateUnavailable(f"{self} has a new server")

    def _note(self, server: Server) -> None:
        if self._starts and server.start not in self._starts:
            self.has_new_server.set()
        self._starts.add(server.start)
        if server.fsync == "off" != self._fsync:
            _log.warning(
                "the database at %s has fsync=off: unless its storage makes up for that, a crash of its machine "
                "loses acknowledged changes",
                self._address,
            )
        self._fsync = server.fsync

    def _check(self, run: Run) -> None:
        """Check that a new connection leads to this cluster's tables.

        On this node's first connection, missing tables are created. On later connections, missing or different tables
        raise ConfigurationError.
        """
        drawn = str(uuid.uuid4())
        for _ in range(_ATTEMPTS):
            version, found = identify(run, self._schema)
            if found or self.identity:
                break
            with suppress(Conflict):
                create(run, self._schema, drawn)
        else:
            raise StateUnavailable(f"other nodes are still creating {self}")
        if found == drawn:
            _log.warning("created the tables for the state of actors in %s", self)
        self.identity = self.identity or found
        if found != self.identity:
            raise ConfigurationError(
                f"{self} does not hold this cluster's records ({self.identity}): set `state` to the database that "
                "does, or restore a dump of it there"
            )
        advance_call_numbers(run, self._schema)
        self.version = version

    async def upgrade(self) -> None:
        """Upgrade the database schema by adding the tables for actors' rows and indexes. Raises OrbitError.

        Older releases of orbit-lite cannot use the schema afterwards.
        """
        if self._refused_upgrade is not None and time.monotonic() < self._refused_upgrade[0]:
            raise type(self._refused_upgrade[1])(self._refused_upgrade[1].message)
        try:
            await self.writer.attempt(_UPGRADE)
            _log.warning("added the tables for collections and indexes to %s: older releases cannot use it", self)
        except OrbitError as error:
            await self.read_clock()
            if self.version == VERSION:  # another node was faster
                return
            problem = f"{self} needs tables for collections and indexes, and this node cannot add them: {error.message}"
            if isinstance(error, ConfigurationError):
                problem += '. Their owner can: see "Use collections and indexes" in docs/cluster/postgresql.md'
            self._refused_upgrade = time.monotonic() + _UPGRADE_PAUSE, type(error)(problem)
            raise type(error)(problem) from error
        self.version = VERSION

    @property
    def now_ms(self) -> int:
        """An estimate of the database's clock, once `read_clock` has run."""
        return self._read_ms + int(1000 * min(time.monotonic() - self._read_at, _EXTRAPOLATED))

    @property
    def last_outage(self) -> float:
        """The last `time.monotonic` at which either connection was failing or stalled; -inf if never."""
        return max(self.reader.last_outage, self.writer.last_outage)

    async def read_clock(self, columns: str = "1", renewals: Sequence[Write] = (), **values: object) -> list[Any]:
        """Read the database's clock, and update this node's estimate of it (`now_ms`). Raises OrbitError.

        The clock is a time that is saved in the table `store`, plus at most 30 seconds that have passed on the server
        since. To keep the clock running, this method also saves a new time when the saved time is out of date.

        Args:
            columns: SQL for further columns to select from the table `store`.
            renewals: Writes to add to the same statement. They wait for no disk or standby, so a crash may lose them.
            values: The values of the parameters in `columns`.

        Returns:
            The values of `columns`.
        """
        query = f"SELECT {NOW_MS}, {IS_TICK_DUE}, version, {columns} FROM $schema.store"
        if renewals:
            writes = [TICK, *(renewal.statement for renewal in renewals)]
            parts = ", ".join(f"write_{number} AS ({write} RETURNING 1)" for number, write in enumerate(writes))
            query = f"WITH {parts} {query} WHERE set_config('synchronous_commit', 'off', true) IS NOT NULL"
            for renewal in renewals:
                values.update(renewal.values)
        [(self._read_ms, is_due, version, *answers)] = await self.reader.run(query, **values)
        self._read_at, self.version = time.monotonic(), min(version, VERSION)
        if is_due and not renewals:
            with suppress(Conflict):  # another node was faster
                await self.reader.run(TICK)
        return list(answers)

    async def load(self, lookups: Collection[Lookup]) -> _Found:
        """Return the rows for each lookup, as they are at some time after the call. Raises OrbitError.

        Concurrent callers share queries.
        """
        if self._batch is None:
            wanted = set[Lookup]()
            task = future_of(self._load(wanted), name="read records", context=contextvars.Context())
            task.add_done_callback(self._loaded)
            self._loading.add(task)
            self._batch = wanted, task
        wanted, task = self._batch
        wanted.update(lookups)
        await asyncio.wait([task])  # it continues if this caller leaves
        if isinstance(error := task.exception(), OrbitError):
            raise type(error)(error.message) from error  # a read has changed nothing, however it failed
        return {lookup: task.result()[lookup] for lookup in lookups}

    def _loaded(self, task: asyncio.Future[_Found]) -> None:
        self._loading.discard(task)
        if not task.cancelled():
            task.exception()  # marks it as retrieved: all callers may have left

    async def _load(self, lookups: set[Lookup]) -> _Found:
        async with self._turn:
            self._batch = None
            found: _Found = {lookup: [] for lookup in lookups}
            by_query: dict[str, list[Any]] = {}
            for query, key in lookups:
                if query in CALL_PAGES:
                    found[query, key] = await self._calls(query, *key)
                elif isinstance(key, tuple) and query is not SCANS:
                    found[query, key] = await self.reader.run(query, **dict(zip("abc", key, strict=False)))
                else:
                    by_query.setdefault(query, []).append(key)
            await self._scan(by_query.pop(SCANS, []), found)
            for query, keys in by_query.items():
                await self._get(query, keys, found)
            return found

    async def _calls(self, query: str, at_ms: int, number: int, limit: int) -> list[Row]:
        """Return up to `limit` scheduled calls that sort after (`at_ms`, `number`). `query` is one of CALL_PAGES."""
        calls: list[Row] = []
        statement = limited(query, "at_ms, id", "body")
        while True:
            rows, is_cut = reply_of(await self.reader.run(statement, a=at_ms, b=number, c=limit - len(calls)))
            calls += rows
            if not is_cut:
                return calls
            number, *_, at_ms, _actor, _body = rows[-1]

    async def _get(self, query: str, keys: list[Any], found: _Found) -> None:
        """Run a SQL query that looks up `keys`, and append each resulting row to `found[query, key]`."""
        while keys:
            rows, is_cut = await self._read(query, {"keys": keys}, len(keys), LARGE_COLUMNS.get(query))
            for key, *row in rows:
                found[query, key].append(row)
            keys = [key for key in keys if key > rows[-1][0]] if is_cut else []

    async def _scan(self, groups: list[tuple[Scan, ...]], found: _Found) -> None:
        """Run groups of range scans, and store each group's results in `found`.

        The scans of one group always run in the same SQL statement, so they see the same state of the database.
        """
        while groups:
            taken = []
            scans = 0
            while groups and scans < _MOST_SCANS:
                taken.append(groups.pop())
                scans += len(taken[-1])
            statement, values = statement_for(taken, self.version)
            rows, is_cut = await self._read(statement, values, len(taken), "value") if statement else ([], False)
            if is_cut:
                answered = rows[-1][0] + 1
                groups += taken[answered:]
                del taken[answered:]
            for group, hits in zip(taken, hits_of(rows, taken), strict=True):
                found[SCANS, group] = list(hits)

    async def _read(self, query: str, values: Mapping[str, object], count: int, large: str | None) -> Reply:
        """Run a SQL query. If it looks up more than a few keys, limit the size of its reply.

        Args:
            query: Its first column must be `wanted`, the key or the group of scans to which each result row belongs.
            count: How many keys the query looks up, or how many groups of scans it runs.
            large: The column whose bytes count towards the limit, or None for no limit.
        """
        if large is None or count <= _FEW:
            return Reply(await self.reader.run(query, **values), is_cut=False)
        return reply_of(await self.reader.run(limited(query, "wanted", large), **values))

    async def close(self) -> None:
        """Close both connections. Pending requests fail."""
        self.writer.close()
        self.reader.close()
        await asyncio.gather(*self._loading, return_exceptions=True)

    def __str__(self) -> str:
        return f"schema {self._schema} of the database at {self._address}"
