"""The actor of a queue. It takes news in batches, tells runs of their slots, and checks that these are still in use."""

from __future__ import annotations

import json
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from orbit_lite._actors.queues.declaring import QUEUE_TYPE
from orbit_lite._actors.queues.line import Line
from orbit_lite._actors.queues.table import Table
from orbit_lite._actors.registry import ActorRegistry, actor
from orbit_lite._actors.runs.links import Ticket
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.runs.rows import RunRow
from orbit_lite._actors.runs.spaces import RunRows
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._actors.workflows.execution.queueing import is_under_way
from orbit_lite.errors import AddressableNotFound, InvocationFailed, OrbitError
from orbit_lite.model import KeyKind, LaterCall
from orbit_lite.model._actor_text import actor_from_text
from orbit_lite.model.messages import WORKFLOW

#: Grants that are under way at once.
_GRANTS = 128
#: Milliseconds between two checks of the holders: at least, for each holder, at most while runs wait, and at most.
_FIRST_CHECK, _PER_HOLDER, _URGENT_CHECK, _LAST_CHECK = 2_000, 10, 60_000, 3_600_000
#: Milliseconds until a turn that has left work is continued.
_SOON = 20
#: The wait is short up to the first depth, and up to the second one if `_RECENT` grants took less than a second.
_SHORT, _SHORT_IF_FAST, _RECENT = 100, 1_000, 32


@dataclass
class Pace:
    """turns: how many have succeeded. changed: when the last one had news. due: that of the scheduled call."""

    turns: int = 0
    changed: int = 0
    due: int = 0


