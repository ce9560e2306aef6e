"""The names under which a node writes its rows of the table `journals`. No I/O.

While a report or a dump holds a snapshot, PostgreSQL keeps every version of a row, and each update reads them all. So a
journal moves on to a new row after some entries. The old row stays until it expires, and refuses late copies of them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

#: Writes of one row. Its versions fill about a page.
WRITES_PER_ROW: Final = 64


@dataclass(slots=True)
class Author:
    """Chooses the row for each entry of one journal. The numbers are those of entries."""

    #: The first entry of the present row.
    first: int = 0
    #: The last entry that was sent.
    sent: int = 0
    #: The last entry that is known to be written. Its user sets it.
    written: int = 0

    def name_for(self, journal: str, number: int) -> str:
        """Return the name under which to send an entry.

        An entry that was given up may still arrive, and only a later entry in the same row keeps it from taking effect.
        So the row changes only after an entry that is written.
        """
        if number > self.sent:
            if self.written == self.sent and number - self.first >= WRITES_PER_ROW:
                self.first = number
            self.sent = number
        return f"{journal}/{self.first}" if self.first else journal
