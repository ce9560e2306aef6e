"""The two states of a `RetriableStream`: how much of the request is sent, and whether a retry is still possible.

A call passes the states of each enum from top to bottom. It may skip the middle state, and never goes back. No state
says how a call has ended: the call's stream has the `outcome` or the `failure`.
"""

from __future__ import annotations

import enum


class Request(enum.Enum):
    """How far the caller has got with sending a call's request: not begun, under way, or finished.

    A retry does not reset this state, because it resends everything that the caller has sent so far.
    """

    #: Nothing. Interceptors may still change the metadata.
    UNSENT = enum.auto()
    #: The call is opening or open, and more messages may follow.
    SENDING = enum.auto()
    #: The end of the request.
    SENT = enum.auto()


class Binding(enum.Enum):
    """Whether a call is committed to its HTTP/2 stream, or may still be resent or retried on a new stream."""

    #: The call keeps its requests, and sends them again if a resend or a retry follows.
    TENTATIVE = enum.auto()
    #: The call stays on its stream: its requests are too large to keep, or it has failed for good or was ended.
    COMMITTED = enum.auto()
    #: The call is committed, since the caller has got a part of the response.
    RECEIVING = enum.auto()


# For the path of every call, since CPython 3.11 takes longer to look up an enum member than to call a function.
UNSENT, SENDING, SENT = Request
TENTATIVE, COMMITTED, RECEIVING = Binding
