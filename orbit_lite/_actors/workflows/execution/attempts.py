"""Makes one attempt at a step, and saves how it has ended.

An attempt begins only when its row and all earlier steps are durable. A step of the cluster's own commits its outcome,
or a receipt for it, with its changes. So whatever goes wrong, that says whether it has taken effect.
"""

from __future__ import annotations

import asyncio
import builtins
import inspect
import logging
import math
import random
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._actors.backlog.waits import Waits, current_waits
from orbit_lite._actors.call import ActorCall, current_call
from orbit_lite._actors.idempotency import is_from_key, origin_of
from orbit_lite._actors.runs.rows import CANCEL, StepRow
from orbit_lite._actors.threads import Job, Lane, step_limit
from orbit_lite._actors.transactions.driver import LocalRun
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.scope import Scope, current_scope
from orbit_lite._actors.workflows.execution.ledger import key_for
from orbit_lite._actors.workflows.execution.made_calls import MadeCalls
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.execution.receipts import receipt_name
from orbit_lite._actors.workflows.execution.slots import Slots
from orbit_lite._actors.workflows.execution.starts import ChildNotStarted
from orbit_lite._actors.workflows.guards import current_workflow
from orbit_lite._actors.workflows.lending import StepWaits
from orbit_lite._actors.workflows.replay.failures import texts_of
from orbit_lite._actors.workflows.replay.queued_calls import slot_holder
from orbit_lite._actors.workflows.replay.requests import Place, Request, Step
from orbit_lite._actors.workflows.replay.sizes import text_of
from orbit_lite.backoff import Backoff
from orbit_lite.errors import (
    AddressableNotFound,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    SerializationError,
    TimeoutError,
    TransactionAborted,
    TransactionInDoubt,
    UniqueViolation,
    quote,
)
from orbit_lite.model import AddressableReference, Attempt, ChangeSet
from orbit_lite.model._limits import LONGEST_SHARED_STEP
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.participation import PROTECTED

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.execution.execution import Execution

__all__ = ["StepAttempt", "step_key"]

_log = logging.getLogger("orbit_lite.actors")


#: Milliseconds before a step runs again that the cluster could not serve, at least and at most.
_SHORTEST_PAUSE, _LONGEST_PAUSE = 100, 60_000
#: And at least for one that waits on disk, because too many wait in memory.
_ON_DISK = 10_000
#: Seconds for which a transaction keeps another actor's slot while its own actor is busy.
_OWN_TURN = 1.0
#: Seconds between two looks whether a run has got its cancellation.
_FOR_CANCEL = 0.005
#: Seconds between two attempts at most, unless `backoff` itself is longer.
_LONGEST_BACKOFF = 3_600.0
#: Retries of a transaction that has met the default time limit: a node may have hung.
_AFTER_SILENCE = 2
#: Seconds for a step's transaction and its calls. The step's own limit comes first.
_PATIENCE = 2 * LONGEST_SHARED_STEP


def step_key() -> str:
    """Return a key for the running step of a workflow: the same in each attempt, and in no other step of any run.

    Give it to outside services as their idempotency key. It also works in the actors that the step calls. Raises
    TypeError elsewhere.
    """
    id = "" if (call := current_call.get()) is None else call.identify()
    if call is not None and is_from_key(id):  # its idempotency key has taken the place of the step's
        return sha256(f"{call.reference} {id}".encode()).hexdigest()[:32]
    if not (key := origin_of(id)):
        raise Misuse("`step_key()` works only in a function that a workflow runs by `self.context.step`")
    return key


_INTERRUPTED = texts_of(InvocationFailed("the step was interrupted after a transaction of it had committed"))


class _StepCall(ActorCall):
    """The caller of the calls that a step makes beside its actor. It holds no turn, so they may come back to it."""

    __slots__ = ("holds_actors", "source")

    source: tuple[str, int]  # the `Ledger.name_of` its request, and the number of its attempt

    def identify(self) -> str:
        """Work out the id at its first use: most steps need none."""
        self.id = self.id or f"{key_for(self.source[0])}/{self.source[1]}"
        return self.id

    def add_job(self, job: Job) -> None:
        """Keep no job: nothing waits for a thread that outlives the step."""


class _ActorStepCall(_StepCall):
    __slots__ = ()

    transaction_prefix = PROTECTED


class _Unsaved(SerializationError):
    """The step has run, and its result cannot be saved. Another attempt would only repeat its effect."""


class _NoSlot(Exception):
    """The step's transaction has yielded; see `Slots`."""


