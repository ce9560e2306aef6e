"""Leave large requests with their callers while enough of them already wait for a thread.

By default, a request of over 128 KiB is large. A quarter of `max_waiting` is enough.

Only a method that has such requests is held back, since its new calls would probably wait for a thread anyway. Small
requests do not count: they cannot be held back, so they could keep the large ones out for ever.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from contextvars import Context

from orbit_lite.rpc.link.connection import Connection

#: Seconds after which a further connection may send, if there is still room. All at once would exceed the budget.
_PAUSE = 0.01


class BackPressure:
    """Counts the large requests that wait for a thread, and says which connections may send more.

    Args:
        limit: the bytes of such requests from which further ones are held back.
    """

    def __init__(self, limit: int) -> None:
        self._room = limit
        self._waiting: Counter[str] = Counter()  # by the path of their method
        self._held_back: OrderedDict[Connection, None] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, path: str, size: int) -> None:
        """Record that a request begins to wait for a thread."""
        self._room -= size
        self._waiting[path] += 1

    def remove(self, path: str, size: int) -> None:
        """Undo `add`, and let another request take the place."""
        self._room += size
        self._waiting[path] -= 1
        self._resume_one()

    def permits(self, path: str, connection: Connection) -> bool:
        """Return whether the rest of a large request may come now. If not, the connection gets its turn later."""
        # The requests that are on their way will wait, too.
        if not self._waiting[path] or (self._room > 0 and connection.backlog.load.reserve.lendable > 0):
            return True
        self._held_back[connection] = None
        return False

    def _resume_one(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for _ in range(len(self._held_back) if self._room > 0 else 0):  # a connection may be held back again
            connection, _ = self._held_back.popitem(last=False)
            if connection.ended is None and connection.h2.lend():
                connection.outbox.sent()
                self._timer = connection.loop.call_later(_PAUSE, self._resume_one, context=Context())
                return
