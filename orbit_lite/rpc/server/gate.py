"""Decide whether a new request becomes a call, and answer the requests that do not. A refused request has not run."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from time import monotonic
from typing import cast

from orbit_lite.errors import DrainingError, LoadShed, Status
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.call_log import log_call, server_log
from orbit_lite.rpc.link.budget import Load
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.endings import ConnectionEnded, StreamReset
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.server.attributes import ServerAttributes
from orbit_lite.rpc.server.lasting import Lasting
from orbit_lite.rpc.wire.errors import CODE_METADATA, EXECUTED_METADATA, StatusReply
from orbit_lite.rpc.wire.executed import refusing
from orbit_lite.rpc.wire.headers import (
    RESPONSE_HEAD,
    HttpRefusal,
    RequestHead,
    StatusRefusal,
    read_request,
    trailer_headers,
)
from orbit_lite.rpc.wire.metadata import Headers, Metadata
from orbit_lite.rpc.wire.overload import is_critical, shed_reply
from orbit_lite.rpc.wire.status import status_of_http
from orbit_lite.telemetry.metrics import OTHER_METHOD

log = logging.getLogger("orbit_lite.rpc")

#: The user-agent of gRPC's own libraries. They send a refused stream again, but cannot read that a call did not run.
_GRPC_AGENT = re.compile(r"\bgrpc-(c|go|java|node)\b")
#: Most seconds for which calls get the following status.
_CROWDED_TIME = 1.0
CROWDED = StatusReply(
    Status.RESOURCE_EXHAUSTED,
    "calls of this method on this connection hold too much memory (the server's max_waiting)",
    metadata=((EXECUTED_METADATA, "no"),),
)
_DRAINING = StatusReply(
    Status.UNAVAILABLE, "draining", (), ((EXECUTED_METADATA, "no"), (CODE_METADATA, DrainingError.orb_code))
)


class Gate:
    """Refuses the requests that are malformed, come too late, or would overload the server.

    Attributes:
        is_draining: whether only the services in `lasting` get new calls. It is also true once the server is closed.
        is_closed: whether no service gets new calls.
        load: the memory that the server's streams hold, and its budget.
        capped: the running calls that count towards `max_concurrent_calls`. It is empty without that setting.
        response_head: the first headers of a refusal. A codec changes their content-type.
    """

    def __init__(self, attributes: ServerAttributes, lasting: Lasting) -> None:
        self.is_draining = False
        self.is_closed = False
        self.load = Load(attributes.config.max_waiting, "the server's max_waiting", self._evicted)
        self.capped: set[object] = set()
        self.response_head: Headers = RESPONSE_HEAD
        self._attributes = attributes
        self._lasting = lasting
        self._warnings = LogLimit()
        self._crowded: set[tuple[Connection, str]] = set()  # connections and paths; see `_evicted`

    def drain(self) -> None:
        """Refuse new calls from now on, except those of lasting services."""
        self.is_draining = True

    def close(self) -> None:
        """Refuse all new calls from now on."""
        self.is_draining = True
        self.is_closed = True

    def admit(self, stream: Stream, routes: Mapping[str, object]) -> RequestHead | None:
        """Return the parsed headers of a request that may begin. Otherwise refuse the request, and return None."""
        block: HeaderBlock = stream.head  # type: ignore[assignment]  # a new request has a head
        try:
            head: RequestHead = block.memo or read_request(block, routes)
        except HttpRefusal as refusal:
            log_refusal(block.fields, stream.peer, status_of_http(refusal.status), str(refusal))
            _answer(stream, ((":status", str(refusal.status)), ("content-type", "text/plain")))
            return None
        except StatusRefusal as refusal:
            self.refuse(stream, StatusReply(refusal.status, str(refusal)))
            return None
        is_lasting = self._lasting.paths and self._lasting.note_call(stream.connection, head.path)
        is_late = self.is_draining and (self.is_closed or not is_lasting)
        queue = self._attributes.queue
        if is_late and _GRPC_AGENT.search(head.user_agent or ""):
            log_refusal(block.fields, stream.peer, _DRAINING.status, _DRAINING.message)
            stream.reset(ErrorCode.REFUSED_STREAM)
            stream.release()
        elif is_late:
            self.refuse(stream, refusing(_DRAINING, head.path))
        elif head.timeout == 0.0:
            self.refuse(stream, StatusReply(Status.DEADLINE_EXCEEDED, "no time was given"))
        elif self._crowded and self.is_crowded(stream):
            self.refuse(stream, refusing(CROWDED, head.path), head.path)
        elif (queue.is_due and (shed := queue.inspect(stream, block, head)) is not None) or (
            self.capped and (shed := self._shed_above_cap(block)) is not None
        ):
            self.refuse(stream, refusing(shed, head.path), head.path)
        else:
            return head
        return None

    def _shed_above_cap(self, block: HeaderBlock) -> StatusReply | None:
        """Return the status that sheds a new call because `max_concurrent_calls` run, or None if it may begin."""
        cap = self._attributes.config.max_concurrent_calls
        if cap is None or len(self.capped) < cap or is_critical(block.fields):
            return None
        cause = f"it runs max_concurrent_calls, {len(self.capped)}"
        queue = self._attributes.queue
        queue.shed += 1
        if self._warnings.allows(monotonic()):
            log.warning("overloaded: %s; %d calls shed so far", cause, queue.shed, extra={"code": LoadShed.orb_code})
        return shed_reply(0.0, cause)

    def refuse(self, stream: Stream, reply: StatusReply, path: str = OTHER_METHOD) -> None:
        """Answer a request with a status, and count it as a failed call of the method with that `path`."""
        self._attributes.stats.method(path).failed(reply.status.name, 0.0)
        log_refusal(cast(HeaderBlock, stream.head).fields, stream.peer, reply.status, reply.message)
        limit = stream.connection.h2.peer.max_header_list_size
        _answer(stream, trailer_headers(reply, head=self.response_head, limit=limit))

    def is_crowded(self, stream: Stream) -> bool:
        """Return whether memory is tight, and a call of the same method on the same connection was just evicted."""
        head: RequestHead = cast(HeaderBlock, stream.head).memo
        return self.load.size > self.load.tight and (stream.connection, head.path) in self._crowded

    def _evicted(self, stream: Stream) -> None:
        """Handle a call that was ended because the server's memory budget was exceeded.

        For up to a second, the server refuses new calls of the same method on the same connection. Such calls
        probably belong to the same burst. Their replies would be dropped too, and computing them would delay other
        clients.
        """
        head: RequestHead = cast(HeaderBlock, stream.head).memo
        if not self._crowded:
            log.warning("ending calls, first %s of %s: streams hold more than max_waiting", head.path, stream.peer)
            stream.loop.call_later(_CROWDED_TIME, self._crowded.clear)
        self._crowded.add((stream.connection, head.path))


def log_refusal(fields: Headers, peer: object, status: Status, reason: str) -> None:
    """Log a request with these headers that has not become a call."""
    if server_log.isEnabledFor(logging.DEBUG):
        path, names = dict(fields).get(":path", ""), Metadata.decode(fields)
        log_call(server_log, path, peer=peer, status=status.name, seconds=0.0, names=names, note=reason)


def _answer(stream: Stream, headers: Headers) -> None:
    """Send `headers` as the whole response, and let go of the stream."""
    try:
        stream.send_headers(headers, end=True)
        stream.reset(ErrorCode.NO_ERROR)
    except (StreamReset, ConnectionEnded):
        log.debug("%s left before its refusal", stream.peer)
    finally:
        stream.release()
