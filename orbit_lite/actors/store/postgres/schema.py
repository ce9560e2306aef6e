"""The tables of one cluster, and the one statement that writes an entry into them.

The SQL is meant for CockroachDB and YugabyteDB, too: no procedures, LISTEN or advisory locks. Texts are UTF-8 in
BYTEA, because keys may contain NUL, and must not depend on the encoding or the collation of the database.

A new schema has version 1, which older releases use, too. The first entry with rows or index keys needs `UPGRADE`.
"""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ConfigurationError, quote

_log = logging.getLogger("orbit_lite.records")

VERSION: Final = 2
_WALL_MS: Final = "(extract(epoch FROM now()) * 1000)::BIGINT"
_CLOCK_MS: Final = f"clock_ms + least(greatest({_WALL_MS} - ticked_ms, 0), 30000)"
#: The database's clock. It follows the server's for at most 30 s after each `TICK`. So neither an outage nor a step of
#: the server's clock moves it further than that.
NOW_MS: Final = f"(SELECT {_CLOCK_MS} FROM $schema.store WHERE id = 1)"
IS_TICK_DUE: Final = f"{_WALL_MS} - ticked_ms NOT BETWEEN -1000 AND 10000"
TICK: Final = f"UPDATE $schema.store SET clock_ms = {_CLOCK_MS}, ticked_ms = {_WALL_MS} WHERE {IS_TICK_DUE}"
#: An entry is valid only if its decision time is within this much of the database's clock.
MAX_SKEW_MS: Final = 30_000
_NUMBER, _BYTES = "BIGINT", "BYTEA"
#: A step of the sequence `call_numbers` has numbers for all calls that fit into an entry.
_NUMBERS_STEP: Final = 1 << 17
#: The sequence's first number. Lower numbers are for imported calls.
_FIRST_NUMBER: Final = 1 << 48
_ADVANCE: Final = "SELECT setval('$schema.call_numbers', max(id)) FROM $schema.calls"
#: Null for a role without any right to the sequence, which cannot schedule calls anyway.
_NEXT_NUMBER: Final = f"""(
    SELECT coalesce(last_value + {_NUMBERS_STEP}, {_FIRST_NUMBER}) FROM pg_sequences
    WHERE schemaname = '{{}}' AND sequencename = 'call_numbers'
    AND has_sequence_privilege('$schema.call_numbers', 'SELECT, USAGE')
)"""


@dataclass(frozen=True, slots=True, eq=False)
class Table:
    """Describes a table, for building statements.

    Attributes:
        columns: The SQL type of each column by its name, the key first.
        checked: The columns that are compared to see whether a row has changed.
    """

    name: str
    columns: Mapping[str, str]
    checked: tuple[str, ...] = ()

    def select(self, by: str = "id") -> str:
        """Return a SQL query for the rows whose column `by` has one of the values in the parameter `:keys`.

        The query selects that column first, under the name `wanted`, and then all columns of the table.
        """
        columns = ", ".join(self.columns)
        is_wanted = f"{by} = ANY(:keys::{self.columns[by]}[])"
        return f"SELECT {by} AS wanted, {columns} FROM $schema.{self.name} WHERE {is_wanted}"


