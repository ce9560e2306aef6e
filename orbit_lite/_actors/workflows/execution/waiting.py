"""What a run waits for besides its steps: signals, times, children and slots of queues."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import islice

from orbit_lite._actors.runs.rows import CANCEL, MAX_WAITS, Signal
from orbit_lite._actors.runs.states import RunState
from orbit_lite._actors.workflows.execution.agenda import Agenda
from orbit_lite._actors.workflows.execution.children import (
    LOOK,
    RESUME,
    Finding,
    end_signal,
    look_at,
    send_child,
    tell_parents,
)
from orbit_lite._actors.workflows.execution.claims import Claims
from orbit_lite._actors.workflows.execution.ledger import Ledger
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.replay.queued_calls import slot_holder
from orbit_lite._actors.workflows.replay.requests import Request

#: Milliseconds until a parent looks at its children: at least, at most while one has a problem, and at most.
_FIRST_LOOK, _WORRIED_LOOK, _LAST_LOOK = 5_000, 600_000, 86_400_000
#: Children that `status` looks at.
_SHOWN = 5


class Waiting:
    """That of one execution. unread: the names under which the run may have a signal."""

    agenda: Agenda
    claims: Claims

    def __init__(self, ledger: Ledger, unread: dict[str, None]) -> None:
        self._ledger, self.unread = ledger, unread
        self._come: list[tuple[int, bytes, str]] = []  # a heap of the times, positions and names in `_read`
        self._read: dict[str, tuple[bytes, Signal]] = {}  # the first signal of a name
        self._look = ""  # LOOK or RESUME, if either has come
        self.trouble = ""  # what the last look has found
        self._troubled: list[Request] | None = None  # the child that it names

    def reset(self) -> Agenda:
        """Forget the requests of earlier code, and return the new agenda."""
        self.agenda, self._come, self._read = Agenda(), [], {}
        self.claims = Claims(self._ledger, self.agenda)
        return self.agenda

    def hear(self, signal: str) -> None:
        """Note that the run may have a signal of this name."""
        self.unread[signal] = None
        if signal in (LOOK, RESUME) and self._look != RESUME:
            self._look = signal

    async def has_news_before(self, time: int) -> bool:
        """Return whether the run has yet to take a stop, a signal or the end of a time that came earlier. In a turn."""
        activation = self._ledger.activation
        run = self._ledger.run
        stop = activation.stops.pending.get(run.id) or activation.stops.inherited.get(run.id)
        if (stop is not None and stop.came < time) or self.agenda.expired(time - 1):
            return True
        if activation.rows.inbox:
            await activation.distribute()
        for name in [*self.unread, *self._read]:
            is_wanted = not self._ledger.replay.is_cancelled if name == CANCEL else self.agenda.taker_of(name)
            found = await activation.rows.first_signal(run, name) if is_wanted else None
            if found is not None and (found[1].came or found[1].at) < time:
                return True
        return False

    async def take_first(self) -> None:
        """Save the one thing that has happened first, if any: a cancellation, a signal, or the end of a time."""
        activation, rows = self._ledger.activation, self._ledger.activation.rows
        if rows.inbox:
            await activation.distribute()
        expired = None if rows.inbox else self.agenda.expired(activation.now())
        found = await self._first_signal()
        if found is not None and (expired is None or found[0] is None or found[2].at <= expired.due):
            request, key, signal = found
            rows.take_signal(key)
            if request is not None:
                self.agenda.remove(request)
            self._ledger.save_outcome(request, signal.value, signal)
        elif expired is not None:
            self.agenda.remove(expired)
            self._ledger.save_outcome(expired, "")

    async def _first_signal(self) -> tuple[Request | None, bytes, Signal] | None:
        """Return the cancellation, or else the oldest signal that a request waits for. Its name stays unread."""
        rows, taker_of = self._ledger.activation.rows, self.agenda.taker_of
        for name in list(self.unread):
            self.claims.hear(name)
            is_wanted = (
                not self._ledger.replay.is_cancelled if name == CANCEL else name not in self._read and taker_of(name)
            )
            if is_wanted and (found := await rows.first_signal(self._ledger.run, name)) is not None:
                if name == CANCEL:
                    return None, *found
                self._read[name] = found
                heappush(self._come, (found[1].at, found[0][-8:], name))
            del self.unread[name]
        while self._come:
            first = self._read.pop(name := heappop(self._come)[2])
            if (request := taker_of(name)) is not None:
                self.unread = {name: None, **self.unread}
                return request, *first
        return None

    async def plan(self, due: int, now: int) -> tuple[int, Callable[[], None]]:
        """Return when a waiting run must wake, and a function that puts into its row what it waits for, in a turn."""
        run, agenda, told = self._ledger.run, self.agenda, self.trouble
        if not (children := agenda.children.values()):
            run.look, self.trouble, self._troubled, self._look = 0, "", [], ""
        else:
            if self._look or 0 < run.look <= now:
                await self._look_at_children([*children])
            if self._troubled is None:
                self._troubled = [one for one in children if self.trouble and self._ledger.key_of(one) in self.trouble]
            if self._ledger.replay.pending.keys().isdisjoint(self._troubled):
                self.trouble, self._troubled = "", []
            pause = max((now - max(next(reversed(children)).began, run.retried)) // 2, _FIRST_LOOK)
            run.look = min(run.look or now + pause, now + min(pause, _WORRIED_LOOK if self.trouble else _LAST_LOOK))
            due = min(due or run.look, run.look)
        shown = [*self._troubled, *islice(children, _SHOWN)]

        def describe() -> None:
            run.status, run.due, run.problem = RunState.WAITING, due, self.trouble
            if agenda.steps and (step := agenda.steps[0][2]).row is not None:
                run.problem = f"the {step} is tried again: {step.row.problem}"
            run.children = [self._ledger.child_of(one) for one in shown]
            run.children += self.claims.first_queued(_SHOWN)
            if bool(told) != bool(self.trouble):
                tell_parents(self._ledger.activation, run, run.parents)
            run.waits, run.deploy = sorted(islice(agenda.waits, MAX_WAITS)), self._ledger.activation.workflows.deploy

        return due, describe

    async def _look_at_children(self, requests: list[Request]) -> None:
        """Take the ends that no signal has brought, repeat the starts that have failed, and note what else is wrong."""
        activation, run, may_restart, self._look = self._ledger.activation, self._ledger.run, self._look == RESUME, ""

        async def mend(request: Request, found: Finding, _: object) -> None:
            if found.end is None:
                how = "retry" if request.row and request.row.spent else "start"
                send_child(self._ledger.child_of(request), activation, run, how, request.child.arguments)
            else:
                activation.send(end_signal(request.signal, run.id, found.end.view()))

        run.look, self.trouble, self._troubled = 0, "", None
        for request, found in zip(
            requests, await look_at(activation, [*map(self._ledger.child_of, requests)]), strict=True
        ):
            child = self._ledger.child_of(request)
            holder = slot_holder(request, run)
            if child.key or holder is not run:  # somebody else may have started it, or the claim may be newer
                await Queueing(activation).lend(holder, child.actor, child.id, child.key)
            is_restarted = found.is_gone and may_restart
            if found.end or found.is_stale or is_restarted:
                await activation.turn(partial(mend, request, found))
            self.trouble = self.trouble or ("" if is_restarted else found.problem)
