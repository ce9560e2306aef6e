"""Count a server's running calls, and shed a new call if the server or its method has no place for it.

The server has `max_concurrent_calls` places. A method has as many as its `MethodLimit` says.
A critical call is never shed, and takes none of the server's places.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterator
from math import ceil
from time import monotonic
from typing import Any, cast

from orbit_lite.errors import LoadShed, Status
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.server.attributes import ServerAttributes
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.method_limit import QUICK, MethodLimit
from orbit_lite.rpc.server.wakes import Wakes
from orbit_lite.rpc.wire.errors import StatusReply
from orbit_lite.rpc.wire.headers import RequestHead
from orbit_lite.rpc.wire.overload import is_actor_call, is_critical, overloaded_reply, shed_reply

log = logging.getLogger("orbit_lite.rpc")

#: For speed: a global is faster to read than a member of an enum.
_EXPIRED = Status.DEADLINE_EXCEEDED


class Places:
    """The places of a server's running calls.

    Attributes:
        held: the calls that hold a place. Each has its method's limit if that counts it, with its crowd and timeout.
        methods: by path, the limits of the methods whose calls have held a place.
    """

    def __init__(self, attributes: ServerAttributes) -> None:
        self.held: dict[ServerCall[Any, Any], tuple[MethodLimit, int, float] | None] = {}
        self.methods: defaultdict[str, MethodLimit] = defaultdict(MethodLimit)
        self._attributes = attributes
        self._wakes: dict[MethodLimit, Wakes] = {}  # only of the methods that have late answers, and running calls
        self._warnings = LogLimit()

    def is_full(self) -> bool:
        """Return whether `max_concurrent_calls` are running."""
        cap = self._attributes.config.max_concurrent_calls
        return cap is not None and len(self.held) >= cap

    def inspect(self, block: HeaderBlock, head: RequestHead) -> StatusReply | None:
        """Return the status that sheds a new call, or None if the call may begin."""
        if self.is_full() and not is_critical(block.fields):
            cause = f"it runs max_concurrent_calls, {len(self.held)}"
            self._count_shed(cause)
            return shed_reply(0.0, cause)
        limit = self.methods.get(head.path)
        if limit is None or limit.running < limit.most or head.timeout is None:
            return None
        if self._attributes.config.max_queue_time is None or is_critical(block.fields):
            return None
        # All actors share one method, so that its calls have no queue in common.
        if is_actor_call(head.path) or not limit.refuses(head.timeout, monotonic()):
            return None
        cause = f"calls of {head.path} have expired in their handlers, so only {ceil(limit.most)} may run at once"
        self._count_shed(cause)
        return overloaded_reply(cause)  # a client must not hold back its calls of other methods for that

    def take(self, call: ServerCall[Any, Any], head: RequestHead) -> None:
        """Give a place to a call whose handler has not ended at once."""
        if self._attributes.config.max_concurrent_calls is not None:
            if is_critical(cast(HeaderBlock, call.stream.head).fields):
                return
            self.held[call] = None
        if (timeout := head.timeout) is not None and call.method.is_unary:
            limit = self.methods[head.path]
            self.held[call] = limit, limit.begin(), timeout

    def note_ended_at_once(self, path: str) -> None:
        """Record a call that has needed no place, such as one that a cache has answered."""
        if (limit := self.methods.get(path)) is not None and limit.late:
            limit.outweigh()

    def note_abandoned(self, call: ServerCall[Any, Any], task: asyncio.Task[None]) -> None:
        """Record that the task of a call's handler is about to be cancelled."""
        if self._wakes and (counted := self.held.get(call)) is not None:
            limit = counted[0]
            if limit in self._wakes and self._wakes[limit].has_had_turn(task):
                limit.note_wasted_turn()

    def free(self, call: ServerCall[Any, Any]) -> None:
        """Free the place of a call whose handler has ended, if it has one."""
        if (counted := self.held.pop(call, None)) is not None:
            limit, crowd, timeout = counted
            is_answered = not call._is_abandoned and call.status is not _EXPIRED
            limit.is_loop_late = self._attributes.queue.is_loop_late
            limit.end(crowd, call._started, timeout, monotonic(), is_answered)
            if limit.late or limit in self._wakes:
                self._watch(limit, timeout)

    def _watch(self, limit: MethodLimit, timeout: float) -> None:
        """Look at a method's late calls if that is due, or forget them once it has no late answers."""
        now, wakes = monotonic(), self._wakes.get(limit)
        if wakes is not None and now < wakes.due_at and limit.running:
            return
        if limit.late and limit.running:
            self._wakes.setdefault(limit, Wakes()).look([*self._late_tasks(limit, now)], timeout, now)
        elif wakes is not None:
            del self._wakes[limit]

    def _late_tasks(self, limit: MethodLimit, now: float) -> Iterator[asyncio.Task[None]]:
        for call, counted in self.held.items():
            if counted and counted[0] is limit and call.task and now - call._started >= QUICK * counted[2]:
                yield call.task

    def _count_shed(self, cause: str) -> None:
        queue = self._attributes.queue
        queue.shed += 1
        if self._warnings.allows(monotonic()):
            log.warning("overloaded: %s; %d calls shed so far", cause, queue.shed, extra={"code": LoadShed.orb_code})
