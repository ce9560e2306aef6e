"""Wakes an execution when something arrives for its run. Signals are rows; a notification only has their name."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from orbit_lite.actors.workflows.activation.children import CHECK_CHILDREN, RESTART_CHILDREN


class Notifications:
    """The wake-up event of one execution, with the names of the signals that it has yet to read."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: The names under which the run may have a signal.
        self.unread: dict[str, None] = {}
        #: CHECK_CHILDREN or RESTART_CHILDREN, if either has come.
        self.child_check = ""
        self._woken: asyncio.Future[None] | None = None

    def notify(self, signal: str | None = None) -> None:
        """Wake the execution, so that it checks its timers. With `signal`, it also looks for a signal of that name."""
        if signal is not None:
            self.unread[signal] = None
            if signal in (CHECK_CHILDREN, RESTART_CHILDREN) and self.child_check != RESTART_CHILDREN:
                self.child_check = signal
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def wait(self) -> Awaitable[None]:
        """Return an awaitable that completes when `notify` next wakes the run's execution."""
        self._woken = asyncio.Future(loop=self._loop)
        return self._woken

    async def wait_at_most(self, seconds: float) -> bool:
        """Wait for the next `notify`, and return whether it has come in time."""
        self._woken = asyncio.Future(loop=self._loop)
        done, _ = await asyncio.wait([self._woken], timeout=max(seconds, 0.001))
        return bool(done)
