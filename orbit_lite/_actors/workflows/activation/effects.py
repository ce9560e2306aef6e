"""Lets an outside step outlive an activation that the database has ended, so that its function runs only once.

A lost commit or a failed read ends an activation with all its executions. That says nothing against a function that
runs beside the actor. So while the node may still run the actor, it keeps the *effects* of those executions: the
functions that still run, and the outcomes that are not durable. The actor's cell stays, and with it the actor's home.

The next execution replays the rows as the database has them. It adopts an effect only if its code waits for the same
attempt at the same step, and cancels all others. So a database that has lost changes gets nothing that builds on them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Final

from orbit_lite._actors.call import RUNNING, ActorCall
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.calls.outages import had_outage
from orbit_lite._actors.mailbox import MailboxState
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._runtime.futures import when_done
from orbit_lite.errors import OrbitError

#: Seconds after an outage in which the loss of an execution is put down to that.
AFTERMATH: Final = 30.0
#: Seconds between two attempts to let the interrupted runs of an actor go on.
_RESUME_PAUSE: Final = 0.1
#: Seconds for which other losses are left to the recoveries of their runs, which count them.
_RECOVERY_PATIENCE: Final = 20.0
#: Seconds between two looks at which outcomes have become durable.
_SWEEP_PAUSE: Final = 0.1


@dataclass(eq=False, slots=True)
class Effect:
    """One call of an outside step's function.

    Attributes:
        key: the same only for the same attempt at the same step, with the same arguments.
        task: runs the function; None once that has ended.
        has_begun: false while the function waits for a thread.
        is_detached: the execution that has begun it has ended.
        result: as JSON text.
        has_met_outage: see `calls.outages`.
    """

    run_id: str
    key: Hashable
    task: asyncio.Task[None] | None
    has_begun: bool = False
    is_detached: bool = False
    result: str | None = None
    error: BaseException | None = None
    has_met_outage: bool = False
    has_read_key: bool = False

    def cancel(self) -> None:
        """Cancel the function, if it still runs and no execution would do that."""
        if self.is_detached and self.task is not None:
            self.task.cancel()


class Presence(ActorCall):
    """Counts the work of runs among the node's calls, so that a drain waits for their steps, and then cuts them off."""

    __slots__ = ("_stop",)

    def __init__(self, cell: Cell, name: str, stop: Callable[[], None]) -> None:
        super().__init__(cell.shared.caller, cell.reference, name)
        self._stop = stop
        self.stage = RUNNING

    def _end(self, kind: type[OrbitError], how: str) -> bool:
        self._stop()
        return True


class WrittenEffects:
    """The effects of one activation whose outcomes are written, until those are durable."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        #: Each with the version of the actor that has its outcome.
        self._effects: deque[tuple[int, Effect]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, effect: Effect) -> None:
        """Note that the actor's next commit has the outcome of an effect."""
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
        """Return the effects whose outcomes may not be durable, because the activation ends."""
        if self._timer is not None:
            self._timer.cancel()
        effects = [effect for _, effect in self._effects]
        self._effects.clear()
        return effects


class KeptEffects:
    """The effects that wait for another execution, in one actor system.

    Attributes:
        resume: begins an execution of each of these runs that has none. The actor system replaces it.
    """

    def __init__(self) -> None:
        self.resume: Callable[[Cell, list[str]], Awaitable[None]] | None = None
        self.is_draining = False
        self._is_closed = False
        #: By cell, by run, by key.
        self._effects: dict[Cell, dict[str, dict[Hashable, Effect]]] = {}
        self._keepers: dict[Cell, tuple[asyncio.Task[None], Presence]] = {}

    def has(self, cell: Cell, run_id: str | None = None) -> bool:
        """Return whether an actor has kept effects, of one run or of any."""
        return cell in self._effects and (run_id is None or run_id in self._effects[cell])

    def may_keep(self, cell: Cell) -> bool:
        """Return whether an actor can go on here, as it is saved now."""
        if self._is_closed or cell.shared.database is None:
            return False
        return cell.is_exclusive() and not cell.lifecycle.is_outdated

    def keep(self, cell: Cell, effects: Iterable[Effect]) -> None:
        """Keep effects until their runs go on. `may_keep` must allow it."""
        for effect in effects:
            effect.is_detached = True
            self._effects.setdefault(cell, {}).setdefault(effect.run_id, {})[effect.key] = effect
        if cell in self._effects and cell not in self._keepers:
            presence = Presence(cell, "interrupted runs", lambda: self._drop_all(cell))
            cell.shared.in_flight.add(presence, is_begun=True)
            keeper = Context().run(cell.shared.spawn, self._resume_runs(cell), f"resume the runs of {cell.reference}")
            self._keepers[cell] = keeper, presence

    def take(self, cell: Cell, run_id: str) -> dict[Hashable, Effect]:
        """Return the effects of a run by their keys. The caller must adopt or cancel each."""
        if not self.has(cell, run_id):
            return {}
        effects = self._effects[cell].pop(run_id)
        if not self._effects[cell]:
            del self._effects[cell]
            keeper, presence = self._keepers.pop(cell)
            keeper.cancel()
            cell.shared.in_flight.remove(presence)
        return effects

    def drop(self, cell: Cell, run_id: str) -> None:
        """Cancel the effects of a run that does not go on here."""
        for effect in self.take(cell, run_id).values():
            effect.cancel()

    def _drop_all(self, cell: Cell) -> None:
        for run_id in list(self._effects.get(cell, ())):
            self.drop(cell, run_id)

    async def _resume_runs(self, cell: Cell) -> None:
        database = cell.shared.database
        patient_until = cell.loop.time() + _RECOVERY_PATIENCE
        while cell.mailbox.state is not MailboxState.CLOSED:
            is_explained = had_outage(database, AFTERMATH) or (database is not None and database.has_strangers)
            may_resume = is_explained or self.is_draining or cell.loop.time() >= patient_until
            if may_resume and self.resume is not None:
                with suppress(OrbitError):  # the actor is between two activations
                    await self.resume(cell, list(self._effects[cell]))
            await asyncio.sleep(_RESUME_PAUSE)
        self._drop_all(cell)

    def close(self) -> None:
        """Keep no more effects. The end of the drain cuts off those that are left."""
        self._is_closed = True
