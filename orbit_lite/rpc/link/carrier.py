"""The parts of a connection that its streams use."""

from __future__ import annotations

import asyncio
from typing import Any, Protocol

from orbit_lite.http2.connection import Connection as Http2
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.streams import Stream as Http2Stream
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.link.endings import ConnectionEnded
from orbit_lite.rpc.link.inbox import Inbox
from orbit_lite.rpc.link.outbox import Outbox
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.unpacking import Unpacker
from orbit_lite.rpc.link.waiting import Backlog

__all__ = ["Carrier"]


class Carrier(Protocol):
    """A connection, as its streams see it."""

    settings: ConnectionSettings
    loop: asyncio.AbstractEventLoop
    peer: Peer
    last_received: float
    h2: Http2
    inbox: Inbox
    outbox: Outbox
    ended: ConnectionEnded | None
    backlog: Backlog
    unfinished: Backlog
    streams: dict[int, Any]

    @property
    def unpacker(self) -> Unpacker: ...
    def give_back(self, stream: Http2Stream, size: int) -> None: ...
    def reset(self, stream: Http2Stream, code: ErrorCode) -> None: ...
    def release(self, stream: Any) -> None: ...
