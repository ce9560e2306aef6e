"""One actor on this node: its mailbox, its instance while it is active, and its hooks.

A method runs in its caller's task, once the mailbox gives the call its turn. So a call needs no task of its own, a
cancelled caller cancels its method, and the method sees the caller's context variables. Hooks run in tasks of their
own, because a caller that leaves must not end them. A call that leaves a thread behind keeps its turn until that ends.

The instance comes and goes with activation; the cell stays as long as calls wait, so none is lost in between.

An actor with a `state` has a `DurableTurn` for each activation. The cell decides when calls run and when replies leave;
the durable turn decides what is saved. A call goes there once, by `perform`; at its end the cell only looks at the
commit that its reply must wait for, and whether the actor can go on. Transactions use `tentative`, `propose` and
`decide`.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import aclosing
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from orbit_lite._actors.actor_config import ActorConfig
from orbit_lite._actors.call import RUNNING, ActorCall, Stage, current_call
from orbit_lite._actors.calls.claims import Claims
from orbit_lite._actors.calls.failures import lease_over, method_failed
from orbit_lite._actors.calls.in_flight import InFlight
from orbit_lite._actors.calls.mailbox import BUSY, Mailbox, MailboxState
from orbit_lite._actors.calls.ownership import Ownership
from orbit_lite._actors.calls.places import Places
from orbit_lite._actors.calls.routing import Moved
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.queries.answering import Queries
from orbit_lite._actors.reference import ActorContext
from orbit_lite._actors.registry import ActorRegistry, ActorType, Method
from orbit_lite._actors.subscriptions.feed import Feed
from orbit_lite._actors.transactions.deadlocks import DeadlockDetector
from orbit_lite._actors.transactions.locks import Locks
from orbit_lite._actors.turns.turn import DurableTurn
from orbit_lite._actors.turns.writers import Turn, Turns
from orbit_lite._values.arguments import parse_arguments, parsed_size, render_json
from orbit_lite._values.changes.stamps import UNSTAMPED
from orbit_lite.errors import (
    ClusterError,
    CommitRefused,
    DrainingError,
    Executed,
    InvocationFailed,
    LeaseExpired,
    OrbitError,
    TransactionAborted,
    UniqueViolation,
    quote,
)
from orbit_lite.model import AddressableReference, Change, Held, NodeId, Records, Tentative, TransactionContext
from orbit_lite.model.records import delivery_of
from orbit_lite.telemetry.tracing import step

__all__ = ["Cell", "Surroundings"]

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: Calls up to this many bytes are parsed without counting the memory of their parsed arguments.
_SMALL = 4_096
#: Maximum seconds before a method reruns after its transaction had to yield.
_PAUSE = 0.01


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What the cells of a node share.

    spawn: runs a coroutine as a task, and logs its failure. on_gone: is called once for each cell, when it has closed:
    forget the cell, and let no call enter it. ownership: says which actors may run here. locks: knows which of them
    transactions hold. deadlocks: checks waiting calls for deadlocks. records, claims: None if no actor here has a
    `state`.
    """

    node_id: NodeId
    caller: ActorCaller
    registry: ActorRegistry
    config: ActorConfig
    in_flight: InFlight
    places: Places[Cell]
    spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]
    on_gone: Callable[[Cell], None]
    ownership: Ownership
    locks: Locks | None
    deadlocks: DeadlockDetector
    records: Records | None
    queries: Queries
    serve_workflow: Callable[[Cell, ActorCall, Any], Coroutine[Any, Any, Any]]
    claims: Claims | None = None


