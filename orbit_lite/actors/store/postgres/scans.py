"""Scans of ranges of ids, and the one SQL statement that runs any number of them.

In one statement all scans see the same moment, and concurrent callers share a round trip. The text of the statement
depends only on the kinds of scans.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.store.postgres.keys import DIGEST
from orbit_lite.actors.store.postgres.schema import SAVED
from orbit_lite.model.rows import PAGE_BYTES, PAGE_ITEMS

_Source: TypeAlias = Literal["spaces", "rows", "records", "entries", "actors"]


class Scan(NamedTuple):
    """A request for one page of rows, records or index entries, by ranges of ids.

    Attributes:
        source: The kind of item to find.
        ranges: Pairs of ids (start, end). The end is excluded.
        limit: The most items in the page.
        room: The page ends once its items have this many bytes.
        signatures: Used only if `source` is "actors". Each actor has a signature, an index entry that lists the actor's
            indexes. The ids of all signatures of the scanned actor type begin with these bytes.
        lacking: Used only if `source` is "actors". It holds the concatenated hashes of index names. If it is not empty,
            the scan finds only actors that are missing from one of these indexes.
    """

    source: _Source
    ranges: tuple[tuple[bytes, bytes], ...]
    limit: int = PAGE_ITEMS
    room: int = PAGE_BYTES
    is_reversed: bool = False
    with_state: bool = False
    signatures: bytes = b""
    lacking: bytes = b""


class Hit(NamedTuple):
    """One row, record or index entry that a scan has found.

    Attributes:
        range: The position in `Scan.ranges` of the range in which it was found.
        total: How many items the whole scan has found. Counting stops at the scan's limit plus one. The returned page
            may have fewer items.
        value: Depending on the kind of scan: a row's value, an actor's state, or the encoded metadata of an actor's row
            spaces (named groups of rows).
    """

    range: int
    total: int
    key: bytes
    value: bytes | None
    actor: bytes
    epoch: int
    version: int
    index_keys: bytes


_IN_RANGE: Final = "id >= low AND id < high ORDER BY id {order} LIMIT most + 1"
_RECORD: Final = "CASE WHEN with_state > 0 THEN state END, name, epoch, version, keys"
#: With the limit, no plan begins with the records.
_ITS_RECORD: Final = "LATERAL (SELECT * FROM $schema.records WHERE id = entry.actor_id LIMIT 1) AS record"
#: Saved actors from before the upgrade get the entry of their signature in the background. Until then they count here.
_UNLISTED: Final = f"""
SELECT id, ''::BYTEA, {_RECORD} FROM {{saved}}
WHERE version > 0 AND keys = '' AND id >= {{start}} AND id < high ORDER BY id {{order}} LIMIT most + 1
"""
#: Jumps from each signature of a type to the next, and scans those that lack an index. Listing takes no locks, so an
#: entry for the empty signature may be outdated.
_LISTED: Final = f"""
WITH RECURSIVE signature (prefix, indexes) AS (
    SELECT signatures, NULL::BYTEA UNION ALL
    SELECT following.* FROM signature, LATERAL (
        SELECT substring(id FOR {2 * DIGEST}), key FROM $schema.index_entries
        WHERE id > CASE WHEN indexes IS NULL THEN prefix ELSE prefix || '\\xff' END
        AND id < signatures || '\\x{"ff" * (DIGEST + 1)}' ORDER BY id LIMIT 1
    ) AS following
)
SELECT listed.* FROM signature, LATERAL (
    SELECT record.id, ''::BYTEA, {_RECORD} FROM $schema.index_entries AS entry, {_ITS_RECORD}
    WHERE entry.id >= prefix || low AND entry.id < prefix || high AND (indexes <> '' OR keys = '' AND version > 0)
    AND indexes IS NOT NULL AND (lacking = '' OR EXISTS (
        SELECT 1 FROM generate_series(1, length(lacking), {DIGEST}) AS start
        WHERE position(substring(lacking FROM start FOR {DIGEST}) IN indexes) = 0
    )) ORDER BY entry.id {{order}} LIMIT most + 1
) AS listed
"""
#: Each yields an id to sort by, and the columns of a `Hit` from `key` on.
_SOURCES: Final[dict[_Source, str]] = {
    "spaces": f"SELECT id, ''::BYTEA, spaces, name, epoch, version, keys FROM {{saved}} WHERE {_IN_RANGE}",
    "records": f"SELECT id, ''::BYTEA, {_RECORD} FROM {{saved}} WHERE version > 0 AND {_IN_RANGE}",
    "rows": f"SELECT id, substring(id FROM {DIGEST + 1}), value, ''::BYTEA, 0::BIGINT, 0::BIGINT, ''::BYTEA"
    f" FROM $schema.actor_rows WHERE {_IN_RANGE}",
    "entries": f"SELECT entry.id, key, {_RECORD}"
    f" FROM (SELECT * FROM $schema.index_entries WHERE {_IN_RANGE}) AS entry, {_ITS_RECORD}",
    "actors": f"SELECT DISTINCT ON (id) * FROM (({_LISTED}) UNION ALL ({_UNLISTED})) AS both_ways"
    " ORDER BY id {order} LIMIT most + 1",
}
#: Version 1 has neither rows nor entries. Asking its records makes the statement fail once it is upgraded.
_NOTHING: Final = f"SELECT id, ''::BYTEA, {_RECORD} FROM {{saved}} WHERE false"
_OLD_SOURCES: Final[dict[_Source, str]] = {**_SOURCES, "rows": _NOTHING, "entries": _NOTHING, "actors": _UNLISTED}
_GIVEN: Final = {
    **dict.fromkeys(("wanted", "scan", "part", "most", "room", "with_state"), "BIGINT"),
    **dict.fromkeys(("low", "high", "signatures", "lacking"), "BYTEA"),
}
#: The size of a value is known without reading it, so the server reads only those that fit into the page.
_PAGES: Final = f"""
SELECT wanted, scan, place, part, total, key, value, name, epoch, version, keys FROM (
    SELECT *, row_number() OVER page AS place, count(*) OVER (PARTITION BY wanted, scan) AS total, coalesce(sum(
        length(key) + coalesce(length(value), 0) + length(name) + length(keys)
    ) OVER (page ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before
    FROM unnest({{arrays}}) AS given ({", ".join(_GIVEN)}),
    LATERAL ({{source}}) AS hit (id, key, value, name, epoch, version, keys)
    WINDOW page AS (PARTITION BY wanted, scan ORDER BY part, id {{order}})
) AS hits WHERE place <= most AND bytes_before < room
"""


def statement_for(groups: Sequence[Sequence[Scan]], version: int) -> tuple[str, dict[str, object]]:
    """Return one SQL statement that runs all these groups of scans, and the values of its parameters.

    In each result row, the first column (`wanted`) is the position in `groups` of the group that found the row. Pass
    the rows to `hits_of` to separate them by group and scan.

    Args:
        version: The version of the database schema.
    """
    given: dict[tuple[_Source, bool], list[tuple[object, ...]]] = {}
    for position, scans in enumerate(groups):
        for number, scan in enumerate(scans):
            for part, bounds in enumerate(scan.ranges):
                row = number, part, scan.limit, scan.room, int(scan.with_state), *bounds, scan.signatures, scan.lacking
                given.setdefault((scan.source, scan.is_reversed), []).append((position, *row))
    values: dict[str, object] = {
        f"{source}_{is_reversed}_{name}": column
        for (source, is_reversed), rows in given.items()
        for name, column in zip(_GIVEN, zip(*rows, strict=True), strict=True)
    }
    return _text(tuple(sorted(given)), version), values


@lru_cache(64)
def _text(kinds: tuple[tuple[_Source, bool], ...], version: int) -> str:
    sources = _OLD_SOURCES if version == 1 else _SOURCES
    start = "low" if version == 1 else "greatest(low, (SELECT start FROM $schema.unlisted_records WHERE id = 1))"
    parts = []
    for source, is_reversed in kinds:
        order = "DESC" if is_reversed else "ASC"
        arrays = ", ".join(f":{source}_{is_reversed}_{name}::{kind}[]" for name, kind in _GIVEN.items())
        query = sources[source].format(saved=SAVED[version], start=start, order=order)
        parts.append(_PAGES.format(arrays=arrays, source=query, order=order))
    return " UNION ALL ".join(parts)


def hits_of(rows: list[Any], groups: Sequence[Sequence[Scan]]) -> list[list[list[Hit]]]:
    """Distribute the result rows of the SQL statement from `statement_for` to the scans that found them.

    In the returned list, `[g][s]` has the hits of scan `s` of group `g`.
    """
    hits: list[list[list[Hit]]] = [[[] for _ in scans] for scans in groups]
    for position, number, _, *hit in sorted(rows):
        hits[position][number].append(Hit(*hit))
    return hits
