"""Limits the size of a query's reply, so that no statement outlasts its timeout only because it asks for much.

The server knows the size of a value without loading it. So it reads only the values that fit.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final, NamedTuple

#: Bytes after which a reply ends.
_REPLY_BYTES: Final = 2_000_000
#: What a row counts besides its large column.
_PER_ROW: Final = 100


class Reply(NamedTuple):
    """The first rows of a query. is_cut: more may follow."""

    rows: list[Any]
    is_cut: bool


@lru_cache(128)
def limited(query: str, order: str, large: str) -> str:
    """Return a query for the first rows of another query. `reply_of` takes its rows.

    Args:
        order: the columns to sort by. Rows that are equal in those come all or not at all.
        large: the column whose bytes count.
    """
    size = f"sum({_PER_ROW} + coalesce(octet_length({large}), 0))"
    sums = f"{size} OVER (PARTITION BY {order}) AS own_bytes, {size} OVER (ORDER BY {order}) AS all_bytes"
    return (
        f"SELECT * FROM (SELECT *, {sums} FROM ({query}) AS found) AS sized"
        f" WHERE all_bytes - own_bytes < {_REPLY_BYTES} ORDER BY {order}"
    )


def reply_of(rows: list[Any]) -> Reply:
    """Return what a `limited` query has found."""
    return Reply([row[:-2] for row in rows], is_cut=bool(rows) and rows[-1][-1] >= _REPLY_BYTES)
