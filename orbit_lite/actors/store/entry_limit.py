"""Limits the items of a log entry to as many as this computer handles without blocking its event loop for long.

An entry is encoded and applied in one piece, and all its callers resume in the same round of the loop. How long that
takes depends on the computer and on the callers. So it is measured, by how late the loop's timers fire while a large
entry is under way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final

#: Seconds for which an entry may block the loop: a tenth of the default lease.
_MAX_BLOCK: Final = 0.2
#: Seconds between two checks of how late the loop is.
_TICK: Final = _MAX_BLOCK / 8
#: Items that an entry may always have, since something else may be what blocks the loop.
MIN_ITEMS: Final = 32
#: The limit until an entry was measured.
_FIRST_ITEMS: Final = 128
#: Seconds for which a measurement may keep the limit above that. The next burst may have items that cost more.
_MEMORY: Final = 2.0
#: The limit is at most this multiple of the last entry that was measured.
_MAX_GROWTH: Final = 4
#: So many bytes of a commit count as one more item.
BYTES_PER_ITEM: Final = 2_048


class EntryLimit:
    """An adaptive limit on the size of log entries, which keeps them from blocking the event loop.

    Attributes:
        items: How many commits the next entry may have. It may have as many claims and other requests besides.
    """

    def __init__(self) -> None:
        self.items = _FIRST_ITEMS
        self._expiry: asyncio.TimerHandle | None = None

    async def measure(self, items: int, sending: Awaitable[None]) -> None:
        """Await `sending`, which sends a log entry of `items` items, and adjust the item limit for later entries.

        This measures the longest time for which the event loop is blocked meanwhile. The longer that time is, the lower
        the new limit.
        """
        loop = asyncio.get_running_loop()
        looked = loop.time()
        longest = _TICK
        timer: asyncio.TimerHandle

        def look() -> None:
            nonlocal looked, longest, timer
            longest = max(longest, loop.time() - looked)
            looked = loop.time()
            timer = loop.call_later(_TICK, look)

        if self._expiry is not None:
            self._expiry.cancel()
        timer = loop.call_later(_TICK, look)
        try:
            await sending
            await asyncio.sleep(0)  # the entry's callers go on
        finally:
            timer.cancel()
        longest = max(longest, loop.time() - looked)
        self.items = max(MIN_ITEMS, int(items * min(_MAX_BLOCK / longest, _MAX_GROWTH)))
        self._expiry = loop.call_later(_MEMORY, self._expire)

    def _expire(self) -> None:
        self.items = min(self.items, _FIRST_ITEMS)