_RECORD: Final = {"id": _BYTES, "epoch": _NUMBER, "version": _NUMBER, "state": _BYTES}
#: The table of records, by the version of the schema. `keys` and `spaces` are packed. Filling an index changes a
#: record's keys, but not its version.
RECORDS: Final = {
    1: Table("records", {**_RECORD, "actor": _BYTES}, ("id", "epoch", "version")),
    2: Table(
        "records",
        {**_RECORD, "name": _BYTES, "keys": _BYTES, "spaces": _BYTES},
        ("id", "epoch", "version", "keys", "spaces"),
    ),
}
#: The records for queries, with the columns of version 2.
SAVED: Final = {
    1: "(SELECT id, epoch, version, state, actor AS name, ''::BYTEA AS keys, ''::BYTEA AS spaces"
    " FROM $schema.records) AS records",
    2: "$schema.records",
}
#: The results of transactions. It also has the guards of unique keys, which expire in the same way; see excerpt.py.
TRANSACTIONS: Final = Table(
    "transactions", {"id": _BYTES, "entry": _NUMBER, "span": _NUMBER, "result": _BYTES}, ("id", "entry")
)
CALLS: Final = Table(
    "calls",
    {
        "id": _NUMBER,
        "entry": _NUMBER,
        "actor_id": _BYTES,
        "name_id": _BYTES,
        "at_ms": _NUMBER,
        "actor": _BYTES,
        "body": _BYTES,
    },
    ("id", "entry"),
)
#: All that an attempt changes in the `body` of a call follows the arguments, and has fewer bytes than this.
BODY_END: Final = 4_000
CALLS_BY_NAME: Final = Table("calls", {"name_id": _BYTES})
#: These change only together with their actor's record, whose check covers them.
ANSWERS: Final = Table("answers", TRANSACTIONS.columns)
REPEATED: Final = Table("repeated", {"id": _BYTES, "span": _NUMBER, "answers": _BYTES})
ROWS: Final = Table("actor_rows", {"id": _BYTES, "value": _BYTES})
ENTRIES: Final = Table("index_entries", {"id": _BYTES, "key": _BYTES, "actor_id": _BYTES})
#: Ranges of ids whose rows are garbage.
DROPPED: Final = Table("dropped_rows", {"id": _BYTES, "until": _BYTES})
#: Saved actors from this id on may lack the entry of their signature.
_UNLISTED: Final = Table("unlisted_records", {"id": _NUMBER, "start": _BYTES})
_ADDED: Final = (ROWS, ENTRIES, DROPPED, _UNLISTED)
#: The last entry of each node.
JOURNALS: Final = Table("journals", {"id": _BYTES, "number": _NUMBER, "span": _NUMBER, "reply": _BYTES})
#: The columns that distinguish our tables from another application's tables with the same names.
_OURS: Final = {
    **{table.name: set(table.columns) for table in (TRANSACTIONS, CALLS, ANSWERS, REPEATED, JOURNALS)},
    "records": set(_RECORD),
    "store": {"version", "uuid"},
    "lease": {"directory", "until_ms"},  # only nodes on etcd create it
}
#: The columns of all that has one of our names. A type has the name of its table, or would keep us from creating one.
_COLUMNS: Final = f"""
SELECT typname, attname FROM pg_type JOIN pg_namespace ON pg_namespace.oid = typnamespace
LEFT JOIN pg_attribute ON attrelid = typrelid WHERE nspname = '{{}}' AND typname IN {tuple(_OURS)}
"""

Row: TypeAlias = Sequence[Any]
#: check: lock the rows, which must be as they were read. insert: the rows must be new. put: new or not.
#: lack: no row may have these values in the table's first column.
#: amend: like put, for a checked record that keeps its state, which is not sent.
#: splice: like put, for a checked call. Its `body` replaces only the last BODY_END bytes of the stored body.
Verb: TypeAlias = Literal["check", "lack", "insert", "put", "amend", "splice", "delete"]
_Step: TypeAlias = tuple[Verb, Table]
Writes: TypeAlias = dict[_Step, list[Row]]


class RecordRow(NamedTuple):
    """A row of the table `records`, which has each actor's epoch, version and state."""

    #: The `key_of` the actor.
    id: bytes
    epoch: int = 0
    #: 0 if the actor was only claimed.
    version: int = 0
    state: bytes | None = None
    #: The actor, as text.
    name: bytes = b""
    #: Its index keys and its spaces, both packed.
    keys: bytes = b""
    spaces: bytes = b""


class Write(NamedTuple):
    """A statement that changes rows and returns none, with its values."""

    statement: str
    values: Mapping[str, object]


def schema_of(cluster_id: str) -> str:
    """Return the name of the schema with a cluster's tables."""
    is_plain = re.fullmatch(r"[A-Za-z0-9_-]{1,57}", cluster_id)
    return f"orbit_{cluster_id if is_plain else hashlib.sha256(cluster_id.encode()).hexdigest()[:32]}"


def _definition(table: Table, further: str = "") -> str:
    columns = ", ".join(f"{name} {kind}" for name, kind in table.columns.items())
    return f"$schema.{table.name} ({columns}, {further}PRIMARY KEY (id))"


#: From version 1 to 2, as one transaction that reads no row. Each statement for version 1 that saves or reads a record
#: names the column `actor`. So it fails from then on, its node connects again, and finds the new version.
UPGRADE: Final = (
    "ALTER TABLE $schema.records RENAME actor TO name",
    "ALTER TABLE $schema.records ADD keys BYTEA NOT NULL DEFAULT '', ADD spaces BYTEA NOT NULL DEFAULT ''",
    *(f"CREATE TABLE {_definition(table)}" for table in _ADDED),
    "INSERT INTO $schema.unlisted_records VALUES (1, '')",
    "UPDATE $schema.store SET version = 2",
)


