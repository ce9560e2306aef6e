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
from collections.abc import Callable
from dataclasses import dataclass

from orbit_lite.http2.http2_config import Http2Config

#: A stream's part of what other streams have left of its connection's budget, and of the reserve.
_BUDGET_SHARE = 1 / 2
_RESERVE_SHARE = 1 / 8


@dataclass(slots=True, eq=False, repr=False)
class Reserve:
    """A budget that all connections of one server, pool or channel share for enlarging their streams' windows.

    Attributes:
        free: the bytes by which the flow-control windows may still be enlarged, in total.
        lendable: the bytes that are left for loans. Without them, a loan that needs a permit must be alone.
    """

    free: float = math.inf
    lendable: float = math.inf


def first_window(config: Http2Config) -> int:
    """Return each stream's initial receive window: the bytes that the peer may send before any are read."""
    if config.request_budget is None:
        return config.stream_window
    share = config.request_budget // config.max_concurrent_streams
    return min(config.stream_window, max(share, config._least_share))


class Lending:
    """Tracks the extra flow-control window that the streams of one connection have, beyond their initial windows.

    A stream gets extra window in two ways. A *loan* lets it receive the rest of one large message. A *stretch* raises
    its throughput while the application is reading from it. Both count against `budget`.

    Several methods take the argument `windows`. It is the sum of the initial windows of all open streams, which also
    counts against the budget.

    Args:
        budget: the limit, in bytes, for all windows of the connection together. None means no limit.
        reserve: a further limit, on the stretches and the loans of several connections.
    """

    __slots__ = ("_budget", "_messages", "_reserve", "_stretched", "_waiting", "lent")

    def __init__(self, budget: int | None, reserve: Reserve | None = None) -> None:
        self._reserve = reserve or Reserve()
        self._budget = math.inf if budget is None else budget
        self.lent = 0
        self._messages: dict[int, int] = {}
        self._stretched: dict[int, int] = {}
        self._waiting: dict[int, tuple[int, Callable[[], bool] | None]] = {}

    def ask(self, stream_id: int, size: int, permit: Callable[[], bool] | None) -> None:
        """Request `size` bytes of extra flow-control window for a stream, to receive the rest of a message.

        The stream waits in a queue until `next` grants the window. Others pass it while `permit` returns False.
        """
        self._waiting.setdefault(stream_id, (size, permit))

    def next(self, windows: int) -> tuple[int, int] | None:
        """Grant extra window to the stream that has waited longest for it, if the connection's budget allows.

        Returns:
            The stream's id and the granted bytes, or None if nothing was granted.
        """
        for stream_id, (size, permit) in self._waiting.items():
            if permit is not None and not permit():
                continue
            before = self._messages.get(stream_id, 0)
            is_alone = len(self._messages) == bool(before)
            lendable = math.inf if permit is None else self._reserve.lendable
            if not is_alone and size > min(self._budget - self.lent - windows, lendable):
                return None
            del self._waiting[stream_id]
            self._messages[stream_id] = before + size
            self.lent += size
            self._reserve.lendable -= size
            return stream_id, size
        return None

    def has_loan(self, stream_id: int) -> bool:
        """Return whether the stream has got extra flow-control window for the message that it is receiving."""
        return stream_id in self._messages

    def is_waiting(self, stream_id: int) -> bool:
        """Return whether the stream is waiting for extra flow-control window, to receive the rest of a message."""
        return stream_id in self._waiting

    def repay(self, stream_id: int) -> int:
        """Take back the extra window that a stream got for one message, and return its size in bytes.

        Call this when the message is complete or no longer needed.
        """
        self._waiting.pop(stream_id, None)
        size = self._messages.pop(stream_id, 0)
        self.lent -= size
        self._reserve.lendable += size
        return size

    def stretch(self, stream_id: int, size: int, windows: int, returnable: int = 0) -> int:
        """Grow or shrink the extra flow-control window that raises a stream's throughput. Return the change in bytes.

        Two budgets limit such windows: one for this connection, and a `Reserve` that several connections share. The
        stream gets at most a fixed fraction of what is left in each.

        Args:
            size: the desired size of the extra window, in bytes.
            windows: the sum of the initial windows of all open streams.
            returnable: the most bytes by which the window can shrink now. These are bytes that the application has
                read, and for which no WINDOW_UPDATE was sent yet.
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
        """Take back all flow-control window that a finished stream has got beyond its initial window."""
        self.repay(stream_id)
        stretch = self._stretched.pop(stream_id, 0)
        self.lent -= stretch
        self._reserve.free += stretch
