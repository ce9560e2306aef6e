"""Wakes the runs that have paused because their code did not fit, so that other code can try them.

A paused run has only its failure flag, and nothing activates its actor. So each node reads the flags: after its start,
whenever the members change, and once a minute. The actor's own node decides whether the run goes on; see
`Steering.try_code`.

`actors check` and a test's `restart(actors=…)` always count as a deploy. A deploy resumes no queue or restore.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.queues.batcher import Invoke
from orbit_lite.actors.runs.failure_flags import flagged_run_id, is_failure_flag
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.scheduled.deliveries import Deliveries
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall, NodeView
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Records

#: Seconds between two looks at the members.
_TICK: Final = 5.0
#: At most so many of those looks pass between two reads of the failure flags.
_MAX_TICKS: Final = 12
#: Parked calls that one read takes, the oldest first.
_MAX_FLAGS: Final = 10_000
#: Runs that a node wakes at once.
_AT_ONCE: Final = 16


class DeployWatch:
    """Wakes paused runs after a deploy, so that they can try whether the new code lets them continue.

    A run is woken only if it has not been tried with this node's version of the code yet.

    Args:
        programs: a digest of the code (`program_digest`) of each actor type that the node hosts and that has workflows.
        is_held: returns whether all work is paused because a backup was restored.
    """

    def __init__(
        self,
        programs: Mapping[str, str],
        records: Records,
        deliveries: Deliveries,
        invoke: Invoke,
        *,
        members: Callable[[], Sequence[NodeView]],
        is_held: Callable[[], bool],
    ) -> None:
        self._programs = programs
        self._records = records
        self._deliveries = deliveries
        self._invoke = invoke
        self._members = members
        self._is_held = is_held
        #: The numbers of the failure flags whose runs this node's code cannot help.
        self._settled: set[int] = set()

    async def run(self, *, is_alone: bool) -> None:
        """Periodically wake the paused runs that have not tried this node's code, until this task is cancelled.

        `is_alone` says that no other node uses the store. Then no other version of the code can pause a run later, so
        this method returns after the first successful check.
        """
        seen = None
        for tick in count():
            await asyncio.sleep(_TICK)
            members = [(view.node.id, view.node.status, view.reachable) for view in self._members()]
            if self._is_held() or (members == seen and tick % _MAX_TICKS):
                continue
            with suppress(OrbitError):
                await self._wake_all()
                seen = members
                if is_alone:
                    return

    async def _wake_all(self) -> None:
        parked = await self._deliveries.find(0, _MAX_FLAGS)
        self._settled.intersection_update(parked)
        flags = [
            (number, call) for number, call in parked.items() if number not in self._settled and is_failure_flag(call)
        ]
        for start in range(0, len(flags), _AT_ONCE):
            await gather(*(self._wake(*flag) for flag in flags[start : start + _AT_ONCE]))

    async def _wake(self, number: int, flag: LaterCall) -> None:
        program = self._programs.get(flag.target.addressable_type)
        if program is None:
            return
        with suppress(OrbitError):  # the next read tries again
            run = await saved_run(self._records, flag.target, flagged_run_id(flag))
            if run is not None and run.may_fit(program):
                await self._invoke(flag.target, WORKFLOW, ["wake", run.id])
            else:
                self._settled.add(number)
