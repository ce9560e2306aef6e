"""The two states of a `ClientCall`. It passes each from top to bottom, may skip the middle, and never goes back.

How a call has ended is no state here: its stream has the `outcome` or the `failure`.
"""

from __future__ import annotations

import enum


class Request(enum.Enum):
    """How much the caller has sent. A stream that replaces another catches up with this."""

    #: Nothing. Interceptors may still change the metadata.
    UNSENT = enum.auto()
    #: The call is opening or open, and more messages may follow.
    SENDING = enum.auto()
    #: The end of the request.
    SENT = enum.auto()


class Binding(enum.Enum):
    """Whether the call may still move to another stream."""

    #: The call keeps its requests, and sends them again if a resend or a retry follows.
    TENTATIVE = enum.auto()
    #: The call stays on its stream: its requests are too large to keep, or it has failed for good or was ended.
    COMMITTED = enum.auto()
    #: The call is committed, since the caller has got a part of the response.
    RECEIVING = enum.auto()


# For the path of every call, since CPython 3.11 takes longer to look up an enum member than to call a function.
UNSENT, SENDING, SENT = Request
TENTATIVE, COMMITTED, RECEIVING = Binding
