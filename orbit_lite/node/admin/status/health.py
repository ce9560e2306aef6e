"""Keeps the statuses of a node's gRPC health service up to date. The module `readiness` decides what they are."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from orbit_lite._base.background import Tasks
from orbit_lite.node.admin.status.readiness import Facts, Verdict, judge
from orbit_lite.services.health import HealthState, ServingStatus

_log = logging.getLogger("orbit_lite.node.health")

#: Service names for the probes of orchestrators; "" and all real services have the same status as READINESS.
LIVENESS = "liveness"
READINESS = "readiness"


class NodeHealth:
    """Keeps the statuses in a gRPC `HealthState` in line with the node's readiness and liveness.

    Args:
        facts: returns the current facts about the node.
        interval: the seconds between two updates for watchers. A caller of Check always gets the current status.
    """

    def __init__(self, state: HealthState, facts: Callable[[], Facts], *, interval: float = 0.5) -> None:
        self._state = state
        self._facts = facts
        self._interval = interval
        self._services: tuple[str, ...] = ("", READINESS)
        self._told: Verdict | None = None
        self._was_ready = False
        self._tasks = Tasks()
        self.close = self._tasks.cancel
        state.refresh = self.refresh
        self.refresh()

    def start(self, services: Iterable[str]) -> None:
        """Begin to keep the gRPC health statuses up to date, in the background, so that watchers see every change.

        Args:
            services: further service names under which to report the node's readiness, besides "" and `READINESS`.
        """
        self._services = ("", READINESS, *services)
        self._told = None
        self.refresh()
        self._tasks.spawn(self._look(), "health")

    def verdict(self) -> Verdict:
        """Return whether the node is ready and live now, and why not."""
        return judge(self._facts())

    def refresh(self) -> None:
        """Update the gRPC health statuses if the node's readiness or liveness has changed since the last call.

        Without such a change, nothing is written. So a status that the user's program has set stays until then.
        """
        facts = self._facts()
        verdict = judge(facts)
        if verdict == self._told:
            return
        self._told = verdict
        for service in self._services:
            self._state.set(service, ServingStatus.SERVING if verdict.is_ready else ServingStatus.NOT_SERVING)
        self._state.set(LIVENESS, ServingStatus.SERVING if verdict.is_live else ServingStatus.NOT_SERVING)
        if not self._tasks.running:
            return
        if verdict.is_ready:
            self._was_ready = True
            _log.info("the node is ready")
        else:
            # A new node joins and gets its first lease within a moment. `Joining` warns if that takes long.
            cluster = facts.consensus
            is_joining = not self._was_ready and cluster is not None and (cluster.has_leader or not cluster.is_member)
            is_joining |= not self._was_ready and bool(facts.directory)  # it warns by itself if etcd fails
            is_expected = facts.is_starting or facts.is_stopping or facts.is_comparing or is_joining
            level = logging.INFO if is_expected else logging.WARNING
            _log.log(level, "the node is not ready: %s", "; ".join(verdict.problems))

    async def _look(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            self.refresh()
