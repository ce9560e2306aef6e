"""The attempts at steps whose effect is a change of actors. Each writes its outcome into the commit of that change.

    MethodAttempt       a method of the run's actor, in a turn
    TransactionAttempt  a transaction, in a turn of the run's actor
    CallAttempt         a call of another actor, in a transaction beside the run's actor

Whatever goes wrong, that row says whether the step has taken effect.

Each attempt first waits for a slot of its actors, and holds no lock meanwhile; see `backlog`. Within one attempt, the
function may get several tries, because a transaction that must yield to an older one runs again.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from abc import abstractmethod
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final, cast

from orbit_lite._base.runtime.django import AsyncStep
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.model.limits import LONGEST_SHARED_STEP
from orbit_lite.actors.runs.links import MadeCall
from orbit_lite.actors.runs.rows import CANCEL, StepRow
from orbit_lite.actors.runs.states import StepEvent
from orbit_lite.actors.threads import current_step
from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.actors.transactions.running import is_passing
from orbit_lite.actors.turns.scope import Scope, current_scope
from orbit_lite.actors.turns.unserved import NO_HOST, as_received, is_retryable
from orbit_lite.actors.turns.writers import Turn, current_turn
from orbit_lite.actors.values.repeatable import only_transacts
from orbit_lite.actors.workflows.activation.contention import MIN_SLOW_STEP
from orbit_lite.actors.workflows.activation.receipts import receipt_name
from orbit_lite.actors.workflows.activation.slots import Slots
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.execution.attempt import MIN_OUTAGE_PAUSE, StepAttempt
from orbit_lite.actors.workflows.execution.made_calls import MadeCalls
from orbit_lite.actors.workflows.execution.step_calls import ReceiptedStepCall
from orbit_lite.actors.workflows.replay.failures import texts_of
from orbit_lite.errors import (
    AddressableNotFound,
    InvocationFailed,
    OverloadedError,
    TimeoutError,
    TransactionAborted,
    TransactionInDoubt,
    UniqueViolation,
    quote,
)
from orbit_lite.model import AddressableReference, Attempt
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import ChangeSet

#: Least milliseconds for which a step waits on disk, because too many steps wait in memory.
_MIN_PAUSE_ON_DISK: Final = 10_000
#: Seconds for which a transaction keeps another actor's slot while its own actor is busy.
_MAX_SLOT_WAIT: Final = 1.0
#: Retries of a transaction that has met the default time limit: a node may have hung.
_RETRIES_AFTER_SILENCE: Final = 2
#: Seconds for a step's transaction and its calls. The step's own limit comes first.
_TRANSACTION_TIMEOUT: Final = 2 * LONGEST_SHARED_STEP

_INTERRUPTED: Final = texts_of(InvocationFailed("the step was interrupted after a transaction of it had committed"))


class _NoSlot(Exception):
    """Raised when a step's transaction has aborted because too many steps are using an actor that it calls.

    The step waits for an admission slot of that actor, and then runs the transaction again; see `Slots`.
    """


class _ClusterAttempt(StepAttempt):
    """The base class for attempts at steps that change actors.

    Only a limited number of steps may use an actor at once. So an attempt first waits for an admission slot of the
    actor that it needs; see `Slots`.
    """

    _holds_actors = True
    _slots: Slots
    #: The actor for whose slot the step waits.
    _waits_for_slot_of: AddressableReference | None = None
    #: The node had no room for the step.
    _is_put_off = False
    _waits_for_stop = False
    #: How often the step's function has begun in this attempt.
    _tries = 0

    @abstractmethod
    async def _run_admitted(self) -> None:
        """Run the step, now that it holds an admission slot.

        Only a limited number of steps may use an actor at once, and a slot is the permission to do so; see `Slots`.
        Raises _NoSlot if the step calls another actor whose slots are all taken. The step must then wait for one.
        """

    async def _perform(self) -> None:
        engine = self._host.engine
        async with self._limit:
            self._slots = Slots(engine.turns, engine.locks, self._host.reference, self.request.began, self._step.callee)
            if engine.cluster_steps >= self._host.cell.shared.max_accepted:
                self._is_put_off = True
                raise OverloadedError(f"{engine.cluster_steps} other steps are under way on its node")
            engine.cluster_steps += 1
            try:
                while await self._admit():  # if the node drains by then, another node runs the step
                    try:  # `suppress` would raise a copy of the step's exception group, which `_is_own` does not know
                        await self._run_admitted()
                    except _NoSlot:
                        continue
                    return
            finally:
                engine.cluster_steps -= 1
                self._slots.leave()

    async def _admit(self) -> bool:
        """Wait for an admission slot: the step's permission to use the next actor that it needs.

        Return whether the step may still begin after that wait. Raises OverloadedError.
        """
        self._waits_for_slot_of = self._slots.wanted or self._slots.own
        waiting_steps = self._host.engine.waiting_steps
        actor_type = self._host.reference.addressable_type
        waiting_steps[actor_type] += 1
        try:
            await self._slots.enter()
        except OverloadedError:
            self._is_put_off = True
            raise
        finally:
            waiting_steps[actor_type] -= 1
            self._waits_for_slot_of = None
        return await self._let_run_look()

    def _leave_callees(self) -> None:
        self._slots.leave_callees()

    def _result_row(self, result: str) -> StepRow:
        row = self._outcome(StepEvent.COMPLETE)
        row.result, _, row.notes = result.partition("\n")
        return row

    async def _after_commit(self) -> None:
        """If the step has cancelled or terminated runs, wait until that has reached all descendants of those runs."""
        self._call.holds_actors = False
        for wait in self._call.afterwards:
            self._waits_for_stop = True
            await wait(math.inf)

    def _outage_pause(self, error: BaseException) -> int:
        return _MIN_PAUSE_ON_DISK if self._is_put_off else 0

    @property
    def problem(self) -> str:
        if self._waits_for_stop:
            return f"the {self.request} has stopped a run, and waits until that has reached all its children"
        if self._waits_for_slot_of is not None:
            return f"the {self.request} waits in the backlog of {quote(str(self._waits_for_slot_of))}"
        return super().problem

    @property
    def is_in_backlog(self) -> bool:
        return self._waits_for_child or self._limit.when() is None


class _InTurn(_ClusterAttempt):
    """The base of attempts that run their step in a turn of the run's own actor."""

    #: The exception that the step has raised in its turn.
    _raised: BaseException | None = None
    _slot_timer: asyncio.TimerHandle | None = None

    @abstractmethod
    async def _run_in_turn(self, call: ActorCall) -> None:
        """Run the step's function, and write its outcome. `call` is the call whose turn this is."""

    async def _run_admitted(self) -> None:
        host = self._host
        if self._tries:
            self._slot_timer = host.loop.call_later(_MAX_SLOT_WAIT, self._slots.leave_callees)
        has_given_way = await host.turn(partial(self._take_turn, may_give_way=True), is_step=True)
        if has_given_way and await self._let_run_look():
            await host.turn(partial(self._take_turn, may_give_way=False), is_step=True)

    async def _take_turn(self, call: ActorCall, *, may_give_way: bool) -> bool:
        """Run the step in this turn, unless the run must first handle a cancellation, signal or timeout.

        Returns:
            True if the step was postponed so that the run can handle such an event, and the caller must request another
                turn for it. False if the step has run, or was skipped because a cancellation has arrived.
        """
        if self._slot_timer is not None:
            self._slot_timer.cancel()
        if not self._tries:
            waiting = self._progress.waiting
            if waiting.has_unread_cancel:  # it was ahead in the mailbox
                return False
            if may_give_way and waiting.may_have_event:  # an event may cancel the step, and must not starve it
                self._progress.notifications.notify(CANCEL)
                return True
        try:
            await self._run_in_turn(call)
        except Exception as error:
            self._raised = error
            call.refused = error  # the workflow gets the exception as it is
            raise
        finally:
            call.id = ""  # the row is the call's answer
            call.attempt = Attempt.FIRST
        return False

    def _identify(self, call: ActorCall) -> None:
        """Give `call`, in whose turn the step runs, the step's id, which stays the same after a crash.

        The ids of the calls that the step makes are derived from this id. So if the step runs again, its calls get the
        same ids as before. An ordinary method that is retried works in the same way.
        """
        call.id = self._call.identify()
        call.attempt = self._call.attempt

    def _is_own(self, error: BaseException) -> bool:
        if error is self._raised or self._limit.expired() or self._is_put_off:
            return True
        return isinstance(error, InvocationFailed | UniqueViolation)


