"""Finds the workflow runs that a shard should be executing, but is not; see `workflows.control.lost_runs`."""

from __future__ import annotations

from orbit_lite._base.background import Tasks
from orbit_lite.actors.scheduled.corrections import ClockSteps
from orbit_lite.actors.system import ActorSystem
from orbit_lite.actors.workflows.control.lost_runs import OwnRecoveries, keep_checking
from orbit_lite.model.records import Records


class RecoveryWatch:
    """Regularly compares the dormant recoveries that name one shard with the runs that this shard executes.

    A *dormant recovery* is a scheduled call which would resume a run, but which never falls due by itself. Without this
    check, a lost run would stay lost. So only an actor system that has a watch writes dormant recoveries.
    """

    def __init__(self, actors: ActorSystem, records: Records) -> None:
        self._workflows = actors._workflows
        self._shared = actors._shared
        self._records = records
        self._tasks = Tasks()
        self._workflows.engine.recoveries.allow_dormant(self._may_be_dormant)

    def _may_be_dormant(self) -> bool:
        # Only a timed recovery lets a run notice what a node of another cluster has saved for it in the database.
        database = self._shared.database
        return not self._workflows.engine.is_draining and (database is None or not database.has_strangers)

    def start(self) -> None:
        """Begin to compare."""
        shared = self._shared
        recoveries = self._workflows.engine.recoveries
        own = OwnRecoveries(self._records, recoveries, lambda: shared.ownership.permit() is not None)
        steps = ClockSteps(self._records.now)

        async def check() -> bool:
            # No timed recovery wakes a run that has a dormant recovery.
            workflows = self._workflows.loaded
            if steps.take() and workflows is not None:
                await workflows.reread_clock()
            return await own.check()

        checks = keep_checking(check, recoveries.dormant_written, is_shared=lambda: shared.database is not None)
        self._tasks.spawn(checks, "look for lost runs")

    async def close(self) -> None:
        """End the comparisons."""
        await self._tasks.cancel()
