"""A cell whose actor has a durable `state`.

Methods do not wait for the disk; their callers do. Outgoing calls and replies wait for earlier commits, and a reply
also waits for its own, so nobody observes a state that is later lost. If a commit is lost anyway, the actor's life
ends: the calls that depend on it fail, and the calls in the mailbox begin a new life.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, closing
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from orbit_lite.actors.calls import ActorCall, Stage, current_call
from orbit_lite.actors.cell import Cell, Surroundings
from orbit_lite.actors.failures import method_failed
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.actors.registry import ActorType, Method
from orbit_lite.actors.routing import Moved
from orbit_lite.durable._activation import DurableLife
from orbit_lite.durable._prepared import held_state
from orbit_lite.durable._state import StateType
from orbit_lite.durable._state_attribute import StateAttribute
from orbit_lite.durable._turns import Turn, Turns, current_turn
from orbit_lite.durable._working_state import WorkingState
from orbit_lite.errors import (
    CommitRefused,
    Executed,
    InternalError,
    InvocationFailed,
    OrbitError,
    TransactionAborted,
    quote,
)
from orbit_lite.model import (
    AddressableReference,
    Change,
    ChangeSet,
    Held,
    Life,
    Records,
    TransactionContext,
)
from orbit_lite.model.records import delivery_of
from orbit_lite.telemetry.tracing import step
from orbit_lite.values._arguments import parse_result, render_json

__all__ = ["DurableCell"]

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: Maximum seconds before a method reruns after its transaction had to yield.
_PAUSE = 0.01
#: Prefix of a failed call's answer. `InvocationFailed.raised` and the message follow, each on a line of its own. No
#: JSON text begins with it.
_FAILED = "!"
#: The result of a hook, and of a stream at its end.
_NO_VALUE = object()


class DurableCell(Cell):
    """One durable actor.

    life: None before the claim, and once the life has ended. To commit what the actor's calls did, take
    `life.change()`, hand it to the records, let the life accept it, and `follow` the commit.
    """

    __slots__ = ("_claimed", "_commit", "_records", "_state_type", "life", "turns")

    def __init__(
        self,
        actor_type: ActorType,
        reference: AddressableReference,
        around: Surroundings,
        *,
        epoch: int,
        state_type: StateType,
        records: Records,
    ) -> None:
        super().__init__(actor_type, reference, around, epoch=epoch)
        self._state_type = state_type
        self._records = records
        self._claimed = Life(0)
        self._commit: asyncio.Future[None] | None = None  # the last one, until it is durable
        self.life: DurableLife | None = None
        self.turns: Turns | None = None

    # ------------------------------------------------------------ calls

    async def run(
        self,
        call: ActorCall,
        give: Callable[[object, str], _Result],
        sink: Callable[[_Result], Awaitable[None]] | None = None,
    ) -> _Result:
        """Like `Cell.run`, but hold back all output until the state that it reflects is durable."""
        call.identify()
        while True:
            arguments = call.arguments
            try:
                result: _Result = await super().run(call, give, sink and partial(self._pour_saved, sink))
                break
            except OrbitError as error:
                is_aborted = error is call.refused and isinstance(error, TransactionAborted)
                gave_way = is_aborted and error.retryable
                if is_aborted and call.has_counted:
                    reason = f"one of its transactions has committed, and another one has not: {error.message}"
                    raise InvocationFailed.of(call.method, self.actor_type.name, reason) from error
                if not gave_way or sink is not None:
                    if call.stage is Stage.RUNNING and call.ending is None:
                        await self._hold(Stage.SAVING, call)
                    raise
            # The method's transaction had to yield. Calls waiting for the actor go first.
            call.rewind(arguments)
            await asyncio.sleep(_PAUSE * random.random())
            if call.ending is not None:
                raise call.ending
            if self.mailbox.state is MailboxState.CLOSED:
                raise Moved(f"{quote(str(self.reference))} has left meanwhile")
        if self._commit is not None:
            await self._hold(Stage.SAVING, call)
        return result

    async def _pour_saved(self, sink: Callable[[_Result], Awaitable[None]], value: _Result) -> None:
        await self._saved()
        await sink(value)

    async def _saved(self) -> None:
        """Wait until all commits up to now are durable. Raises the error of one that gets lost."""
        if self._commit is not None:
            await asyncio.shield(self._commit)

    async def _hold(self, stage: Stage, call: ActorCall) -> None:
        """Hold back a reply, or a call that the actor makes, until the state that it reflects is durable."""
        if stage is Stage.HELD and self.turns is not None:
            self.turns.catch_up()
        if self._commit is None:
            return
        call.enter(stage)
        try:
            with step("commit"):
                await self._saved()
        except BaseException as error:
            if call.was_cut() and call.ending is not None:
                raise call.ending from error
            if not isinstance(error, OrbitError):
                raise
            executed = Executed.MAYBE if stage is Stage.SAVING else Executed.NO
            problem = f"{quote(call.method)} on {quote(str(call.reference))} depends on a state that was not saved"
            may_repeat = error.retryable or not isinstance(error, CommitRefused)
            raise type(error)(f"{problem}: {error.message}", executed=executed, retryable=may_repeat) from error

    def _begin(self, call: ActorCall, method: Method) -> Any:
        life, turns = self._living(), self._active()
        if call.transaction is None or not self._is_locked_by(call.transaction):
            turns.compare()
        call.hold = partial(self._hold, Stage.HELD)
        work = super()._begin(call, method)
        if method.gives_many:
            return self._perform_many(call, work)
        if call.id and call.transaction is None and (call.attempt or life.answer(call.id) is not None):
            return self._perform_once(call, work)
        return self._perform(call, work)

    async def _perform(self, call: ActorCall, work: Coroutine[Any, Any, object]) -> object:
        """Run a method as a turn, and commit the state that it leaves. If it raises, the state is as before."""
        turns = self._active()
        turn = turns.begin(call, is_read_only=self.actor_type.methods[call.method].is_read_only)
        token = current_turn.set(turn)
        try:
            try:
                result = await work
                turn.has_returned = True
                if turns.enlistment is not None:
                    await turns.finish_transactions(turn)
            finally:
                current_turn.reset(token)  # before the commit, whose callbacks would keep the turn alive
            self._keep(turn, call, result)
        except BaseException as error:
            if (aborted := self._fail(turn, error)) is not error:
                raise aborted from error
            raise
        turns.end(turn, has_failed=False)
        turns.remember(turn)
        return result

    def _fail(self, turn: Turn, error: BaseException) -> BaseException:
        """End a turn and undo it. Return the error for the caller: a TaskGroup's is unwrapped if it only yielded."""
        if turn.aborted:
            leaves = _leaves(error)
            if all(any(leaf is aborted for aborted in turn.aborted) for leaf in leaves):
                turn.call.refused = error = leaves[0]
        turn.turns.catch_up()
        turn.turns.end(turn, has_failed=True)
        if not turn.call.jobs:
            self._restore()
        return error

    def _after_threads(self, call: ActorCall) -> None:
        self._restore()
        super()._after_threads(call)

    async def _perform_once(self, call: ActorCall, work: Coroutine[Any, Any, object]) -> object:
        """Like `_perform`, but if an earlier attempt has taken effect, return its answer instead."""
        with closing(work):
            if (answer := await self._recall(call)) is not None:
                if not answer.startswith(_FAILED):
                    return self.actor_type.method(call.method).read_result(parse_result(answer))
                raised, _, message = answer[len(_FAILED) :].partition("\n")
                call.refused = failure = InvocationFailed(message)
                failure.complete()
                failure.raised = raised
                raise failure
            try:
                return await self._perform(call, work)
            except BaseException as error:
                if self.life is None or call.ending is not None or not call.blames(error):
                    raise
                call.refused = failure = method_failed(self.actor_type, self.reference, call.method, error)
                # A transaction is about to commit an answer, and a thread is not rolled back yet.
                if self.mailbox.holder is None and not call.jobs:
                    self._save(self.life, call, f"{_FAILED}{failure.raised}\n{failure.message}")
                raise failure from error

    async def _perform_many(
        self, call: ActorCall, values: AsyncGenerator[object, None]
    ) -> AsyncGenerator[object, None]:
        """Run a streaming method. Each `yield` commits; a failure undoes only what came after the last one."""
        turns = self._active()
        turn = turns.begin(call, is_read_only=self.actor_type.methods[call.method].is_read_only)
        token = current_turn.set(turn)
        try:
            async with aclosing(values):
                async for value in values:
                    await turns.finish_transactions(turn)
                    self._keep(turn, None, value)
                    yield value
            turn.has_returned = True
            await turns.finish_transactions(turn)
            self._keep(turn)
        except BaseException as error:
            self._fail(turn, error)
            raise
        finally:
            current_turn.reset(token)
        turns.end(turn, has_failed=False)
        turns.remember(turn)

    async def _recall(self, call: ActorCall) -> str | None:
        """Return the answer of an attempt that took effect; None: none did."""
        answer = None if self.life is None else self.life.answer(call.id)
        if answer is None:
            await self._saved()  # then the records know the answers of all calls before this one
            try:
                answer = await self._records.answer(self.reference, call.id)
            except OrbitError as error:
                call.refused = error  # the method has not failed: it has not run
                raise
        return answer

    def pass_on(self, call: ActorCall) -> None:
        if self.turns is not None:
            self.turns.watch()
        if self.life is not None or len(self.mailbox.running) > 1:
            super().pass_on(call)
        else:
            self._begin_anew()

    # ------------------------------------------------------------ transactions

    def lock_for(self, transaction: TransactionContext) -> Held:
        """Lock the actor for a transaction of its running method. Return what the transaction holds."""
        self._living()
        self.mailbox.lock(transaction)
        if self.around.locks is not None:
            self.around.locks.add(self, transaction)
        return self._held(0)

    def propose(self, turn: Turn, *, is_commit: bool) -> Held:
        """Return what the turn has done to the actor up to now, for its transaction; see `Enlisted.written`."""
        life, call = self._living(), turn.call
        life.keep(self._checked(turn))
        held = self._held(self.calls + 1)
        if not call.id or not (is_commit or life.has_changed):
            return held
        # From now on the call has taken effect, although its method has not ended.
        if delivery_of(call.id) is not None:
            return replace(held, change=_change(life, call, "null"))  # after a failure it would be made again
        lost = InvocationFailed.of(call.method, self.actor_type.name, "its answer was lost after a transaction of it")
        return replace(held, change=_change(life, call, f"{_FAILED}\n{lost.message}"))

    def _held(self, turn: int) -> Held:
        life = self._living()
        change = Change(self.reference, life.epoch, life.version, life.version)  # if it has only read
        if turn and life.has_changed:
            change = life.change()
        return Held(self.around.node_id, self._lock_number(), change, turn)

    def end_life(self) -> None:
        """See Lockable."""
        self.life = None

    def _end_transaction(self, change: Change | None) -> bool:
        enlistment = None if self.turns is None else self.turns.enlistment
        if (life := self.life) is None:
            pass
        elif change is None and not self._records.is_alive(self.reference, life.epoch):
            self.life = None  # else the log would refuse all further transactions, too
        elif change is not None and change.version != change.read:
            self._accept(life, change)
        elif enlistment is not None and enlistment.turn.instance is not None:
            life.take_back()  # the method goes on, and the enlistment restores its state
        elif life.has_changed:
            life.roll_back()
            self._restore()
        if enlistment is not None:
            enlistment.unlocked(is_committed=change is not None)
        return self.life is not None

    # ------------------------------------------------------------ state

    def _restore(self) -> None:
        """Give the actor the state that it had before the call."""
        if self.life is not None:
            self._active().restore()

    def _checked(self, turn: Turn) -> bytes | None:
        """Return the state that a turn has left so far. Raises InvocationFailed if the turn must not save it."""
        turns, life = turn.turns, self._living()
        turns.catch_up()
        if turn.flaw:
            raise InvocationFailed.because(turn.flaw)
        state = turns.state.written()
        if life.has_recorded() and held_state(state) is not None:
            raise InvocationFailed.because("operations of a transaction from outside the cluster cannot record calls")
        if turn.is_read_only and (state != life.state or life.has_recorded()):
            problem = "a read-only method has changed the state"
            if turns.has_tasks and self.actor_type.methods[turn.call.method].may_wait:
                problem = (
                    "the state changed during a read-only method: by it, or by a task that keeps a reference to it"
                )
            for reader in turns.running:  # they may have seen the change
                reader.flaw = problem
            raise InvocationFailed.because(problem)
        return state

    def _keep(self, turn: Turn, call: ActorCall | None = None, result: object = _NO_VALUE) -> None:
        """Commit the state if it has changed. call: the one whose result is committed with it.

        A repeated call always stores its result, so that a delayed earlier attempt cannot run. So does a call that has
        taken effect through a committed transaction.
        """
        if turn.call.jobs:
            raise InvocationFailed.because(turn.flaw or "it ended before a blocking method that it began: await that")
        if self.life is None and turn.turns.state.is_blank():
            return  # an earlier commit of the turn has deleted the state
        life, state = self._living(), self._checked(turn)
        if turn.is_read_only:
            return
        if turn.call.transaction is not None:
            if result is not _NO_VALUE and (state != life.state or life.has_recorded()):
                self._result(turn.call, result, render_json)  # a result that cannot be sent undoes the call
            life.keep(state)  # the transaction commits it
        elif state != life.state or life.has_recorded() or (call and call.id and (call.attempt or call.has_counted)):
            answer = "" if result is _NO_VALUE else self._result(turn.call, result, render_json)
            life.keep(state)
            self._save(life, call, answer)

    def _save_state(self, state: bytes | None) -> None:
        """Commit a state that no call has made."""
        life = self._living()
        life.keep(state)
        self._save(life, None, "")

    def _save(self, life: DurableLife, call: ActorCall | None, answer: str) -> None:
        change = _change(life, call, answer)
        self.follow(self._records.commit(ChangeSet((change,))))
        self._accept(life, change)

    def _accept(self, life: DurableLife, change: Change) -> None:
        life.accept(change, now=asyncio.get_running_loop().time())
        if change.state is None or held_state(change.state) is not None:
            self._active().state.clear()
            self.life = None

    def follow(self, commit: Awaitable[None]) -> None:
        """Hold back the actor's output until this commit is durable. If it gets lost, the actor's life ends.

        Later commits must not succeed when this one is lost: the records ensure that, because each builds on the last.
        """
        self._commit = asyncio.ensure_future(commit)
        self._commit.add_done_callback(partial(self._committed, self.life))

    def _committed(self, life: DurableLife | None, commit: asyncio.Future[None]) -> None:
        if self._commit is commit:
            self._commit = None
        error = commit.exception()
        if error is not None and life is not None and life is self.life:
            _log.warning("%s begins a new life, because a change was not saved: %s", quote(str(self.reference)), error)
            self.life = None
            self._is_dropped = True
            if self.mailbox.state is MailboxState.LOCKED:
                self._begin_anew()  # the transaction has read unsaved state, and cannot commit
            elif self.mailbox.current is None:
                self.retire()
            for call in self.mailbox.running:
                call.cut("the actor's state was not saved", CommitRefused)

    def _living(self) -> DurableLife:
        """Return the actor's life. Raises CommitRefused if it has ended."""
        if self.life is None:
            raise CommitRefused(f"{quote(str(self.reference))} begins a new life", executed=Executed.NO)
        return self.life

    def _active(self) -> Turns:
        if self.turns is None:
            raise InternalError(f"{quote(str(self.reference))} is not active")
        return self.turns

    # ------------------------------------------------------------ life

    async def _activate(self, opener: ActorCall | None) -> None:
        self.life = self.turns = self._commit = None
        try:
            self._claimed = await self._records.claim(self.reference)
        except OrbitError as error:
            self._close(error)
        else:
            await super()._activate(opener)

    def _make(self) -> None:
        super()._make()
        state = WorkingState(self, StateAttribute.of(self.actor_type.cls), self._state_type, self._claimed)
        self.life = state.life
        self.turns = Turns(self, state, self._records, is_alive=partial(self._is_alive, state), save=self._save_state)
        self.instance.context.recorder = self.turns
        if state.must_save:
            self._save_state(state.written())

    def _is_alive(self, state: WorkingState) -> bool:
        return self.life is state.life and self.instance is not None

    async def _call_hook(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run a hook as a turn."""
        turns, hook = self._active(), current_call.get()
        if hook is None:
            raise InternalError("a hook without a call")
        turn = turns.begin(hook)
        token = current_turn.set(turn)
        try:
            try:
                await work()
                turn.has_returned = True
                await turns.finish_transactions(turn)
            finally:
                current_turn.reset(token)
            if self.life is not None:
                self._keep(turn)
        except BaseException:
            turns.end(turn, has_failed=True)
            raise
        turns.end(turn, has_failed=False)
        turns.remember(turn)

    def _activated(self) -> None:
        self._active().watch()
        super()._activated()

    def _wind_up(self) -> asyncio.Task[None] | None:
        if self.turns is not None:
            self.turns.close()
        return super()._wind_up()

    def _forget(self) -> None:
        self.turns = None  # they refer to this cell
        super()._forget()

    def _enter_hook(self, name: str, opener: ActorCall | None) -> ActorCall:
        hook = super()._enter_hook(name, opener)
        hook.hold = partial(self._hold, Stage.HELD)
        return hook

    async def _end_life(self) -> None:
        try:
            self._active().save()
            await super()._end_life()
            if self.life is not None and not self.life.version:
                # The record holds only a claim. Delete it, or every key ever requested would stay there.
                self._records.commit(ChangeSet((Change(self.reference, self.life.epoch, 0, 1),)))
        finally:
            if self._commit is not None:
                await asyncio.wait([self._commit])


def _change(life: DurableLife, call: ActorCall | None, answer: str) -> Change:
    """Return what the actor's calls did since the last change, with the answer of this one."""
    answers = {call.id: answer} if call is not None and call.id else {}
    return life.change(repeated=answers) if call is not None and call.attempt else life.change(answers)


def _leaves(error: BaseException) -> list[BaseException]:
    """Return the errors in a group at any depth, or else the error itself."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
