"""Lets one event loop at a time use the connections to a server.

A connection or a task works only in the loop that made it. So a loop keeps its claim while it has any of those, and
calls from other loops are refused meanwhile. A loop that is closed has no claim.
"""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from orbit_lite._runtime.loop_hooks import reset_after_fork
from orbit_lite.errors import ConfigurationError


class LoopClaim:
    """Records which event loop uses the connections to a server.

    Args:
        peer: the server's name in errors.

    Attributes:
        loop: the loop that took the claim last. A fast path compares it with the running loop.
        holders: the connections and tasks that keep the claim. Only their own loop adds and removes them.
    """

    def __init__(self, peer: str) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._peer = peer
        self._reset()
        reset_after_fork[self] = LoopClaim._reset

    def _reset(self) -> None:
        self.holders: set[object] = set()
        self._lock = threading.Lock()

    @property
    def has_remains(self) -> bool:
        """Whether the loop was closed without ending its connections and tasks."""
        return bool(self.holders) and self.loop is not None and self.loop.is_closed()

    def check(self) -> None:
        """Raise ConfigurationError if another open loop has the claim."""
        if self.holders and self.loop is not asyncio.get_running_loop() and not self.has_remains:
            raise ConfigurationError(
                "this client is in use in another event loop, which is still open. A channel or a pool serves one "
                "loop at a time: close that loop first, or give each loop its own client. "
                "Threads can share a BlockingChannel",
                peer=self._peer,
            )

    def take(self) -> bool:
        """Claim the connections for the running loop, at least until its next turn. Raises ConfigurationError.

        Returns:
            Whether the previous loop was closed without ending its connections and tasks. The caller must drop those.
        """
        loop = asyncio.get_running_loop()
        if self.holders and loop is self.loop:
            return False
        this_turn = object()
        with self._lock:
            self.check()
            has_remains = self.has_remains
            self.loop = loop
            self.holders = {this_turn}
        loop.call_soon(self.holders.discard, this_turn)
        return has_remains

    def keep_during(self, task: asyncio.Task[Any]) -> None:
        """Keep the claim for a task's loop until the task has ended."""
        self.loop = task.get_loop()
        self.holders.add(task)
        task.add_done_callback(self.holders.discard)
