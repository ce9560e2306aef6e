"""A transaction that a durable actor's method or hook runs: the actor's own state takes part.

The method keeps its turn, so no other transaction can have the actor until the method ends. If the transaction must
yield, the method usually runs again from its beginning, see `serving.run_saved`. The tasks of a method run their
transactions one after another, since there is only one state to roll back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.transactions.driver import LocalRun, Transactions
from orbit_lite._actors.transactions.participant import lock_for, propose
from orbit_lite._actors.transactions.running import Run, run_transaction
from orbit_lite._actors.turns.working_state import Savepoint
from orbit_lite._actors.turns.writers import Turn
from orbit_lite.errors import IndexNotReady, TransactionAborted
from orbit_lite.model import AddressableReference, Held, Outcome

_Result = TypeVar("_Result")

#: Attempts while calls wait for the actor, if the method has taken effect, or may not hear of its task's error.
_LAST_ATTEMPTS = 4
#: Seconds before a method runs again whose transaction needs an index that is not ready.
_FOR_INDEX = 0.2


async def transact_in(
    turn: Turn,
    transactions: Transactions,
    function: Callable[..., Awaitable[_Result]],
    args: Sequence[object],
    *,
    id: str | None,
    timeout: float,
    limits: list[asyncio.Timeout] | None = None,
) -> _Result:
    """Run a transaction for a method or one of its tasks; see `ActorCaller.run_transaction`."""
    call, cell = turn.call, turn.turns.host
    mailbox = cell.mailbox
    is_task = asyncio.current_task() is not call.task and not call.is_own_thread()
    first = call.begun.pop(id, None) if id is not None and call.begun else None
    last: Enlistment | None = None
    must_yield, queued, clock = False, 0.0, cell.loop.time

    async def begin(since: int | None) -> Run | Outcome:
        nonlocal first, last, queued
        if is_task:
            await asyncio.sleep(0)  # what its siblings do before their first `await` is not part of it
        while last is not None and last.calls_own_actor and turn.instance is not None:
            await turn.turns.change()
        run = await transactions.begin(id, since or (None if turn.instance is None else call.since), first=first)
        if isinstance(run, LocalRun):
            first = run.attempt.begun if first is None else first
            try:
                began = clock()
                last = await _enlist(cell, turn, run, is_task=is_task)
                if last is not None:
                    call.since = run.since
                queued = clock() - began
            except BaseException:
                await run.abandon()
                raise
        return run

    def may_retry(attempts: int) -> bool:
        nonlocal must_yield
        if last is None or last.calls_own_actor or turn.has_returned or mailbox.runs_hook:
            return True
        if call.has_counted or (is_task and not mailbox.has_waiting_transactions):
            must_yield = mailbox.depth > 0 and attempts >= _LAST_ATTEMPTS
        else:
            must_yield = True
        return not must_yield

    settle = None if id is None else partial(transactions.settle, id)
    try:
        return await run_transaction(
            begin,
            function,
            args,
            id=id,
            settle=settle,
            timeout=timeout,
            may_retry=may_retry,
            limits=limits,
            queued=lambda: queued,
        )
    except TransactionAborted as error:
        if turn.instance is not None and last is not None:
            turn.aborted += (error,)
            if must_yield and error.__cause__ and isinstance(error.__cause__.__cause__, IndexNotReady):
                must_yield = clock() + 3 * _FOR_INDEX < call.deadline  # else a timeout would hide the cause
                await asyncio.sleep(_FOR_INDEX * must_yield)
            error.retryable = must_yield  # one that ran out of time must not make the method run again
            if must_yield and id is not None and first is not None:
                call.begun = {**(call.begun or {}), id: first}
        raise


async def _enlist(cell: Cell, turn: Turn, run: LocalRun, *, is_task: bool) -> Enlistment | None:
    """Enlist the actor once the turn's earlier commits are decided. Return None if it cannot take part."""
    turns = turn.turns
    while not turn.has_failed and (turns.commits.undecided or (turns.enlistment and turns.enlistment.turn is turn)):
        await (turns.change() if turns.commits.undecided is None else asyncio.wait([turns.commits.undecided]))
    if turn.has_failed or turn.flaw:
        raise TransactionAborted("the method that began the transaction has failed", retryable=False)
    mailbox = cell.mailbox
    has_actor = turns.commits.is_alive if mailbox.runs_hook else mailbox.current is turn.call
    if turn.has_returned or not has_actor or mailbox.holder or turns.enlistment is not None:
        return None
    return Enlistment(cell, turn, run, is_task=is_task)