class Keeper:
    """Its only method is WORKFLOW, which only nodes may call."""

    context: Any
    state: Pace
    _line: Line

    def __init__(self) -> None:
        self._turns = -1  # differs from the state's after a rollback
        self._granting: set[str] = set()
        self._next_check = 0.0
        self._recent = deque([0] * _RECENT, _RECENT)  # the times of the last grants

    async def _serve(self, operation: str, limits: Any = None, news: str = "") -> list[Any]:
        """Serve "news", "pause", "unpause" or "tick". Return whether the wait is long, and the ids of the grants."""
        state, turns = self.state, cast(Turns, self.context.recorder)
        is_loaded, self._turns = self._turns == state.turns, -1
        if not is_loaded:
            self._line = Line(Table(RunRows(turns)))
            await self._line.load()
            self._has_old_runs = bool(self._line.summary.depth or self._line.holders)
        line, self._courier = self._line, self.context._caller._workflows.courier
        line.now, declared = turns.records.now(), self.context._registry._queues.get(self.context.key.value)
        line.declare(vars(declared) if declared else limits or line.summary.limits)
        if operation in ("pause", "unpause"):
            line.summary.is_paused = operation == "pause"
        takes = {"enter": line.enter, "begin": line.begin, "end": line.end, "drop": line.drop, "put off": self._put_off}
        for what, fields in json.loads(news or "[]"):
            await takes[what](Ticket(*fields))
        ask = self._courier.ask_if_held
        is_held = self._has_old_runs and (await ask() if ask else self._courier.is_held())
        granted, due = await line.grant(0 if is_held else _GRANTS - len(self._granting))
        line.save()
        if granted or news:
            state.changed = line.now
        self._plan(line.now + _FIRST_CHECK if is_held else due, is_tick=operation == "tick")
        is_check = (operation == "tick" or not is_loaded) and line.now >= self._next_check and not is_held
        checked = [*line.holders.values()] if is_check else []
        if granted or checked:
            self._courier.spawn(self._after_turn(line, turns.activation.version, granted, checked))
        self._turns = state.turns = state.turns + 1
        self._recent += [line.now] * len(granted)
        short = _SHORT_IF_FAST if line.now - self._recent[0] < 1_000 else _SHORT
        return [line.summary.depth > short, [ticket.id for ticket in granted]]

    async def _put_off(self, ticket: Ticket) -> None:
        """Let others go before a run whose actor cannot be activated. A scheduled call has it enter again."""
        await self._line.drop(ticket)
        wake, due = json.dumps(["wake", ticket.run]), self._line.now + _FIRST_CHECK
        self.context.recorder.schedule(LaterCall(ticket.id, actor_from_text(ticket.actor), WORKFLOW, wake, due))

    def _plan(self, due: float, *, is_tick: bool) -> None:
        """Schedule the next tick, which also brings the queue back after a crash."""
        state, line = self.state, self._line
        longest = _URGENT_CHECK if line.summary.depth else _LAST_CHECK
        if line.holders or (line.summary.depth and not line.summary.is_paused):
            due = min(due, line.now + min(max((line.now - state.changed) // 4, _FIRST_CHECK), longest))
        if is_tick or state.due < line.now - _URGENT_CHECK:
            state.due = 0
        if due <= line.now:
            due = line.now + _SOON + min(abs(line.now - state.changed), _FIRST_CHECK)
        if due < (state.due or math.inf):
            state.due = int(due)
            self.context.recorder.schedule(LaterCall("tick", self.context.reference, WORKFLOW, '["tick"]', state.due))

    async def _after_turn(self, line: Line, version: int, granted: Sequence[Ticket], checked: Sequence[Ticket]) -> None:
        turns: Turns = self.context.recorder
        if line is not self._line or turns.activation.version == version:  # it was rolled back
            return
        self._granting.update(ticket.id for ticket in granted)
        await turns.commits.saved()
        turns.commits.check_alive()
        for ticket in granted:
            self._courier.spawn(self._grant(ticket))
        if checked:
            self._next_check = line.now + _FIRST_CHECK / 2 + _PER_HOLDER * len(checked)
        for ticket in checked:
            if ticket.id in line.holders and ticket.id not in self._granting and turns.commits.is_alive:
                with suppress(OrbitError):
                    await self._check(ticket)

    async def _check(self, ticket: Ticket) -> None:
        """Make up for a lost call, by the run's row."""
        run = await saved_run(self.context.recorder.records, actor_from_text(ticket.actor), ticket.run)
        if run is None or not run.has_ticket(ticket):
            self._courier.tell("end", ticket)
        elif run.status != "queued" and not await self._is_orphan(ticket, run):
            if ticket.id in self._line.starting:
                self._courier.tell("begin", ticket)
        elif ticket.id in self._line.holders and ticket.id not in self._granting:
            self._granting.add(ticket.id)
            self._courier.spawn(self._grant(ticket))

    async def _is_orphan(self, ticket: Ticket, run: RunRow) -> bool:
        """Return whether it is a claim whose run has halted, as on release 0.3.0. Another grant removes it."""
        if not run.is_claim or run.parent is None:
            return False
        return not is_under_way(
            await saved_run(self.context.recorder.records, actor_from_text(ticket.actor), run.parent[1])
        )

    async def _grant(self, ticket: Ticket) -> None:
        try:
            news = await self.context._caller.invoke(actor_from_text(ticket.actor), WORKFLOW, ["grant", [*ticket]])
        except (AddressableNotFound, InvocationFailed):
            run = await saved_run(self.context.recorder.records, actor_from_text(ticket.actor), ticket.run)
            news = "drop" if run is None else "put off" if run.status == "queued" else "begin"
        finally:
            self._granting.discard(ticket.id)
        if news != "begin" or ticket.id in self._line.starting:
            self._courier.tell(news or "drop", ticket)


setattr(Keeper, WORKFLOW, Keeper._serve)
actor(QUEUE_TYPE, key=KeyKind.STRING)(Keeper)


def host_queues(registry: ActorRegistry) -> None:
    """Let a registry have the type of the queues, from its first queue on."""

    def add() -> None:
        if registry._queues:
            registry._watchers.pop(add, None)
            registry._register_here(Keeper, {})

    registry._watchers[add] = None
    add()