class MethodAttempt(_InTurn):
    """An attempt at a step that calls a method of the run's own actor.

    The method runs in one turn. That turn's commit saves both the method's changes and the step's row.
    """

    _made: MadeCalls | None = None

    async def _run_in_turn(self, call: ActorCall) -> None:
        host = self._host
        earlier_calls = await super()._made_calls() or []
        host.step_in_turn = self._ledger.key_of(self.request)
        began = host.loop.time()
        try:
            self._tries += 1
            current_step.set(self._jobs)
            if self._limit.when() is None:
                self._start_limit()
            self._write_interrupted(earlier_calls)
            self._identify(call)
            waived = 0 if self.request.row is None else self.request.row.waived_calls
            self._made = MadeCalls(host.cell.shared.find_type, host.records, earlier_calls, waived)
            call.intercept = self._made.make
            cast(Turn, current_turn.get()).is_repeatable = only_transacts(self._step.function)
            async with AsyncStep():
                result = self._step.call()
                if inspect.isawaitable(result):
                    result = await result
            self._write(self._result_row(self._text_of(result)))
            # The driver runs before the journal does, so the code's next requests join this turn's entry of the log.
            self._progress.notifications.notify()
        finally:
            if host.loop.time() - began >= MIN_SLOW_STEP:
                self._note_contention(began)
            self._slots.leave()  # the next step need not wait for this step's commit
            call.intercept = None
            host.step_in_turn = ""

    def _note_contention(self, began: float) -> None:
        """Report how many steps and launches have waited for the actor during this step; see `Contention`."""
        host = self._host
        function = self.request.function
        if getattr(function, "__self__", None) is not host.cell.instance or is_workflow(function):
            return  # it is the library's, such as a launch
        starts = sum(call.method.endswith("$start") for call in host.cell.mailbox.waiting)
        waiting = starts + host.engine.turns.waiting_for(host.reference)
        method = getattr(function, "__name__", "method")
        host.contention.note(self.request.name, method, began=began, ended=host.loop.time(), waiting=waiting)

    def _write_interrupted(self, calls: list[MadeCall]) -> None:
        """Before the step's method runs, write a provisional row that shows the step as failed by an interruption.

        Normally the real outcome replaces this row before anything is committed. But the method may commit a
        transaction of its own, and then be interrupted. That transaction has then saved this row, which keeps the
        method from running again and repeating the transaction.
        """
        self._row = None  # an earlier try of this turn was rolled back
        row = self._outcome(StepEvent.FAIL)
        row.problem, row.error = _INTERRUPTED
        row.calls = calls
        row.is_applied = True
        self._write(row)

    async def _made_calls(self) -> list[MadeCall] | None:
        return await super()._made_calls() if self._made is None else await self._made.to_save()


