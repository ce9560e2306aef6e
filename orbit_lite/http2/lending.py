"""Bound the memory that flow-control windows commit, and still allow large messages and links with long round trips.

An incomplete message is buffered in memory, and a window must have room for all of it. If every stream's window had
room for the largest message, a client could fill the memory with messages that it never completes. So streams begin
with small windows, which together fit into the connection's budget. A larger message *borrows* what its window lacks,
first come, first served, and repays that *loan* when it is complete. If no other message has a loan, the loan is
granted however large it is, so that no message waits for ever.

The rest of the budget may *stretch* (enlarge) the windows of streams that are being read, on clients too. A reader may
stop at any time and leave its window full. So stretches also count against a `Reserve`, which all connections of one
server, pool or channel share. A stream gets only a part of what the other streams have left, and gives back any excess
as it is read. So busy streams end up with equal shares.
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
    """The bytes by which all flow-control windows of a server, a pool or a channel may still grow, in total."""

    free: float = math.inf


def first_window(config: Http2Config) -> int:
    """Return the bytes that a peer may send on each stream before any are read."""
    if config.request_budget is None:
        return config.stream_window
    share = config.request_budget // config.max_concurrent_streams
    return min(config.stream_window, max(share, config._least_share))


class Lending:
    """Keeps account of the extra flow-control window that one connection's streams have borrowed from its budget.

    Several methods take `windows`: the bytes of the budget that the initial windows of all open streams take.

    Args:
        budget: the connection's budget in bytes, or None for no limit.
        reserve: a limit on stretched windows that several connections share.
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
        """Ask to borrow `size` bytes of window for the rest of a message. Return whether the loan is granted now.

        Otherwise the stream joins the queue, and `next` grants the loan when its turn comes.
        """
        self._waiting.setdefault(stream_id, size)
        return len(self._waiting) == 1 and self.next(windows) is not None

    def next(self, windows: int) -> tuple[int, int] | None:
        """Grant the loan that has waited longest, if the budget has room. Return its stream id and size, or None."""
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
        """Return whether the stream's current message has borrowed window."""
        return stream_id in self._messages

    def is_waiting(self, stream_id: int) -> bool:
        """Return whether the stream is in the queue to borrow window."""
        return stream_id in self._waiting

    def repay(self, stream_id: int) -> int:
        """Take back the loan of a stream whose message is complete or no longer needed. Return its size."""
        self._waiting.pop(stream_id, None)
        size = self._messages.pop(stream_id, 0)
        self.lent -= size
        return size

    def stretch(self, stream_id: int, size: int, windows: int, returnable: int = 0) -> int:
        """Move a stream's extra window toward `size` bytes, as far as its share allows. Return the change in bytes.

        Args:
            returnable: the most that the window can shrink now: the bytes read but not yet offered to the peer again.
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
        """Take back all extra flow-control window of a finished stream: both its loan and its stretched window."""
        self.repay(stream_id)
        stretch = self._stretched.pop(stream_id, 0)
        self.lent -= stretch
        self._reserve.free += stretch
