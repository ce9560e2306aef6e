"""Starts the runs of schedules.

A schedule's actor has one row for it: the version of the rule in force, its next time, and its last run. Each node
whose code has that version waits for that time, and then asks for a compare-and-set of the row. The one that succeeds
starts the run in the same commit. So a schedule stops with the last node that has it, wherever its actor lives. A node
with another version replaces the saved one only once no member has that any more.

A scheduled call that never falls due marks a schedule. A node that sees it leave the code cancels that mark. So one
that comes back makes up for downtime, but not for its absence.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Final

from orbit_lite._actors.queues.audit import audit
from orbit_lite._actors.queues.declaring import QUEUE_TYPE
from orbit_lite._actors.registry import ActorRegistry
from orbit_lite._actors.scheduled.declared import TAG, Schedule
from orbit_lite._actors.scheduled.deliveries import Deliveries
from orbit_lite._actors.scheduled.schedule import moment_of
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite.background import Tasks
from orbit_lite.backoff import Backoff
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, LaterCall, NodeView, Records
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import SCHEDULE_DUE

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at the clock, which may be set, and at what else holds a schedule back.
_LONGEST_SLEEP, _LOOK_AGAIN = 60.0, 1.0
_PAUSES: Final = Backoff(0.2, 10.0, growth=2.0)
#: Failures in a row before the first warning, and between two warnings.
_QUIET, _BETWEEN = 6, 60
_MOST_MARKS = 10_000


@dataclass(eq=False, repr=False)
class Scheduler:
    """Follows the schedules of one node, and audits its queued runs. is_held: whether a restore has paused all."""

    node: str
    registry: ActorRegistry
    invoke: Callable[[AddressableReference, str, list[Any]], Awaitable[Any]]
    records: Records
    marks: Deliveries
    check_clock: Callable[[], Awaitable[None]]
    members: Callable[[], Sequence[NodeView]]
    is_held: Callable[[], bool]

    def __post_init__(self) -> None:
        self._tasks = Tasks()
        self.now = self.records.now
        self._followed = 0  # types

    def start(self) -> None:
        """Follow the schedules of the registered types, and of those to come."""
        if self.start not in self.registry._watchers:
            Context().run(self._tasks.spawn, self._note_removals(), "removed schedules")
        self.registry._watchers[self.start] = None
        types, self._followed = self.registry.types[self._followed :], len(self.registry.types)
        for schedule in self.registry._schedules:
            if schedule.actor.addressable_type in types:
                Context().run(self._tasks.spawn, self._follow(schedule), f"schedule of {schedule.method.label}")
        methods = (method for name in types for method in self.registry._types[name].methods.values())
        if workflows := [method for method in methods if is_workflow(method.function)]:
            work = audit(self.records, self.marks, workflows, self._has_queues)
            Context().run(self._tasks.spawn, work, "audit of queued runs")

    def _has_queues(self) -> bool:
        others = (one.node.capabilities.addressable_types for one in self.members())
        return any(QUEUE_TYPE in types for types in (self.registry.types, *others))

    async def close(self) -> None:
        """Start no more runs."""
        self.registry._watchers.pop(self.start, None)
        await self._tasks.cancel()

    async def _follow(self, schedule: Schedule) -> None:
        await self.check_clock()
        began, failures = self.now(), 0
        saved: Any = None
        while True:
            try:
                if saved is None:
                    saved = await self._propose(schedule, None, schedule.next(began, began))
                    _log.info("%s is next due at %s", schedule.method.label, moment_of(saved[1], schedule.zone))
                saved, failures = await self._advance(schedule, *saved), 0
            except OrbitError as error:
                failures += 1
                if failures % _BETWEEN == _QUIET:
                    _log.warning("the schedule of %s is held up, and tries again: %s", schedule.method.label, error)
                await asyncio.sleep(_PAUSES.after(min(failures, _BETWEEN), random.random()))

    async def _advance(self, schedule: Schedule, version: str, due: int) -> Any:
        """Wait until this node should change the row, and propose that."""
        is_ours, seen = version == schedule.version, [version, due]
        if not is_ours:  # a missed time of the old rule may be no time of this one
            due = schedule.next(due - 1, due - 1)
        while True:
            if self.is_held() or (not is_ours and self._is_declared(version)):
                await asyncio.sleep(_LOOK_AGAIN)
            elif is_ours and (left := due - self.now()) > 0:
                await asyncio.sleep(min(left / 1000, _LONGEST_SLEEP))
            else:
                await self.check_clock()
                if due <= (now := self.now()):
                    last = schedule.latest(due, now)
                    return await self._propose(schedule, seen, schedule.next(due, now), last, *schedule.run_at(last))
                if not is_ours:
                    return await self._propose(schedule, seen, schedule.next(now, now))

    async def _note_removals(self) -> None:
        """Cancel the marks of schedules that no member has, if this node has their class or has fired them last."""
        began, is_done = self.now(), False
        while not is_done:
            await asyncio.sleep(min(max((self.now() - began) / 4000, _LOOK_AGAIN), _LONGEST_SLEEP))
            with suppress(OrbitError):
                marks = await self.marks._find(SCHEDULE_DUE, _MOST_MARKS)
                is_done = all([await self._note_removal(number, mark, began) for number, mark in marks.items()])

    async def _note_removal(self, number: int, mark: LaterCall, began: int) -> bool:
        """Return whether this node is done with a mark."""
        _, method, version, due, node = json.loads(mark.arguments)
        owner = mark.target.addressable_type
        is_ours = any((one.method.owner, one.method.name) == (owner, method) for one in self.registry._schedules)
        if is_ours or (owner not in self.registry and node != self.node):
            return True
        may_be_registered = self.now() < began + 1000 * _LONGEST_SLEEP and not began < due <= self.now()
        if self._is_declared(version) or (owner not in self.registry and may_be_registered):
            return False
        await self.marks._cancel(number)
        return True

    def _is_declared(self, version: str) -> bool:
        tags = (tag for one in self.members() if one.reachable for tag in one.node.capabilities.tags.items())
        return any(name.startswith(TAG) and version in value for name, value in tags)

    async def _propose(self, schedule: Schedule, seen: Any, following: int, *run: Any) -> Any:
        proposal = ["schedule", self.node, schedule.method.name, seen, [schedule.version, following], *run]
        return await self.invoke(schedule.actor, WORKFLOW, proposal)
