"""Decides how fast an actor system takes up more runs. The steps that wait in its backlog go first.

A late event loop slows launches, too. Runs that wake up are slowed, but never refused. Other calls pass a waiting
launch.

Launches by steps, jobs, scheduled calls and transactions do not wait, also from a worker or `asyncio.to_thread`.
`status`, `cancel` and `terminate` get through within a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from orbit_lite.actors.backlog.pacing import PacedQueue, Strain
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.idempotency import is_from_accepted_work
from orbit_lite.errors import OverloadedError
from orbit_lite.model.records import UPKEEP, is_scheduled

#: From so many waiting steps and calls on, launches and upkeep give way. They also do while the loop is strained.
_LONG_BACKLOG: Final = 100
#: Rounds of the event loop for which each queue then pauses after a call.
_ROUNDS: Final = 4
#: Launches, which are no accepted work, pause for one more round for so many waiting steps and calls,
_WAITING_PER_ROUND: Final = 2
#: up to so many rounds.
_MAX_LAUNCH_ROUNDS: Final = 50

_UPKEEP_BYTES: Final = tuple(start.encode() for start in UPKEEP)


def is_upkeep(call: ActorCall) -> bool:
    """Return whether a call of the system method WORKFLOW is a scheduled call to recover, wake or delete a run."""
    arguments = call.arguments
    if isinstance(arguments, tuple) or not is_scheduled(call.id):
        return False
    return arguments.startswith(UPKEEP) if isinstance(arguments, str) else arguments.startswith(_UPKEEP_BYTES)


class Intake:
    """Slows down the start of further workflow runs while an actor system is busy.

    Two kinds of calls are delayed: launches of new runs, and upkeep calls, which recover, wake or delete existing runs.
    All upkeep calls wait in one queue. Launches wait in a separate queue for each actor type. A new run adds work only
    for its own type, so only the waiting work of that type delays its launch.

    Args:
        backlog: returns how many steps and calls wait in memory.
        backlog_of: returns how many of them belong to an actor type.
    """

    def __init__(self, backlog: Callable[[], int], backlog_of: Callable[[str], int]) -> None:
        self._backlog = backlog
        self._backlog_of = backlog_of
        self.strain = Strain()
        #: By actor type, once a launch of that type has had to wait.
        self._launches: dict[str, PacedQueue] = {}
        self._upkeep = PacedQueue(self._upkeep_rounds, may_group=lambda: backlog() < _LONG_BACKLOG)

    def delays_launch(self, call: ActorCall) -> bool:
        """Return whether a call that launches a workflow run must wait because the node is busy.

        Two kinds of launches never wait. One comes from work that the cluster has already accepted, such as a step or a
        scheduled call, because that work cannot finish without the launch. The other is made in a transaction, because
        the transaction would hold its locks while it waits.
        """
        if call.is_accepted or call.transaction is not None or is_from_accepted_work(call.id):
            return False
        actor_type = call.reference.addressable_type
        queue = self._launches.get(actor_type)
        if queue is not None and queue.waiting:
            return True
        return self._launch_rounds(actor_type) > 0

    async def admit_launch(self, call: ActorCall) -> None:
        """While the node is busy, delay a call that launches a workflow run.

        The delay is at most half of the time that is left until the call's deadline.

        Raises:
            OrbitError: the launch was not executed.
        """
        actor_type = call.reference.addressable_type
        if actor_type not in self._launches:
            self._launches[actor_type] = PacedQueue(partial(self._launch_rounds, actor_type))
        patience = (call.deadline - asyncio.get_running_loop().time()) / 2
        if await self._launches[actor_type].wait(call, patience):
            return
        backlog = self._backlog_of(actor_type)
        if backlog >= _LONG_BACKLOG:
            raise OverloadedError(f"{call} was not executed: {backlog} steps and calls of its type wait on its node")

    async def admit_upkeep(self, call: ActorCall) -> None:
        """Delay a call that recovers, wakes or deletes a run, while the node is busy.

        Raises:
            OrbitError: the call was not executed.
        """
        await self._upkeep.wait(call)

    def _is_busy(self, backlog: int) -> bool:
        return self.strain.is_on() or backlog >= _LONG_BACKLOG

    def _launch_rounds(self, actor_type: str) -> int:
        backlog = self._backlog_of(actor_type)
        if not self._is_busy(backlog):
            return 0
        return min(_ROUNDS + backlog // _WAITING_PER_ROUND, _MAX_LAUNCH_ROUNDS)

    def _upkeep_rounds(self) -> int:
        return _ROUNDS if self._is_busy(self._backlog()) else 0
