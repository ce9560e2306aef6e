"""Lets an outside step outlive its actor's activation, so that its function runs only once.

A lost commit, a failed read or a lost lease ends an activation with all its executions. That says nothing against a
function that runs beside the actor. So the process keeps the *effects* of those executions: the functions that still
run, and the outcomes that are not durable.

If the database has ended the activation, the actor's cell stays while the lease lasts, and with it the actor's home.
Otherwise the actor may go on anywhere, and its effects are *strays*; see `control.strays`.

The next execution replays the rows as the database has them. It adopts an effect only if its code waits for the same
attempt at the same step, and cancels all others. So a database that has lost changes gets nothing that builds on them.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any, Final

from orbit_lite._base.runtime.futures import when_done
from orbit_lite.actors.call import RUNNING, ActorCall
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.outages import had_outage
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.values.forms import Form
from orbit_lite.actors.workflows.activation.runners import AttemptKey, Report
from orbit_lite.errors import LeaseExpired, OrbitError
from orbit_lite.model import AddressableReference

#: For so many seconds after an outage or a lost lease, a lost execution is blamed on that event.
AFTERMATH: Final = 30.0
#: Seconds between two attempts to let the interrupted runs of an actor go on.
_RESUME_PAUSE: Final = 0.1
#: Seconds for which executions that were lost for other reasons are left to their runs' recoveries, which count the
#: losses.
_RECOVERY_PATIENCE: Final = 20.0
#: Seconds between two looks at which outcomes have become durable.
_SWEEP_PAUSE: Final = 0.1


@dataclass(eq=False, slots=True)
class Effect:
    """One call of the function of an outside step (a step that is no actor method), and its outcome.

    Attributes:
        key: identifies the attempt, the step and its arguments.
        task: runs the function; None once the function has ended.
        has_begun: False while the function waits for a thread.
        is_detached: the run's execution that has called the function has ended, so nothing awaits the function.
        result: the function's result, as JSON text.
        has_met_outage: the database was unavailable when the function needed it; see `calls.outages`.
        form: the declared type of the result.
        describe: returns a `Report` that describes the function's exception for another process.
        has_failed_request: the function has sent a request that the cluster could not serve, for any reason.
        has_strayed: the run's actor has left this process since the function was called.
        has_lost_lease: this node has lost its lease since the function was called.
    """

    run_id: str
    key: AttemptKey
    task: asyncio.Task[None] | None
    has_begun: bool = False
    is_detached: bool = False
    result: str | None = None
    error: BaseException | None = None
    has_met_outage: bool = False
    has_read_key: bool = False
    form: Form | None = None
    describe: Callable[[], Report] = Report
    has_failed_request: bool = False
    has_strayed: bool = False
    has_lost_lease: bool = False

    @property
    def is_excused(self) -> bool:
        """Whether the step function's failure is blamed on the cluster, and so does not count as a failed attempt.

        There are two such cases. In the first, the database was unavailable when the function needed it. In the second,
        the run's actor has left this process while the function ran, and one of the function's requests to the cluster
        has failed. The node may then have lost its lease, and a node without a lease fails all requests of its steps.
        """
        return self.has_met_outage or (self.has_strayed and self.has_failed_request)

    def report(self) -> Report:
        """Return the function's status or outcome, in the form that is sent to another process."""
        if self.task is not None:
            return Report(is_running=True)
        if self.result is not None:
            return Report(result=self.result, stamp="" if self.form is None else self.form.stamp())
        return self.describe()._replace(has_met_outage=self.is_excused, has_read_key=self.has_read_key)

    def cancel(self) -> None:
        """Cancel the step's function if the function still runs although the run's execution has ended.

        Do nothing while the execution lasts, because the execution then cancels the function itself.
        """
        if self.is_detached and self.task is not None:
            self.task.cancel()


class Presence(ActorCall):
    """An entry in the node's list of running calls that stands for a workflow run's work, which is no real call.

    A draining node waits for all calls in that list, so this entry makes it wait for the run's steps too. If the drain
    stops waiting, the callback `stop` is called.
    """

    __slots__ = ("_stop",)

    def __init__(self, cell: Cell, name: str, stop: Callable[[], None]) -> None:
        super().__init__(cell.shared.caller, cell.reference, name)
        self._stop = stop
        self.stage = RUNNING

    def _end(self, kind: type[OrbitError], how: str) -> bool:
        self._stop()
        return True


class _KeptPresence(Presence):
    """An entry in the node's list of running calls that stands for the step functions of a deactivated actor.

    It makes a draining node wait for those functions. Unlike a plain `Presence`, it does not stop them when the node
    loses its lease.
    """

    __slots__ = ()

    def _end(self, kind: type[OrbitError], how: str) -> bool:
        return kind is not LeaseExpired and super()._end(kind, how)


