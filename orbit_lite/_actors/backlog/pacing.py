"""Lets calls that can wait begin one at a time, so that they leave the event loop to the work that has begun.

The pause between two calls is a multiple of what one round of the event loop has lately taken. So an idle node
hardly delays them, and a busy node gives them the same share on a fast machine as on a slow machine.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Final

from orbit_lite._actors.call import SEEKING, ActorCall, Stage
from orbit_lite.errors import OverloadedError

#: Seconds between two calls at most. No round counts as longer either: the whole process may have paused.
_MAX_PAUSE: Final = 1.0
#: The weight of the latest round in the mean. Under a CPU limit, most rounds are short and a few are very long.
_WEIGHT: Final = 0.25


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

    async def wait(self, call: ActorCall, patience: float | None = None) -> None:
        """Wait until a call may begin. Raises OrbitError if the call is cut off or expires.

        Args:
            patience: seconds after which the call is refused with OverloadedError.
        """
        call.enter(Stage.CROWDED)
        self.waiting += 1
        try:
            async with asyncio.timeout(patience):
                await self._pass_front()
        except TimeoutError:
            raise OverloadedError(f"{call} was not executed, because its node first works off a backlog") from None
        except asyncio.CancelledError as error:
            if call.was_cut() and call.ending is not None:
                raise call.ending from error
            raise
        finally:
            self.waiting -= 1
            call.stage = SEEKING
            call.task = None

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
