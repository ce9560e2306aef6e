"""A cell whose actor has a durable `state`.

Methods do not wait for the disk; their callers do. Outgoing calls and replies wait for earlier commits, and a reply
also waits for its own, so nobody observes a state that is later lost. If a commit is lost anyway, the actor's life
ends: the calls that depend on it fail, and the calls in the mailbox begin a new life.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from contextlib import aclosing, closing
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from orbit_lite.actors.arguments import parse_result, render_json
from orbit_lite.actors.calls import ActorCall, Stage
from orbit_lite.actors.cell import Cell, Surroundings
from orbit_lite.actors.durable import DurableLife
from orbit_lite.actors.failures import method_failed
from orbit_lite.actors.held import held_state
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.actors.registry import ActorType, Method
from orbit_lite.actors.routing import Moved
from orbit_lite.actors.state import StateCodec, StateType
from orbit_lite.errors import (
    CommitRefused,
    Executed,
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
    LaterCall,
    Life,
    RecordedCall,
    Records,
    TransactionContext,
)
from orbit_lite.telemetry.tracing import step

__all__ = ["DurableCell"]

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: Maximum bytes of a state, so that it fits into a log entry.
_LARGEST = 1_000_000
#: Maximum seconds before a method reruns after its transaction had to yield.
_PAUSE = 0.01
#: Prefix of a failed call's answer. `InvocationFailed.raised` and the message follow, each on a line of its own. No
#: JSON text begins with it.
_FAILED = "!"


class DurableCell(Cell):
    """One durable actor.

    life: None before the claim, and once the life has ended. To commit what the actor's calls did, take
    `life.change()`, hand it to the records, let the life accept it, and `follow` the commit.
    """

    __slots__ = ("_claimed", "_codec", "_commit", "_entered", "_records", "_state_type", "life")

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
        #: The method that runs a transaction, and the actor's state when that began.
        self._entered: tuple[ActorCall | None, bytes | None] = None, None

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
                gave_way = error is call.refused and isinstance(error, TransactionAborted) and error.retryable
                if gave_way and call.has_counted:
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
        life = self._living()
        call.hold = partial(self._hold, Stage.HELD)
        work = super()._begin(call, method)
        if method.gives_many:
            return self._perform_many(work)
        if call.id and call.transaction is None and (call.attempt or life.answer(call.id) is not None):
            return self._perform_once(call, work)
        return self._perform(call, work)

    async def _perform(self, call: ActorCall, work: Coroutine[Any, Any, object]) -> object:
        """Run a method, and commit the state that it leaves. If it raises, the state is as before."""
        try:
            result = await work
            self._keep(call, result)
        except BaseException:
            self._restore()
            raise
        return result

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
                self._save(self.life, call, f"{_FAILED}{failure.raised}\n{failure.message}")
                raise failure from error

    async def _perform_many(self, values: AsyncGenerator[object, None]) -> AsyncGenerator[object, None]:
        try:
            async with aclosing(values):
                async for value in values:
                    yield value
            self._keep()
        except BaseException:
            self._restore()
            raise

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
        if self.life is not None or len(self.mailbox.running) > 1:
            super().pass_on(call)
        else:
            self._begin_anew()

    # ------------------------------------------------------------ transactions

    def enlist(self, transaction: TransactionContext) -> Held:
        """See Enlisted."""
        self.mailbox.lock(transaction)
        if self.around.locks is not None:
            self.around.locks.add(self, transaction)
        self._entered = self.mailbox.current, self._written()
        return self._held(0)

    def written(self, *, is_commit: bool) -> Held:
        """See Enlisted."""
        life, call = self._living(), self.mailbox.current
        life.keep(self._written())
        held = self._held(self.calls + 1)
        if call is None or not call.id or not (is_commit or life.has_changed):
            return held
        # From now on the call has taken effect, although its method has not ended.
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
        if (life := self.life) is None:
            return False
        (method, state), self._entered = self._entered, (None, None)
        if change is None and not self._records.is_alive(self.reference, life.epoch):
            self.life = None  # else the log would refuse all further transactions, too
            return False
        if change is not None and change.version != change.read:
            self._accept(life, change)
            if method is not None:
                method.has_counted = True
        elif method is not None and method is self.mailbox.current:
            life.roll_back()
            self.instance.state = self._read(state)  # the method resumes with its earlier state
        elif life.has_changed:
            life.roll_back()
            self._restore()
        return self.life is not None

    # ------------------------------------------------------------ state

    def _written(self) -> bytes | None:
        """Return the actor's state in the form in which it is saved; None: the actor has deleted it."""
        try:
            state = self.instance.state
        except AttributeError:
            return None
        written = self._codec.write(state, None if self.life is None else self.life.state)
        if len(written) > _LARGEST:
            problem = f"the state would have {len(written):,} bytes, and at most {_LARGEST:,} are possible"
            raise InvocationFailed.because(f"{problem}: give large things actors of their own")
        return written

    def _read(self, state: bytes | None) -> Any:
        return self._codec.read(state)

    def _restore(self) -> None:
        """Give the actor the state that it had before the call."""
        if self.life is not None:
            self.life.forget_recorded()
            self.instance.state = self._read(self.life.state)

    def new_name(self) -> str:
        """See Recorder."""
        return self._living().new_name()

    def later(self, call: LaterCall) -> None:
        """See Recorder."""
        if call.target == self.reference:
            self.actor_type.method(call.method)  # raises if there is none
        self._living().record(call)

    async def recorded(self) -> Sequence[RecordedCall]:
        """See Recorder."""
        return await self._records.recorded(self.reference)

    def cancel(self, name: str) -> None:
        """See Recorder."""
        self._living().record(name)

    def now(self) -> int:
        """See Recorder."""
        return self._records.now()

    def _keep(self, call: ActorCall | None = None, result: object = None) -> None:
        """Commit the state if it has changed, and with it the result of the call that changed it.

        A repeated call always stores its result, so that a delayed earlier attempt cannot run. So does a call that has
        taken effect through a committed transaction.
        """
        life, state = self._living(), self._written()
        if life.has_recorded() and held_state(state) is not None:
            raise InvocationFailed.because("operations of a transaction from outside the cluster cannot record calls")
        if call is not None and self.actor_type.methods[call.method].is_read_only:
            if state != life.state or life.has_recorded():
                raise InvocationFailed.because("a read-only method has changed the state")
        elif call is not None and call.transaction is not None:
            life.keep(state)  # the transaction commits it
        elif state != life.state or life.has_recorded() or (call is not None and (call.attempt or call.has_counted)):
            answer = "" if call is None else self._result(call, result, render_json)
            life.keep(state)
            self._save(life, call, answer)

    def _save(self, life: DurableLife, call: ActorCall | None, answer: str) -> None:
        change = _change(life, call, answer)
        self.follow(self._records.commit(ChangeSet((change,))))
        self._accept(life, change)

    def _accept(self, life: DurableLife, change: Change) -> None:
        life.accept(change, now=asyncio.get_running_loop().time())
        if change.state is None or held_state(change.state) is not None:
            self.instance.state = self._state_type.new()  # for `on_deactivate`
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

    # ------------------------------------------------------------ life

    async def _activate(self, opener: ActorCall | None) -> None:
        self.life = self._commit = None
        try:
            self._claimed = await self._records.claim(self.reference)
        except OrbitError as error:
            self._close(error)
        else:
            await super()._activate(opener)

    def _make(self) -> None:
        super()._make()
        self.instance.context.recorder = self
        self._codec = StateCodec(self._state_type)
        state, written = self._codec.begin(self._claimed.state, getattr(self.instance, "state", None))
        self.instance.state = state
        self.life = DurableLife(self.reference, self._claimed, written or b"", now=self.loop.time())
        if written is None:  # the next activation would make other defaults
            self._keep()

    async def _begin_life(self) -> None:
        await super()._begin_life()
        if self.actor_type.activates:
            self._keep()

    def _enter_hook(self, name: str, opener: ActorCall | None) -> ActorCall:
        hook = super()._enter_hook(name, opener)
        hook.hold = partial(self._hold, Stage.HELD)
        return hook

    async def _end_life(self) -> None:
        try:
            await super()._end_life()
            if self.life is not None:
                self._keep()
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
