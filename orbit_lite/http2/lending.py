"""Loans of flow control window for large messages, from one budget for each connection of a server.

An incomplete message lies in memory, and a window must have room for all of it. If every stream's window had room for
the largest message, a client could fill the memory with messages that it never completes. So streams begin with small
windows that fit into the budget all together. A larger message borrows what its window lacks, first come, first served,
and returns it when it is complete. One loan is always granted, however large, so that no message waits for ever.

The rest of the budget may widen the windows of streams that are read as fast as they arrive, until those streams end.
"""

from __future__ import annotations

import math

from orbit_lite.http2.http2_config import Http2Config

__all__ = ["Lending", "first_window"]


def first_window(config: Http2Config) -> int:
    """Return the bytes that a peer may send on each stream before any are read."""
    if config.request_budget is None:
        return config.stream_window
    share = config.request_budget // config.max_concurrent_streams
    return min(config.stream_window, max(share, config._least_share))


class Lending:
    """The loans of one connection, in bytes, by stream id.

    windows (an argument of several methods): bytes of the budget that the windows of all open streams take.
    """

    __slots__ = ("_budget", "_messages", "_stretched", "_waiting", "lent")

    def __init__(self, budget: int | None) -> None:
        self._budget = math.inf if budget is None else budget
        self.lent = 0
        self._messages: dict[int, int] = {}
        self._stretched: dict[int, int] = {}
        self._waiting: dict[int, int] = {}

    def ask(self, stream_id: int, size: int, windows: int) -> bool:
        """Return whether the rest of a message is lent now. If not, `next` grants it when its turn comes."""
        self._waiting.setdefault(stream_id, size)
        return len(self._waiting) == 1 and self.next(windows) is not None

    def next(self, windows: int) -> tuple[int, int] | None:
        """Grant the loan that has waited for longest, if there is room. Return its stream and size, or None."""
        for stream_id, size in self._waiting.items():
            before = self._messages.get(stream_id, 0)
            is_alone = len(self._messages) == bool(before)
            if not is_alone and self.lent + size + windows > self._budget:
                return None
            del self._waiting[stream_id]
            self._messages[stream_id] = before + size
            self.lent += size
            return stream_id, size
        return None

    def is_waiting(self, stream_id: int) -> bool:
        """Return whether the stream waits for a loan."""
        return stream_id in self._waiting

    def repay(self, stream_id: int) -> int:
        """Take back the loan of a stream whose message is complete or no longer needed. Return its size."""
        self._waiting.pop(stream_id, None)
        size = self._messages.pop(stream_id, 0)
        self.lent -= size
        return size

    def stretch(self, stream_id: int, size: int, windows: int) -> int:
        """Return how much the stream's window may grow until the stream ends: up to `size` bytes in total."""
        before = self._stretched.get(stream_id, 0)
        more = int(min(size - before, self._budget - self.lent - windows))
        if more <= 0 or self._waiting:
            return 0
        self._stretched[stream_id] = before + more
        self.lent += more
        return more

    def end(self, stream_id: int) -> None:
        """Take back everything that a stream had."""
        self.repay(stream_id)
        self.lent -= self._stretched.pop(stream_id, 0)
