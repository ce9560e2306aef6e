"""Keeps steps and scheduled calls from timing out only because they have waited in queues.

Their time limits are extended by the time that their calls wait for actors, threads, homes or commits, on any node.

Only the actor's node knows whether a call waits or runs. So long calls are checked now and then, and quick calls cost
no message. A deadline that is sent cannot move, so such a call travels with `SPARE` seconds more. The sending node
enforces the true limit. The receiving node watches the call too, with the calls that its method makes.

A wait for a run that is in a backlog extends a step's limit, too, but a worker process's wait for a launch does not.

A limit is extended with an error of about a tenth. A wait for placement or a commit does count in a call's first
second, or while the node has no lease.
"""

from __future__ import annotations

import asyncio
import builtins
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, NamedTuple

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.idempotency import is_from_accepted_work
from orbit_lite.errors import Executed, TimeoutError
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText

#: The `Waits` of the step or scheduled call to which the running code belongs.
current_waits: ContextVar[Waits | None] = ContextVar("orbit_lite.waits", default=None)

#: How often the calls are looked at within a time limit.
_LOOKS = 10
#: Seconds between two looks at most.
_MAX_PAUSE = 5.0
#: Seconds from which a call's wait for a home or a commit is given back. Most looks find a call in such a wait, so
#: without this a step that makes quick calls for ever would never reach its limit.
_USUAL_CALL = 1.0
#: Probes that an actor system has under way at once.
_MAX_PROBES = 16
#: The longest wait on another node, in seconds.
SPARE = 86_400.0
#: Seconds after which a wait is presumed to be a deadlock, if the waiter keeps actors busy and no search can tell.
PRESUMED_DEADLOCK = 3_600.0


def is_accepted_work() -> bool:
    """Return whether the running code belongs to an unfinished attempt at a step or a scheduled call."""
    waits = current_waits.get()
    return waits is not None and not waits.is_closed


def has_spare_time(request: InvocationRequest, timeout: float) -> bool:
    """Return whether the sender of a call has added `SPARE` seconds (a day) to the call's time limit.

    The sender adds them so that the receiver never times the call out. The sender then enforces the true limit itself,
    and can extend it. This is done only for the calls of transactions, workflow steps and scheduled calls.

    The deadline of an enclosing call may have shortened the padded limit on the way. So every limit above half of
    `SPARE` is taken to be padded.
    """
    return timeout > SPARE / 2 and (request.transaction is not None or is_from_accepted_work(request.call_id))


class Probes:
    """Limits how many probes one actor system sends at once. A probe asks another node whether a call waits there."""

    def __init__(self) -> None:
        #: By `Waits.actor_type`, the number of attempts whose calls waited at the last look.
        self.waiting = Counter[str]()
        self._slots = asyncio.Semaphore(_MAX_PROBES)

    async def ask(self, probe: Callable[[], Awaitable[bool]], patience: float) -> bool:
        """Ask another node whether a call is waiting there, by awaiting `probe()`. Return the answer.

        Only a limited number of probes may be under way at once. If this probe does not get its turn within `patience`
        seconds, return True without asking. The node then has so many slow calls that this call is presumably waiting,
        too.
        """
        try:
            async with asyncio.timeout(patience):
                await self._slots.acquire()
        except builtins.TimeoutError:
            return True
        try:
            return await probe()
        finally:
            self._slots.release()


class Detector(NamedTuple):
    """The functions of the node's deadlock detector with which `Waits` finds out whether a call waits."""

    spawn: Callable[[Coroutine[Any, Any, None], str], object]
    waits_here: Callable[[ActorCall], bool]
    waits_elsewhere: Callable[[ActorCall, float], Awaitable[bool]]
    probes: Probes


