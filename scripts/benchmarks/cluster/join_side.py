"""The actors that the nodes of the scenario `join` host."""

from __future__ import annotations

import os
import secrets

from orbit_lite import DurableDict, actor

#: Characters of a row. Two rows fill one of SQLite's pages.
ROW_BYTES = 1900


@actor("Shelf")
class Shelf:
    rows: DurableDict[int, str]

    async def write(self, first: int, count: int) -> int:
        """Write so many rows anew, and return the process id."""
        for number in range(first, first + count):
            self.rows[number] = secrets.token_hex(ROW_BYTES // 2)
        return os.getpid()