class _Transacting(_ClusterAttempt):
    """The base of attempts that run their step as a transaction, whose commit includes the step's row."""

    #: The latest try of the transaction.
    _transaction: LocalRun | None = None
    #: The number of the try with which the time limit has last begun. A transaction that yields gets a new limit.
    _limit_began_at = 0
    #: Describes the temporary error after which the transaction has last run again, unless it has only had to yield.
    _repeated = ""
    #: The latest try has failed because no node hosts an actor that it has called, directly or through other actors.
    _lacks_host = False

    @abstractmethod
    async def _add_outcome(self, transaction: LocalRun, result: str) -> None:
        """Write the step's result inside the step's transaction, so that both are committed together."""

    def _prepare(self, transaction: LocalRun) -> None:
        """Make the step's transaction commit through `_commit`. This runs before each try of the step's function."""
        transaction.save = partial(self._commit, transaction.outside)

    @property
    def _has_yielded(self) -> bool:
        return self._transaction is not None and self._transaction.has_yielded

    async def _perform(self) -> None:
        try:
            await super()._perform()
        finally:
            self._transaction = None  # its `save` refers to this attempt

    async def _transact(self) -> None:
        async def step() -> None:
            self._tries += 1
            current_step.set(self._jobs)
            if self._limit.when() is None or (self._has_yielded and not self._limit.expired()):
                self._limit_began_at = self._tries
                self._start_limit()
            scope = cast(Scope, current_scope.get())
            transaction = cast(LocalRun, scope.run)
            self._transaction = transaction
            self._prepare(transaction)
            # An earlier try may have taken a place in the ledger's outcome queue, behind which other outcomes wait.
            self._ledger.settle(self.request, None)
            self._progress.notifications.notify()
            self._row = None
            result = await self._try_function(scope)
            await self._add_outcome(transaction, self._text_of(result))

        await self._host.engine.system.run_transaction(step, (), timeout=_TRANSACTION_TIMEOUT)

    async def _try_function(self, scope: Scope) -> object:
        """Run the step's function once in the transaction of `scope`, and record why it fails."""
        self._lacks_host = False
        try:
            async with AsyncStep():
                result = await self._step.call()
        except Exception as error:
            self._lacks_host = scope.why_unserved(error) == NO_HOST
            if is_passing(error, scope) and not isinstance(error, TransactionAborted):
                self._repeated, _ = texts_of(error)
            raise
        self._repeated = ""
        return result

    @property
    def problem(self) -> str:
        if self._repeated:
            return super().problem or f"the {self.request} is tried again: {self._repeated}"
        return super().problem

    def _postponed_for(self, error: BaseException) -> str:
        problem = super()._postponed_for(error)
        if self._repeated and self._limit.expired():
            return f"{problem}, and its last error was {self._repeated}"
        return problem

    def _result_row(self, result: str) -> StepRow:
        if not self._progress.is_pending(self.request):
            raise InvocationFailed.because("the workflow no longer waits for this step")
        return super()._result_row(result)

    def _commit(self, outside_participants: Sequence[object], changes: ChangeSet) -> Awaitable[None]:
        if not outside_participants and not self._limit.expired():
            commit = self._progress.commit(self.request, cast(StepRow, self._row), changes)
            if commit is not None:
                self._limit.reschedule(None)  # the code has its result, so the step can no longer be late
                return commit
        return self._host.records.commit(changes)

    def _outage_pause(self, error: BaseException) -> int:
        return super()._outage_pause(error) or (MIN_OUTAGE_PAUSE if self._is_outage(error) else 0)

    def _is_outage(self, error: BaseException) -> bool:
        """Return whether the transaction has failed because of the cluster, rather than the step's function."""
        has_timeout = self._step.timeout is not None
        if self._limit.expired():
            # Several tries under one limit mean that the cluster, and not the function, has used up the time.
            if not has_timeout:
                return self._tries > 1
            # A step's own `timeout` ends even an outage, unless the limit had begun anew after the step has yielded.
            return 1 < self._limit_began_at < self._tries
        error = as_received(error)
        if isinstance(error, TransactionInDoubt):
            return True
        if isinstance(error, AddressableNotFound) or self._lacks_host:
            return not has_timeout
        return is_retryable(error) and not isinstance(error, TimeoutError)

    def _retries(self) -> int:
        if self._limit.expired() and self._step.timeout is None:
            return max(self._step.retries, _RETRIES_AFTER_SILENCE)
        return self._step.retries


