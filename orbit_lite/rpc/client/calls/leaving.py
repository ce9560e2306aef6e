"""Decide what it does to a call when its `async with` block ends without an exception. Without I/O.

The first row that fits decides:

    the call      its requests                               its response            leaving
    two-way       ended, as the leaving task's last act      any                     LET_FINISH
    has ended     any                                        any                     CLOSE
    runs          begun, but not ended, and nothing read     has arrived             READ_STATUS
    runs          begun, but not ended, and nothing read     has not                 RAISE
    runs          ended                                      one reply               AWAIT_STATUS
    runs          ended                                      a stream, has arrived   READ_STATUS
    any other                                                                        CLOSE

A block that ends with an exception always closes the call.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from orbit_lite.rpc.client.calls.states import SENDING, SENT, Request


class Leaving(enum.Enum):
    """What leaving a call's block does. Each way that gets the status raises a failure."""

    #: Cancel the call if it still runs, and raise nothing.
    CLOSE = enum.auto()
    #: Read the status, which has arrived. No retry follows, since nobody would read its replies or send its requests.
    READ_STATUS = enum.auto()
    #: Wait for the status until the deadline, with retries.
    AWAIT_STATUS = enum.auto()
    #: Wait for the status. If the call was read, and none comes within some seconds, cancel it, and raise Cancelled.
    LET_FINISH = enum.auto()
    #: Cancel the call, and raise Cancelled, since the server may drop the requests.
    RAISE = enum.auto()


class Facts(NamedTuple):
    """The state of a call whose block is left.

    Attributes:
        has_ended_last: whether the leaving task's last act on a two-way call was to end the requests.
        is_running: whether the call has neither its status nor its error. A deadline counts once it is noticed.
        awaits_retry: whether an attempt has failed, and another task waits for the next.
        has_sent: whether a message was sent, and not only the request's headers.
        is_read: whether a task has asked for a stream's replies, or has got the single reply.
        is_answered: whether the whole response has arrived.
    """

    has_ended_last: bool
    is_running: bool
    awaits_retry: bool
    request: Request
    has_sent: bool
    has_one_reply: bool
    is_read: bool
    is_answered: bool


def way_to_leave(call: Facts) -> Leaving:
    """Return what leaving does, by the table above."""
    if call.has_ended_last:
        return Leaving.LET_FINISH
    if not call.is_running:
        return Leaving.CLOSE
    if call.request is SENDING and call.has_sent and not call.is_read:
        return Leaving.READ_STATUS if call.is_answered else Leaving.RAISE
    if call.request is not SENT or call.awaits_retry:
        return Leaving.CLOSE
    if call.has_one_reply:
        return Leaving.AWAIT_STATUS
    return Leaving.READ_STATUS if call.is_answered else Leaving.CLOSE
