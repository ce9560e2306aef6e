"""Enforces the time limits and the memory limit of the calls on one node, and tells when no call is left.

Deadlines are not sorted, because almost no call reaches its deadline. One timer waits for the earliest, then scans all
calls.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextvars import Context

from orbit_lite.actors.call import SEEKING, ActorCall
from orbit_lite.errors import OverloadedError
from orbit_lite.model import NodeId

#: Approximate bytes that a call takes besides its arguments.
CALL_SIZE = 2_048
#: Seconds between two scans of the deadlines, per call in flight: so scans take at most a tenth of the time.
_LOOK = 1e-6


class Forwarded:
    """A short call that this node only forwards, on the fast path.

    Attributes:
        away: the node to which the call was sent.
    """

    __slots__ = ("away", "id")

    parent = caller = transaction = None

    def __init__(self, id: str, away: NodeId) -> None:
        self.id = id
        self.away = away


class InFlight:
    """The calls that run or wait on one node, with their deadlines and their memory.

    Two rules keep room for small calls, so that a sender of many large calls cannot starve other senders:

    - A new call may take at most half of the memory that is still free.
    - A call needs more memory once its arguments are parsed. That growth must leave an eighth of all memory free.

    Args:
        memory: the bytes that all calls may take together.
    """

    def __init__(self, memory: int) -> None:
        #: Calls that have ended here, by themselves or cut off.
        self.ended = 0
        self._memory = memory
        self._held = 0
        # Dicts, not sets, so that every run of a simulation iterates in the same order.
        self._calls: dict[ActorCall, None] = {}
        self._away: dict[ActorCall | Forwarded, None] = {}
        self._next_look = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._quiet: asyncio.Future[None] | None = None

    def __len__(self) -> int:
        return len(self._calls)

    def __iter__(self) -> Iterator[ActorCall]:
        return iter(list(self._calls))

    def add(self, call: ActorCall, is_begun: bool = False) -> None:
        """Start to track a call; `remove` must follow. Raises OverloadedError if too little memory is free for it.

        Args:
            call: the new call.
            is_begun: the call comes from a step or a scheduled call that is already running. Such a call may exceed the
                memory limit, because that work must finish before it can free the memory that it has taken.
        """
        size = call.size + CALL_SIZE
        if size * 2 > self._memory - self._held and not (is_begun and size * 2 <= self._memory):
            raise self._full(size, may_fit=not is_begun)
        call.size = size
        self._held += size
        self._calls[call] = None
        if call.deadline < self._next_look:
            self._look_at(call.deadline)

    def grow(self, call: ActorCall, size: int) -> None:
        """Count `size` more bytes for a call. Raises OverloadedError when there is no room for them."""
        if (call.size if call.is_accepted else self._held) + size > self._memory - self._memory // 8:
            raise self._full(size, may_fit=not call.is_accepted)
        self._held += size
        call.size += size

    def all_calls(self) -> list[ActorCall | Forwarded]:
        """Return the calls that run or wait here, and those that were forwarded to other nodes."""
        return [*self._calls, *self._away]

    def hand_over(self, call: ActorCall, node_id: NodeId) -> None:
        """Note that a call was forwarded to another node.

        This node no longer enforces the call's deadline, and `quiet` no longer waits for the call. The call still
        counts against this node's memory limit until `remove` is called.
        """
        self._calls.pop(call, None)
        self._away[call] = None
        call.away = node_id
        if self._quiet is not None:
            self._wake_if_quiet()

    def add_forwarded(self, id: str, node_id: NodeId) -> Forwarded | None:
        """Start to track a small call that this node only forwards to the node `node_id`.

        Return an entry, which must later be passed to `remove_forwarded`. Return None if the memory for calls is full.
        """
        if self._memory - self._held < 2 * CALL_SIZE:
            return None
        self._held += CALL_SIZE
        call = Forwarded(id, node_id)
        self._away[call] = None
        return call

    def remove_forwarded(self, call: Forwarded) -> None:
        """Forget a forwarded call that `add_forwarded` returned, and free its memory."""
        self._held -= CALL_SIZE
        del self._away[call]

    def take_back(self, call: ActorCall) -> None:
        """Make this node enforce a call's current deadline.

        Call this when a forwarded call has come back without having run, or when a call's deadline has changed.
        """
        self._away.pop(call, None)
        call.away = None
        self._calls[call] = None
        if call.deadline < self._next_look:
            self._look_at(call.deadline)

    def remove(self, call: ActorCall) -> None:
        """Stop tracking a call that has finished, and stop counting its memory against the node's limit."""
        if not call.is_over:
            call.end()
        self._held -= call.size
        if call.stage is not SEEKING or call.ending is not None:
            self.ended += 1
        if call.away is None:
            self._calls.pop(call, None)
        else:
            self._away.pop(call, None)
        if self._quiet is not None:
            self._wake_if_quiet()

    def _full(self, size: int, *, may_fit: bool) -> OverloadedError:
        held = f"{len(self._calls)} calls hold {self._held} of {self._memory} bytes here (call_memory_bytes)"
        return OverloadedError(f"{held}, which leaves no room for {size} more", retryable=may_fit)

    async def quiet(self, timeout: float) -> None:
        """Wait until no call runs or waits here, `timeout` seconds at most."""
        if not self._calls:
            return
        if self._quiet is None:
            self._quiet = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._quiet], timeout=timeout)

    def _wake_if_quiet(self) -> None:
        if self._quiet is not None and not self._calls:
            self._quiet.set_result(None)
            self._quiet = None

    # ------------------------------------------------------------ time limits

    def _look_at(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._next_look = when
        # Use an empty context, so that the timer does not keep the current call alive.
        self._timer = asyncio.get_running_loop().call_at(when, self._look, context=Context())

    def _look(self) -> None:
        self._timer, self._next_look = None, math.inf
        now = asyncio.get_running_loop().time()
        earliest = math.inf
        for call in list(self._calls):
            if call.ending is not None:
                continue
            if call.deadline <= now:
                call.expire()
            elif call.deadline < earliest:
                earliest = call.deadline
        if earliest < math.inf:
            self._look_at(max(earliest, now + len(self._calls) * _LOOK))

    def close(self) -> None:
        """Stop checking deadlines."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._next_look = None, math.inf

    def __repr__(self) -> str:
        return f"<InFlight {len(self._calls)} calls, {self._held} bytes>"