class TransactionAttempt(_Transacting, _InTurn):
    """An attempt at a step whose function is `self.context.transact`, so that the step runs a transaction.

    The run's own actor takes part in that transaction from the start.
    """

    def _prepare(self, transaction: LocalRun) -> None:
        super()._prepare(transaction)
        transaction.may_call = self._slots.may_call

    async def _run_in_turn(self, call: ActorCall) -> None:
        self._identify(call)
        cast(Turn, current_turn.get()).is_repeatable = True
        try:
            await self._transact()
        except TransactionAborted:
            if self._has_yielded and not self._limit.expired():
                self._limit.reschedule(None)
            if self._slots.wanted is not None:
                raise _NoSlot from None
            raise

    async def _add_outcome(self, transaction: LocalRun, result: str) -> None:
        self._write(self._result_row(result))


class CallAttempt(_Transacting):
    """A step that is a method of another actor. The run's actor stays free until the callee has answered."""

    #: The id of the transaction that commits the step's row as a receipt.
    _receipt = ""
    #: The attempt's key in `RunHost.step_writers`.
    _token = ""
    _call_class = ReceiptedStepCall

    async def _run_admitted(self) -> None:
        self._token = f"{self._ledger.key_of(self.request)}/{self._host.turns.activation.epoch}/{id(self)}"
        try:
            await self._transact()
        finally:
            self._host.step_writers.pop(self._token, None)

    def _prepare(self, transaction: LocalRun) -> None:
        super()._prepare(transaction)
        self._forget_receipt()

    async def _add_outcome(self, transaction: LocalRun, result: str) -> None:
        host = self._host
        mailbox = host.cell.mailbox
        if not mailbox.is_idle and mailbox.holder != transaction.attempt:
            self._add_receipt(transaction, result)
            return
        # A transaction locks an actor by calling it. A call cannot carry a function, so it carries the function's key.
        host.step_writers[self._token] = lambda: self._write(self._result_row(result))
        await host.engine.system.invoke(host.reference, WORKFLOW, ["save", self._token], timeout=_TRANSACTION_TIMEOUT)

    def _add_receipt(self, transaction: LocalRun, result: str) -> None:
        receipts = self._progress.services.receipts
        run = self._ledger.run
        # If the limit ended the attempt during this commit, nothing would keep a retry from running beside the commit.
        if not self._limit.expired():
            self._limit.reschedule(None)
        self._receipt = transaction.attempt.id
        self._row = self._result_row(result)
        receipts.open[self._receipt] = run.uid
        transaction.save = partial(receipts.commit, run, self._row)

    def _forget_receipt(self) -> None:
        if self._receipt:
            self._progress.services.receipts.open.pop(self._receipt, None)
            self._receipt = ""

    def _is_own(self, error: BaseException) -> bool:
        # Only the next execution can learn whether such a receipt exists; see `Receipts.left_by`.
        return not (self._receipt and isinstance(error, TransactionInDoubt))

    async def _write_failure(self, error: BaseException, call: ActorCall) -> bool:
        self._forget_receipt()
        return await super()._write_failure(error, call)

    async def _after_commit(self) -> None:
        # The exchange cannot wait for the run's next commit: after a termination there is none, and then a retry of
        # the run would not know that the call has taken effect.
        if self._receipt:
            await self._host.save(self._exchange_receipt)
        await super()._after_commit()

    def _exchange_receipt(self) -> None:
        run = self._ledger.run
        row = cast(StepRow, self._row)
        self._host.rows.save_step(run, row, self.request.row)
        self._host.unschedule(receipt_name(run, row))
        self._forget_receipt()