class Cell:
    """One actor, which its first call activates.

    reference: as `ActorType.canonical` returns it. epoch: the actor's epoch here; see `Homes.epoch_of`.
    durable: set while an actor with a `state` has an instance.
    """

    __slots__ = (
        "_activation",
        "_deactivation",
        "_gone",
        "_is_dropped",
        "_is_outdated",
        "_is_permanent",
        "_is_unlocking",
        "_late_change",
        "_permit",
        "_refusal",
        "_retire_requested",
        "actor_type",
        "around",
        "born",
        "calls",
        "durable",
        "epoch",
        "instance",
        "last_used",
        "loop",
        "mailbox",
        "reference",
        "time_limit",
        "workflow_calls",
    )

    def __init__(
        self, actor_type: ActorType, reference: AddressableReference, around: Surroundings, *, epoch: int
    ) -> None:
        self.actor_type = actor_type
        self.reference = reference
        self.mailbox = Mailbox(actor_type.mailbox_size(around.config), around.config.mailbox_bytes)
        self.time_limit = actor_type.invocation_timeout(around.config)
        self.calls = self.workflow_calls = 0
        self.loop = asyncio.get_running_loop()  # cached: each call needs it, and a lookup costs a system call
        self.born = self.last_used = self.loop.time()
        self.epoch = epoch
        self.around = around
        self._permit: int | None = None
        self.instance: Any = None
        self.durable: DurableTurn | None = None
        self._activation: asyncio.Task[None] | None = None
        self._deactivation: asyncio.Task[None] | None = None
        self._retire_requested = False
        self._is_dropped = self._is_outdated = False
        self._is_unlocking = False
        self._late_change: Change | None = None  # what the holder has committed while a thread of it still ran
        self._is_permanent = actor_type.idle_timeout(around.config) is None
        self._gone: asyncio.Future[None] | None = None
        self._refusal: OrbitError | None = None  # why the activation has failed

    # ------------------------------------------------------------ calls

    def run(
        self,
        call: ActorCall,
        give: Callable[[object, str], _Result],
        sink: Callable[[_Result], Awaitable[None]] | None = None,
    ) -> Coroutine[Any, Any, _Result]:
        """Wait for the call's turn, run the method, give the turn to the next.

        give: turns the method's result into the caller's. sink: takes each value of a streaming method.
        """
        if self.actor_type.state is None:
            return self.run_turn(call, give, sink)
        if call.method in self.actor_type._workflow_calls and sink is None:
            return self.around.serve_workflow(self, call, give)
        return self.run_saved(call, give, sink)

    async def run_saved(
        self, call: ActorCall, give: Callable[[object, str], _Result], sink: Callable[[_Result], Awaitable[None]] | None
    ) -> _Result:
        """Hold back the reply until the state that it reflects is durable. Rerun a method whose transaction yields."""
        call.identify()
        while True:
            arguments = call.arguments
            try:
                result = await self.run_turn(call, give, sink)
                break
            except OrbitError as error:
                is_aborted = error is call.refused and isinstance(error, TransactionAborted)
                if is_aborted and call.has_counted:
                    reason = f"one of its transactions has committed, and another one has not: {error.message}"
                    raise InvocationFailed.of(call.method, self.actor_type.name, reason) from error
                if not (is_aborted and error.retryable) or sink is not None:
                    if call.commit is not None and call.stage is RUNNING and call.ending is None:
                        await call.wait_for(call.commit, Stage.SAVING)
                    raise
            call.rewind(arguments)  # calls that wait for the actor go first
            await asyncio.sleep(_PAUSE * random.random())
            if call.ending is not None:
                raise call.ending
            if self.mailbox.state is MailboxState.CLOSED:
                raise Moved(f"{quote(str(self.reference))} has left meanwhile")
        if call.commit is not None:
            await call.wait_for(call.commit, Stage.SAVING)
        return result

    async def run_turn(
        self, call: ActorCall, give: Callable[[object, str], _Result], sink: Callable[[_Result], Awaitable[None]] | None
    ) -> _Result:
        """Like `run`, but return before the turn's commit is durable."""
        method = self._method_for(call, gives_many=sink is not None)
        if is_first := self.mailbox.admit(call):
            self.around.places.idle.pop(self, None)
        else:
            await self._wait_turn(call)
        durable, token = self.durable, current_call.set(call)
        try:
            if not is_first and self.epoch and not self.may_run():
                raise self._lease_over(call, Executed.NO)
            call.enter(RUNNING)
            if durable is None:
                work = self._begin(call, method)
            else:
                call.hold = partial(_hold, durable.turns)
                is_locked = call.transaction is not None and self._is_locked_by(call.transaction)
                work = durable.perform(call, method, partial(self._begin, call, method), is_locked=is_locked)
            if sink is not None:
                work = self._pour(call, work, give, sink)
            try:
                result = await work
            except BaseException as error:
                told = self._told(call, error)
                # A transaction is about to commit an answer, and a thread is not rolled back yet.
                if durable is not None and sink is None and not (call.ending or call.jobs or self.mailbox.holder):
                    durable.keep_failure(call, told or error)
                if told is None:
                    raise
                raise told from error
            if call.ending is not None:
                call.was_cut()  # the method returned anyway
            if self.epoch and not self.may_run():
                raise self._lease_over(call, Executed.MAYBE)
            return self._result(call, result, give) if sink is None else give(None, "the result")
        finally:
            current_call.reset(token)
            self.calls += 1
            if durable is not None:
                call.commit = durable.turns.last_commit
            if call.jobs:
                self._wait_for_threads(call)
            else:
                self.end_turn(call)

    def _wait_for_threads(self, call: ActorCall) -> None:
        for job in call.jobs:
            job.abandon()
        ended = Context().run(lambda: asyncio.gather(*(job.done for job in call.jobs)))  # without the call's turn
        ended.add_done_callback(lambda _: self._after_threads(call), context=Context())

    def _after_threads(self, call: ActorCall) -> None:
        """End the turn of a call whose threads have outlived it."""
        if self.durable is not None:
            self.durable.turns.restore()
        self.end_turn(call)

    def _method_for(self, call: ActorCall, *, gives_many: bool) -> Method:
        """Return the call's method. Raises InvocationFailed if there is none for it, or if it would wait for itself."""
        try:
            method = self.actor_type.methods.get(call.method) or self.actor_type.method(call.method)
            if method.gives_many is not gives_many:
                raise method.refuse_form()
            if call.parent is not None and not self.actor_type.is_reentrant:
                call.refuse_circle()
        except OrbitError:
            self.close_unused()
            raise
        call.is_reading = method.is_read_only and call.transaction is None
        return method

    def close_unused(self) -> None:
        """Close a cell that was made for a refused call: nothing else would ever end it."""
        if self.mailbox.state is MailboxState.NEW and not self.mailbox.depth:
            self.mailbox.begin()
            self._close(_leaving())

    async def _wait_turn(self, call: ActorCall) -> None:
        turn = call.turn = self.loop.create_future()
        call.stage = Stage.WAITING
        self.around.deadlocks.watch(self, call)
        if self.mailbox.state is MailboxState.NEW:
            self._open(call)
        elif self.actor_type.is_reentrant and call.circle() is not None:
            self.let_in(call)
        try:
            with step("mailbox"):
                refusal = await turn
        except asyncio.CancelledError:
            if turn.cancelled() or turn.result() is not None:
                self.mailbox.withdraw(call)
            else:  # the turn came at the same moment: the next call gets it
                self.end_turn(call)
            raise
        if refusal is None and call.ending is not None:
            self.end_turn(call)
            raise call.ending
        if refusal is not None:
            self.mailbox.withdraw(call)
            raise call.ending or refusal

    def let_in(self, call: ActorCall) -> bool:
        """Let a call run while the method that caused it waits. Return whether the actor's class allows that."""
        if not self.actor_type.is_reentrant or not self.mailbox.let_in(call):
            return False
        if not call.take_turn():
            self.mailbox.finish(call)
        return True

    async def _pour(
        self, call: ActorCall, values: Any, give: Callable[[object, str], _Result], sink: Callable[[_Result], Any]
    ) -> None:
        """Run a streaming method. It produces the next value once the caller has taken the last one."""
        async with aclosing(values):
            async for value in values:
                result = self._result(call, value, give)
                try:
                    if self.epoch and not self.may_run():
                        raise self._lease_over(call, Executed.MAYBE)
                    if self.durable is not None:
                        await self.durable.turns.saved()
                    await sink(result)
                except BaseException as error:
                    call.refused = error
                    raise

    def _begin(self, call: ActorCall, method: Method) -> Any:
        """Parse the arguments and call the method. They stay text until now, because they take more memory parsed."""
        if call.transaction is not None and self.around.locks is not None:
            self.around.locks.add(self, call.transaction)
        arguments, call.arguments = call.arguments, ()
        if not isinstance(arguments, tuple):
            if call.size > _SMALL and (size := parsed_size(arguments)) > call.size:
                self.around.in_flight.grow(call, size - call.size)
            arguments = tuple(parse_arguments(arguments))
        if tuple(map(type, arguments)) not in method.fitting:
            arguments = method.take(arguments, UNSTAMPED if call.id and delivery_of(call.id) else None)
        return method.function(self.instance, *arguments)

    def _result(self, call: ActorCall, result: object, give: Callable[[object, str], _Result]) -> _Result:
        try:
            return self.actor_type.methods[call.method].write_result(result, give)
        except InvocationFailed as error:
            call.refused = error
            raise

    def end_turn(self, call: ActorCall) -> None:
        """End the turn of a call, and begin what comes next."""
        if self.durable is not None:
            turns = self.durable.turns
            if turns.undecided is not None:  # its caller has left
                turns.undecided.add_done_callback(lambda _: self.end_turn(call), context=Context())
                return
            turns.watch()
            has_ended = not turns.is_alive or (self._is_outdated and self.mailbox.holder is None)
            if has_ended and len(self.mailbox.running) == 1:
                self._begin_anew()
                return
        self.last_used = self.loop.time()
        following = self.mailbox.finish(call)
        while following is not None and not following.take_turn():
            following = self.mailbox.finish(following)
        if following is not None:
            self.let_read(following)
        if self.mailbox.state is BUSY:
            return
        if (holder := self.mailbox.holder) is not None:
            if self._is_unlocking or not self._is_locked_by(holder):
                self.unlock(holder, None)
        elif self._gone is not None or self._retire_requested:
            self._rest()
        elif not self._is_permanent:
            self.around.places.idle[self] = None

    def _begin_turn(self, call: ActorCall) -> None:
        if call.take_turn():
            self.let_read(call)
        else:
            self.end_turn(call)

    def _begin_anew(self) -> None:
        """End the activation after its last call. Waiting calls begin the next one."""
        self.last_used = self.loop.time()
        self.mailbox.restart()
        self._wind_up()

    def let_read(self, call: ActorCall) -> None:
        """Let read-only calls queued behind a read-only call run concurrently with it."""
        while call.is_reading and (beside := self.mailbox.next_reader()) is not None:
            if not beside.take_turn():
                self.mailbox.finish(beside)

    def _rest(self) -> None:
        """Retire if that was requested, else wait for the next call."""
        may_end = self._is_dropped or not self.epoch or self.may_run()
        if self._gone is not None or (self._retire_requested and may_end):
            self.retire()
        elif self.mailbox.is_moving:
            self.drop()
        elif not self._is_permanent:
            self.around.places.idle[self] = None

    def _told(self, call: ActorCall, error: BaseException) -> OrbitError | None:
        """Return the caller's error for an error that the method raised; None: the caller gets the same error."""
        if isinstance(error, KeyboardInterrupt):
            return None
        if call.was_cut():
            return call.ending
        if call.transaction is not None and isinstance(error, TransactionAborted):
            return error
        if isinstance(error, UniqueViolation):  # of its own change, or of a call or transaction that it made
            error.executed = Executed.YES
            return error
        return method_failed(self.actor_type, self.reference, call.method, error) if call.blames(error) else None

    # ------------------------------------------------------------ transactions

    async def take_part(self, call: ActorCall) -> Tentative:
        """Run a call of a transaction, which locks the actor until `unlock`."""
        try:
            return await self.run(call, self._tentative)
        except OrbitError as error:
            if self.mailbox.holder == call.transaction:
                error.details = (*error.details, self._held(0))
            raise

    def _tentative(self, result: object, name: str) -> Tentative:
        return Tentative.of(render_json(result, name), self._held(self.calls + 1))

    def _held(self, turn: int, change: Change | None = None) -> Held:
        """Return what the transaction holds here. turn: see `Held`."""
        locks, holder = self.around.locks, self.mailbox.holder
        if change is None and self.durable is not None:
            change = self.durable.tentative(has_returned=turn > 0)
        return Held(self.around.node_id, 0 if locks is None or holder is None else locks.number(holder), change, turn)

    def lock_for(self, transaction: TransactionContext) -> Held:
        """Lock the actor for a transaction of its running method. Return what the transaction holds."""
        if self.durable is not None:
            self.durable.turns.check_alive()
        self.mailbox.lock(transaction)
        if self.around.locks is not None:
            self.around.locks.add(self, transaction)
        return self._held(0)

    def propose(self, turn: Turn, *, is_commit: bool) -> Held:
        """Return what a turn has done to the actor up to now, for its own transaction; see `Enlistment.written`."""
        change = None if self.durable is None else self.durable.propose(turn, is_commit=is_commit)
        return self._held(self.calls + 1, change)

    def unlock(self, transaction: TransactionContext, change: Change | None) -> bool:
        """Release a transaction's lock. change: what was committed; None: the actor is as it was before.

        Return False if the transaction did not hold the lock any more, or another node may run the actor by now.
        """
        mailbox = self.mailbox
        if mailbox.holder != transaction:
            return False
        is_ours = not self.epoch or self.may_run()
        if mailbox.current is not None and mailbox.current.transaction == transaction:
            self._is_unlocking = True  # the lock ends with its last call
            self._late_change = self._late_change or change
            for call in self.around.in_flight:
                if call.transaction == transaction and call.reference == self.reference:
                    call.cut("its transaction was rolled back", CommitRefused)
            return is_ours
        change, self._late_change, self._is_unlocking = change or self._late_change, None, False
        if self.durable is not None and not self.durable.turns.decide(change):
            is_ours = False
            if mailbox.state is MailboxState.LOCKED:
                self._begin_anew()
                return False
        following = mailbox.unlock()
        if mailbox.is_idle:
            self._rest()
        elif following is not None:
            self._begin_turn(following)
        return is_ours

    def end_activation(self) -> None:
        """Make the actor reload its record once it is unlocked. An actor without a record stays as it is."""
        if self.durable is not None:
            self.durable.turns.is_alive = False

    def _is_locked_by(self, transaction: TransactionContext) -> bool:
        """Return False if the transaction's only call left just as its turn came, so nothing would unlock the actor."""
        return self.around.locks is not None and self.around.locks.has(self, transaction)

    # ------------------------------------------------------------ what a durable turn asks

    @property
    def is_deactivating(self) -> bool:
        """Whether the activation ends."""
        return self.mailbox.state is MailboxState.RETIRING

    def admits_tasks(self) -> bool:
        """Return whether the node may run the actor, and no transaction has locked it."""
        return self.mailbox.holder is None and (not self.epoch or self.may_run())

    def lose_activation(self, reason: str) -> None:
        """Fail the running calls and deactivate the actor, because a commit is lost or a read has failed."""
        self._is_dropped = True
        if self.mailbox.state is MailboxState.LOCKED:
            self._begin_anew()  # the transaction has read unsaved state, and cannot commit
        elif self.mailbox.current is None:
            self.retire()
        for call in self.mailbox.running:
            call.cut(reason, CommitRefused)

    # ------------------------------------------------------------ subscribers

    async def feed(self) -> Feed:
        """Activate the actor, and return its feed without waiting for a turn. Raises OrbitError."""
        if self.mailbox.state is MailboxState.NEW:
            self._open(None)
        if self.mailbox.state is MailboxState.ACTIVATING and self._activation is not None:
            await asyncio.wait([self._activation])
        if self._refusal is not None:
            raise self._refusal
        if self.durable is None or self._is_dropped or not self.durable.turns.is_alive or not self.may_run():
            raise Moved(f"{quote(str(self.reference))} has left meanwhile")
        turns = self.durable.turns
        turns.feed = turns.feed or Feed(turns.activation, turns.records, turns.last_commit, turns.lose)
        return turns.feed

    @property
    def has_subscribers(self) -> bool:
        """Whether anyone watches the actor, or waits for its events."""
        return self.durable is not None and (feed := self.durable.turns.feed) is not None and feed.is_used

    def _close_feed(self) -> None:
        if self.durable is not None and (feed := self.durable.turns.feed) is not None:
            feed.close()

    # ------------------------------------------------------------ the right to live here

    def may_run(self) -> bool:
        """Return whether this node may run the actor now, under its epoch."""
        ownership = self.around.ownership
        permit = ownership.permit()
        if permit is None:
            return False
        if permit != self._permit:
            if ownership.epoch_of(self.reference) != self.epoch:
                return False
            self._permit = permit
        return True

    def _lease_over(self, call: ActorCall, executed: Executed) -> LeaseExpired:
        return lease_over(self.around.node_id, self.reference, call.method, executed)

    # ------------------------------------------------------------ activation

    def _open(self, opener: ActorCall | None) -> None:
        """Create and activate the instance. opener: the triggering call, to detect cycles through `on_activate`."""
        self.mailbox.begin()
        if self.mailbox.is_moving:
            self._close(Moved("the actor has moved"))
        elif self.epoch and not self.may_run():
            self._close(LeaseExpired(f"node {self.around.node_id} may not run the actor any more"))
        elif self.actor_type.activates or self.actor_type.state is not None:
            self._activation = self.around.spawn(self._activate(opener), f"activate {self.reference}")
            self._activation.add_done_callback(self._activation_ended)
        else:
            try:
                self._make()
            except (KeyboardInterrupt, GeneratorExit):
                self._close(_leaving())
                raise
            except BaseException as error:  # noqa: BLE001  # whatever it is, the actor raised it
                self._abandon(error)
            else:
                self._activated()

    def _make(self) -> None:
        around = self.around
        self.instance = self.actor_type.make()
        self.instance.context = ActorContext(
            self.reference, around.node_id, around.caller, self.reactivate, epoch=self.epoch or None
        )

    async def _activate(self, opener: ActorCall | None) -> None:
        actor_type, around, claimed = self.actor_type, self.around, None
        if actor_type.state is not None and around.records is not None and around.claims is not None:
            try:
                while claimed is None or self._is_outdated:
                    self._is_outdated = False
                    claimed = actor_type.state, await around.claims.claim(self.reference), around.records
            except OrbitError as error:
                self._close(error)
                return
        hook = self._enter_hook("on_activate", opener)
        try:
            self._make()
            if claimed is not None:
                self.instance.context._registry = around.registry
                self.durable = DurableTurn(self, *claimed)
                hook.hold = partial(_hold, self.durable.turns)
                if self.durable.turns.activation.keys is not None:
                    await self.durable.turns.saved()  # the defaults of a new state may violate a unique index
            if actor_type.activates:
                async with asyncio.timeout(around.config.activation_timeout):
                    work = self.instance.on_activate()
                    await (work if self.durable is None else self.durable.run(hook, None, work))
        except BaseException as error:
            if not hook.blames(error):
                raise
            self._abandon(error)
        else:
            self._activated()
        finally:
            hook.end()

    async def _deactivate(self) -> None:
        hook = self._enter_hook("on_deactivate", None)
        try:
            async with asyncio.timeout(self.around.config.deactivation_timeout):
                if self.durable is None:
                    await self.instance.on_deactivate()
                else:
                    hook.hold = partial(_hold, self.durable.turns)
                    await self.durable.deactivate(hook, has_hook=self.actor_type.deactivates)
        except BaseException as error:
            if not hook.blames(error):
                raise
            method_failed(self.actor_type, self.reference, "on_deactivate", error)  # logs it
        finally:
            hook.end()

    def _enter_hook(self, name: str, opener: ActorCall | None) -> ActorCall:
        """Return a call that represents the hook, as the parent of all calls that the hook makes."""
        hook = ActorCall(self.around.caller, self.reference, name, opener)
        hook.enter(Stage.RUNNING)
        current_call.set(hook)
        return hook

    def _activation_ended(self, task: asyncio.Task[None]) -> None:
        if self._activation is task and self.mailbox.state is MailboxState.ACTIVATING:
            self._close(_leaving())  # it was cancelled, perhaps before its first step

    def _activated(self) -> None:
        _log.debug("= %s active", quote(str(self.reference)))
        if self.durable is not None:
            self.durable.turns.watch()
        self.last_used = self.loop.time()
        first = self.mailbox.activated()
        if first is None:
            self._rest()
        else:
            self._begin_turn(first)

    def _abandon(self, cause: BaseException) -> None:
        """Close the cell because its activation failed. The waiting calls fail, too."""
        if isinstance(cause, UniqueViolation) or (isinstance(cause, ClusterError) and cause.retryable):
            self._close(cause)  # it may succeed later, or on another node
        else:
            self._close(method_failed(self.actor_type, self.reference, "on_activate", cause, "not activated: "))

    def _close(self, error: OrbitError) -> None:
        self._refusal = error
        self._drop_instance()
        for call in self.mailbox.close():
            refusal: OrbitError
            if isinstance(error, InvocationFailed):
                refusal = InvocationFailed.of(call.method, self.actor_type.name, error.reason)
                refusal.executed = Executed.NO
            else:
                refusal = type(error)(error.message, executed=Executed.NO, retryable=error.retryable)
                if isinstance(error, UniqueViolation):
                    refusal.metadata = error.particulars
                    refusal.complete()
            call.take_turn(refusal)
        self._forget()

    def _drop_instance(self) -> None:
        self._close_feed()
        self.end_activation()
        if self.durable is not None:  # without these two cycles, all is freed at once
            self.durable.turns.runs = None
        self.instance = self.durable = self._activation = None

    def _forget(self) -> None:
        self.around.on_gone(self)
        if self._gone is not None and not self._gone.done():
            self._gone.set_result(None)

    def reactivate(self) -> None:
        """Deactivate the actor after its running call or transaction. Waiting calls get a new activation."""
        self._retire_requested = True
        if self.mailbox.is_idle:
            self._rest()

    def step_aside(self) -> None:
        """Deactivate the actor after its running call, however many wait: an operator is about to change it."""
        self._is_outdated = True
        if self.mailbox.is_idle:
            self.reactivate()

    def supersede(self, epoch: int | None) -> None:
        """End an activation from before an operator's claim with this epoch; None: any activation."""
        if self.durable is None:
            self._is_outdated = True  # the answer to its claim may be on its way
        elif epoch is None or self.durable.turns.activation.epoch < epoch:
            self.durable.turns.lose("an operator changes its saved data")

    def move(self) -> None:
        """Deactivate the actor after its running call or transaction. Waiting calls then raise `Moved`."""
        self.mailbox.is_moving = self.mailbox.holds_readers = True
        self.reactivate()

    def give_up_activation(self) -> None:
        """Cancel an activation that no call waits for."""
        if self.mailbox.state is MailboxState.ACTIVATING and not self.mailbox.depth and self._activation is not None:
            self._activation.cancel()

    def retire(self) -> asyncio.Task[None] | None:
        """Deactivate the actor if it is idle. Return the task to wait for; None: done already, or not idle."""
        return self._wind_up() if self.mailbox.retire() else None

    def _wind_up(self) -> asyncio.Task[None] | None:
        self.around.places.idle.pop(self, None)
        if self.durable is not None:
            self.durable.turns.close()
        if (self.actor_type.deactivates or self.durable is not None) and not self._is_dropped:
            self._deactivation = self.around.spawn(self._deactivate(), f"deactivate {self.reference}")
            # Not in the coroutine: a task that is cancelled before its first step never enters it.
            self._deactivation.add_done_callback(lambda _: self._deactivated())
            return self._deactivation
        self._deactivated()
        return None

    async def leave(self) -> None:
        """Deactivate the actor as soon as no call is left, and wait for that."""
        if self.mailbox.state is MailboxState.CLOSED:
            return
        if self._gone is None:
            self._gone = self.loop.create_future()
        self.retire()
        await asyncio.shield(self._gone)

    def drop(self) -> None:
        """End the actor as soon as no method runs, and skip or cancel `on_deactivate`: other nodes may run it now."""
        self._is_dropped = self._retire_requested = True
        self._close_feed()
        if self.mailbox.holder is not None:
            self.unlock(self.mailbox.holder, None)
        self.give_up_activation()
        if self._deactivation is not None:
            self._deactivation.cancel()
        self.retire()

    def _deactivated(self) -> None:
        _log.debug("= %s deactivated", quote(str(self.reference)))
        self._drop_instance()
        self._deactivation = None
        self._retire_requested = self._is_dropped = False
        if self.mailbox.retired():
            self._open(None)
        else:
            self._forget()

    def __repr__(self) -> str:
        return f"<Cell {quote(str(self.reference))} {self.mailbox!r}, {self.calls} calls>"


async def _hold(turns: Turns, call: ActorCall) -> None:
    """Hold back a call that a durable actor makes until the state that it may tell of is durable."""
    if (commit := turns.gate()) is not None:
        await call.wait_for(commit, Stage.HELD)


def _leaving() -> DrainingError:
    return DrainingError("the node is shutting down")