def create(run: Callable[[str], list[Any]], schema: str, identity: str) -> None:
    """Create the schema's missing tables.

    It is safe to call this again after an interruption. The last statement inserts the row that shows that the schema
    is complete.
    """
    # Even with IF NOT EXISTS this needs a privilege that the owner of a schema may lack.
    if not run(f"SELECT 1 FROM pg_namespace WHERE nspname = '{schema}'"):
        run("CREATE SCHEMA IF NOT EXISTS $schema")
    tables = run(f"SELECT tablename FROM pg_tables WHERE schemaname = '{schema}' ORDER BY 1")
    if others := [name for (name,) in tables if name not in _OURS and not name.startswith("orbit_directory_")]:
        _log.warning(
            "schema %s has tables of another application, such as %s, whose migrations may drop the state of actors. "
            "Nodes get a schema of their own if `state` has no ?schema=",
            schema,
            quote(others[0]),
        )
    table_of = "CREATE TABLE IF NOT EXISTS {}".format
    index = "CREATE INDEX IF NOT EXISTS {0}_{1} ON $schema.{0} ({1} ASC)".format
    for statement in (
        # With room in its page, a row's next version needs no index entry. Under a long snapshot those would pile up.
        f"{table_of(_definition(RECORDS[1]))} WITH (fillfactor = 40)",
        *(table_of(_definition(table)) for table in (TRANSACTIONS, ANSWERS, REPEATED, JOURNALS)),
        table_of(_definition(CALLS, "leased_for BIGINT NOT NULL DEFAULT 0, leased_ms BIGINT NOT NULL DEFAULT 0, ")),
        *(index(table.name, "span") for table in (TRANSACTIONS, ANSWERS, REPEATED)),
        *(index(CALLS.name, column) for column in ("actor_id", "name_id")),
        # All rows meet the condition. Without it, a plan for an empty table reads this whole index to find an id.
        "CREATE INDEX IF NOT EXISTS calls_due ON $schema.calls (at_ms ASC, id ASC) WHERE at_ms >= 0",
        f"CREATE SEQUENCE IF NOT EXISTS $schema.call_numbers INCREMENT BY {_NUMBERS_STEP} START WITH {_FIRST_NUMBER}",
        "CREATE TABLE IF NOT EXISTS $schema.store (id BIGINT PRIMARY KEY, version BIGINT, uuid TEXT, is_open BOOLEAN,"
        " importer TEXT, records BIGINT, calls BIGINT, parked BIGINT, count_ms BIGINT, expire_ms BIGINT,"
        " clock_ms BIGINT, ticked_ms BIGINT)",
        f"INSERT INTO $schema.store VALUES (1, 1, '{identity}', false, '', 0, 0, 0, 0, 0,"
        f" {_WALL_MS}, {_WALL_MS}) ON CONFLICT DO NOTHING",
    ):
        run(statement)


def identify(run: Callable[[str], list[Any]], schema: str) -> tuple[int, str]:
    """Return the version of a schema's tables, and the id that they got at their creation.

    The id is empty if some tables are missing.

    Raises:
        ConfigurationError: The tables have a newer version, or belong to another application.
    """
    found: dict[str, set[str]] = {}
    for table, column in run(_COLUMNS.format(schema)):
        found.setdefault(table, set()).add(column)
    foreign = sorted(table for table, columns in found.items() if not _OURS[table] <= columns)
    rows = run("SELECT version, uuid FROM $schema.store") if "store" in found and "store" not in foreign else []
    version, identity = rows[0] if rows else (1, "")
    if version > VERSION:
        raise ConfigurationError(
            f"schema {schema} has version {version}, and this program knows up to {VERSION}: use a newer one"
        )
    if foreign and (foreign, bool(identity)) != (["lease"], True):  # a cluster without etcd may have lived beside it
        raise ConfigurationError(
            f"in schema {schema}, another application has taken names that nodes need: {', '.join(foreign)}. "
            "Remove ?schema= from `state`, or name an unused schema there"
        )
    return version, str(identity)


def advance_call_numbers(run: Callable[[str], list[Any]], schema: str) -> None:
    """Advance the sequence for scheduled calls past the numbers that are in use, if it is behind.

    That happens after logical replication, which copies rows but not the values of sequences.

    Raises:
        ConfigurationError: The sequence is behind, and the role may not advance it.
    """
    try:
        if run(f"{_ADVANCE} HAVING max(id) > {_NEXT_NUMBER.format(schema)}"):
            _log.warning("advanced the sequence call_numbers in schema %s, which was behind its table", schema)
    except ConfigurationError as error:
        if "call_numbers" not in error.message:
            raise
        statement = _ADVANCE.replace("$schema", f'"{schema}"')
        raise ConfigurationError(f"{error.message}. It is behind its table: let its owner run {statement}") from error


# ---------------------------------------------------------------- writing


