"""Ensures that a waiting parent run never hangs without saying why.

The end of a child comes as a signal. If a deletion or a restore has lost that signal, or the child cannot start, only
the child's row tells. So the parent checks those rows, at growing intervals, and shows the first problem as its own.

The parent checks at least daily, and at `resume`.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.runs.problems import is_about_child
from orbit_lite.actors.runs.rows import Retry, RunRow
from orbit_lite.actors.workflows.activation.children import RESTART_CHILDREN, check_children, end_signal, start_child
from orbit_lite.actors.workflows.activation.lending import lend
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.execution.notifications import Notifications
from orbit_lite.actors.workflows.replay.queued_calls import slot_holder
from orbit_lite.actors.workflows.replay.requests import Request

#: Milliseconds until a parent checks on its children, at least. It does so after half of the time that it has waited.
_MIN_INTERVAL = 5_000
#: And at most, while a child has a problem.
_MAX_INTERVAL_WITH_PROBLEM: Final = 600_000
#: And at most otherwise.
_MAX_INTERVAL: Final = 86_400_000


class ChildWatch:
    """Periodically reads the rows of the child runs for which a run is waiting.

    This finds children that have ended without the parent being told, and children whose start has failed.

    Args:
        problem: a message that says why a child is stuck, as saved by the previous check; or "".
    """

    def __init__(self, services: Services, notifications: Notifications, problem: str) -> None:
        self._services = services
        self._notifications = notifications
        self.problem = problem
        #: The child that the problem names; None: not looked up yet.
        self.troubled: list[Request] | None = None

    async def update(self, ledger: Ledger, children: Collection[Request], now: int) -> None:
        """Read the rows of a run's unfinished children, if the periodic check is due or a check was requested.

        This also updates `problem`, the message that says why a child is stuck.
        """
        run = ledger.run
        if not children:
            run.look = 0
            self._notifications.child_check = ""
            self._clear()
            return
        if self._notifications.child_check or 0 < run.look <= now:
            await self._check(ledger, list(children))
        if self.troubled is None:
            self.troubled = [
                child for child in children if self.problem and is_about_child(self.problem, ledger.key_of(child))
            ]
        if ledger.replay.pending.keys().isdisjoint(self.troubled):
            self._clear()

    def plan_next(self, run: RunRow, newest_child: Request, now: int) -> None:
        """Choose when a waiting run next checks on its child runs, and store that time in `run.look`."""
        waited = now - max(newest_child.began, run.retried)
        interval = max(waited // 2, _MIN_INTERVAL)
        limit = _MAX_INTERVAL_WITH_PROBLEM if self.problem else _MAX_INTERVAL
        run.look = min(run.look or now + interval, now + min(interval, limit))

    def _clear(self) -> None:
        self.problem = ""
        self.troubled = []

    async def _check(self, ledger: Ledger, requests: list[Request]) -> None:
        """Read the rows of the run's children from the store, and repair what has gone wrong.

        If a child has ended without the run being told, deliver its outcome. If a child's start keeps failing, start it
        again. Record the first problem that is found in `problem`.
        """
        host = self._services.host
        run = ledger.run
        may_restart = self._notifications.child_check == RESTART_CHILDREN
        self._notifications.child_check = ""
        run.look = 0
        self.problem = ""
        self.troubled = None
        reports = await check_children(host, self._services.queueing, [*map(ledger.child_of, requests)])
        for request, report in zip(requests, reports, strict=True):
            child = ledger.child_of(request)
            holder = slot_holder(request, run)
            if child.key or holder is not run:  # another caller may have started it, or the slot request be newer
                await lend(host, holder, child.reference, child.id, child.key)
            is_restarted = report.is_gone and may_restart
            if report.end is not None:
                await host.turn(partial(self._send_end, run, request, report.end))
            elif report.is_stale or is_restarted:
                await host.turn(partial(self._start_again, ledger, request))
            if not self.problem and not is_restarted:
                self.problem = report.problem

    async def _send_end(self, run: RunRow, request: Request, child: RunRow, _: ActorCall) -> None:
        self._services.inbox.send(end_signal(request.signal, run.id, child.view()))

    async def _start_again(self, ledger: Ledger, request: Request, _: ActorCall) -> None:
        retry = Retry.CHECKED if request.row is not None and request.row.spent else None
        start_child(self._services.host, ledger.run, ledger.child_of(request), request.child.arguments, retry)
