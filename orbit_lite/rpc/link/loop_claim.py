"""Which event loop may use a client's connections, and whether an earlier loop has left something behind."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from orbit_lite._base.runtime.internals import NEST_ATTRIBUTE, THREAD_ID, running_loop
from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite.errors import ConfigurationError, _as_bug


class LoopClaim:
    """Lets one event loop at a time use the connections to a server.

    A connection or a task works only in the loop that made it. So a loop keeps its claim while it has any of those, and
    calls from other loops are refused meanwhile. A loop that is closed has no claim.

    Args:
        peer: the server's name in errors.

    Attributes:
        loop: the loop that took the claim last.
        holders: the connections and tasks that keep the claim. Only their own loop adds and removes them.
    """

    def __init__(self, peer: str) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._peer = peer
        self.holders: set[object] = set()
        self._lock = threading.Lock()
        self._parents_loop: asyncio.AbstractEventLoop | None = None  # it had the claim when this process was forked
        reset_after_fork[self] = LoopClaim._leave_to_parent

    def _leave_to_parent(self) -> None:
        if self.holders:
            self._parents_loop = self.loop
        self.loop = None
        self.holders = set()
        self._lock = threading.Lock()

    @property
    def has_remains(self) -> bool:
        """Whether connections or tasks belong to a loop that will not run again: a closed loop, or the parent's."""
        if self._parents_loop is not None:
            return self._parents_loop is not running_loop()  # a daemon goes on with its parent's loop
        return bool(self.holders) and self.loop is not None and self.loop.is_closed()

    @property
    def is_resting(self) -> bool:
        """Whether a loop keeps the claim that is open, but does not run."""
        return bool(self.holders) and self.loop is not None and not (self.loop.is_running() or self.loop.is_closed())

    def is_here(self) -> bool:
        """Return whether the running loop took the claim last. Each call asks this, so it avoids a system call."""
        loop = self.loop
        if getattr(loop, THREAD_ID, None) == threading.get_ident() and not hasattr(loop, NEST_ATTRIBUTE):
            return True
        return loop is asyncio.get_running_loop()

    def check(self) -> None:
        """Raise ConfigurationError if another open loop has the claim."""
        if self.holders and not self.is_here() and not self.has_remains:
            text = (
                "this client is in use in another event loop, which is still open. A channel or a pool serves one "
                "loop at a time: close that loop first, or give each loop its own client. "
                "Threads can share a BlockingChannel"
            )
            raise _as_bug(ConfigurationError(text, peer=self._peer))

    def take(self) -> bool:
        """Claim the connections for the running loop, at least until its next turn. Raises ConfigurationError.

        Returns:
            Whether the previous loop has left connections or tasks behind. The caller must drop those.
        """
        if self.holders and self.is_here():
            return False
        loop = asyncio.get_running_loop()
        this_turn = object()
        with self._lock:
            self.check()
            has_remains = self.has_remains
            self.loop = loop
            self._parents_loop = None
            self.holders = {this_turn}
        loop.call_soon(self.holders.discard, this_turn)
        return has_remains

    def keep_during(self, task: asyncio.Future[Any]) -> None:
        """Keep the claim for a task's loop until the task has ended."""
        self.loop = task.get_loop()
        self.holders.add(task)
        task.add_done_callback(self.holders.discard)
