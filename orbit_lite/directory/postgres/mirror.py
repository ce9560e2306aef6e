"""One node's in-memory copy of the directory's keys, built from the log of changes in PostgreSQL. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from orbit_lite.directory.etcd.keys import Entry


class Position(NamedTuple):
    """Identifies a row in the log of key changes, and thereby the log's whole history up to that row.

    Attributes:
        revision: the row's number. Rows are numbered from 1, without gaps.
        nonce: a random number. After the database is restored from a backup, new rows may reuse the revisions of lost
            rows. The nonce tells them apart.
    """

    revision: int
    nonce: int


#: The position of an empty log.
_START = Position(0, 0)


class Change(NamedTuple):
    """A row of the log: one write to a key. The value is None if the key was deleted."""

    position: Position
    key: str
    value: bytes | None
    lease: int


class Mirror:
    """An in-memory copy of the directory's keys, as they were after the log's row `position`.

    Args:
        listing: the last change of each key, in the order of the log.
        server: identifies the database server that returned the listing.
    """

    def __init__(self, listing: Iterable[Change], server: str) -> None:
        self.position = _START
        self.entries: dict[str, Entry] = {}
        self._server = server
        for change in listing:
            self.apply(change)

    def apply(self, change: Change) -> Entry:
        """Apply the log's next change to the copy, and return the change as an `Entry`."""
        self.position = change.position
        entry = Entry(change.key, change.value, change.position.revision, change.lease)
        if change.value is None:
            self.entries.pop(change.key, None)
        else:
            self.entries[change.key] = entry
        return entry

    def news_in(self, rows: Sequence[Change], server: str) -> Sequence[Change] | None:
        """Return those of the polled `rows` that this in-memory copy of the keys has not applied yet.

        Return None if the copy may have missed changes that are not among the rows.

        That is always assumed if the rows come from a different database server than before, as after a failover. The
        new server may have lost the latest changes. This copy may never have seen those changes, while other nodes have
        already acted on them.

        Args:
            rows: the rows of the change log, beginning with the last row that this copy has applied.
            server: identifies the database server that returned the rows.
        """
        if server != self._server:
            return None
        if self.position != _START:
            if not rows or rows[0].position != self.position:
                return None
            rows = rows[1:]
        if rows and rows[-1].position.revision != self.position.revision + len(rows):
            return None  # old rows were deleted meanwhile
        return rows