class Enlistment:
    """The actor's part in one attempt. It ends when both the attempt's function and its lock have.

    calls_own_actor: a task's attempt has called the actor, so the transaction must wait for the end of the method.
    """

    def __init__(self, cell: Cell, turn: Turn, run: LocalRun, *, is_task: bool) -> None:
        self.turn = turn
        self.run = run
        self.calls_own_actor = False
        self._is_task = is_task
        self._turns, self._state = turn.turns, turn.turns.state
        self._cell = cell
        self._turns.strays.catch_up()
        self._before = self._state.savepoint()
        self._is_locked = self._is_running = True
        self._is_proposed = self._is_committed = self._counts = False
        # Changes are attributed to the side that used the state last: inside the transaction, or the rest of the turn.
        self._is_inside = True
        self._seen: Savepoint | None = self._before
        self._changed_inside = self._used_outside = False
        run.enlist(self, lock_for(self._cell, run.attempt))
        self._turns.enlistment = self
        self._turns.wake()

    def note_access(self, *, is_inside: bool) -> None:
        """Note that code inside or outside the transaction is about to use the state."""
        if not self._is_running:  # `transact` has raised, and the log has not decided yet
            self._used_outside = True
        if is_inside is not self._is_inside:
            self._attribute_changes()
            self._is_inside = is_inside

    def _attribute_changes(self) -> None:
        seen, self._seen = self._seen, self._state.try_savepoint()
        if self._seen is None or self._seen != seen:
            self._changed_inside |= self._is_inside
            self._used_outside |= not self._is_inside

    def before_call(self, reference: AddressableReference) -> None:
        """Note that the attempt calls an actor."""
        if self._is_task and reference == self._cell.reference:
            self.calls_own_actor = True
            self.run.wound()

    def written(self, *, is_commit: bool) -> Held:
        """Return what the method has done to the actor up to now.

        is_commit: whether the transaction changes anything else. If it changes anything, the method's call takes
        effect.
        """
        if not self._is_locked:  # else no rollback would take back what the actor proposes
            raise TransactionAborted("the actor that began the transaction lost its lock", retryable=True)
        held = propose(self._cell, self.turn, is_commit=is_commit)
        self._counts = is_commit or self._turns.activation.has_changed
        self._is_proposed = True
        return held

    def leave(self) -> None:
        """Note that the attempt's function has ended."""
        self._is_running = False
        self._end()

    def unlocked(self, *, is_committed: bool) -> None:
        """Note the end of the attempt's lock on the actor."""
        self._is_locked, self._is_committed = False, is_committed
        self.turn.call.has_counted |= is_committed and self._counts
        self._end()

    def abort(self) -> None:
        """End the attempt, because its turn has failed. If its commit is proposed, the method must not run again."""
        self.turn.call.has_counted |= self._is_locked and self._is_proposed and self._counts
        self.run.wound()
        self.leave()

    def _end(self) -> None:
        turns = self._turns
        if self._is_locked or self._is_running or turns.enlistment is not self:
            return
        if not self._is_committed and self.turn.instance is not None and turns.commits.is_alive:
            self._attribute_changes()
            if self._changed_inside:
                self._state.return_to(self._before)
                if self._used_outside:
                    self.turn.flaw = (
                        "it used the state beside a transaction of its own that was rolled back: "
                        "await the transaction first"
                    )
        turns.enlistment = None
        turns.wake()
