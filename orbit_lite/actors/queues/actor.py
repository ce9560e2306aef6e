"""The actor of a queue: the one place in the cluster that gives out the queue's slots.

A turn applies a batch of notifications to the `Scheduler`, and takes from it the tickets that get a slot. Once that is
durable, background tasks tell the runs of those tickets. Any of these calls may be lost. So while the queue has work,
it has a scheduled call, the tick, at which it compares its holders with the rows of their runs.

Only nodes can call this actor.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from orbit_lite.actors.queues.batcher import Batcher
from orbit_lite.actors.queues.messages import Notification, QueueOperation, Reply, TicketEvent, parse_notifications
from orbit_lite.actors.queues.scheduler import Scheduler
from orbit_lite.actors.queues.table import Table
from orbit_lite.actors.runs.links import Ticket
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.spaces import Spaces
from orbit_lite.actors.runs.states import UNDER_WAY, RunState
from orbit_lite.actors.scheduled.plans import SLACK_MS
from orbit_lite.actors.turns.state_attribute import turns_of
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.errors import AddressableNotFound, InvocationFailed, OrbitError
from orbit_lite.model import LaterCall
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.model.messages import WORKFLOW

#: Grants that are under way at once.
_MAX_GRANTS: Final = 128
#: Milliseconds between two checks of the holders, at least.
_MIN_CHECK_INTERVAL: Final = 2_000
#: Milliseconds that each holder adds to that.
_CHECK_INTERVAL_PER_HOLDER: Final = 10
#: Milliseconds between two checks while runs wait, at most.
_MAX_URGENT_CHECK_INTERVAL: Final = 60_000
#: Milliseconds between two checks while no run waits, at most.
_MAX_CHECK_INTERVAL: Final = 3_600_000
#: Milliseconds until a turn that has left work is continued, at least.
_MIN_PAUSE: Final = 20
#: Seconds to wait before asking the actor of a paused or ended run whether the run still needs its slot.
_END_PATIENCE: Final = 0.2
#: With at most so many waiting runs, the wait counts as short.
_SHORT_DEPTH: Final = 100
#: The same for a fast queue.
_SHORT_DEPTH_IF_FAST: Final = 1_000
#: A queue is fast if its last so many grants took less than a second.
_FAST_GRANTS: Final = 32

#: The arguments of the tick.
_TICK: Final = json.dumps([QueueOperation.TICK])


@dataclass
class Pace:
    """The durable state of a queue's actor, from which it computes when to run its next periodic check.

    The queue's tickets (its entries for runs) are not part of this state. They are saved in separate rows.

    Attributes:
        turns: the number of calls of the queue that have succeeded.
        changed: the time of the last call that brought a notification or gave a run a slot.
        due: the time of the next periodic check, the tick; 0 if none is scheduled.
    """

    turns: int = 0
    changed: int = 0
    due: int = 0


class QueueActor:
    """The built-in actor that manages one workflow queue. The actor's key is the queue's name.

    It has a single method, whose name is the constant `WORKFLOW`. Only nodes may call that method.
    """

    state: Pace
    _scheduler: Scheduler

    def __init__(self, batcher: Batcher) -> None:
        self._batcher = batcher
        #: The `Pace.turns` that `_scheduler` agrees with. A turn that is rolled back leaves the two different.
        self._scheduler_version: int | None = None
        #: The ids of the tickets whose grants are under way.
        self._granting: set[str] = set()
        self._next_check = 0.0
        self._last_grant_times = deque([0] * _FAST_GRANTS, _FAST_GRANTS)

    @property
    def _turns(self) -> Turns:
        turns = turns_of(self)
        assert turns is not None  # noqa: S101  (the actor has a state)
        return turns

    # ------------------------------------------------------------ in a turn

    async def _serve(self, operation: str, limits: Any = None, news: str = "") -> list[Any]:
        """Serve one call of the queue: apply its operation and notifications, and give free slots to waiting runs.

        Args:
            operation: the value of a `QueueOperation`.
            limits: the queue's `Limits` as the caller's code declares them. They are used only if this node's code does
                not declare the queue.
            news: the notifications, as `render_notifications` encodes them.

        Returns:
            The fields of a `Reply`, as a list.
        """
        is_fresh = self._scheduler_version != self.state.turns
        self._scheduler_version = None
        if is_fresh:
            await self._load()
        scheduler = self._scheduler
        scheduler.now = self._turns.records.now()
        name = str(self._turns.activation.actor.key.value)
        scheduler.declare(self._batcher.declared_limits(name) or limits or scheduler.summary.limits)
        if self.state.changed > scheduler.now + SLACK_MS:
            scheduler.note_set_back()
            self.state.changed = scheduler.now
            self._next_check = 0.0

        if operation == QueueOperation.PAUSE:
            scheduler.summary.is_paused = True
        elif operation == QueueOperation.UNPAUSE:
            scheduler.summary.is_paused = False
        notifications = parse_notifications(news)
        await scheduler.expect([notification.ticket for notification in notifications])
        for notification in notifications:
            await self._apply(notification)

        is_held = await self._batcher.is_cluster_paused()
        granted, due = await scheduler.grant(0 if is_held else _MAX_GRANTS - len(self._granting))
        scheduler.save()
        if granted or news:
            self.state.changed = scheduler.now

        is_tick = operation == QueueOperation.TICK
        self._schedule_tick(scheduler.now + _MIN_CHECK_INTERVAL if is_held else due, is_tick=is_tick)
        to_check: list[Ticket] = []
        if (is_tick or is_fresh) and scheduler.now >= self._next_check and not is_held:
            to_check = list(scheduler.holders)
        if granted or to_check:
            self._batcher.spawn(self._after_turn(scheduler, self._turns.activation.version, granted, to_check))

        self.state.turns += 1
        self._scheduler_version = self.state.turns
        self._last_grant_times += [scheduler.now] * len(granted)
        return list(Reply(self._is_wait_long(), [ticket.id for ticket in granted]))

    locals()[WORKFLOW] = _serve  # that name is no identifier

    async def _load(self) -> None:
        self._scheduler = Scheduler(Table(Spaces(self._turns.activation, self._turns)))
        await self._scheduler.load()

    async def _apply(self, notification: Notification) -> None:
        ticket = notification.ticket
        match notification.event:
            case TicketEvent.ENTER:
                await self._scheduler.enter(ticket)
            case TicketEvent.BEGIN:
                await self._scheduler.begin(ticket)
            case TicketEvent.END:
                await self._scheduler.end(ticket)
            case TicketEvent.DROP:
                await self._scheduler.drop(ticket)
            case TicketEvent.PUT_OFF:
                await self._put_off(ticket)

    async def _put_off(self, ticket: Ticket) -> None:
        """Drop the ticket of a run whose actor cannot be activated, and schedule a call that queues the run again."""
        await self._scheduler.drop(ticket)
        arguments = json.dumps(["wake", ticket.run])
        due = self._scheduler.now + _MIN_CHECK_INTERVAL
        self._turns.schedule(LaterCall(ticket.id, actor_from_text(ticket.actor), WORKFLOW, arguments, due))

    def _schedule_tick(self, due: float, *, is_tick: bool) -> None:
        """Schedule the queue's next tick, unless an earlier tick is scheduled.

        A tick is a call that the queue schedules to itself, to grant slots and to check the runs that have slots. It
        also reactivates the queue after a crash.

        Args:
            due: the time from which a waiting run may get a slot just because time has passed; infinite for never.
            is_tick: the running call is itself the tick, so no other tick is scheduled.
        """
        state = self.state
        now = self._scheduler.now
        is_lost = state.due < now - _MAX_URGENT_CHECK_INTERVAL
        if is_tick or is_lost:
            state.due = 0
        due = min(due, self._check_time())
        if due <= now:
            due = now + _MIN_PAUSE + min(abs(now - state.changed), _MIN_CHECK_INTERVAL)
        if due < (state.due or math.inf):
            state.due = int(due)
            self._turns.schedule(LaterCall("tick", self._turns.activation.actor, WORKFLOW, _TICK, state.due))

    def _check_time(self) -> float:
        """Return the time of the next check that the runs which hold slots still need them.

        The result is infinite if the queue has nothing to do. The longer the queue has gone without a change, the
        longer the interval between checks.
        """
        scheduler = self._scheduler
        has_work = scheduler.holders or (scheduler.summary.depth and not scheduler.summary.is_paused)
        if not has_work:
            return math.inf
        interval = max((scheduler.now - self.state.changed) // 4, _MIN_CHECK_INTERVAL)
        max_interval = _MAX_URGENT_CHECK_INTERVAL if scheduler.summary.depth else _MAX_CHECK_INTERVAL
        return scheduler.now + min(interval, max_interval)

    def _is_wait_long(self) -> bool:
        is_fast = self._scheduler.now - self._last_grant_times[0] < 1_000
        return self._scheduler.summary.depth > (_SHORT_DEPTH_IF_FAST if is_fast else _SHORT_DEPTH)

    # ------------------------------------------------------------ in background tasks, which may raise OrbitError

    async def _after_turn(
        self, scheduler: Scheduler, version: int, granted: Sequence[Ticket], to_check: Sequence[Ticket]
    ) -> None:
        """Wait until the changes of one call of the queue (a turn) are durable, and then act on them.

        Tell the runs that have got a slot, and check that the runs in `to_check` still need their slots. Do nothing if
        the turn was rolled back.

        Args:
            scheduler: the `Scheduler` that the turn has used.
            version: the version of the queue's saved record before the turn.
            granted: the tickets that have got a slot in the turn.
            to_check: the tickets with a slot that are to be compared with the saved state of their runs.
        """
        turns = self._turns
        was_rolled_back = scheduler is not self._scheduler or turns.activation.version == version
        if was_rolled_back:
            return
        self._granting.update(ticket.id for ticket in granted)
        await turns.commits.saved()
        turns.commits.check_alive()
        for ticket in granted:
            self._batcher.spawn(self._grant(ticket))
        if to_check:
            self._next_check = scheduler.now + _MIN_CHECK_INTERVAL / 2 + _CHECK_INTERVAL_PER_HOLDER * len(to_check)
        for ticket in to_check:
            if ticket.id in scheduler.holders and ticket.id not in self._granting and turns.commits.is_alive:
                with suppress(OrbitError):
                    await self._check(ticket)

    async def _grant(self, ticket: Ticket) -> None:
        """Tell a run that it has got a slot.

        The run's actor answers with an event, for example that the run has begun or no longer needs the slot. Send that
        event to this queue as an ordinary notification, if the queue needs to know of it.
        """
        try:
            answer = await self._batcher.invoke(actor_from_text(ticket.actor), WORKFLOW, ["grant", list(ticket)])
            event = TicketEvent(answer) if answer else TicketEvent.DROP
        except (AddressableNotFound, InvocationFailed):
            event = await self._event_after_failed_grant(ticket)
        finally:
            self._granting.discard(ticket.id)
        if event is not TicketEvent.BEGIN or self._scheduler.holders.is_starting(ticket.id):  # only rates need a start
            self._batcher.notify(event, ticket)

    async def _event_after_failed_grant(self, ticket: Ticket) -> TicketEvent:
        run = await self._saved_run(ticket, ticket.run)
        if run is None:
            return TicketEvent.DROP
        if run.status is RunState.QUEUED:
            return TicketEvent.PUT_OFF
        return TicketEvent.BEGIN

    async def _check(self, ticket: Ticket) -> None:
        """Check a run that holds a slot of this queue against the run's saved row, in case a message was lost.

        `ticket` is the run's entry in the queue. If the run's row no longer has that ticket, free the slot. If the run
        has begun, count its start for the rate limits. If the run still waits, tell it again that it has a slot.
        """
        run = await self._saved_run(ticket, ticket.run)
        if run is None or not run.has_ticket(ticket):
            self._batcher.spawn(self._end_unless_kept(ticket))
        elif run.status is not RunState.QUEUED and not await self._is_orphan(ticket, run):
            if self._scheduler.holders.is_starting(ticket.id):
                self._batcher.notify(TicketEvent.BEGIN, ticket)
        elif ticket.id in self._scheduler.holders and ticket.id not in self._granting:
            self._granting.add(ticket.id)
            self._batcher.spawn(self._grant(ticket))

    async def _end_unless_kept(self, ticket: Ticket) -> None:
        """Free the slot of a run that has paused or ended.

        First ask the run's actor. If it answers that a thread is still running one of the run's steps, the run keeps
        the slot.
        """
        await asyncio.sleep(_END_PATIENCE)  # usually the run's own notification is on its way
        if ticket.id not in self._scheduler.holders or ticket.id in self._granting:
            return
        answer = None
        self._granting.add(ticket.id)
        with suppress(OrbitError):
            answer = await self._batcher.invoke(actor_from_text(ticket.actor), WORKFLOW, ["grant", list(ticket)])
        self._granting.discard(ticket.id)
        if answer != TicketEvent.BEGIN:
            self._batcher.notify(TicketEvent.END, ticket)

    async def _is_orphan(self, ticket: Ticket, run: RunRow) -> bool:
        """Return whether the row `run` is a slot request that nobody needs any more.

        When a run directly calls a workflow that has a queue, a slot request waits in that queue on behalf of the call.
        The request is saved like a run. It is no longer needed once the calling run has paused, has ended or no longer
        exists.

        Release 0.3.0 does not delete such requests. To remove one, the queue grants it the slot once more. The calling
        run's actor then deletes the row.
        """
        if not run.is_claim or run.parent is None:
            return False
        owner = await self._saved_run(ticket, run.parent.run)
        return owner is None or owner.status not in UNDER_WAY

    async def _saved_run(self, ticket: Ticket, run_id: str) -> RunRow | None:
        """Read the run `run_id` from the store, or return None if it does not exist. `ticket` names the run's actor."""
        return await saved_run(self._turns.records, actor_from_text(ticket.actor), run_id)
