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
    """Chooses the row of the table `journals` for each entry of one journal. Its fields are numbers of entries."""

    #: The first entry of the present row.
    first: int = 0
    #: The last entry that was sent.
    sent: int = 0
    #: The last entry that is known to be written. The store sets it.
    written: int = 0

    def name_for(self, journal: str, number: int) -> str:
        """Return the name of the row under which to send the entry with this number.

        An abandoned entry may still arrive, and only a later entry in the same row keeps it from taking effect. So the
        row changes only after an entry that is known to be written.
        """
        if number > self.sent:
            if self.written == self.sent and number - self.first >= WRITES_PER_ROW:
                self.first = number
            self.sent = number
        return f"{journal}/{self.first}" if self.first else journal
