"""Chooses the names under which a node writes its rows of the table `journals`. It does no I/O.

Each entry updates its journal's row. While a report or a dump keeps a snapshot open, PostgreSQL keeps every version of
that row, and each update reads them all. So a journal moves on to a new row after some entries. The old row stays until
it expires, and refuses late duplicates of its entries.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

#: How often one row is written before the next is used. So many versions fill about a page.
WRITES_PER_ROW: Final = 64


@dataclass(slots=True)
class Author:
    """Chooses the row of the table `journals` in which a node records the number of its latest log entry.

    A node numbers its log entries consecutively. From the recorded number, the database can recognize an entry that is
    sent twice. The fields `first`, `sent` and `written` each hold the number of an entry.
    """

    #: The first entry of the present row.
    first: int = 0
    #: The last entry that was sent.
    sent: int = 0
    #: The last entry that is known to be written. The store sets it.
    written: int = 0

    def name_for(self, journal: str, number: int) -> str:
        """Return the name of the row in the table `journals` that records the log entry with this sequence number.

        A node records many entries in the same row, and then switches to a new row. It switches only when its last
        entry is known to be written.

        The reason is that an unconfirmed entry may still be on its way, and reach the database after a later entry.
        The database must then refuse the older entry. It notices the wrong order only if both entries use the same row.
        """
        if number > self.sent:
            if self.written == self.sent and number - self.first >= WRITES_PER_ROW:
                self.first = number
            self.sent = number
        return f"{journal}/{self.first}" if self.first else journal