class WrittenEffects:
    """Keeps the outcomes of one actor's step functions in memory until the commit that saves them is durable.

    If that commit is lost, the outcomes are still known, and the functions need not run again. This concerns only
    outside steps: steps that are no actor methods.
    """

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        #: Each with the version of the actor that has its outcome.
        self._effects: deque[tuple[int, Effect]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, effect: Effect) -> None:
        """Keep a step's outcome in memory until it is durable. The outcome must be part of the actor's next commit."""
        self._effects.append((self._turns.activation.version + 1, effect))
        self._sweep_later()

    def _sweep_later(self) -> None:
        if self._timer is None and self._effects:
            self._timer = self._turns.host.loop.call_later(_SWEEP_PAUSE, self._sweep, context=Context())

    def _sweep(self) -> None:
        commits = self._turns.commits
        version = self._turns.activation.version

        def forget(commit: asyncio.Future[None] | None) -> None:
            if not commits.is_alive or (commit is not None and (commit.cancelled() or commit.exception())):
                return
            while self._effects and self._effects[0][0] <= version:
                self._effects.popleft()
            self._timer = None
            self._sweep_later()

        if commits.last is None:
            forget(None)
        else:
            when_done(commits.last, forget)

    def close(self) -> list[Effect]:
        """Return and forget the step outcomes that may not be durable yet. Call this when the activation ends."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        effects = [effect for _, effect in self._effects]
        self._effects.clear()
        return effects


@dataclass(eq=False, slots=True)
class _Kept:
    """The step functions of one actor that still run, or have unsaved outcomes, after their runs have left memory.

    Attributes:
        cell: the actor's last `Cell`, the object that represents it in this process.
        presence: makes a draining node wait for the functions.
        keeper: the task that resumes the runs in that cell; None if the actor has left this process.
        by_run: the functions with their outcomes, by run id and attempt.
    """

    cell: Cell
    presence: Presence
    keeper: asyncio.Task[None] | None = None
    by_run: dict[str, dict[AttemptKey, Effect]] = field(default_factory=dict)


class KeptEffects:
    """Keeps the running functions and unsaved outcomes of steps (*effects*) after their run's execution has ended.

    The run's next execution takes them over, so that the functions need not run again. Each actor system has one
    instance, and sets the attributes below after creating it.

    Args:
        will_be_asked: returns whether the next node of an actor would ask this process for a step's outcome.

    Attributes:
        resume: takes an actor's cell and ids of runs, and begins an execution for each run that has none.
        watchers: coroutine functions that look after the effects of actors that have left this process. They are
            started when the first such effect appears, and cancelled once no effects remain.
    """

    def __init__(self, will_be_asked: Callable[[], bool]) -> None:
        self.resume: Callable[[Cell, list[str]], Awaitable[None]] | None = None
        self.watchers: Sequence[Callable[[], Coroutine[Any, Any, None]]] = ()
        self.is_draining = False
        self._will_be_asked = will_be_asked
        self._is_closed = False
        self._by_actor: dict[AddressableReference, _Kept] = {}
        self._watching: list[asyncio.Task[None]] = []
        #: The loop time at which a lost lease has last ended an execution.
        self._lease_lost_at = -math.inf

    def has(self, cell: Cell, run_id: str | None = None) -> bool:
        """Return whether an actor must stay on this node, because an ended execution of a run has left work behind.

        That work is a step function that still runs, or a step's unsaved outcome. The run's next execution will take it
        over. With `run_id`, only the steps of that run count.
        """
        kept = self._by_actor.get(cell.reference) if self._by_actor else None
        if kept is None or kept.keeper is None or kept.cell is not cell:
            return False
        return (run_id is None or run_id in kept.by_run) and cell.is_exclusive()

    def of_run(self, actor: AddressableReference, run_id: str) -> dict[AttemptKey, Effect]:
        """Return the step functions and outcomes that a run's ended executions have left in this process.

        Each key of the result identifies one attempt at a step. Unlike `take`, this removes nothing.
        """
        kept = self._by_actor.get(actor)
        return {} if kept is None else kept.by_run.get(run_id, {})

    def stray_runs(self) -> list[tuple[AddressableReference, str]]:
        """Return the runs whose actor has left this process, but whose step functions or outcomes are still here.

        Each run is given as its actor and its run id.
        """
        strays = [(actor, kept) for actor, kept in self._by_actor.items() if kept.keeper is None]
        return [(actor, run_id) for actor, kept in strays for run_id in kept.by_run]

    def has_lost_lease(self, actor: AddressableReference, run_id: str) -> bool:
        """Return whether a run's last execution may have ended because this node lost its lease.

        That is assumed in two cases. In the first, the loss of the lease has recently ended an execution on this node,
        even that of another run. In the second, this object still holds a step function of this run, and the node has
        lost its lease since that function was called.
        """
        is_recent = asyncio.get_running_loop().time() - self._lease_lost_at < AFTERMATH
        return is_recent or any(effect.has_lost_lease for effect in self.of_run(actor, run_id).values())

    # ------------------------------------------------------------ keeping

    def keep(self, cell: Cell, effects: Sequence[Effect], *, has_store_failed: bool) -> bool:
        """Keep step functions and their outcomes (effects) in memory, for the next executions of their runs.

        Returns:
            True if the effects are kept. False, with nothing kept, if no later execution could take them over.
        """
        is_exclusive = cell.is_exclusive()
        if not is_exclusive:
            self._lease_lost_at = cell.loop.time()
        stays = has_store_failed and is_exclusive and cell.shared.database is not None
        if not effects or self._is_closed or cell.lifecycle.is_outdated or not (stays or self._may_stray(cell)):
            return False

        actor = cell.reference
        kept = self._by_actor.get(actor)
        if kept is None:
            kept = _Kept(cell, _KeptPresence(cell, "interrupted runs", lambda: self._drop_all(actor)))
            cell.shared.in_flight.add(kept.presence, is_begun=True)
            self._by_actor[actor] = kept
        kept.cell = cell
        for effect in effects:
            effect.is_detached = True
            of_run = kept.by_run.setdefault(effect.run_id, {})
            if effect.key not in of_run or of_run[effect.key].error is not None:  # an attempt was put off
                of_run[effect.key] = effect
        if kept.keeper is None and stays:
            kept.keeper = cell.shared.spawn(self._resume_runs(kept), f"resume the runs of {actor}")
        elif kept.keeper is None or not is_exclusive:
            self._let_stray(cell, effects)
        return True

    def _may_stray(self, cell: Cell) -> bool:
        return bool(cell.epoch) and self._will_be_asked()

    def _let_stray(self, cell: Cell, effects: Iterable[Effect]) -> None:
        for effect in effects:
            effect.has_strayed = True
            effect.has_lost_lease = not cell.is_exclusive()
        if not self._watching:
            self._watching = [cell.shared.spawn(watch(), "watch stray steps") for watch in self.watchers]

    async def _resume_runs(self, kept: _Kept) -> None:
        database = kept.cell.shared.database
        now = kept.cell.loop.time
        patient_until = now() + _RECOVERY_PATIENCE
        while kept.cell.mailbox.state is not MailboxState.CLOSED and kept.cell.is_exclusive():
            is_explained = had_outage(database, AFTERMATH) or (database is not None and database.has_strangers)
            may_resume = is_explained or self.is_draining or now() >= patient_until
            if may_resume and self.resume is not None:
                with suppress(OrbitError):  # the actor is between two activations
                    await self.resume(kept.cell, list(kept.by_run))
            await asyncio.sleep(_RESUME_PAUSE)
        kept.keeper = None
        if self._may_stray(kept.cell):
            self._let_stray(kept.cell, [effect for effects in kept.by_run.values() for effect in effects.values()])
        else:
            self._drop_all(kept.cell.reference)

    # ------------------------------------------------------------ giving up

    def take(self, actor: AddressableReference, run_id: str) -> dict[AttemptKey, Effect]:
        """Remove and return the step functions and outcomes that a run's earlier executions have left, by attempt.

        The caller becomes responsible for them: it must either use each one or cancel it.
        """
        kept = self._by_actor.get(actor) if self._by_actor else None
        if kept is None:
            return {}
        effects = kept.by_run.pop(run_id, {})
        if not kept.by_run:
            del self._by_actor[actor]
            kept.cell.shared.in_flight.remove(kept.presence)
            if kept.keeper is not None:
                kept.keeper.cancel()
        while self._watching and not self._by_actor:
            self._watching.pop().cancel()
        return effects

    def cancel(self, actor: AddressableReference, effect: Effect) -> None:
        """Cancel and forget a step function that an ended execution of its run has left here.

        Do nothing if a later execution of the run has already taken the function over.
        """
        effects = self.of_run(actor, effect.run_id)
        if effects.get(effect.key) is effect:
            effects.pop(effect.key).cancel()
            if not effects:
                self.take(actor, effect.run_id)

    def drop(self, actor: AddressableReference, run_id: str) -> None:
        """Discard the work that a run's ended executions have left in this process.

        Step functions that still run are cancelled, and unsaved outcomes are forgotten. Call this when the run will not
        continue.
        """
        for effect in self.take(actor, run_id).values():
            effect.cancel()

    def _drop_all(self, actor: AddressableReference) -> None:
        kept = self._by_actor.get(actor)
        for run_id in [] if kept is None else list(kept.by_run):
            self.drop(actor, run_id)

    def close(self) -> None:
        """Make `keep` refuse further step functions.

        The functions that it has accepted already go on. They are cancelled if they still run when the node's drain
        ends.
        """
        self._is_closed = True
