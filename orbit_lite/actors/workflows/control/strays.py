"""Looks after the *strays* of a process: the kept effects whose actors have left it; see `activation.effects`.

The actor's next home asks for a stray's outcome; see `activation.runners`. A stray ends in one of three ways:

    its home cancels it
    its step's saved row no longer names this process: the outcome is saved, or the step has begun elsewhere
    this process has reached nobody for so long that the step may begin elsewhere
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final, cast

from orbit_lite.actors.calls.cell import Surroundings
from orbit_lite.actors.runs.reading import saved_run, saved_steps
from orbit_lite.actors.runs.rows import full_name
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.threads import Lane
from orbit_lite.actors.workflows.activation.effects import Effect
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.actors.workflows.activation.runners import Question, Report
from orbit_lite.actors.workflows.control.actor_runs import runs_in
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Records

_log = logging.getLogger("orbit_lite.actors")

#: After reading the rows of all strays, the process rests for this multiple of the time that the reading took.
_REST: Final = 3


class Strays:
    """Looks after step functions and outcomes (*strays*) that remain in this process after their actor has left."""

    def __init__(self, engine: Engine, shared: Surroundings) -> None:
        self._kept = engine.effects
        self._runners = engine.runners
        self._shared = shared
        engine.effects.watchers = (self._watch_rows, self._watch_contact)

    # ------------------------------------------------------------ for their homes

    def is_at_home(self, actor: AddressableReference) -> bool:
        """Return whether the cluster has assigned an actor to this node.

        If so, no other node runs the actor, so no other node will ask this process for the outcomes of its steps.
        """
        return self._shared.ownership.epoch_of(actor) is not None

    async def report(self, question: Question) -> Report:
        """Answer another node's question about a step that this process has begun. It may wait for the step's end."""
        if question.incarnation != self._runners.incarnation:
            return Report()
        actor = question.actor
        run_id = question.run_id
        self._end_lost_execution(actor, run_id)
        name, _, *numbers = question.key
        ends: list[asyncio.Future[None]] = []
        for effect in list(self._kept.of_run(actor, run_id).values()):
            if effect.key[0] != name or list(effect.key[2:]) != numbers:
                continue
            if question.is_cancelled or effect.key != question.key:  # the code may ask for other arguments by now
                self._kept.cancel(actor, effect)
            if effect.task is not None:
                ends.append(effect.task)
                await asyncio.sleep(0)  # if it is cancelled, it abandons its threads

        effect_now = self._kept.of_run(actor, run_id).get(question.key)
        if effect_now is None:
            ends += self._late_threads(name)
        if ends and question.hold:
            await asyncio.wait(ends, timeout=min(question.hold, self._runners.patience))

        effect_now = self._kept.of_run(actor, run_id).get(question.key)
        if effect_now is None:
            report = Report(is_running=bool(self._late_threads(name)) or not all(end.done() for end in ends))
        else:
            report = effect_now.report()
        return report._replace(has_lost_lease=self._kept.has_lost_lease(actor, run_id))

    def _end_lost_execution(self, actor: AddressableReference, run_id: str) -> None:
        """End a run's execution if this node has lost its lease, but keep the run's step functions and their outcomes.

        Call this before answering another node's question about one of those steps. Normally the lost lease has ended
        the execution already. But if this process was suspended, the question can arrive first.
        """
        cell = self._shared.cells.get(actor)
        runs = None if cell is None or cell.is_exclusive() else runs_in(cell)
        if runs is None:
            return
        runs.host.keep_written_effects()
        execution = runs.executions.by_run.get(run_id)
        if execution is not None:
            execution.tasks.let_go()

    def _late_threads(self, name: str) -> list[asyncio.Future[None]]:
        """Return a future for each thread or worker process that still runs a step's function after the step has ended.

        `name` identifies the step; see `full_name`.
        """
        jobs = self._shared.threads.of_steps(lambda step: step.full_name == name)
        return [job.released for job in jobs if job.is_abandoned]

    # ------------------------------------------------------------ for a drain

    @property
    def are_awaited(self) -> bool:
        """Whether a draining node should keep waiting for steps that remain here after their actors have left.

        It should wait while the function of such a step still runs. If the node still has its lease, it should also
        wait while it holds the unsaved outcome of such a step.
        """
        has_lease = self._shared.ownership.permit() is not None
        return any(has_lease or effect.task is not None for _, effect in self._all())

    def cut_off(self) -> int:
        """Cancel the step functions that still run in this process although their actors have left it.

        The unsaved outcomes of such steps are dropped too. Return how many runs are affected.
        """
        runs = self._kept.stray_runs()
        for actor, run_id in runs:
            self._kept.drop(actor, run_id)
        return len(runs)

    def _all(self) -> list[tuple[AddressableReference, Effect]]:
        runs = self._kept.stray_runs()
        return [(actor, effect) for actor, run_id in runs for effect in self._kept.of_run(actor, run_id).values()]

    # ------------------------------------------------------------ their rows

    async def _watch_rows(self) -> None:
        now = asyncio.get_running_loop().time
        rest = 0.0
        while True:
            await asyncio.sleep(max(self._runners.tick, min(rest, self._runners.patience)))
            rest = 0.0
            for actor, run_id in self._kept.stray_runs():
                began = now()
                if self._shared.ownership.permit() is not None:
                    with suppress(OrbitError):
                        await self._cancel_unwanted(actor, run_id)
                        rest += _REST * (now() - began)
                    await asyncio.sleep(0)

    async def _cancel_unwanted(self, actor: AddressableReference, run_id: str) -> None:
        """Cancel the step functions that a run has left in this process, if the run no longer needs them.

        The run's actor has left this process. A function is still needed only while its step's saved row says that this
        process runs it. Raises OrbitError.
        """
        records = cast(Records, self._shared.records)
        effects = list(self._kept.of_run(actor, run_id).values())  # later effects may be newer than the rows
        run = await saved_run(records, actor, run_id)
        wanted = set()
        if run is not None and run.status is RunState.RUNNING:
            async for row in saved_steps(records, actor, run):
                if row.runner == self._runners.own():
                    wanted.add(full_name(run, row.kind, row.name, row.count))
        for effect in effects:
            if effect.key[0] not in wanted:
                self._kept.cancel(actor, effect)

    # ------------------------------------------------------------ a node that is cut off

    async def _watch_contact(self) -> None:
        runners = self._runners
        while True:
            try:
                await runners.patiently(self._reach_anyone, runners.patience)
            except TimeoutError:
                self._end_functions()
            await asyncio.sleep(runners.tick)

    async def _reach_anyone(self) -> None:
        """Check that this node is not cut off from its cluster, and raise OrbitError if it is.

        The check passes if the node has a valid lease, if another member answers, or if there is no other member.
        """
        others = self._runners.others
        if others is not None and self._shared.ownership.permit() is None:
            await others.reach_peer(self._runners.hold)

    def _end_functions(self) -> None:
        """Cancel the step functions that still run here although their actors have left this process.

        Coroutines and functions in worker processes are cancelled. A function on a thread cannot be stopped, so it goes
        on and stays tracked.
        """
        jobs = self._shared.threads.of_steps(lambda _: True)
        on_threads = {job.step.full_name for job in jobs if job.step is not None and job.lane is Lane.STEP}
        ended = [
            (actor, effect)
            for actor, effect in self._all()
            if effect.task is not None and effect.key[0] not in on_threads
        ]
        for actor, effect in ended:
            self._kept.cancel(actor, effect)
        if ended:
            _log.warning(
                "%d steps are cancelled, and will run again: this node has reached nobody for %g s",
                len(ended),
                self._runners.patience,
            )
