"""Decides how fast an actor system takes up more runs. The steps that wait in its backlog go first."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from orbit_lite._actors.backlog.pacing import PacedLine, Strain
from orbit_lite._actors.call import ActorCall
from orbit_lite.errors import OverloadedError
from orbit_lite.model.records import UPKEEP, is_scheduled

#: From so many waiting steps and calls on, launches and upkeep give way. They also do while the loop is strained.
_LONG_BACKLOG: Final = 100
#: Rounds of the event loop for which each line then pauses after a call.
_ROUNDS: Final = 4
#: Launches, which are no accepted work, pause for one more round for so many waiting steps and calls,
_WAITING_PER_ROUND: Final = 2
#: up to so many rounds.
_MAX_LAUNCH_ROUNDS: Final = 50

_UPKEEP_BYTES: Final = tuple(start.encode() for start in UPKEEP)


def is_upkeep(call: ActorCall) -> bool:
    """Return whether a call of WORKFLOW is the scheduled call that recovers, wakes or deletes a run."""
    arguments = call.arguments
    if isinstance(arguments, tuple) or not is_scheduled(call.id):
        return False
    return arguments.startswith(UPKEEP) if isinstance(arguments, str) else arguments.startswith(_UPKEEP_BYTES)


class Intake:
    """The two lines of one actor system, for launches and for upkeep.

    Args:
        backlog: returns how many steps and calls wait in memory.
    """

    def __init__(self, backlog: Callable[[], int]) -> None:
        self._backlog = backlog
        self.strain = Strain()
        self._launches = PacedLine(self._launch_rounds)
        self._upkeep = PacedLine(self._upkeep_rounds)

    def delays_launch(self, call: ActorCall) -> bool:
        """Return whether a launch must wait. Accepted work needs its launches to end, and a transaction holds locks."""
        if call.is_accepted or call.transaction is not None:
            return False
        return bool(self._launches.waiting) or self._is_busy()

    async def admit_launch(self, call: ActorCall) -> None:
        """Let a launch wait for at most half of its time. Raises OrbitError: it is not executed."""
        patience = (call.deadline - asyncio.get_running_loop().time()) / 2
        if not await self._launches.wait(call, patience) and self._backlog() >= _LONG_BACKLOG:
            raise OverloadedError(f"{call} was not executed: {self._backlog()} steps and calls wait on its node")

    async def admit_upkeep(self, call: ActorCall) -> None:
        """Let a call for which `is_upkeep` holds wait. Raises OrbitError: it is not executed."""
        await self._upkeep.wait(call)

    def _is_busy(self) -> bool:
        return self.strain.is_on() or self._backlog() >= _LONG_BACKLOG

    def _launch_rounds(self) -> int:
        if not self._is_busy():
            return 0
        return min(_ROUNDS + self._backlog() // _WAITING_PER_ROUND, _MAX_LAUNCH_ROUNDS)

    def _upkeep_rounds(self) -> int:
        return _ROUNDS if self._is_busy() else 0
