"""Put one HTTP request and its response under an ordinary `Stream`, in place of an HTTP/2 connection.

So calls, deadlines, size limits and the memory budget follow the same code on both. The two classes here declare all
that a stream and its call may use of a connection; tests/rpc/web/test_carrier.py checks that nothing is missing.

Plain HTTP has no windows. A side that is behind stops reading, and TCP slows the peer down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, cast

from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.link.budget import Backlog
from orbit_lite.rpc.link.ready_queue_ticket import NEVER_QUEUED
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.stream import SLICE, Stream
from orbit_lite.rpc.link.unpacking import Unpacker
from orbit_lite.rpc.wire.metadata import Headers

#: Unread bytes above which no more of the peer's body is read.
WINDOW = 64 * 1024


class Flow:
    """The data of one HTTP request and its response. A client and a server each have a subclass.

    To its stream, it stands for the HTTP/2 engine, the stream's entry there, the outbox and the inbox.

    Attributes:
        unread: the received bytes that the stream's owner has not read.
        is_paused: whether the stream must wait before it sends more.
        drains: how often such a pause has ended.
        due_since: on a server, the time from which `receive_timeout` counts, given all that has arrived of the body.
    """

    id = 1
    ticket = NEVER_QUEUED
    peer = SimpleNamespace(max_header_list_size=16 * 1024)
    send_window = 1 << 31
    receive_window = unreturned = 0
    can_send = needs_loop = True
    is_closed = is_paused = False
    has_output = False
    unread = drains = 0
    due_since = 0.0

    def send_data(self, entry: object, data: bytes | memoryview, *, end: bool = False, prefix: bytes = b"") -> None:
        """Send a message with its prefix, or a piece of it."""
        raise NotImplementedError

    def send_headers(self, entry: object, fields: Headers, *, end: bool = False) -> None:
        """On a server, send the response's headers, or with `end` its trailers."""
        raise NotImplementedError

    def reply(self, stream_id: int, head: Headers, data: bytes, tail: Headers) -> bool:
        """On a server, send a whole response if it is small, and return whether it was sent."""
        raise NotImplementedError

    def took(self, size: int) -> None:
        """Record that the stream's owner has read or dropped so many bytes."""
        raise NotImplementedError

    def reset(self, code: int) -> None:
        """End the call from this side, as RST_STREAM would."""
        raise NotImplementedError

    def release(self, stream: Stream) -> None:
        """Record that the call no longer uses its stream."""

    def room(self, entry: object) -> int:
        """Return how many bytes the stream may send now."""
        return 0 if self.is_paused else SLICE

    def wake(self, waiters: Iterable[Wakeup]) -> None:
        """Let tasks that wait on the stream run."""
        for waiter in waiters:
            waiter.fire_soon()

    def expect(self, entry: object, size: int, *, more_follow: bool = False, permit: object = None) -> None:
        """Do nothing, since there is no window to widen."""

    reopen = expect

    def is_held_up(self, entry: object) -> bool:
        """Return whether this side keeps the peer from sending the rest of a message."""
        return False

    def flush(self, weight: int = 0, *, is_last: bool = False) -> None:
        """Do nothing, since the output of several calls is never written together."""

    sent = sent_head = sent_message = give_back = flush


class Carrier:
    """Stands for the `Connection` of a single stream."""

    bounds_unread = True
    ended = None

    def __init__(
        self, flow: Flow, settings: ConnectionSettings, backlog: Backlog, peer: Peer, unpacker: Unpacker
    ) -> None:
        self.h2 = self.outbox = self.inbox = flow
        self.settings = settings
        self.backlog = backlog
        self.peer = peer
        self.unpacker = unpacker
        self.loop = asyncio.get_running_loop()
        self.last_received = self.confirmed_at = self.loop.time()
        self.senders: dict[Stream, None] = {}

    def open(self) -> Stream:
        """Create the stream."""
        return Stream(cast(Any, self), cast(Any, self.h2))

    def give_back(self, flow: Flow, size: int) -> None:
        """Do nothing, since `Flow.took` has heard of these bytes."""

    def reset(self, flow: Flow, code: int) -> None:
        flow.reset(code)

    def release(self, stream: Stream) -> None:
        self.h2.release(stream)


def deliver(flow: Flow, stream: Stream, data: bytes, *, ends: bool = False) -> None:
    """Pass a piece of the peer's body to a stream. The caller then reads no more while `flow.unread` exceeds WINDOW."""
    flow.unread += len(data)
    stream.on_data(data, len(data), ends)
    stream.connection.backlog.load.enforce()
