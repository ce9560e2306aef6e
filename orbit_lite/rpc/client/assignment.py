"""Choose the connection for a call: the pool's decisions for one endpoint, without I/O.

A connection is being dialled, then open, then perhaps retiring: it takes no new calls and closes when its last one
ends. A call gets a connection at once or waits in a queue. The rules:

- A call goes to the open connection with the fewest calls, never beyond the peer's limit.
- Another connection is dialled only when all open ones are saturated. The first dial is made alone, since it shows
  whether the server answers. After that, as many are dialled at once as the waiting calls can fill.
- At most `max_connections` are open or being dialled. Retiring ones do not count: otherwise one call that never ends
  could keep all others from getting a connection.
- Such calls must not collect connections, either. While `max_connections` are retiring, an old connection that has
  calls and room for more stays open to new calls.
- A call never takes a connection that has been idle for `max_idle`, even if no clean-up has run meanwhile.
- Waiting calls are served first come, first served, and at most `max_waiting` may wait.
- A connection that is lost, or that its peer is closing, takes no more calls from that moment.
- After a failure, `redial` sets the time of the next dial. A failed dial fails the waiting calls, unless an open
  connection or another dial can still serve them.

A call compares only numbers of calls. Ages, idle times and limits are checked in a *review*, when one may have changed.

The methods of `Assignment` only record decisions. After each method, its caller must wake the waiters in `granted`,
close the connections in `closing`, and dial as `dial_due` says.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING

from orbit_lite._base.backoff import Backoff, Redial
from orbit_lite.errors import OverloadedError
from orbit_lite.rpc.rpc_config import PoolConfig

if TYPE_CHECKING:
    from orbit_lite.rpc.link.connection import Connection


#: Jitter of the maximum age, as a fraction: connections opened together must not end together (gRFC A9).
AGE_JITTER = 0.1
#: The length of a long queue for one endpoint. A node refuses further calls, and other pools limit their wait.
MAX_WAITING = 10_000
#: More calls than a connection ever has.
_MANY = 1_000_000_000


@dataclass(slots=True, eq=False)
class Slot:
    """One connection of a pool, with its number of calls and its statistics. Times are monotonic seconds."""

    connection: Connection
    has_to_last: float
    """If it is lost before this time, that counts as a failed dial, see `Redial`."""
    retires: float
    """From this time on the connection takes no new calls."""
    last_used: float
    calls: int = 0
    is_retiring: bool = False
    opened_at: float = 0.0
    created_at: float = 0.0
    """The Unix time of `opened_at`. The pool keeps this field and the following ones for its statistics."""
    requests: int = 0
    errors: int = 0
    latency: float | None = None
    """Moving average in seconds; None before the first sample."""
    limit: int = 0
    """The most calls that the connection may have, as of the last review. 0 if it takes no new calls."""


@dataclass(slots=True, eq=False)
class Waiter:
    """A call that waits for a connection.

    Attributes:
        avoid: the connection on which the call has failed before.
        slot: the call's connection, once it has got one.
    """

    avoid: Slot | None = None
    slot: Slot | None = None


@dataclass(frozen=True, slots=True)
class Postponed:
    """The result of `Assignment.ask` if no connection is usable, and the next dial is too late for the call.

    Attributes:
        delay: the seconds until the next dial begins.
    """

    delay: float


@dataclass(slots=True)
class Assignment:
    """The connections of one endpoint, and the calls that wait for them."""

    config: PoolConfig
    max_connections: int
    max_waiting: float = MAX_WAITING
    slots: list[Slot] = field(default_factory=list)
    waiting: OrderedDict[Waiter, None] = field(default_factory=OrderedDict)
    granted: list[Waiter] = field(default_factory=list)
    """Waiters that have just got their slot. The caller wakes them and clears the list."""
    closing: list[Connection] = field(default_factory=list)
    """Unneeded connections. The caller closes them and clears the list."""
    dials: int = 0
    """Connections that are being dialled."""
    redial: Redial = field(init=False)
    grows_at: float = field(init=False, default=0)
    """After `take` has returned a slot with fewer calls than this, the caller need not ask `dial_due`."""
    _calls: int = field(init=False, default=0)
    """The sum of the slots' calls. A balancer asks for it for each call."""
    _review_at: float = field(init=False, default=-inf)
    """Before this time no connection gets too old or too idle, so `take` need not look for such connections."""
    _fewest: int = field(init=False, default=0)
    """No connection with room has fewer calls than this."""
    _freed: Slot | None = field(init=False, default=None)
    """The connection on which a call has just ended, if it now has room and the fewest calls."""

    def __post_init__(self) -> None:
        self.redial = Redial(Backoff(self.config.redial_initial, self.config.redial_max))

    # ------------------------------------------------------------ calls

    def ask(
        self, now: float, *, avoid: Slot | None = None, patience: float = float("inf")
    ) -> Slot | Waiter | Postponed:
        """Find a connection for a new call, or queue the call until a connection is free.

        Args:
            avoid: the connection on which the call has failed before. It is used only if there is no other.
            patience: how many seconds the call is willing to wait for the next dial to begin.

        Returns:
            A `Slot` if the call has got a connection. Pass it to `ended` when the call ends.
            A `Waiter` if the call was queued. Pass it to `leave` if the call stops waiting.
            `Postponed` if no connection is usable, and the next dial begins later than `patience` allows.

        Raises:
            OverloadedError: too many calls wait already.
        """
        self.retire(now, self.config.max_idle)
        self._grant(now)
        if not self.waiting and (slot := self._assign(now, avoid)) is not None:
            return slot
        delay = max(0.0, self.redial.next_dial - now)
        if delay > patience and not any(self._usable(now)):
            return Postponed(delay)
        if len(self.waiting) >= self.max_waiting:
            raise OverloadedError(f"{len(self.waiting)} calls wait for a connection (max_connections_per_endpoint)")
        waiter = Waiter(avoid)
        self.waiting[waiter] = None
        return waiter

    def take(self, now: float) -> Slot | None:
        """Assign a call to the best open connection, or return None if the call would have to wait.

        This relies on the last review. Use `is_current` to find out whether the connection has changed since.
        """
        if now >= self._review_at:
            self._review(now)
        if self.waiting:
            return None
        slot = self._freed
        if slot is None:
            return self._assign(now, None)
        self._freed = None
        slot.calls += 1
        self._calls += 1
        return slot

    def is_current(self, slot: Slot, now: float) -> bool:
        """Return whether a connection still takes as many calls as at the last review."""
        return slot.limit == self._limit(slot, now)

    def leave(self, waiter: Waiter, now: float) -> None:
        """Remove a waiter from the queue. If it has got a connection meanwhile, the next waiter gets that one."""
        if waiter.slot is not None:
            slot, waiter.slot = waiter.slot, None
            self.ended(slot, now)
        else:
            self.waiting.pop(waiter, None)

    def ended(self, slot: Slot, now: float) -> bool:
        """Record that a call on the connection `slot` has ended.

        Return True if the caller must now check for follow-up work: waiting calls to wake (`granted`), connections
        to close (`closing`), or a connection to dial (`dial_due`).
        """
        slot.calls -= 1
        self._calls -= 1
        slot.last_used = now
        if not (self.waiting or slot.is_retiring or now >= slot.retires) and not slot.connection.has_left:
            if slot.calls <= self._fewest and slot.calls < slot.limit:
                self._fewest = slot.calls
                self._freed = slot
            return False
        self._sweep(now)
        self._grant(now)
        return True

    # ------------------------------------------------------------ dialling

    def dial_due(self, now: float) -> float | None:
        """Return in how many seconds to dial another connection, or None if no connection is needed or allowed.

        Several dials may be needed. So after you have started a dial and reported it with `dialling`, call this
        method again.
        """
        usable = list(self._usable(now))
        if len(usable) + self.dials >= self.max_connections:
            return None
        delay = max(0.0, self.redial.next_dial - now)
        if self.dials and (delay or not usable):
            return None
        if self.waiting:
            each = min((self._soft_limit(slot) for slot in usable), default=self.config.soft_stream_limit)
            return delay if len(self.waiting) > self.dials * each else None
        is_saturated = bool(usable) and all(slot.calls >= self._soft_limit(slot) for slot in usable)
        return delay if is_saturated and delay == 0.0 and not self.dials else None

    def dialling(self) -> None:
        """Add one to the number of pending dials. Call this when you start or schedule a dial."""
        self.dials += 1
        self.changed()

    def opened(self, connection: Connection, now: float, draw: float) -> Slot:
        """Add the new connection of a successful dial, and return its slot.

        Args:
            draw: a random number from 0 to 1, for jitter.
        """
        self.dials -= 1
        self._note_stability(now)
        retires = now + self.config.max_age * (1.0 + AGE_JITTER * (2.0 * draw - 1.0))
        slot = Slot(connection, self.redial.opened(now, draw), retires, last_used=now, opened_at=now)
        self.slots.append(slot)
        self._sweep(now)  # if the server has closed it already, that delays the next dial
        self._grant(now)
        return slot

    def dial_failed(self, now: float, draw: float) -> list[Waiter]:
        """Record a failed dial, which delays the next dial. Return the waiting calls that must fail with it.

        Args:
            draw: a random number from 0 to 1, for jitter.
        """
        self.dials -= 1
        self._note_stability(now)
        self.redial.failed(now, draw)
        self._sweep(now)
        return [] if self.dials or any(self._usable(now)) else self.abandon()

    def dial_cancelled(self) -> None:
        """Record that a dial was cancelled. This does not count as a failure to reach the peer."""
        self.dials -= 1
        self.changed()

    def abandon(self) -> list[Waiter]:
        """Empty the queue of calls that wait for a connection, and return those calls."""
        waiters = list(self.waiting)
        self.waiting.clear()
        return waiters

    # ------------------------------------------------------------ cleaning up

    def changed(self) -> None:
        """Record that a connection or a dial has begun or ended, so that the next call reviews all connections."""
        self._review_at = -inf
        self._fewest = 0
        self._freed = None

    def _review(self, now: float) -> None:
        """Retire the connections that are due, and compute the limits, `grows_at` and the time of the next review."""
        max_idle = self.config.max_idle
        self.retire(now, max_idle)
        self._set_limits(now)
        usable = [slot for slot in self.slots if slot.limit]
        is_complete = len(usable) >= self.max_connections
        self.grows_at = inf if is_complete else min(map(self._soft_limit, usable), default=0)
        self._review_at = inf
        for slot in usable:
            idle_since = now if slot.calls else slot.last_used
            self._review_at = min(self._review_at, slot.retires, idle_since + max_idle)

    def retire(self, now: float, max_idle: float) -> None:
        """Stop assigning calls to connections that are too old, or have been idle for `max_idle` seconds or more."""
        for slot in self.slots:
            if slot.calls == 0 and now - slot.last_used >= max_idle:
                slot.is_retiring = True
        self._sweep(now)

    @property
    def open_connections(self) -> int:
        """Number of open connections, including retiring ones."""
        return sum(not slot.connection.has_left for slot in self.slots)

    def is_full(self, now: float) -> bool:
        """Return whether there are connections for new calls, and each has as many calls as its peer allows."""
        usable = list(self._usable(now))
        return bool(usable) and all(slot.calls >= self._hard_limit(slot) for slot in usable)

    @property
    def open_calls(self) -> int:
        """Number of calls on all connections."""
        return self._calls if self.slots else 0  # a closed endpoint drops its slots before their calls end

    # ------------------------------------------------------------ decisions

    def _grant(self, now: float) -> None:
        self._set_limits(now)
        while self.waiting and (slot := self._assign(now, next(iter(self.waiting)).avoid)) is not None:
            waiter, _ = self.waiting.popitem(last=False)
            waiter.slot = slot
            self.granted.append(waiter)

    def _assign(self, now: float, avoid: Slot | None) -> Slot | None:
        """Add a call to the connection with the fewest calls that has room, and return its slot, or else None."""
        best = None
        fewest = _MANY
        for slot in self.slots:
            if slot.calls < fewest and slot.calls < slot.limit and slot is not avoid:
                best = slot
                fewest = slot.calls
        if best is None:
            return None if avoid is None else self._assign(now, None)
        if avoid is None:
            self._fewest = fewest
        best.calls += 1
        self._calls += 1
        best.last_used = now
        return best

    def _set_limits(self, now: float) -> None:
        for slot in self.slots:
            slot.limit = self._limit(slot, now)

    def _limit(self, slot: Slot, now: float) -> int:
        if slot.is_retiring or now >= slot.retires or slot.connection.has_left:
            return 0
        if self.dials and not self.redial.failures:  # calls above the soft limit wait for the new connections
            return self._soft_limit(slot)
        return self._hard_limit(slot)

    def _usable(self, now: float) -> Iterator[Slot]:
        for slot in self.slots:
            if not slot.connection.has_left and not slot.is_retiring and now < slot.retires:
                yield slot

    def _hard_limit(self, slot: Slot) -> int:
        """Return how many concurrent calls the peer allows on a connection; `soft_stream_limit` if it sets no limit.

        A limit of 0 counts as 1, so that one call waits on the connection until the peer raises the limit.
        """
        limit = slot.connection.stream_limit
        return self.config.soft_stream_limit if limit is None else limit or 1

    def _soft_limit(self, slot: Slot) -> int:
        return min(self.config.soft_stream_limit, self._hard_limit(slot))

    def _note_stability(self, now: float) -> None:
        """Reset the backoff between dials once a connection has stayed open for long enough."""
        if any(now >= slot.has_to_last for slot in self._usable(now)):
            self.redial.lasted()

    def _sweep(self, now: float) -> None:
        """Stop assigning calls to connections that are lost or too old, by marking them as retiring.

        A retiring connection that has no calls left moves to the list `closing`. This method does not fail the
        calls on a lost connection: they get their error from the connection itself.
        """
        self.changed()
        for slot in list(self.slots):
            if slot.connection.has_left and not slot.is_retiring:
                slot.is_retiring = True
                self.redial.ended(now, slot.has_to_last, well=slot.connection.ended_well)
            elif now >= slot.retires and not slot.is_retiring:
                if self._has_to_stay(slot, now):
                    slot.retires = now + self.config.max_age
                else:
                    slot.is_retiring = True
            if slot.is_retiring and slot.calls == 0:
                self.slots.remove(slot)
                self.closing.append(slot.connection)

    def _has_to_stay(self, old: Slot, now: float) -> bool:
        """Return whether a connection that has reached its maximum age must still accept new calls.

        Normally such a connection is retired: it gets no new calls, and closes when its last call ends. If calls never
        end, retired connections could thus pile up without limit. To prevent that, the old connection stays in use if
        all of these hold:

        - At least `max_connections` other connections are retired but still open.
        - The old connection has running calls, and room for more.
        - Fewer than `max_connections` connections are usable or being dialled.
        """
        retiring = sum(slot.is_retiring and not slot.connection.has_left for slot in self.slots)
        is_replaced = len(list(self._usable(now))) + self.dials >= self.max_connections
        return retiring >= self.max_connections and 0 < old.calls < self._hard_limit(old) and not is_replaced
