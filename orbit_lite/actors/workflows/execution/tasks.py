"""The asyncio tasks of an execution: one that drives it, and one for each attempt at a step.

If any of them fails, all end. Nothing is repaired: the run's scheduled call begins another execution from the rows.
Only the functions of outside steps may go on; see `activation.effects`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Any

from orbit_lite._base.background import create_task
from orbit_lite.actors.calls.outages import had_outage
from orbit_lite.actors.workflows.activation.effects import AFTERMATH, Effect
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.errors import OrbitError, quote

_log = logging.getLogger("orbit_lite.actors")


class RunTasks:
    """The asyncio tasks of one execution of a run. If any task fails, all are stopped.

    Args:
        on_stop: is called once, when the tasks are first stopped.
    """

    def __init__(self, host: RunHost, run_id: str, on_stop: Callable[[], None]) -> None:
        self._host = host
        self._run_id = run_id
        self._name = f"run {run_id} of {host.reference}"
        self._on_stop: Callable[[], None] | None = on_stop
        self._all: dict[asyncio.Task[None], None] = {}
        self.is_stopped = False
        #: The task of each step whose attempt has not ended, and was not cancelled.
        self.attempts: dict[Request, asyncio.Task[None]] = {}
        #: With a database or a lease, the effect of each outside step whose outcome is not written yet.
        self.effects: dict[Request, Effect] = {}

    def spawn(self, work: Callable[..., Awaitable[None]], context: Context, *arguments: object) -> asyncio.Task[None]:
        """Start `work(*arguments)` as a task of the execution, and return the task.

        The general helper `Tasks.spawn` is not used, because it adds two callbacks to each task.
        """
        task = create_task(self._guarded(work, *arguments), name=self._name, context=context, loop=self._host.loop)
        self._all[task] = None
        return task

    async def _guarded(self, work: Callable[..., Awaitable[None]], *arguments: object) -> None:
        task: Any = asyncio.current_task(self._host.loop)
        try:
            await work(*arguments)
        except OrbitError as error:
            self.fail()
            _log.debug("= run %s of %s is left to its recovery: %s", quote(self._run_id), str(self._host), error)
        except Exception:  # noqa: BLE001  # nobody awaits the task
            self._host.engine.recoveries.has_loss = True
            self.stop()
            _log.exception("run %s of %s is left to its recovery", quote(self._run_id), str(self._host))
        finally:
            self._all.pop(task, None)

    def cancel_attempt(self, request: Request) -> None:
        """Cancel the task of a step, if it has one."""
        effect = self.effects.pop(request, None)
        if effect is not None:
            effect.cancel()
        task = self.attempts.pop(request, None)
        if task is not None:
            task.add_done_callback(lambda _: self._all.pop(task, None))  # it may never begin
            task.cancel()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in one of this execution's asyncio tasks. `stop` spares its caller's task."""
        return asyncio.current_task() in self._all

    def note_written(self, request: Request) -> None:
        """Record that the running turn has written a step's outcome.

        The outcome stays in memory until the turn's commit is durable, so that the step's function need not run again
        if the commit is lost.
        """
        effect = self.effects.pop(request, None)
        if effect is not None:
            self._host.written_effects.add(effect)

    def fail(self) -> None:
        """End this execution of the run because of a fault, in the execution itself or in its actor's activation."""
        host = self._host
        host.engine.recoveries.has_loss = True
        self.let_go(
            has_store_failed=not host.turns.commits.is_alive or had_outage(host.cell.shared.database, AFTERMATH)
        )

    def let_go(self, *, has_store_failed: bool = False) -> None:
        """End this execution of the run, and try to preserve the work of its steps for the run's next execution.

        Step functions that still run, and outcomes that are not saved, are handed to `KeptEffects`. If no later
        execution could take them over, they are cancelled and dropped instead.
        """
        begun = [effect for effect in self.effects.values() if effect.has_begun]
        if self._host.engine.effects.keep(self._host.cell, begun, has_store_failed=has_store_failed):
            for effect in begun:
                if effect.task is not None:
                    self._all.pop(effect.task, None)
            self.effects.clear()
        self.stop()

    def stop(self) -> None:
        """End the execution at once."""
        self.is_stopped = True
        for effect in self.effects.values():
            effect.cancel()
        self.effects.clear()
        for task in self._all:
            if task is not asyncio.current_task():
                task.cancel()
        on_stop = self._on_stop
        self._on_stop = None  # without this cycle, the execution is freed at once
        if on_stop is not None:
            on_stop()
