"""The two tables of the directory, and the statements on them, as docs/reference/etcd-keys.md describes them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from orbit_lite._base.backoff import Backoff
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.connection import Conflict, Connection, Run
from orbit_lite.actors.store.postgres.driver import Server
from orbit_lite.actors.store.postgres.schema import schema_of
from orbit_lite.directory.postgres.mirror import Change, Position
from orbit_lite.errors import LeaseExpired

#: Rows that the log keeps beside the present keys. A node that is further behind lists the keys again.
KEPT_CHANGES: Final = 1_000
#: A node dials again sooner than for its actors' state, because its lease is running out.
_REDIAL: Final = Backoff(0.05, longest=0.1, growth=2.0)

_LOG: Final = "$schema.orbit_directory_log"
_LEASES: Final = "$schema.orbit_directory_leases"
_DEFINITIONS: Final = {
    _LOG: "cluster TEXT, revision BIGINT, nonce BIGINT, key BYTEA, value BYTEA, lease BIGINT,"
    " PRIMARY KEY (cluster, revision)",
    _LEASES: "cluster TEXT, id BIGINT, ttl_ms BIGINT, renewed_ms BIGINT, PRIMARY KEY (cluster, id)",
}

#: Not now(), which is the start of the transaction, and so may precede a renewal that the statement sees.
_CLOCK_MS: Final = "(extract(epoch FROM clock_timestamp()) * 1000)::BIGINT"
#: A renewal that lies in the future counts, too. Otherwise a dead node would stay until a corrected clock reaches it.
_IS_OVERDUE: Final = f"abs({_CLOCK_MS} - renewed_ms) > ttl_ms"
#: Whether the log still ends with the row that the node has seen last.
_IS_UNCHANGED: Final = f"""
coalesce((SELECT nonce FROM {_LOG} WHERE cluster = :cluster::TEXT ORDER BY revision DESC LIMIT 1), 0) = :last::BIGINT
"""
#: The revision of each key's last change.
_LATEST: Final = f"ARRAY(SELECT max(revision) FROM {_LOG} WHERE cluster = :cluster GROUP BY key)"

_LIST: Final = f"""
SELECT revision, nonce, key, value, lease FROM {_LOG}
WHERE cluster = :cluster AND revision = ANY({_LATEST}) ORDER BY revision
"""
#: Returns one row even if the log has none. The value that the node knows already is left out.
_POLL: Final = f"""
SELECT clock_ms, overdue, revision, nonce, key, CASE WHEN revision > :known THEN value END, lease
FROM (
    SELECT {_CLOCK_MS} AS clock_ms,
        ARRAY(SELECT id FROM {_LEASES} WHERE cluster = :cluster AND {_IS_OVERDUE}) AS overdue
) AS leases
LEFT JOIN {_LOG} ON cluster = :cluster AND revision >= :known
ORDER BY revision
"""
_GRANT: Final = f"INSERT INTO {_LEASES} VALUES (:cluster, :lease, :ttl_ms, {_CLOCK_MS})"
_RENEW: Final = f"""
UPDATE {_LEASES} SET renewed_ms = {_CLOCK_MS} WHERE cluster = :cluster::TEXT AND id = :lease::BIGINT RETURNING 1
"""
#: Of two writers that have seen the same last row, the primary key admits one. The lease is renewed so that no node
#: deletes it at the same time, which would leave a key that never expires.
_APPEND: Final = f"""
WITH renewed AS ({_RENEW}),
allowed AS (SELECT 1 WHERE :lease = 0 OR EXISTS (SELECT 1 FROM renewed)),
appended AS (
    INSERT INTO {_LOG} SELECT :cluster, :revision::BIGINT, :nonce::BIGINT, :key::BYTEA, :value::BYTEA, :lease
    FROM allowed WHERE {_IS_UNCHANGED} ON CONFLICT DO NOTHING RETURNING 1
)
SELECT EXISTS (SELECT 1 FROM allowed), EXISTS (SELECT 1 FROM appended)
"""
_DROP_LEASE: Final = f"""
DELETE FROM {_LEASES} WHERE cluster = :cluster::TEXT AND id = :lease AND {_IS_OVERDUE} AND {_IS_UNCHANGED}
"""
_COMPACT: Final = f"""
DELETE FROM {_LOG}
WHERE cluster = :cluster AND revision <= (SELECT max(revision) FROM {_LOG} WHERE cluster = :cluster) - :kept::BIGINT
AND (value IS NULL OR revision <> ALL({_LATEST}))
"""


class Poll(NamedTuple):
    """The database's answer when a node polls it for changed keys and expired leases.

    Attributes:
        rows: the rows of the change log, beginning with the last row that the node already knows. That first row is
            returned without its value.
        overdue: the ids of the leases that have run out.
        clock: the database's clock, in seconds.
    """

    rows: Sequence[Change]
    overdue: Sequence[int]
    clock: float


class Tables:
    """Runs the SQL for one cluster's directory in PostgreSQL, on a dedicated connection.

    The directory's tables hold a log of changes to its keys, and the nodes' leases. This class creates the tables if
    they are missing. The methods raise OrbitError. Call `close` at the end.

    Args:
        timeout: seconds of silence after which the connection counts as broken.
    """

    def __init__(self, address: Address, cluster_id: str, timeout: float) -> None:
        #: Identifies the server that ran the last statement. It differs after a restart or a failover.
        self.server = ""
        self._cluster_id = cluster_id
        self._schema = address.schema or schema_of(cluster_id)
        self._connection = Connection(address, self._schema, self._create, timeout, self._note, redial=_REDIAL)

    def _create(self, run: Run) -> None:
        # Even with IF NOT EXISTS, CREATE needs a privilege that the user may lack. A conflict means that another node
        # has created the same a moment ago.
        if run("SELECT to_regnamespace('$schema') IS NULL") == [[True]]:
            with suppress(Conflict):
                run("CREATE SCHEMA IF NOT EXISTS $schema")
        for table, columns in _DEFINITIONS.items():
            if run(f"SELECT to_regclass('{table}') IS NULL") == [[True]]:
                with suppress(Conflict):
                    run(f"CREATE TABLE IF NOT EXISTS {table} ({columns})")

    def _note(self, server: Server) -> None:
        self.server = server.start

    async def _run(self, statement: str, **values: object) -> list[Any]:
        return await self._connection.run(statement, cluster=self._cluster_id, **values)

    def close(self) -> None:
        """Close the connection. A running statement fails."""
        self._connection.close()

    async def listing(self) -> list[Change]:
        """Return the last change of each key, in the order of the log."""
        return [_change(*row) for row in await self._run(_LIST)]

    async def poll(self, known: int) -> Poll:
        """Return the change log's rows from the revision `known` on, and the ids of the leases that have run out."""
        rows = await self._run(_POLL, known=known)
        clock_ms, overdue, first_revision, *_ = rows[0]
        changes = [] if first_revision is None else [_change(*row[2:]) for row in rows]
        return Poll(changes, overdue, clock_ms / 1000)

    async def append(self, change: Change, last: Position) -> bool:
        """Append a row to the log of key changes, if the log still ends at `last`. Return whether it was added.

        Raises LeaseExpired if the change attaches the key to a lease that has expired.
        """
        [(has_lease, is_appended)] = await self._run(
            _APPEND,
            revision=change.position.revision,
            nonce=change.position.nonce,
            key=change.key.encode(),
            value=change.value,
            lease=change.lease,
            last=last.nonce,
        )
        if not has_lease:
            raise LeaseExpired(f"lease {change.lease:x} has expired in the database")
        return bool(is_appended)

    async def compact(self) -> None:
        """Delete the log's old rows, except for the last change of each key that still exists."""
        await self._run(_COMPACT, kept=KEPT_CHANGES)

    async def grant(self, lease: int, seconds: int) -> None:
        """Create a lease with the id `lease`, which expires after `seconds` unless it is renewed."""
        await self._run(_GRANT, lease=lease, ttl_ms=seconds * 1000)

    async def renew(self, lease: int) -> bool:
        """Renew a lease, and return whether it still exists."""
        return bool(await self._run(_RENEW, lease=lease))

    async def drop_lease(self, lease: int, last: Position) -> None:
        """Delete an expired lease.

        Do nothing if the lease has been renewed meanwhile, or if the log of key changes no longer ends at the row
        `last`.
        """
        await self._run(_DROP_LEASE, lease=lease, last=last.nonce)


def _change(revision: int, nonce: int, key: bytes, value: bytes | None, lease: int) -> Change:
    return Change(Position(revision, nonce), key.decode(), value, lease)
