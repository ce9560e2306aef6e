"""Finds the run that crashes its node, by letting the suspected runs execute one at a time.

Then only the guilty run is lost again.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextvars import Context
from typing import Final

#: Seconds after which a suspect that has ended neither its step nor its node lets the next suspect begin.
_LONGEST_TURN: Final = 600.0
#: Seconds for the commit of a step's outcome. A run that ends or waits leaves sooner.
_TIME_TO_SAVE: Final = 1.0


class Suspects:
    """The queue of one actor system's runs that may have crashed a node. Only the first may execute."""

    def __init__(self) -> None:
        self._queue: OrderedDict[object, Callable[[], None]] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None

    def enter(self, suspect: object, on_turn: Callable[[], None]) -> None:
        """Add a run that may have crashed a node to the queue, and call `on_turn` once the run is first.

        A run that is in the queue already keeps its place. Call `leave` afterwards.
        """
        self._queue[suspect] = on_turn
        if self._timer is None:
            self._begin_turn()

    def must_wait(self, suspect: object) -> bool:
        """Return whether a run that may have crashed a node must wait, because another such run is ahead of it."""
        return suspect in self._queue and next(iter(self._queue)) is not suspect

    def clear(self, suspect: object) -> None:
        """Stop suspecting a run of having crashed a node, because one of its steps has ended without a crash.

        Suspected runs wait in a queue, and execute one at a time. This run leaves the queue only after a short delay.
        The delay leaves time to save its step before the next run begins, since that run may crash the node.
        """
        if suspect in self._queue:
            asyncio.get_running_loop().call_later(_TIME_TO_SAVE, self.leave, suspect, context=Context())

    def leave(self, suspect: object) -> None:
        """Remove a run from the queue of runs that may have crashed a node. Do nothing if it is not in the queue."""
        if suspect not in self._queue:
            return
        had_turn = not self.must_wait(suspect)
        del self._queue[suspect]
        if had_turn and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self._queue:
                self._begin_turn()

    def _begin_turn(self) -> None:
        suspect, on_turn = next(iter(self._queue.items()))
        self._timer = asyncio.get_running_loop().call_later(_LONGEST_TURN, self.leave, suspect, context=Context())
        on_turn()
