"""Limits the size of a query's reply, so that no statement outlasts its timeout only because it asks for much.

The server knows the size of a value without loading it. So it reads only the values that fit.

Rows that must be read at one moment, such as the scheduled calls of one actor, stay together even above the limit.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from orbit_lite._base.caches import lru_cache

#: Bytes after which a reply ends.
_REPLY_BYTES: Final = 2_000_000
#: The bytes that are counted for a row besides its large column.
_PER_ROW: Final = 100


class Reply(NamedTuple):
    """The rows that a SQL query has returned, up to a size limit.

    Attributes:
        is_cut: Whether the rows have reached that limit. If so, the query may match further rows.
    """

    rows: list[Any]
    is_cut: bool


@lru_cache(128)
def limited(query: str, order: str, large: str) -> str:
    """Wrap a query, so that it returns only its first rows, up to about 2 MB. Pass the rows to `reply_of`.

    Args:
        order: The columns to sort by. Rows that are equal in those columns are returned together or not at all.
        large: The column whose bytes count.
    """
    size = f"sum({_PER_ROW} + coalesce(octet_length({large}), 0))"
    sums = f"{size} OVER (PARTITION BY {order}) AS own_bytes, {size} OVER (ORDER BY {order}) AS all_bytes"
    return (
        f"SELECT * FROM (SELECT *, {sums} FROM ({query}) AS found) AS sized"
        f" WHERE all_bytes - own_bytes < {_REPLY_BYTES} ORDER BY {order}"
    )


def reply_of(rows: list[Any]) -> Reply:
    """Turn the rows of a query that `limited` has wrapped into a `Reply`.

    This removes the two columns that `limited` has added. The reply records whether the rows have reached the size
    limit, in which case more rows may exist.
    """
    return Reply([row[:-2] for row in rows], is_cut=bool(rows) and rows[-1][-1] >= _REPLY_BYTES)
