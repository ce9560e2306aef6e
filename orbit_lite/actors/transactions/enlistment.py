"""Includes a durable actor's own state in a transaction that one of its methods or hooks runs.

The method keeps its turn, so no other transaction can lock the actor until the method ends. If the transaction must
yield to another, a method that does nothing else runs again; see `serving.run_saved`. In any other method, only the
transaction's function runs again. The tasks of a method run their transactions one after another, since there is only
one state to roll back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TypeVar

from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.actors.transactions.driver import Transactions
from orbit_lite.actors.transactions.locks import Locks
from orbit_lite.actors.transactions.participant import lock_for, propose
from orbit_lite.actors.transactions.running import Run, run_transaction
from orbit_lite.actors.turns.enlistment import Enlistment
from orbit_lite.actors.turns.unserved import is_listed
from orbit_lite.actors.turns.writers import Turn
from orbit_lite.errors import IndexNotReady, TransactionAborted
from orbit_lite.model import AddressableReference, Outcome
from orbit_lite.model.participation import Held

_Result = TypeVar("_Result")

#: The most attempts of a transaction while other transactions wait for its actor, if the method cannot run again.
_LAST_ATTEMPTS = 4
#: Seconds before a method runs again whose transaction needs an index that is not ready.
_FOR_INDEX = 0.2
_ADVICE = (
    "; another transaction waits for this actor, whose method does more than `transact`, and so does not run again. "
    "Its other effects, such as a charge, stay. Make them and `transact` separate steps of a workflow, or give "
    "`transact` a method of its own, which the actor's caller calls"
)


async def transact_in(
    turn: Turn,
    transactions: Transactions,
    cells: Mapping[AddressableReference, Cell],
    function: Callable[..., Awaitable[_Result]],
    args: Sequence[object],
    *,
    id: str | None,
    timeout: float,
    limits: list[asyncio.Timeout] | None = None,
) -> _Result:
    """Run a transaction on behalf of an actor's method, or of a task that the method has started.

    The actor's own state takes part in the transaction. `ActorCaller.run_transaction` describes `function`, `args`,
    `id` and `timeout`.
    """
    call = turn.call
    host = turn.turns.host
    mailbox = host.mailbox
    is_task = asyncio.current_task() is not call.task and not call.is_own_thread()
    first = call.begun.pop(id, None) if id is not None and call.begun else None
    last: OwnActor | None = None
    must_yield = has_given_up = False
    queued = 0.0
    clock = host.loop.time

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
                last = await _enlist(cells, transactions.locks, turn, run, is_task=is_task)
                if last is not None:
                    call.since = run.since
                queued = clock() - began
            except BaseException:
                await run.abandon()
                raise
        return run

    def may_retry(attempts: int) -> bool:
        nonlocal must_yield, has_given_up
        if last is None or last.calls_own_actor or turn.has_returned or mailbox.runs_hook:
            return True
        must_yield = not call.has_counted and turn.may_repeat
        has_given_up = not must_yield and mailbox.has_waiting_transactions and attempts >= _LAST_ATTEMPTS
        return not (must_yield or has_given_up)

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
        if turn.instance is not None and last is not None and not is_listed(error):
            turn.aborted += (error,)
            if has_given_up:
                error.message += _ADVICE
            if must_yield and error.__cause__ and isinstance(error.__cause__.__cause__, IndexNotReady):
                must_yield = clock() + 3 * _FOR_INDEX < call.deadline  # else a timeout would hide the cause
                await asyncio.sleep(_FOR_INDEX if must_yield else 0)
            error.retryable = must_yield  # one that ran out of time must not make the method run again
            if must_yield and id is not None and first is not None:
                call.begun = {**(call.begun or {}), id: first}
        raise


async def _enlist(
    cells: Mapping[AddressableReference, Cell], locks: Locks, turn: Turn, run: LocalRun, *, is_task: bool
) -> OwnActor | None:
    """Make the actor whose method has begun a transaction take part in that transaction, and lock the actor.

    This first waits until the actor's earlier commits have succeeded or failed.

    Returns:
        The object through which the transaction's coordinator reaches the actor. None if the actor cannot take part,
        for example because its method has already returned.
    """
    turns = turn.turns
    while not turn.has_failed and (turns.commits.undecided or (turns.enlistment and turns.enlistment.turn is turn)):
        await (turns.change() if turns.commits.undecided is None else asyncio.wait([turns.commits.undecided]))
    if turn.has_failed or turn.failure:
        raise TransactionAborted("the method that began the transaction has failed", retryable=False)
    mailbox = turns.host.mailbox
    has_actor = turns.commits.is_alive if mailbox.runs_hook else mailbox.current is turn.call
    if turn.has_returned or not has_actor or mailbox.holder or turns.enlistment is not None:
        return None
    return OwnActor(cells[turns.host.reference], locks, turn, run, is_task=is_task)


class OwnActor(Enlistment):
    """The actor whose method has begun a transaction, as the transaction's coordinator sees it.

    That actor takes part in the transaction. Creating this object therefore locks the actor.
    """

    def __init__(self, cell: Cell, locks: Locks, turn: Turn, run: LocalRun, *, is_task: bool) -> None:
        super().__init__(turn, run, run.wound)
        #: A task's attempt has called the actor, so the transaction must wait for the end of the method.
        self.calls_own_actor = False
        self._is_task = is_task
        self._cell = cell
        self._locks = locks
        run.enlist(self, lock_for(cell, locks, run.attempt))
        turn.turns.enlistment = self
        turn.turns.wake()

    def before_call(self, reference: AddressableReference) -> None:
        """Abort the transaction's attempt if its next call, to the actor `reference`, cannot be made now.

        That happens in one case. The actor's method has started a background task, the task runs this transaction, and
        the transaction calls that same actor. The transaction is then retried after the method has ended.
        """
        if self._is_task and reference == self._cell.reference:
            self.calls_own_actor = True
            self._wound()

    def written(self, *, is_commit: bool) -> Held:
        """Return what this actor adds to the transaction's commit: its lock, and the changes of its method so far.

        That method has begun the transaction, and is still running. If the transaction commits a change of any actor,
        the method has had a lasting effect. Its call then counts as executed, even though the method has not returned.

        Args:
            is_commit: whether the transaction changes anything besides this actor.
        """
        if not self._is_locked:  # else no rollback would take back what the actor proposes
            raise TransactionAborted("the actor that began the transaction lost its lock", retryable=True)
        held = propose(self._cell, self._locks, self.turn, is_commit=is_commit)
        self._counts = is_commit or self._turns.activation.has_changed
        self._is_proposed = True
        return held