class Waits:
    """Keeps one attempt at a step or a scheduled call from timing out while its actor calls wait in queues.

    It watches the calls that the attempt makes, and adds their waiting time to the time limits. Call `close` when the
    attempt ends.

    Args:
        actor_type: while the attempt waits, it counts as part of the backlog of this actor type.
        limit: the timeout of the attempt itself, if it has one.
        seconds: the length of that timeout.
    """

    __slots__ = (
        "_extended",
        "_pause",
        "_probes",
        "_timer",
        "actor_type",
        "calls",
        "has_failed_request",
        "has_met_outage",
        "is_closed",
        "limits",
    )

    def __init__(self, actor_type: str, limit: asyncio.Timeout | None = None, seconds: float | None = None) -> None:
        self.actor_type = actor_type
        self.limits = [] if limit is None else [limit]  # and those of its running transactions
        self._pause = _MAX_PAUSE if seconds is None else min(seconds / _LOOKS, _MAX_PAUSE)
        self.calls: dict[ActorCall, asyncio.Timeout | None] = {}  # with the limits of `send`
        self._timer: asyncio.TimerHandle | None = None
        self._probes: Probes | None = None  # set while the attempt is counted in `Probes.waiting`
        self._extended = 0.0  # seconds that were given back
        self.is_closed = False
        #: Whether a request of the attempt has met an outage of the database; see `calls.outages`.
        self.has_met_outage = False
        #: Whether the cluster has failed a request of the attempt, for any reason.
        self.has_failed_request = False

    def watch(self, call: ActorCall, now: float, seconds: float, detector: Detector) -> None:
        """Start to watch a call, so that its time limit is extended while it waits in a queue.

        `now` is the event loop's time, and `seconds` is the call's time limit.
        """
        if not self.is_closed:
            self.calls[call] = None
            call.late_at = now + _USUAL_CALL
            is_shorter = seconds / _LOOKS < self._pause
            self._pause = min(self._pause, seconds / _LOOKS)
            if self._timer is None:
                self._look_later(detector, now)
            elif is_shorter:
                self._look_sooner(detector, self._timer, now)

    async def send(self, call: ActorCall, send: Callable[..., Awaitable[JsonText]], timeout: float) -> JsonText:
        """Send a call to another node, and enforce the call's time limit on this node.

        If this object watches the call, it may have to extend the call's limit later. But a limit that was sent to
        another node cannot be changed. So a watched call is sent with `SPARE` extra seconds (a day), and only this node
        enforces its true limit.
        """
        limit = asyncio.timeout(timeout if call in self.calls else None)
        if call in self.calls:
            self.calls[call] = limit
            timeout = timeout + SPARE
        try:
            async with limit:
                return await send(timeout=timeout)
        except builtins.TimeoutError:
            if not limit.expired():
                raise
            raise TimeoutError(f"{call} ran out of time on node {call.away}", executed=Executed.MAYBE) from None

    def _look_sooner(self, detector: Detector, timer: asyncio.TimerHandle, now: float) -> None:
        """Move the next check for waiting calls to an earlier time, if it is more than one check interval away.

        The interval shrinks when a call with a short time limit is watched. That call must be checked before it times
        out.
        """
        if timer.when() > now + self._pause:
            timer.cancel()
            self._look_later(detector, now)

    def _look_later(self, detector: Detector, since: float) -> None:
        def look() -> None:
            self._extend([*filter(detector.waits_here, self.calls)], loop.time() - since)
            detector.spawn(self._ask(detector, since), "look at waiting calls")

        loop = asyncio.get_running_loop()
        self._timer = loop.call_at(since + self._pause, look, context=Context())

    async def _ask(self, detector: Detector, since: float) -> None:
        now = asyncio.get_running_loop().time()
        calls = [*self.calls]
        has_waited = any(map(detector.waits_here, calls))
        away = [call for call in calls if await self._waits_elsewhere(call, detector, now + self._pause)]
        self._extend(away, now - since, is_counted=has_waited)
        self.calls = {call: limit for call, limit in self.calls.items() if not call.is_over}
        self._timer = None
        if self.calls:
            self._look_later(detector, now)
        self._leave_backlog()
        if self.calls and (has_waited or away):
            self._probes = detector.probes
            self._probes.waiting[self.actor_type] += 1

    def _leave_backlog(self) -> None:
        if self._probes is not None:
            self._probes.waiting[self.actor_type] -= 1
            self._probes = None

    async def _waits_elsewhere(self, call: ActorCall, detector: Detector, next_look: float) -> bool:
        if call.is_over or not (call.away or call.awaited):
            return False
        probe = partial(detector.waits_elsewhere, call, self._extended)
        return await detector.probes.ask(probe, next_look - asyncio.get_running_loop().time())

    def _extend(self, waiting: list[ActorCall], seconds: float, *, is_counted: bool = False) -> None:
        """Add `seconds` to the time limits of the calls in `waiting`, and of the calls that await their results.

        These calls were made for a workflow step or a scheduled call, which has a time limit of its own. That limit is
        extended too. Pass `is_counted=True` if it has already been extended for the same seconds of waiting.
        """
        if not waiting:
            return
        if not self._extended:  # for the rest of the wait after the last look
            seconds += self._pause
        self._extended += seconds
        delayed = {*waiting}
        busy = {call.reference for call in waiting}
        transactions = {call.transaction for call in waiting} - {None}  # their calls do not know who has made them
        for call, limit in reversed(self.calls.items()):
            if call in delayed or (call.transaction in transactions and call.reference not in busy):
                call.deadline += seconds
                _postpone(limit, seconds)
                delayed.add(call.parent or call.caller or call)
        if not is_counted:
            self.extend_limits(seconds)

    def extend_limits(self, seconds: float) -> None:
        """Add `seconds` to the time limit of the attempt itself, and to those of its running transactions."""
        for limit in self.limits:
            _postpone(limit, seconds)

    @property
    def busy_actor(self) -> AddressableReference | None:
        """Return an actor that delays this attempt at a step or scheduled call, or None.

        One of the attempt's calls waits for that actor on this node, or has waited for it on another node.
        """
        calls = (call for call in self.calls if not call.is_over)
        return next((call.reference for call in calls if call.is_waiting or (call.away and self._extended)), None)

    def close(self) -> None:
        """Stop watching calls, because the attempt at the step or scheduled call has ended.

        The time limits of tasks that the attempt has left running are no longer extended.
        """
        self.is_closed = True
        self.limits = []
        self.calls.clear()
        self._leave_backlog()
        if self._timer is not None:
            self._timer.cancel()


def _postpone(limit: asyncio.Timeout | None, seconds: float) -> None:
    if limit is None:
        return
    end = limit.when()
    if end is not None:
        with suppress(RuntimeError, AssertionError):  # it is over
            limit.reschedule(end + seconds)
