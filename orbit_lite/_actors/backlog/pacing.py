"""Lets calls that can wait begin one at a time, so that they leave the event loop to the work that has begun.

The pause between two calls is a multiple of what one round of the event loop has lately taken. So an idle node
hardly delays them, and a busy node gives them the same share on a fast machine as on a slow machine.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Final

from orbit_lite._actors.call import SEEKING, ActorCall, Stage

#: Seconds between two calls at most. No round counts as longer either: the whole process may have paused.
_MAX_PAUSE: Final = 1.0
#: The weight of the latest round in the mean. Under a CPU limit, most rounds are short and a few are very long.
_WEIGHT: Final = 0.25
#: Seconds from which a round strains a node: the renewal of a lease of 2 s takes several rounds, on two nodes.
_LONG_ROUND: Final = 0.1
#: Seconds for which a node counts as strained after such a round.
_STRAIN_MEMORY: Final = 5.0


class Strain:
    """Tells whether the event loop has long rounds. It measures only the rounds in which it is used."""

    def __init__(self) -> None:
        self._round_began: float | None = None
        self._ends = -math.inf
        self._context = Context()

    def is_on(self) -> bool:
        """Return whether this round has become long, or a recent round was."""
        self.measure()
        return asyncio.get_running_loop().time() < self._ends

    def measure(self) -> None:
        """Measure the rest of this round."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        if self._round_began is None:
            self._round_began = now
            loop.call_soon(self._end_round, context=self._context)
        elif now - self._round_began > _LONG_ROUND:
            self._ends = now + _STRAIN_MEMORY

    def _end_round(self) -> None:
        self.measure()
        self._round_began = None


class PacedLine:
    """A line of calls, in the order of their arrival.

    Args:
        rounds: returns for how many rounds of the event loop the line pauses after a call.
    """

    def __init__(self, rounds: Callable[[], int]) -> None:
        #: How many calls are in line.
        self.waiting = 0
        self._rounds = rounds
        self._front = asyncio.Lock()
        self._mean_round = 0.0

    async def wait(self, call: ActorCall, patience: float | None = None) -> bool:
        """Wait for a call's turn. Raises OrbitError if the call is cut off or expires.

        Returns:
            False if it has not got its turn within `patience` seconds.
        """
        call.enter(Stage.CROWDED)
        self.waiting += 1
        try:
            async with asyncio.timeout(patience):
                await self._pass_front()
        except TimeoutError:
            return False
        except asyncio.CancelledError as error:
            if call.was_cut() and call.ending is not None:
                raise call.ending from error
            raise
        finally:
            self.waiting -= 1
            call.stage = SEEKING
            call.task = None
        return True

    async def _pass_front(self) -> None:
        loop = asyncio.get_running_loop()
        await self._front.acquire()
        began = loop.time()
        try:
            await asyncio.sleep(0)
        finally:
            self._mean_round += _WEIGHT * (min(loop.time() - began, _MAX_PAUSE) - self._mean_round)
            pause = min(self._mean_round * self._rounds(), _MAX_PAUSE)
            if pause:
                loop.call_later(pause, self._front.release, context=Context())
            else:
                self._front.release()