def entry_statement(writes: Writes) -> tuple[str, dict[str, object]]:
    """Return the SQL statement that makes all writes of a log entry atomically, and the values of its parameters.

    The statement returns a row if it made the writes. It also records the entry in the table `journals`.

    The caller must add some parameters to the returned dict: `now_ms`, and one parameter for each column of `journals`.
    Each of the latter is named after its column, and holds the value to record for this entry.
    """
    # Each order of the same steps would be another statement to plan. The checks keep theirs, since they take locks.
    steps = sorted(writes, key=lambda step: () if step[0] == "check" else (step[1].name, step[0]))
    return _entry_text(tuple(steps)), _values(writes)


def import_statement(
    table: Table, rows: list[Row], verb: Literal["insert", "put"] = "insert"
) -> tuple[str, dict[str, object]]:
    """Return the statement that imports rows into a store that is not open yet, and its values.

    If the store is already open, the statement writes nothing and returns no row.

    Args:
        verb: "insert" leaves existing rows unchanged, and "put" sets the table's columns in them.
    """
    gate = "accepted AS (SELECT 1 FROM $schema.store WHERE NOT is_open FOR UPDATE)"
    insert = f"{_text(verb, table)}{' ON CONFLICT DO NOTHING' * (verb == 'insert')} RETURNING 1"
    return f"WITH {gate}, added AS ({insert}) SELECT 1 FROM accepted", _values({(verb, table): rows})


def _values(writes: Writes) -> dict[str, object]:
    return {
        f"{verb}_{table.name}_{column}": values
        for (verb, table), rows in writes.items()
        for column, values in zip(table.columns, zip(*rows, strict=True), strict=False)
    }


@lru_cache(256)
def _entry_text(steps: tuple[_Step, ...]) -> str:
    checks = [(f"check_{table.name}", table) for verb, table in steps if verb == "check"]
    unchanged = "".join(
        f" AND (SELECT count(*) FROM {name}) = cardinality(:{name}_id::{table.columns['id']}[])"
        for name, table in checks
    )
    unchanged += "".join(f" AND NOT EXISTS ({_text(verb, table)})" for verb, table in steps if verb == "lack")
    changes = [(verb, table) for verb, table in steps if verb not in ("check", "lack")]
    accepted = (
        "INSERT INTO $schema.journals AS known SELECT :id::BYTEA, :number::BIGINT, :span::BIGINT, :reply::BYTEA"
        f" WHERE abs({NOW_MS} - :now_ms::BIGINT) < {MAX_SKEW_MS}{unchanged}"
        f" {_replacing(JOURNALS.columns)} WHERE known.number < excluded.number RETURNING 1"
    )
    parts = [
        *(f"{name} AS ({_text('check', table)})" for name, table in checks),
        f"accepted AS ({accepted})",
        *(f"{verb}_{table.name} AS ({_text(verb, table)} RETURNING 1)" for verb, table in changes),
    ]
    return f"WITH {', '.join(parts)} SELECT 1 FROM accepted"


def _text(verb: str, table: Table) -> str:
    names = {"check": table.checked, "lack": [*table.columns][:1], "delete": ("id",)}.get(verb, table.columns)
    if verb == "amend":
        names = [name for name in names if name != "state"]
    columns, target = ", ".join(names), f"$schema.{table.name}"
    arrays = ", ".join(f":{verb}_{table.name}_{name}::{table.columns[name]}[]" for name in names)
    given, if_accepted = f"unnest({arrays}) AS given ({columns})", "EXISTS (SELECT 1 FROM accepted)"
    if verb == "check":  # the rows are sorted, so all nodes lock in the same order
        # No join: its plan for a tiny table compares each given row with each stored one.
        # Backwards, the index usually has a row's newest version first. A long snapshot keeps all earlier ones.
        is_same = " AND ".join(f"{name} = given.{name}" for name in names if name != "id")
        newest = f"id BETWEEN given.id AND given.id AND {is_same} ORDER BY id DESC LIMIT 1"
        return f"SELECT 1 FROM {given}, LATERAL (SELECT 1 FROM {target} WHERE {newest} FOR UPDATE) AS kept"
    if verb == "lack":
        return f"SELECT 1 FROM {target} WHERE {columns} = ANY({arrays})"
    if verb == "delete":
        return f"DELETE FROM {target} WHERE id = ANY({arrays}) AND {if_accepted}"
    values = "*"
    if verb == "splice":
        beginning = f"SELECT substring(body FOR length(body) - {BODY_END}) FROM {target} WHERE id = given.id"
        values = ", ".join(f"({beginning}) || body" if name == "body" else name for name in names)
    insert = f"INSERT INTO {target} ({columns}) SELECT {values} FROM {given} WHERE {if_accepted}"
    return insert if verb == "insert" else f"{insert} {_replacing(names)}"


def _replacing(columns: Iterable[str]) -> str:
    assignments = [f"{name} = excluded.{name}" for name in columns if name != "id"]
    return f"ON CONFLICT (id) DO UPDATE SET {', '.join(assignments)}"
