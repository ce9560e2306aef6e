"""The actors that the nodes of the scenario `failover` host. Earlier releases must be able to import this."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass

from orbit_lite import actor

_has_blocked = False


@dataclass
class Count:
    calls: int = 0
    ballast: str = ""


@actor("Counter")
class Counter:
    state: Count

    async def count(self) -> list[int]:
        """Return the process id, and the number of this call."""
        self.state.calls += 1
        return [os.getpid(), self.state.calls]

    async def grow(self, size: int) -> None:
        """Save a change of at least so many bytes."""
        self.state.ballast = os.urandom(size).hex()

    async def block(self, pid: int, seconds: float) -> None:
        """Block the loop of this process, once."""
        global _has_blocked  # noqa: PLW0603
        if os.getpid() == pid and not _has_blocked:
            _has_blocked = True
            time.sleep(seconds)  # noqa: ASYNC251  (the mistake whose cost is measured)
