"""Sends signals to an actor's runs.

A method appends its signal to the actor's inbox, in its own commit. A later turn gives each open run a copy. That turn
follows at once, and a scheduled call makes up for it after a crash.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from typing import Final

from orbit_lite._actors.call import current_call
from orbit_lite._actors.runs.layout import INBOX_CALL
from orbit_lite._actors.runs.rows import Signal
from orbit_lite._actors.runs.spaces import open_runs
from orbit_lite._actors.workflows.activation.host import RunHost
from orbit_lite.errors import OrbitError

#: Milliseconds until the scheduled call is due.
_CALL_DELAY: Final = 1_000
#: Runs to which one turn gives signals.
_MAX_COPIES = 200


class Inbox:
    """Delivers signals to the workflow runs of one active actor.

    A signal is first saved in the actor's inbox. A later turn copies it to each run that is to receive it.

    Args:
        host: gives access to the actor's turns and rows.
        on_copy: an async callback that takes a run's id and a signal's name. It is awaited in the turn that copies the
            signal to that run.
    """

    def __init__(self, host: RunHost, on_copy: Callable[[str, str], Awaitable[None]]) -> None:
        self._host = host
        self._on_copy: Callable[[str, str], Awaitable[None]] | None = on_copy
        #: The task that has asked for a turn to empty the inbox, until some turn does that.
        self._emptying: list[asyncio.Task[None]] = []
        host.open_work.append(self._emptying)

    def send(self, signal: Signal) -> None:
        """Put a signal into the actor's inbox, from which a later turn delivers it to the actor's runs.

        The signal is delivered only if the actor's running method succeeds. It is dropped if the actor has no
        unfinished run. Any thread may call this. Raises OrbitError.
        """
        host = self._host
        signal.at = host.now()
        signal.came = host.arrival(current_call.get())
        if not open_runs(host.turns):
            host.turns.admit()
            return
        host.schedule(INBOX_CALL, signal.at + _CALL_DELAY, "inbox")
        host.rows.send(signal)
        host.loop.call_soon_threadsafe(self._empty_soon, context=Context())

    def _empty_soon(self) -> None:
        host = self._host
        if not (self._emptying or host.is_closed or host.engine.is_draining):
            self._emptying.append(Context().run(host.tasks.spawn, self._empty(), f"signals of {host.reference}"))

    async def _empty(self) -> None:
        with suppress(OrbitError):  # the scheduled call does it then
            await self._host.turn(lambda _: self.distribute())

    async def distribute(self) -> None:
        """Copy a batch of signals from the actor's inbox to the runs that are to receive them. Call it in a turn.

        If signals remain in the inbox, a later turn is requested for the next batch.
        """
        host = self._host
        self._emptying.clear()
        if not host.rows.inbox:
            return
        async for run_id, name in host.rows.distribute(_MAX_COPIES):
            if self._on_copy is not None:
                await self._on_copy(run_id, name)
        if host.rows.inbox:
            host.schedule(INBOX_CALL, host.now() + _CALL_DELAY, "inbox")
            self._empty_soon()
        else:
            host.unschedule(INBOX_CALL)

    def close(self) -> None:
        """Drop the callback `on_copy`. This breaks a reference cycle, so that the activation is freed at once."""
        self._on_copy = None
