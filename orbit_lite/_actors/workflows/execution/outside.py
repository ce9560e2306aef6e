"""An attempt at a step whose effect is outside the cluster: any function that is no method of an actor.

It runs beside the actor, and holds no turn. Its result is saved afterwards, so a crash in between repeats it.
"""

from __future__ import annotations

import asyncio
import inspect
from typing import cast

from orbit_lite._actors.threads import Lane
from orbit_lite._actors.workflows.execution.attempt import StepAttempt
from orbit_lite.errors import InvocationFailed


class _NotBegun(Exception):
    """The step must not begin now. That is no attempt: its execution decides again whether and where it runs."""


class OutsideAttempt(StepAttempt):
    """Awaits a coroutine function, or runs a plain function on a thread."""

    #: The JSON text of the step's result.
    _result: str | None = None

    async def _perform(self) -> None:
        step = self._step
        interrupted = self._progress.interrupted
        if self.request in interrupted:  # the code has chosen to wait for the step only since then
            interrupted.remove(self.request)
            raise InvocationFailed(f"the run's cancellation has interrupted the {self.request}")
        self.has_outside_effect = step.is_async
        work = step.call if step.is_async else self._run_on_thread
        try:
            if step.timeout is None:
                self._result = self._text_of(await work())
                return
            async with self._limit:
                self._start_limit()
                result = self._text_of(await work())
            self._result = result
        except _NotBegun:
            pass

    async def _run_on_thread(self) -> object:
        threads = self._host.cell.shared.threads
        task = cast("asyncio.Task[None]", asyncio.current_task())

        def may_begin() -> bool:
            if task.cancelling() or not self._is_wanted():
                return False
            self.has_outside_effect = True
            return True

        job = threads.submit(self._call, self._step.call, Lane.STEP, may_begin)
        try:
            await asyncio.shield(job.done)
        except asyncio.CancelledError:
            if not self._limit.expired():
                threads.keep_place(job)
            raise
        finally:
            job.abandon()
        if not self.has_outside_effect:
            raise _NotBegun
        result = job.result()
        return await result if inspect.isawaitable(result) else result

    def _is_own(self, error: BaseException) -> bool:
        return True

    def report(self) -> None:
        if self._result is None:
            super().report()
        else:
            self._ledger.results.append((self.request, self._result))