class _NotBegun(Exception):
    """The step must not begin now. That is no attempt: its execution decides again whether and where it runs."""


class StepAttempt:
    """`run` needs a task of its own. mark: see `ChildStarts.mark`."""

    waits: Waits
    _call: _StepCall
    _slots: Slots
    _failed_at = 0
    _waits_for_child = False
    #: Its request, once a function has begun whose effect cannot be undone.
    outside: Request | None = None

    def __init__(self, owner: Execution, request: Request, mark: int) -> None:
        self._owner = owner
        self._activation = owner.activation
        self._request = request
        self._mark = mark
        self._step: Step = request.step
        self._number = 1 + (0 if request.row is None else request.row.attempts)
        self._row: StepRow | None = None  # the last one that it has written
        self._entries = self._fresh = 0  # how often its transaction has begun; the last time with a new limit
        self._raised: BaseException | None = None  # in its turn
        self._calls = [] if request.row is None else request.row.calls
        self._is_put_off = self._is_saved = False
        self._in_line_for: AddressableReference | None = None
        self._transaction: LocalRun | None = None  # its last one
        self._made: MadeCalls | None = None
        self._receipt: LocalRun | None = None  # the transaction that commits one
        self._has_receipts = self._step.place is Place.CALL and self._activation.workflows.has_receipts()

    async def run(self) -> StepRow | str | None:
        """Make the attempt. Return its row, or the unsaved result of an outside step. Raises OrbitError or Moved."""
        owner, activation, step = self._owner, self._activation, self._step
        await activation.saved()
        kind = _ActorStepCall if self._has_receipts else _StepCall
        call = self._call = kind(activation.system, activation.cell.reference, owner.run.method)
        row = self._request.row
        call.source = owner.ledger.name_of(self._request), self._number + (0 if row is None else row.spent)
        call.attempt = Attempt.AGAIN if self._request in owner.doubtful else Attempt.FIRST
        call.holds_actors = step.place is not Place.OUTSIDE
        current_call.set(call)
        activation.workflows.launchers.enter(owner.run.launcher)
        current_workflow.set(activation.turns)
        limit = self._limit = asyncio.Timeout(None)
        self.waits = StepWaits(limit, step.timeout)
        holder = slot_holder(self._request, owner.run)
        if holder.ticket or holder.parent:
            self.waits.lend = partial(Queueing(activation).keep_lending, holder)
        current_waits.set(self.waits)
        owner.under_way[self] = None
        try:
            if owner.starts.unconfirmed and not await self._wait_for_children():
                return None
            with activation.workflows.observer.attempt(activation.cell.reference, owner.run, self._request.name):
                if step.place is Place.OUTSIDE:
                    try:
                        return await self._outside(call, limit)
                    except _NotBegun:
                        return None
                async with limit:
                    await self._in_cluster(limit)
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:
            if (task := asyncio.current_task()) is None or task.cancelling() or not self._is_own(error, limit):
                raise
            if self._receipt is not None and isinstance(error, TransactionInDoubt):
                raise
            failure = self._late() if limit.expired() and isinstance(error, builtins.TimeoutError) else error
            self._failed_at = activation.now()
            while not await activation.turn(lambda _: self._save_failure(failure, is_late=limit.expired())):
                await self._leave_gap()
        else:
            if self._receipt is not None:
                await activation.save(self._redeem)
            call.holds_actors = False
            for wait in call.afterwards:
                self._is_saved = True
                await wait(math.inf)
        finally:
            del owner.under_way[self]
            self._transaction = None  # its `save` refers to this attempt
            self.waits.close()
            call.end()
        return self._row

    @property
    def problem(self) -> str:
        """For which child or busy actor it waits, if any."""
        if self._waits_for_child:
            return f"the {self._request} waits for the start of {self._owner.starts.awaited}"
        if self._is_saved:
            return f"the {self._request} has stopped a run, and waits until that has reached all its children"
        actor = self._in_line_for or self.waits.busy_actor
        return "" if actor is None else f"the {self._request} waits in the backlog of {quote(str(actor))}"

    @property
    def is_in_line(self) -> bool:
        """Whether it waits for an actor before it begins."""
        return self._waits_for_child or (self._step.place is not Place.OUTSIDE and self._limit.when() is None)

    @property
    def _is_wanted(self) -> bool:
        """Whether the step may still begin on this node, after it has had to wait."""
        if self._activation.workflows.is_draining or self._owner.has_unread_cancel:
            return False
        return self._owner.is_pending(self._request)

    async def _wait_for_children(self) -> bool:
        """Wait until the run's earlier children can get signals. Return whether the step may begin."""
        self._waits_for_child = True
        await self._owner.starts.wait(self._mark, self._step.callee, lambda: self._is_wanted)
        self._waits_for_child = False
        return self._is_wanted

    def _identify(self, call: ActorCall) -> None:
        """Give the step's own calls the ids that they had before a crash, as a retried method does."""
        call.id, call.attempt = self._call.identify(), self._call.attempt

    @property
    def _key(self) -> str:
        return self._call.identify().partition("/")[0]

    @property
    def _has_yielded(self) -> bool:
        return self._transaction is not None and self._transaction.has_yielded

    def _start(self, limit: asyncio.Timeout) -> None:
        self._entries += 1
        step_limit.set(limit)
        if limit.when() is None or (self._has_yielded and not limit.expired()):
            self._fresh = self._entries
            limit.reschedule(self._activation.cell.loop.time() + (self._step.timeout or LONGEST_SHARED_STEP))

    def _text_of(self, result: object) -> str:
        request = self._request
        try:
            return text_of(result, request.form, request.result_name)
        except SerializationError as error:
            advice = "" if request.form else "; annotate what its function returns, or return JSON values"
            raise _Unsaved(error.message + advice) from error

    def _write(self, result: str = "", error: tuple[str, str] | None = None, *, is_applied: bool = False) -> None:
        """Write the step's outcome in the running turn, or make it for its receipt."""
        row = self._owner.ledger.row_for(self._request, "completed" if error is None else "failed")
        if self._row is None:
            self._owner.ledger.reserve(self._request)
        else:  # a method has had its effect, so it stays ahead of the outcomes that came meanwhile and may cancel it
            row.number = self._row.number
        row.attempts, row.result = self._number, result
        row.stamp = "" if self._request.form is None else self._request.form.stamp()
        if error is not None:
            row.problem, row.error = error
            row.calls, row.is_applied = self._calls, is_applied
            if self._failed_at:
                self._owner.ledger.date(self._request, row, self._failed_at)
        if self._receipt is None:
            self._activation.rows.save_step(self._owner.run, row, self._row or self._request.row)
        self._row = row

    # ------------------------------------------------------------ the four places

    async def _outside(self, call: ActorCall, limit: asyncio.Timeout) -> str:
        if self._request in self._owner.withdrawn:  # the code has chosen to wait for it only since then
            self._owner.withdrawn.remove(self._request)
            raise InvocationFailed(f"the run's cancellation has interrupted the {self._request}")
        if self._step.is_async:
            self.outside = self._request
        work = self._step.call if self._step.is_async else partial(self._on_thread, call)
        if self._step.timeout is None:
            return self._text_of(await work())
        async with limit:
            self._start(limit)
            return self._text_of(await work())

    async def _on_thread(self, call: ActorCall) -> object:
        threads = self._activation.cell.shared.threads
        task = cast("asyncio.Task[None]", asyncio.current_task())

        def may_begin() -> bool:
            if task.cancelling() or not self._is_wanted:
                return False
            self.outside = self._request
            return True

        job = threads.submit(call, self._step.call, Lane.STEP, may_begin)
        try:
            await asyncio.shield(job.done)
        except asyncio.CancelledError:
            if not self._limit.expired():
                threads.keep_place(job)
            raise
        finally:
            job.abandon()
        if self.outside is None:
            raise _NotBegun
        result = job.result()
        return await result if inspect.isawaitable(result) else result

    async def _in_cluster(self, limit: asyncio.Timeout) -> None:
        """Run a step that needs actors, once they have room. If the node drains by then, leave it to another."""
        activation, step, workflows = self._activation, self._step, self._activation.workflows
        cell = activation.cell
        timer: asyncio.TimerHandle | None = None
        slots = self._slots = Slots(workflows.turns, workflows.locks, cell.reference, self._request.began, step.callee)

        async def in_turn(call: ActorCall, *, may_wait: bool = True) -> bool:
            if timer is not None:
                timer.cancel()
            if self._owner.has_unread_cancel and not self._entries:  # it was ahead in the mailbox
                return False
            if may_wait and not self._entries and self._owner.has_news:
                self._owner.poke(CANCEL)  # news may cancel this step, and must not starve it: so it waits once
                return True
            activation.step_in_turn = self._key if step.place is Place.TURN else ""
            try:
                await self._in_turn(call, limit)
            finally:
                activation.step_in_turn = ""
            return False

        if workflows.steps >= activation.cell.shared.max_accepted:
            self._is_put_off = True
            raise OverloadedError(f"{workflows.steps} other steps are under way on its node")
        workflows.steps += 1
        try:
            while await self._admit():
                if step.place is Place.CALL:
                    await self._beside_turn(limit)
                    return
                if self._entries:
                    timer = cell.loop.call_later(_OWN_TURN, slots.leave_callees)
                with suppress(_NoSlot):
                    if await activation.turn(in_turn, is_step=True) and await self._leave_gap():
                        await activation.turn(partial(in_turn, may_wait=False), is_step=True)
                    return
        finally:
            workflows.steps -= 1
            slots.leave()

    async def _admit(self) -> bool:
        """Wait for the next slot, and return whether the step may begin. Raises OverloadedError."""
        self._in_line_for = self._slots.wanted or self._slots.own
        try:
            await self._slots.enter()
        except OverloadedError:
            self._is_put_off = True
            raise
        finally:
            self._in_line_for = None
        return await self._leave_gap()

    async def _leave_gap(self) -> bool:
        """Wait until the run has looked for its cancellation and other news. Return whether the step may begin."""
        while not self._activation.workflows.is_draining:
            # A run takes them only between two outcomes, so a line of its steps must leave a gap.
            if not self._owner.has_unread_cancel:
                return True
            if not self._failed_at:  # a step that has failed holds no slot
                self._slots.leave_callees()
            await asyncio.sleep(_FOR_CANCEL)
        return False

    async def _in_turn(self, call: ActorCall, limit: asyncio.Timeout) -> None:
        try:
            if self._step.place is Place.TRANSACTION:
                self._identify(call)
                try:
                    await self._transact(limit, self._save_in_transaction)
                except TransactionAborted:
                    if self._has_yielded and not limit.expired():
                        limit.reschedule(None)
                    if self._slots.wanted is not None:
                        raise _NoSlot from None
                    raise
                return
            self._start(limit)
            self._row = None  # an earlier run of this turn was rolled back
            # A transaction of the method commits this row, and with it that the method must not run again.
            self._write(error=_INTERRUPTED, is_applied=True)
            self._identify(call)
            self._made = MadeCalls(self._activation.cell.shared.catalog, self._activation.turns.records, self._calls)
            call.intercept = self._made.make
            result = self._step.call()
            self._write(self._text_of(await result if inspect.isawaitable(result) else result))
            self._owner.poke()  # ahead of the journal, so that what the code asks for next joins this commit
        except Exception as error:
            self._raised = call.refused = error  # the workflow gets it as it is
            raise
        finally:
            if self._step.place is Place.TURN:  # the next one need not wait for this one's commit
                self._slots.leave()
            call.id, call.attempt, call.intercept = "", Attempt.FIRST, None  # the row is its answer

    async def _beside_turn(self, limit: asyncio.Timeout) -> None:
        activation, savers = self._activation, self._activation.savers
        token = f"{self._key}/{activation.turns.activation.epoch}/{id(self)}"

        async def save(result: str) -> None:
            transaction, mailbox = cast(LocalRun, self._transaction), activation.cell.mailbox
            if self._has_receipts and not mailbox.is_idle and mailbox.holder != transaction.attempt:
                if not limit.expired():
                    limit.reschedule(None)  # no lock makes anybody wait for this commit, so its end must be seen
                self._receipt = transaction
                await self._save_in_transaction(result)
                activation.receipts.open[transaction.attempt.id] = self._owner.run.uid
                transaction.save = partial(activation.receipts.commit, self._owner.run, cast(StepRow, self._row))
                return
            savers[token] = lambda: self._save_in_transaction(result)
            await activation.system.invoke(activation.cell.reference, WORKFLOW, ["save", token], timeout=_PATIENCE)

        try:
            await self._transact(limit, save)
        finally:
            savers.pop(token, None)

    def _redeem(self) -> None:
        row = cast(StepRow, self._row)
        self._activation.rows.save_step(self._owner.run, row, self._request.row)
        self._activation.record(receipt_name(self._owner.run, row))
        self._forget_receipt()

    def _forget_receipt(self) -> None:
        if self._receipt is not None:
            self._activation.receipts.open.pop(self._receipt.attempt.id, None)
            self._receipt = None

    async def _transact(self, limit: asyncio.Timeout, save: Any) -> None:
        async def step() -> None:
            self._start(limit)
            self._transaction = cast(LocalRun, cast(Scope, current_scope.get()).run)
            self._transaction.save = partial(self._commit, self._transaction.outside)
            if self._step.place is Place.TRANSACTION:
                self._transaction.may_call = self._slots.may_call
            self._owner.ledger.settle(self._request, None)
            self._owner.poke()
            self._row = None
            self._forget_receipt()
            await save(self._text_of(await self._step.call()))

        await self._activation.system.run_transaction(step, (), timeout=_PATIENCE)

    def _commit(self, outside: Sequence[object], changes: ChangeSet) -> Awaitable[None]:
        may_go_on = not (outside or self._limit.expired())
        if may_go_on and (commit := self._owner.commit_ahead(self._request, cast(StepRow, self._row), changes)):
            self._limit.reschedule(None)  # the code has its result, so the step can no longer be late
            return commit
        return self._activation.turns.records.commit(changes)

    async def _save_in_transaction(self, result: str) -> None:
        if not self._owner.is_pending(self._request):
            raise InvocationFailed.because("the workflow no longer waits for this step")
        self._write(result)

    # ------------------------------------------------------------ failures

    def _is_own(self, error: BaseException, limit: asyncio.Timeout) -> bool:
        """Return whether the step has failed, and not its actor or node."""
        if self._waits_for_child:
            return isinstance(error, ChildNotStarted)
        if self._step.place in (Place.OUTSIDE, Place.CALL) or error is self._raised or limit.expired():
            return True
        return self._is_put_off or isinstance(error, InvocationFailed | UniqueViolation)

    def _late(self) -> TimeoutError:
        problem = f"the {self._request} did not end in {self._step.timeout or LONGEST_SHARED_STEP:g} s"
        return TimeoutError(problem, retryable=False)

    def _is_passing(self, error: BaseException, *, is_late: bool) -> bool:
        """Return whether the cluster could not serve a transaction or start a child, which counts as no attempt."""
        if self._waits_for_child:
            return True
        if self._step.place not in (Place.CALL, Place.TRANSACTION):
            return False
        if is_late:  # a `timeout` ends a lasting outage, but not the failover after a run that was undone
            return self._entries > 1 if self._step.timeout is None else 1 < self._fresh < self._entries
        if isinstance(error, TransactionInDoubt | AddressableNotFound):
            return self._step.timeout is None or isinstance(error, TransactionInDoubt)
        return isinstance(error, OrbitError) and error.retryable and not isinstance(error, TimeoutError)

    def _is_worth_retry(self, error: BaseException) -> bool:
        try:
            return not isinstance(error, Misuse) and (self._step.retry_if is None or bool(self._step.retry_if(error)))
        except Exception:  # noqa: BLE001  # the step fails with its own exception
            _log.exception("`retry_if` of the %s has raised, so the step is not tried again", self._request)
            return False

    async def _save_failure(self, error: BaseException, *, is_late: bool) -> bool:
        """Save the failure or the next retry, in a turn. Return False if the run must first take earlier news."""
        owner, request, step, now = self._owner, self._request, self._step, self._activation.now()
        self._forget_receipt()
        calls = self._calls if self._made is None else await self._made.to_save()
        if self._row is not None:
            self._row = await self._activation.rows.step(owner.run, self._row.number)
        if (self._row is not None and self._row.status == "completed") or not owner.is_pending(request):
            return True
        request.cause, retries = error, step.retries
        self._calls, is_applied = calls or [], calls is None or self._row is not None or isinstance(error, _Unsaved)
        if not (is_applied or calls) and await owner.let_news_pass(request, self._failed_at):
            return False
        if is_late and step.timeout is None and step.place is not Place.TURN:
            retries = max(retries, _AFTER_SILENCE)
        if is_passing := self._is_put_off or self._is_passing(error, is_late=is_late):
            least = _ON_DISK if self._is_put_off else _SHORTEST_PAUSE
            pause = min(max((now - request.began) // 2, least), _LONGEST_PAUSE)
        elif self._number <= retries and not is_applied and self._is_worth_retry(error):
            pauses = Backoff(step.backoff, max(step.backoff, _LONGEST_BACKOFF), growth=2.0)
            pause = int(1000 * pauses.after(self._number, random.random()))
        else:
            told = SerializationError(error.message) if isinstance(error, _Unsaved) else error
            self._write(error=texts_of(told), is_applied=is_applied)
            return True
        row = self._row = owner.ledger.row_for(request, "retrying")
        row.attempts, row.due = self._number - is_passing, now + pause
        row.problem, row.calls = texts_of(error)[0], self._calls
        self._activation.rows.save_step(owner.run, row, request.row)
        where = quote(str(self._activation.cell.reference)), quote(owner.run.id)
        _log.info("%s, run %s: the %s is tried again in %.1f s: %s", *where, request, pause / 1000, row.problem)
        return True
