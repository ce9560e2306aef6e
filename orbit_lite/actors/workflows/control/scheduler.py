"""Starts the runs of `@workflow(every=…)`, once in the cluster for each time.

In a rolling deploy, the node of a schedule's actor cannot tell whether the schedule is new or has left the code. So
each node times the schedules in its own code, and one row of the schedule's actor decides. That row has the version of
the rule in force, its next time, and its last run.

Each node whose code has that version waits for that time, and then proposes a compare-and-set of the row. The one that
succeeds starts the run in the same commit; see `schedules`. So a schedule stops with the last node that has it,
wherever its actor lives. A node with another version replaces the saved one only once no member has that any more.

Each schedule has a *schedule flag*: a scheduled call that never falls due. A node that sees the schedule leave the code
cancels that flag. So a schedule that comes back makes up for downtime, but not for its absence.

After the clock was set back, the saved time lies further ahead than the rule's next one, and a node proposes that one
instead. The actor knows which times of a cron rule have fired, and starts no run for those.

Times are Unix milliseconds.

A class that was removed whole may start one run for its absence when it comes back.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, Final, NamedTuple

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite.actors.definition import Catalog
from orbit_lite.actors.queues.audit import audit
from orbit_lite.actors.queues.batcher import Invoke
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.scheduled.deliveries import Deliveries
from orbit_lite.actors.scheduled.plans import Plan
from orbit_lite.actors.scheduled.schedule import moment_of
from orbit_lite.actors.workflows.actions import ScheduleState
from orbit_lite.actors.workflows.catalog import TAG, Schedule, WorkflowCatalog
from orbit_lite.actors.workflows.control.deploys import DeployWatch
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall, NodeView
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import SCHEDULE_DUE, Records

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at the clock, at most, since it may be set.
_MAX_SLEEP: Final = 60.0
#: Seconds between two looks at what else holds a schedule back.
_POLL_INTERVAL: Final = 1.0
#: Milliseconds after its start in which a node may still register the class of a schedule.
_REGISTRATION_PERIOD: Final = 60_000
#: The pauses after failed proposals.
_BACKOFF: Final = Backoff(0.2, 10.0, growth=2.0)
#: Failures in a row before the first warning.
_FAILURES_BEFORE_WARNING: Final = 6
#: Failures between two warnings.
_FAILURES_BETWEEN_WARNINGS: Final = 60
#: The maximum number of schedule flags that one check reads.
_MAX_FLAGS: Final = 10_000


class _ScheduleFlag(NamedTuple):
    """The arguments of a schedule flag: a scheduled call that never falls due, and only shows that a schedule exists.

    Attributes:
        operation: always "mark". Flags are saved with this name, so it cannot change.
        method: the name of the workflow.
        version: a digest of the schedule's workflow, rule and time zone.
        due: when the schedule's next run is due.
        node: the node that has last updated the schedule's saved state.
    """

    operation: str
    method: str
    version: str
    due: int
    node: str


class Scheduler:
    """Starts a node's periodic workflows, which `@workflow(every=…)` declares, when they are due.

    It also starts the node's background checks of queued runs and of paused runs.

    Args:
        node: the node's id, as text.
        deliveries: finds and cancels scheduled calls.
        check_clock: returns once the node's clock agrees with the cluster's.
        is_held: returns whether no run may be started now, because a restore has paused all scheduled work or because
            this node lags behind the others.
        is_alone: no other node can ever use this node's store.
        is_left_to_stranger: takes a workflow's label, and returns whether a node of another cluster on the same
            database starts that workflow's periodic runs.
    """

    def __init__(
        self,
        node: str,
        catalog: Catalog,
        declared: WorkflowCatalog,
        invoke: Invoke,
        records: Records,
        *,
        deliveries: Deliveries,
        check_clock: Callable[[], Awaitable[None]],
        members: Callable[[], Sequence[NodeView]],
        is_held: Callable[[], bool],
        is_alone: bool = False,
        is_left_to_stranger: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._node = node
        self._catalog = catalog
        self._declared = declared
        self._invoke = invoke
        self._records = records
        self._deliveries = deliveries
        self._check_clock = check_clock
        self._members = members
        self._is_held = is_held
        self._is_left_to_stranger = is_left_to_stranger
        self._is_alone = is_alone
        self._deploys = DeployWatch(declared.programs, records, deliveries, invoke, members=members, is_held=is_held)
        self._watch: asyncio.Task[None] | None = None
        self._now = records.now
        self._tasks = Tasks()
        #: How many of the registry's types it follows.
        self._followed = 0

    def start(self) -> None:
        """Start the background tasks that launch periodic workflows when they are due.

        This covers all registered actor types, and also the types that are registered later.
        """
        self._spawn(self._cancel_removed(), "removed schedules")
        self._catalog.watchers[self._follow_new_types] = None
        self._follow_new_types()

    async def close(self) -> None:
        """Cancel the scheduler's background tasks, so that this node starts no more periodic runs."""
        self._catalog.watchers.pop(self._follow_new_types, None)
        await self._tasks.cancel()

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        return Context().run(self._tasks.spawn, work, name)  # a type may be registered within a call

    def _follow_new_types(self) -> None:
        new_types = list(self._catalog.types)[self._followed :]
        self._followed += len(new_types)
        for schedule in self._declared.schedules:
            if schedule.actor.addressable_type in new_types:
                self._spawn(self._follow(schedule), f"schedule of {schedule.method.label}")
        workflows = []
        for name in new_types:
            methods = self._catalog.types[name].methods.values()
            workflows += [method for method in methods if is_workflow(method.function)]
        if workflows:
            self._spawn(audit(self._records, self._deliveries, workflows, self._has_queues), "audit of queued runs")
            if self._watch is None or self._watch.done():
                self._watch = self._spawn(self._deploys.run(is_alone=self._is_alone), "watch over paused runs")

    def _has_queues(self) -> bool:
        """Return whether the code of this node, or of another node of the cluster, declares a workflow queue."""
        if QUEUE_TYPE in self._catalog.types:
            return True
        return any(QUEUE_TYPE in member.node.capabilities.addressable_types for member in self._members())

    def _is_declared(self, version: str) -> bool:
        """Return whether the code of any reachable member of the cluster declares this version of a schedule."""
        for member in self._members():
            tags = member.node.capabilities.tags
            if member.reachable and any(name.startswith(TAG) and version in tags[name] for name in tags):
                return True
        return False

    # ------------------------------------------------------------ starting runs

    async def _follow(self, schedule: Schedule) -> None:
        while self._is_left_to_stranger(schedule.method.label):  # noqa: ASYNC110  # nothing tells of its end
            await asyncio.sleep(_POLL_INTERVAL)
        await self._check_clock()
        began = self._now()
        saved: ScheduleState | None = None
        failures = 0
        while True:
            try:
                if saved is None:
                    saved = await self._propose(schedule, None, schedule.next(began, began))
                    _log.info("%s is next due at %s", schedule.method.label, moment_of(saved.due, schedule.zone))
                saved = await self._advance(schedule, saved)
                failures = 0
            except OrbitError as error:
                failures += 1
                if failures % _FAILURES_BETWEEN_WARNINGS == _FAILURES_BEFORE_WARNING:
                    _log.warning("the schedule of %s is held up, and tries again: %s", schedule.method.label, error)
                await asyncio.sleep(_BACKOFF.after(min(failures, _FAILURES_BETWEEN_WARNINGS), random.random()))

    async def _advance(self, schedule: Schedule, saved: ScheduleState) -> ScheduleState:
        """Wait until a schedule's next run is due. Then ask its actor to start that run and save the next due time.

        The saved state may also need a correction before that, because the schedule's rule has changed or the clock was
        set back. Then the actor is asked to save only the corrected state.

        Returns:
            The state that is saved afterwards.
        """
        is_in_force = saved.version == schedule.version
        due = saved.due
        if not is_in_force:  # a missed time of the old rule may be no time of this one
            due = schedule.next(due - 1, due - 1)
        loop = asyncio.get_running_loop()
        looked = loop.time()
        while True:
            is_held = self._is_held() or self._is_left_to_stranger(schedule.method.label)
            if is_held or (not is_in_force and self._is_declared(saved.version)):
                await asyncio.sleep(_POLL_INTERVAL)
                continue
            time_left = due - self._now()
            if is_in_force and time_left > 0:
                # The clock may have been set back at any moment since the last look.
                last_look = self._now() - int(1000 * (loop.time() - looked))
                corrected = Plan(due).corrected(schedule.rule, last_look, schedule.zone).time
                if corrected < due:
                    moment = moment_of(corrected, schedule.zone)
                    _log.info("the clock was set back, so %s is next due at %s", schedule.method.label, moment)
                    return await self._propose(schedule, saved, corrected)
                looked = loop.time()
                await asyncio.sleep(min(time_left / 1000, _MAX_SLEEP))
                continue
            await self._check_clock()
            now = self._now()
            if due <= now:
                return await self._propose(schedule, saved, schedule.next(due, now), run_at=schedule.latest(due, now))
            if not is_in_force:
                return await self._propose(schedule, saved, schedule.next(now, now))

    async def _propose(
        self, schedule: Schedule, seen: ScheduleState | None, next_due: int, *, run_at: int | None = None
    ) -> ScheduleState:
        """Ask the actor that stores a schedule's state to compare and set that state. Return the state afterwards.

        Args:
            schedule: the schedule. Its version becomes a part of the new state.
            seen: the state that is expected to be saved now; None if this node has not read it yet.
            next_due: the new due time of the schedule's next run.
            run_at: if a run is to start in the same commit, the time for which that run was scheduled.

        Raises:
            OrbitError: the call has failed.
        """
        expected = None if seen is None else list(seen)
        proposed = list(ScheduleState(schedule.version, next_due))
        arguments: list[Any] = ["schedule", self._node, schedule.method.name, expected, proposed]
        if run_at is not None:
            run_id, run_arguments = schedule.run_at(run_at)
            arguments += [run_at, run_id, run_arguments]
        return ScheduleState(*await self._invoke(schedule.actor, WORKFLOW, arguments))

    # ------------------------------------------------------------ schedules that have left the code

    async def _cancel_removed(self) -> None:
        """Cancel the schedule flags (dormant calls) of the schedules that no member of the cluster declares any more.

        This node cancels a flag only if it hosts the schedule's class, or was the last node to fire the schedule.
        """
        began = self._now()
        while True:
            uptime = (self._now() - began) / 1000
            await asyncio.sleep(min(max(uptime / 4, _POLL_INTERVAL), _MAX_SLEEP))
            with suppress(OrbitError):
                flags = await self._deliveries.find(SCHEDULE_DUE, _MAX_FLAGS)
                decided = [await self._cancel_if_removed(number, call, began) for number, call in flags.items()]
                if all(decided):
                    return

    async def _cancel_if_removed(self, number: int, call: LaterCall, began: int) -> bool:
        """Cancel a schedule flag if the deployed code no longer declares its schedule. Raises OrbitError.

        A schedule flag is a scheduled call that never falls due, and only shows that a schedule exists.

        Args:
            number: the number by which that scheduled call is cancelled.
            call: the flag.
            began: when this node has started.

        Returns:
            False if it is too early to decide, so that the flag must be checked again; otherwise True.
        """
        flag = _ScheduleFlag(*json.loads(call.arguments))
        actor_type = call.target.addressable_type
        has_class = actor_type in self._catalog.types
        if self._has_schedule(actor_type, flag.method) or (not has_class and flag.node != self._node):
            return True
        if self._is_held() or self._is_declared(flag.version):
            return False
        if not has_class:
            now = self._now()
            is_missed = began < flag.due <= now
            if now < began + _REGISTRATION_PERIOD and not is_missed:
                return False
        await self._deliveries.cancel(number)
        return True

    def _has_schedule(self, actor_type: str, method: str) -> bool:
        methods = (schedule.method for schedule in self._declared.schedules)
        return any(declared.owner == actor_type and declared.name == method for declared in methods)
