"""An attempt at a step whose effect is outside the cluster: any function that is no method of an actor.

It runs beside the actor, and holds no turn. Its result is saved afterwards, so a crash in between repeats it.
"""

from __future__ import annotations

import asyncio
import inspect
from functools import partial
from typing import cast

from orbit_lite._actors.threads import Lane, NotBegun
from orbit_lite._actors.workflows.activation.effects import Effect
from orbit_lite._actors.workflows.execution.attempt import StepAttempt
from orbit_lite._runtime.django import AsyncStep
from orbit_lite.errors import InvocationFailed


class OutsideAttempt(StepAttempt):
    """Awaits a coroutine function, or runs a plain function on a thread."""

    #: The JSON text of the step's result.
    _result: str | None = None
    #: The call of the function that this attempt has begun, if the node has a database.
    _effect: Effect | None = None

    async def _perform(self) -> None:
        interrupted = self._progress.interrupted
        if self.request in interrupted:  # the code has chosen to wait for the step only since then
            interrupted.remove(self.request)
            raise InvocationFailed(f"the run's cancellation has interrupted the {self.request}")
        if self._host.cell.shared.database is None:
            await self._call_function()
            return
        effect = self._progress.tasks.effects.get(self.request)
        if effect is None or not effect.has_begun:
            await self._begin_effect()
        else:
            await self._adopt(effect)

    async def _begin_effect(self) -> None:
        """Call the function so that its outcome can reach another execution."""
        effect = Effect(self._ledger.run.id, self._ledger.attempt_of(self.request), asyncio.current_task())
        effect.has_begun = self._step.is_async
        self._effect = effect
        self._progress.tasks.effects[self.request] = effect
        try:
            await self._call_function()
        except BaseException as error:
            effect.error = self._as_told(error)
            raise
        finally:
            effect.task = None
            effect.result = self._result
            effect.has_met_outage = self.waits.has_met_outage
            effect.has_read_key = self.request.has_read_key

    async def _adopt(self, effect: Effect) -> None:
        """Take the outcome of a function that an earlier attempt has called, and that was not saved."""
        self.has_outside_effect = True
        if effect.task is not None:
            await asyncio.wait([effect.task])
        self.waits.has_met_outage = effect.has_met_outage
        self.request.has_read_key |= effect.has_read_key
        if effect.error is not None:
            raise effect.error
        self._result = effect.result

    async def _call_function(self) -> None:
        step = self._step
        self.has_outside_effect = step.is_async
        work = self._run_on_loop if step.is_async else self._run_on_thread
        self._jobs.may_begin = partial(self._may_begin, cast("asyncio.Task[None]", asyncio.current_task()))
        try:
            if step.timeout is None:
                self._result = self._text_of(await work())
                return
            async with self._limit:
                self._start_limit()
                result = self._text_of(await work())
            self._result = result
        except NotBegun:
            if self._effect is not None:
                self._effect.has_begun = False
        finally:
            self._jobs.may_begin = None

    def _may_begin(self, task: asyncio.Task[None]) -> bool:
        """Return whether the function gets the thread or the worker that has become free."""
        if task.cancelling() or not self._is_wanted():
            return False
        self.has_outside_effect = True
        if self._effect is not None:
            self._effect.has_begun = True
        return True

    async def _run_on_loop(self) -> object:
        async with AsyncStep():
            return await self._step.call()

    async def _run_on_thread(self) -> object:
        job = self._host.cell.shared.threads.submit(self._call, self._step.call, Lane.STEP, self._jobs.may_begin)
        try:
            await asyncio.shield(job.done)
        finally:
            job.abandon()
        if not self.has_outside_effect:
            raise NotBegun
        result = job.result()
        if not inspect.isawaitable(result):
            return result
        async with AsyncStep():
            return await result

    def _is_own(self, error: BaseException) -> bool:
        return True

    async def _fail(self, error: BaseException) -> None:
        if self._effect is None or not self._effect.is_detached:
            await super()._fail(error)

    def report(self) -> None:
        if self._result is None:
            super().report()
        else:
            self._ledger.results.append((self.request, self._result))
