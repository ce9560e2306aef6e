"""One attempt of a transaction: on the node that coordinates it, and as the nodes of its actors see it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from orbit_lite._base.runtime.futures import when_done
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.actors.backlog.waits import SPARE, current_waits, has_spare_time
from orbit_lite.actors.call import current_call
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.store.answers import LASTING
from orbit_lite.actors.transactions.coordinator import CANCELLED, Coordinator, State, is_abandoned
from orbit_lite.actors.transactions.ports import OtherCoordinators
from orbit_lite.actors.turns.scope import scope_of
from orbit_lite.actors.turns.unserved import OUTAGE, reason_of
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.errors import (
    ClusterError,
    CommitRefused,
    ConfigurationError,
    Executed,
    InternalError,
    InvocationFailed,
    NetworkError,
    OrbitError,
    StateUnknown,
    TransactionAborted,
    TransactionInDoubt,
    UniqueViolation,
    quote,
)
from orbit_lite.model import (
    AddressableReference,
    Attempt,
    InvocationRequest,
    Json,
    JsonText,
    NodeId,
    Outcome,
    TransactionOperation,
    TransactionView,
)
from orbit_lite.model.participation import Held, Tentative, TransactionContext
from orbit_lite.model.records import Change, ChangeSet

if TYPE_CHECKING:
    from orbit_lite.actors.transactions.driver import Transactions
    from orbit_lite.actors.transactions.enlistment import OwnActor


#: The states in which the coordinator alone can abort an attempt.
_OPEN = (State.RUNNING, State.WOUNDED)
#: Milliseconds after the first attempt from which a retry may follow the loss of a node. No node is replaced sooner.
_LATE_MS = 500


class LocalRun:
    """One attempt of a transaction that this node coordinates. It makes the actor calls, and commits or rolls back.

    It implements `Run`. The transaction's function may run on this node. This object also serves the requests of
    clients, and of actors on other nodes, that act within the attempt.
    """

    def __init__(self, transactions: Transactions, attempt: TransactionContext, *, is_named: bool) -> None:
        self.owner = transactions.owner
        self.attempt = attempt
        self.since = attempt.since
        # So long after the first attempt, a node may have been lost in between.
        self._calls_are = Attempt.AGAIN if time.time_ns() // 1_000_000 - attempt.since > _LATE_MS else Attempt.FIRST
        #: The nodes to which calls were sent.
        self.reached: dict[NodeId, None] = {}
        #: How the ids of its calls begin; see `origin_of`.
        self.origin = ""
        #: If set, it is called instead of `Records.commit`, even if nothing has changed.
        self.save: Callable[[ChangeSet], Awaitable[None]] | None = None
        self._transactions = transactions
        self._is_named = is_named
        self._waits = current_waits.get()
        #: Is asked before each call. If it returns False, the attempt is aborted and runs again.
        self.may_call: Callable[[AddressableReference], bool] | None = None
        #: Whether an older transaction or the loss of a node has undone its work.
        self.has_yielded = False
        self.afterwards: Sequence[Callable[[float], Awaitable[None]]] = ()
        self._aliases: list[str] = []
        self._coordinator = Coordinator(attempt, transactions.tally)
        self._enlisted: OwnActor | None = None
        self._callers: list[asyncio.Task[Any]] = []
        self._cut: set[asyncio.Task[Any]] = set()
        #: The operations of participants outside the cluster's log.
        self.outside: list[TransactionOperation] = []

    @property
    def state(self) -> State:
        """The state of this attempt of the transaction, such as RUNNING or COMMITTED."""
        return self._coordinator.state

    def view(self) -> TransactionView:
        """Return a description of the attempt for status reports."""
        return TransactionView.of(self.attempt, self.state.value, self._coordinator.actors)

    def enlist(self, actor: OwnActor, held: Held) -> None:
        """Make the actor whose method has begun this transaction a participant of the transaction.

        The actor must already be locked for this attempt, and `held` describes that lock.
        """
        self._enlisted = actor
        self._coordinator.hold(held)

    def include(self, target: AddressableReference, operation: str, data: Json) -> None:
        """Add an operation to the transaction, for the external participant `target`.

        Such a participant keeps its data outside the cluster's log. It carries out the operation when the transaction
        commits.
        """
        if self._transactions.commit_outside is None:
            raise ConfigurationError("only nodes with consensus can include others in a transaction")
        self.outside.append(TransactionOperation(str(len(self.outside) + 1), target, operation, data))
        if (scope := scope_of(self.owner)) is not None:
            self._coordinator.calls.note_change(scope.call_id)

    # ------------------------------------------------------------ calls

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor within the transaction, and return the parsed result. Raises OrbitError."""
        scope = scope_of(self.owner)
        attempt, caller = (self.attempt, scope.call_id) if scope is not None and scope.is_method else (None, "")
        request = InvocationRequest(reference, method, render_arguments(args), transaction=attempt, call_id=caller)
        return parse_result(await self.call(request, timeout=timeout), method=method)

    async def call(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        """Call an actor within this attempt of the transaction, and return the JSON result. Raises OrbitError.

        The request names the attempt if an actor's method makes the call, and not if the transaction's function does.
        A method's request has the id of that method's own call as its `call_id`.
        """
        is_of_method = request.transaction is not None
        caller = request.call_id if is_of_method else ""
        if self._enlisted is not None:
            self._enlisted.before_call(request.reference)
        if self.may_call is not None and self._coordinator.is_running and not self.may_call(request.reference):
            self.wound()
        id = self.origin + next(self._transactions.ids)
        request = InvocationRequest(
            request.reference,
            request.method,
            request.arguments,
            transaction=self.attempt,
            call_id=id,
            attempt=self._calls_are,
        )
        self._coordinator.begin_call()
        if caller:
            self._coordinator.calls.add(id, caller)
        held, flaw = None, CANCELLED
        try:
            result = await self._call_interruptibly(request, timeout)
            held, flaw = result.held if isinstance(result, Tentative) else None, ""
            return result
        except OrbitError as error:
            self._coordinator.calls.note_failure(request)
            if isinstance(error, TransactionAborted) and not error.retryable:
                self._coordinator.spoil(error.message)
            held = next((detail for detail in error.details if isinstance(detail, Held)), None)
            is_certain = held is not None or error.executed is Executed.NO
            self.has_yielded |= not is_certain and isinstance(error, NetworkError | ClusterError)  # to a node's end
            flaw = "" if is_certain else f"a call of it may have run: {error}"
            if not flaw and isinstance(error, InvocationFailed) and reason_of(error) == OUTAGE:
                flaw = error.message  # the method was interrupted, and its earlier calls must not commit without it
            error.details = tuple(detail for detail in error.details if detail is not held)
            if flaw and is_of_method and self._coordinator.is_running and reason_of(error) != OUTAGE:
                # Another attempt follows, whatever the method does. So it must not handle a timeout, for example.
                raise _unknown_call(self.attempt, error) from error
            raise
        finally:
            if self._coordinator.end_call(held, flaw, caller) and held is not None:
                self._transactions.undo([held.home], self.attempt)

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Begin or end the nested transaction whose id is `transaction`; see `Joined.nest`.

        Pass None as `result` to begin it. If the returned outcome is committed, a transaction with this id has already
        run, and the caller must not run it again.

        Pass the nested transaction's JSON result to end it.
        """
        if result is not None:
            self._coordinator.end_nested(transaction, result)
            return Outcome(is_committed=False)
        begun = await self._transactions.records.begin(transaction)
        return begun if isinstance(begun, Outcome) else self._coordinator.begin_nested(transaction, begun)

    async def _call_interruptibly(self, request: InvocationRequest, timeout: float | None) -> JsonText:
        """Make an actor call for this transaction, in a way that lets an older transaction interrupt the call.

        An older transaction aborts this one by calling `wound`, which cancels the task that makes the call. This method
        then raises TransactionAborted instead of CancelledError.
        """
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("a transaction's calls need a task")
        cancels = task.cancelling()
        self._callers.append(task)
        if has_joined := self._waits is not None and current_waits.get() is None:  # see `RemoteRun.invoke`
            current_waits.set(self._waits)
            timeout = None if timeout and has_spare_time(request, timeout) else timeout
        try:
            return await self._transactions.call(request, timeout)
        except asyncio.CancelledError:
            if task in self._cut:
                self._cut.discard(task)
                if task.uncancel() <= cancels:
                    raise self._coordinator.refusal() from None
            raise
        finally:
            self._callers.remove(task)
            if has_joined:
                current_waits.set(None)

    # ------------------------------------------------------------ the end

    def spoil(self, flaw: str) -> None:
        """Make the transaction fail without a commit or a retry. `flaw` says why."""
        self._coordinator.spoil(flaw)

    def wound(self) -> None:
        """Abort this attempt in favour of an older transaction. The transaction's function will then run again.

        This has no effect if the attempt's commit has already been sent to the log.
        """
        if self._coordinator.wound():
            self.has_yielded = True
            self._cut_calls()
            self._undo()

    def _cut_calls(self) -> None:
        for task in self._callers:
            if task not in self._cut:
                self._cut.add(task)
                task.cancel()

    def _undo(self) -> None:
        """Release all locks that this attempt of the transaction may hold. Other nodes are told in the background."""
        self._transactions.undo({**self._coordinator.homes, **self.reached}, self.attempt)

    async def commit(self, result: str) -> Outcome:
        """Commit the attempt's changes with the function's JSON result, and return the outcome; see `Run.commit`."""
        try:
            return await self._commit(result)
        except TransactionAborted as error:
            self.has_yielded |= error.retryable and not self.outside
            await self.abandon()
            await self._check_nested()
            raise

    async def _check_nested(self) -> None:
        """Raise a TransactionAborted that is not retryable, if a nested transaction may no longer commit.

        That happens if someone has meanwhile called `outcome` with the nested transaction's id. They were told that it
        has not committed, and that answer must stay true.
        """
        for inner in self._coordinator.nested.values():
            await self._transactions.records.begin(inner.id, inner.begun)

    def _add_alias(self, nested_id: str) -> None:
        """Let a nested transaction that has begun end with this attempt, and have its result."""
        self._aliases.append(nested_id)

    async def _commit(self, result: str) -> Outcome:
        for alias in self._aliases:
            self._coordinator.end_nested(alias, result)
        has_ids = self._is_named or bool(self._coordinator.nested)
        if self._enlisted is not None and self._coordinator.is_running:
            is_commit = has_ids or bool(self.outside) or self._coordinator.has_changed
            self._coordinator.hold(self._enlisted.written(is_commit=is_commit))
        problem = self._coordinator.write_problem
        if problem and (has_ids or self.save or self.outside or self._coordinator.has_changed):
            self._coordinator.spoil(problem)
        changes = self._coordinator.propose(result)
        if has_ids:
            nested = tuple(replace(inner, result=inner.result + LASTING) for inner in changes.nested)
            changes = replace(changes, result=result + LASTING if self._is_named else result, nested=nested)
        if self.outside:
            proposal = future_of(self._commit_outside(changes))
        elif not (has_ids or self.save) and all(change.version == change.read for change in changes.changes):
            return await self._end_reading(result)
        else:
            proposal = future_of((self.save or self._transactions.records.commit)(changes))
        when_done(proposal, self._decided)
        return await self._learn(proposal, changes)

    async def _commit_outside(self, changes: ChangeSet) -> None:
        """Commit a transaction in which participants outside the cluster's log take part, by two-phase commit.

        `changes` are committed once all those participants have prepared. Raises the same errors as `Records.commit`.
        """
        commit = self._transactions.commit_outside
        if commit is None:
            raise InternalError("somebody outside takes part, and nobody can tell them")

        violations: list[UniqueViolation] = []

        async def own(marker: Change) -> None:
            try:
                save = self.save or self._transactions.records.commit
                await save(replace(changes, changes=(*changes.changes, marker)))
            except UniqueViolation as violation:
                violations.append(violation)
                raise

        try:
            await commit(self.outside, own)
        except TransactionAborted as error:
            if violations:
                raise violations[0] from None
            raise CommitRefused(error.message, retryable=error.retryable) from error
        except TransactionInDoubt as error:
            raise StateUnknown(error.message) from error

    async def _learn(self, proposal: asyncio.Future[None], changes: ChangeSet) -> Outcome:
        name = changes.transaction
        try:
            done = Wakeup(proposal.get_loop())  # the caller may leave; the proposal continues
            when_done(proposal, done.fire)
            await done
            proposal.result()
        except CommitRefused as error:
            with suppress(OrbitError):  # the next attempt asks again
                if self._is_named and (known := await self._transactions.recall(name)) is not None:
                    return known
            if isinstance(error, UniqueViolation):
                raise
            raise TransactionAborted(error.message, retryable=error.retryable) from error
        except StateUnknown as error:
            problem = f"nobody knows whether transaction {quote(name)} has committed; ask for its outcome"
            raise TransactionInDoubt(f"{problem}: {error.message}") from error
        if (call := current_call.get()) is not None:
            call.has_counted = True
        self.afterwards = self._transactions.after_commit(changes)
        return Outcome(is_committed=True, result=changes.result.removesuffix(LASTING))

    def _decided(self, proposal: asyncio.Future[None]) -> None:
        error = StateUnknown("the node was stopped") if proposal.cancelled() else proposal.exception()
        if error is None or isinstance(error, CommitRefused):
            self._coordinator.decide(is_committed=error is None)
        self._transactions.forget(self.attempt, is_aborted=self.state is State.ABORTED)
        if self.state is State.ABORTED:
            self._undo()
        elif error is None and not self._transactions.records.reports_commits:
            for home in self._coordinator.homes:
                self._transactions.report(home, self.attempt, self._coordinator.changes_at(home))

    async def _end_reading(self, result: str) -> Outcome:
        """End a transaction's attempt that has only read actors: release its locks, and return its outcome.

        The reads are consistent only if the attempt has kept all its locks until now. So raise TransactionAborted if a
        node has lost one of these locks.
        """
        self._transactions.forget(self.attempt, is_aborted=True)
        is_whole = await self._transactions.roll_back(self._coordinator.homes, self.attempt)
        self._coordinator.decide(is_committed=is_whole)
        if not is_whole:
            raise _lost_lock()
        return Outcome(is_committed=True, result=result)

    async def roll_back(self) -> None:
        """Undo the attempt after its function raised. Raises TransactionAborted if its reads may be inconsistent."""
        if self.state not in _OPEN:
            return
        refusal = self._coordinator.doubt()
        self._transactions.forget(self.attempt, is_aborted=True)
        if self._coordinator.give_up():
            homes = self._coordinator.homes
            self._cut_calls()
            if unsure := [node_id for node_id in self.reached if node_id not in homes]:
                self._transactions.undo_elsewhere(unsure, self.attempt)
            if not await self._transactions.roll_back(homes, self.attempt):
                refusal = refusal or _lost_lock()
        await self._check_nested()
        if refusal is not None:
            raise refusal

    async def abandon(self) -> None:
        """End the transaction's attempt, without waiting for other nodes.

        The attempt is rolled back, unless its commit has already been sent to the log.
        """
        if self.state in _OPEN:
            self._transactions.forget(self.attempt, is_aborted=True)
            if self._coordinator.give_up():
                self._cut_calls()
                self._undo()
        enlisted, self._enlisted = self._enlisted, None
        if enlisted is not None:
            enlisted.leave()


def _unknown_call(attempt: TransactionContext, error: OrbitError) -> TransactionAborted:
    return TransactionAborted(f"transaction {quote(attempt.id)}: a call of it may have run: {error}", retryable=True)


def _lost_lock() -> TransactionAborted:
    return TransactionAborted("an actor that the transaction had read lost its lock", retryable=True)


class RemoteRun:
    """A proxy for an attempt of a transaction that another node coordinates.

    When the transaction calls an actor on this node, the actor's method makes its own actor calls through this proxy.
    """

    def __init__(self, owner: object, others: OtherCoordinators, attempt: TransactionContext, call_id: str) -> None:
        self.owner = owner
        #: Why the transaction must not commit. Empty if it may commit.
        self.flaw = ""
        self._attempt = attempt
        self._call_id = call_id
        self._others = others

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor within the transaction, through its coordinator. Raises OrbitError."""
        arguments = render_arguments(args)
        request = InvocationRequest(reference, method, arguments, transaction=self._attempt, call_id=self._call_id)
        if timeout is None and current_waits.get() is not None:
            timeout = SPARE  # the coordinator keeps the limit
        try:
            result = await self._others.join(request, timeout=timeout)
        except BaseException as error:
            if is_abandoned(error):
                self.flaw = self.flaw or CANCELLED
                if isinstance(error, OrbitError):  # as in `LocalRun.call`: the method must not handle it
                    raise _unknown_call(self._attempt, error) from error
            raise
        return parse_result(result, method=method)

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Ask the coordinator to begin or end the nested transaction whose id is `transaction`.

        Pass None as `result` to begin it, and its JSON result to end it.
        """
        return await self._others.nest(self._attempt, transaction, result)

    def spoil(self, flaw: str) -> None:
        """Make the transaction fail without a retry. `flaw` says why.

        The coordinator on the other node learns of this later, in the reply of the running actor method.
        """
        if self.flaw in ("", CANCELLED):
            self.flaw = flaw
