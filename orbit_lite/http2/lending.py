"""Loans of flow control window for large messages and long links, from one budget for each connection.

An incomplete message lies in memory, and a window must have room for all of it. If every stream's window had room for
the largest message, a client could fill the memory with messages that it never completes. So streams begin with small
windows that fit into the budget all together. A larger message borrows what its window lacks, first come, first served,
and returns it when it is complete. One loan is always granted, however large, so that no message waits for ever.

The rest of the budget may *stretch* the windows of streams that are being read, on clients too. A reader may stop at
any time and leave its window full. So stretches also come out of a `Reserve`, which all connections of one owner share.
A stream gets only a part of what the others have left, and gives back as it is read. So busy streams get equal shares.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from orbit_lite.http2.http2_config import Http2Config

__all__ = ["Lending", "first_window"]

#: A stream's part of what other streams have left of its connection's budget, and of the reserve.
_BUDGET_SHARE = 1 / 2
_RESERVE_SHARE = 1 / 8


@dataclass(slots=True)
class Reserve:
    """The bytes by which the windows of a server, a pool or a channel may still be stretched."""

    free: float = math.inf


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

    __slots__ = ("_budget", "_messages", "_reserve", "_stretched", "_waiting", "lent")

    def __init__(self, budget: int | None, reserve: Reserve | None = None) -> None:
        self._reserve = reserve or Reserve()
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

    def has_loan(self, stream_id: int) -> bool:
        """Return whether the stream's current message has a loan."""
        return stream_id in self._messages

    def is_waiting(self, stream_id: int) -> bool:
        """Return whether the stream waits for a loan."""
        return stream_id in self._waiting

    def repay(self, stream_id: int) -> int:
        """Take back the loan of a stream whose message is complete or no longer needed. Return its size."""
        self._waiting.pop(stream_id, None)
        size = self._messages.pop(stream_id, 0)
        self.lent -= size
        return size

    def stretch(self, stream_id: int, size: int, windows: int, returnable: int = 0) -> int:
        """Return the change of a stream's window toward a stretch of `size` bytes in total.

        Args:
            returnable: the most that the window can shrink, since the peer has not been offered these bytes again.
        """
        before = self._stretched.get(stream_id, 0)
        of_budget = (self._budget - self.lent - windows + before) * _BUDGET_SHARE
        of_reserve = (self._reserve.free + before) * _RESERVE_SHARE
        share = 0 if self._waiting else int(max(0, min(size, of_budget, of_reserve)))
        change = max(share - before, -returnable)
        self._stretched[stream_id] = before + change
        self.lent += change
        self._reserve.free -= change
        return change

    def end(self, stream_id: int) -> None:
        """Take back everything that a stream had."""
        self.repay(stream_id)
        stretch = self._stretched.pop(stream_id, 0)
        self.lent -= stretch
        self._reserve.free += stretch
