"""Wake the tasks that wait for what a connection has received."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from orbit_lite._wakeup import Wakeup
from orbit_lite.fast import FAST

__all__ = ["Wakeup", "fire_all"]


def fire_all(wakeups: Iterable[Wakeup], loop: asyncio.AbstractEventLoop) -> None:
    """Continue several tasks, one after the other; in the loop's next turn if a task is running now."""
    left = iter(wakeups)
    try:
        if FAST and asyncio.current_task(loop) is None:
            for wakeup in left:
                wakeup.fire()
    finally:  # also if a task raised SystemExit: the others have to clean up
        for wakeup in left:
            wakeup.fire_soon()
