"""The states of a connection. It passes them from top to bottom, may skip any, and never goes back."""

from __future__ import annotations

import enum


class State(enum.IntEnum):
    """The state of a connection. Open streams continue in every state before ENDED."""

    #: The peer's SETTINGS have not arrived.
    CONNECTING = enum.auto()
    #: Streams may be opened.
    OPEN = enum.auto()
    #: This side opens no more streams: the peer has sent GOAWAY or is silent, or the stream ids are used up.
    LEAVING = enum.auto()
    #: A server has asked its client to reconnect, and still accepts the streams that are on their way.
    RETIRING = enum.auto()
    #: That server accepts no more streams, and waits for the client to close.
    RETIRED = enum.auto()
    #: All streams have failed. The transport may still send what it has buffered.
    ENDED = enum.auto()
    #: The transport is closed.
    CLOSED = enum.auto()


#: For the path of every call, since CPython 3.11 takes longer to look up an enum member than to call a function.
OPEN = State.OPEN
