"""Decides which code may change a durable actor at each moment, so that each change is saved or rolled back.

State changes in a turn (`phases`), which commits as a whole or leaves nothing (`commits`). A task that outlives its
turn may change the state between other turns (`background`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, TypeVar
from weakref import ref

from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.call import ActorCall, Stage
from orbit_lite.actors.turns.background import BackgroundTasks
from orbit_lite.actors.turns.commits import Commits
from orbit_lite.actors.turns.frozen import refuse_change
from orbit_lite.actors.turns.hooks import Attachment
from orbit_lite.actors.turns.phases import FAIL, KEEP, RAISED, REJECTED, RUNNING, TRANSITIONS, Event
from orbit_lite.actors.turns.scope import current_scope, scope_of
from orbit_lite.actors.turns.working_state import WorkingState
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.values.repeatable import only_transacts
from orbit_lite.model import LaterCall, RecordedCall
from orbit_lite.model.records import Change, Records

if TYPE_CHECKING:
    from orbit_lite.actors.turns.enlistment import Enlistment
    from orbit_lite.actors.turns.usage import Usage

_Answer = TypeVar("_Answer")


class Turn:
    """One run of an actor's method or hook. Creating it begins the turn, and `Turns.end` must follow.

    Attributes:
        method: the method that runs, or None for a hook.
        instance: the actor instance; None once the turn has ended.
        scope: the transaction in which the method was called, if any.
        failure: why the turn must fail even if its method returns; empty if there is no such reason.
        aborted: the errors of the turn's own transactions that had to yield to other transactions.
        is_repeatable: whether the code may run again as a whole, if the turn runs a workflow's step; otherwise None.
        checks: what is awaited before the turn's changes are saved. Each may fail the turn.
        is_pure: the turn cannot have changed the state or started a task.
        prepares: the two-phase commit for which the turn prepares its changes, if any.
    """

    __slots__ = (
        "__weakref__",
        "aborted",
        "call",
        "checks",
        "failure",
        "instance",
        "is_pure",
        "is_read_only",
        "is_repeatable",
        "method",
        "phase",
        "prepares",
        "scope",
        "turns",
        "usage",
    )

    def __init__(self, turns: Turns, call: ActorCall, method: Method | None) -> None:
        self.turns = turns
        self.call = call
        self.method = method
        self.instance = turns.host.instance
        self.is_read_only = method is not None and method.is_read_only
        self.scope = current_scope.get()
        self.phase = RUNNING
        self.is_pure = False
        self.checks: tuple[Callable[[], Awaitable[None]], ...] = ()
        self.is_repeatable: bool | None = None
        self.failure = self.prepares = ""
        self.aborted: tuple[BaseException, ...] = ()
        self.usage: Usage | None = None  # from its first use of a collection on
        turns.running.append(self)
        if turns.state.rows is not None:
            turns.state.rows.begin()

    def advance(self, event: Event) -> None:
        """Move the turn to its next phase. Raises KeyError if the event cannot happen in the current phase."""
        self.phase = TRANSITIONS[self.phase][event]

    async def check(self) -> None:
        """Await the turn's `checks`, each once. Raises OrbitError."""
        checks, self.checks = self.checks, ()
        for check in checks:
            await check()

    @property
    def has_returned(self) -> bool:
        """Whether the turn's method has returned, even if its changes were then rejected."""
        return self.phase not in (RUNNING, RAISED)

    @property
    def may_repeat(self) -> bool:
        """Whether the turn's code does nothing but run a transaction, so that it may run again after a conflict."""
        if self.is_repeatable is not None:
            return self.is_repeatable
        return self.method is not None and only_transacts(self.method.function)

    @property
    def has_failed(self) -> bool:
        """Whether the turn has failed, so that its changes are undone."""
        return self.phase in (RAISED, REJECTED)


#: The turn to which the running code belongs. It stays in the tasks that the turn leaves behind.
current_turn: ContextVar[Turn | None] = ContextVar("orbit_lite.turn", default=None)


class Guards(NamedTuple):
    """Callbacks with which a higher layer, such as workflows, can forbid certain uses of an actor's state.

    Each callback is called before the use, and raises an exception to forbid it.
    """

    #: Is called when code that belongs to none of the actor's turns uses the actor.
    outside_turn: Callable[[Turns], None]
    #: Is called before `del self.state`, which deletes all rows too.
    before_deletion: Callable[[Turns], None]


class Turns:
    """Coordinates the turns, background tasks and commits of one activation, and decides who may change the actor.

    Attributes:
        running: the turns in progress. There are several only if all are read-only.
        enlistment: the transaction that a running turn has begun, if any.
        background: the tasks and threads that have outlived their turns.
        thread: the id of the event loop's thread.
        attachment: the object that a higher layer keeps for the activation, once that layer is used.
    """

    def __init__(self, state: WorkingState, records: Records, guards: Guards) -> None:
        self.guards = guards
        self.host = state.host
        self.state = state
        self.activation = state.activation
        self.records = records
        self.thread = get_ident()
        self.running: list[Turn] = []
        self.commits = Commits(state, records)
        self.background = BackgroundTasks(state, self.commits, self.running, self.thread)
        self.enlistment: Enlistment | None = None
        self.attachment: Attachment | None = None
        self._waiting: list[asyncio.Future[None]] = []

    def end(self, turn: Turn, event: Event) -> None:
        """End a turn, and abort the transaction that a task of the turn still runs, if any."""
        turn.advance(event)
        self.running.remove(turn)
        if self.state.rows is not None:
            self.state.rows.end(turn if turn.is_read_only else None, has_failed=event is FAIL)
        turn.instance = None
        turn.aborted = ()
        if turn.scope is not None and turn.call.transaction is not None:  # now, since its reply may have to wait
            turn.scope.end_method(has_returned=event is KEEP)
        if self.enlistment is not None and self.enlistment.turn is turn:
            self.enlistment.abort()
        if self._waiting:
            self.wake()
        if event is KEEP and not turn.is_pure:  # once only its tasks refer to it, `watch` must follow
            self.background.ended.add(ref(turn, self.background.ended.discard))

    async def finish_transactions(self, turn: Turn) -> None:
        """If a transaction begun by `turn` still uses the actor's state, wait until it has stopped doing so."""
        while self.enlistment is not None and self.enlistment.turn is turn:
            await self.change()

    async def change(self) -> None:
        """Wait for the next event that may change who is allowed to write to the actor.

        Either a turn ends, or a transaction that one of the actor's methods has begun starts or stops using the actor.
        """
        waiting = self.host.loop.create_future()
        self._waiting.append(waiting)
        await waiting

    def wake(self) -> None:
        """Wake the tasks that are awaiting the method `change`, so that they recheck who may write to the actor."""
        settle(self._waiting, None)
        self._waiting.clear()

    def close(self) -> None:
        """Stop all background work of the activation, because it ends."""
        self.background.close()
        if self.attachment is not None:
            self.attachment.close()
        if self.state.rows is not None:
            self.state.rows.close()

    # ------------------------------------------------------------ commits

    def commit_turn(self, change: Change) -> None:
        """Start to commit a turn's change.

        If the change adds a key to a unique index, the store may refuse the commit. So for such a change, the caller
        must await `commits.undecided`, the store's answer, before it ends the turn.
        """
        if change.index_keys and any(key.is_unique or key.is_reserved for key in change.index_keys):
            self.commits.try_out(change, self.running, self.decide)
        else:
            self.commits.add(change)

    async def hold(self, call: ActorCall) -> None:
        """Delay an outgoing call of the actor until the actor's commits are durable.

        Otherwise the callee could learn of a change that is later lost.
        """
        self.background.catch_up()
        undecided = self.commits.undecided if current_turn.get() in self.running else None
        commit = undecided or self.commits.last
        if commit is not None:
            await call.wait_for(commit, Stage.HELD)

    def decide(self, change: Change | None) -> bool:
        """Apply the outcome of a transaction, or of a commit that the store could refuse.

        Args:
            change: the committed change, which later calls build on; None to roll the actor back.

        Returns:
            Whether the activation goes on.
        """
        activation = self.activation
        enlistment = self.enlistment
        if change is None and activation.keys is not None:
            activation.keys.note_refusal()
        if not self.commits.is_alive:
            pass
        elif change is None and not self.records.is_alive(activation.actor, activation.epoch):
            self.commits.is_alive = False  # else the log would refuse all further transactions, too
        elif change is not None and change.version != change.read:
            self.commits.accept(change)
            activation.buffer.committed(change.version)
        elif enlistment is not None and enlistment.turn.instance is not None:
            activation.take_back()  # the method goes on, and the enlistment restores its state
        elif activation.has_changed:
            activation.roll_back()
            self.background.restore()
        if enlistment is not None:
            enlistment.unlocked(is_committed=change is not None)
        return self.commits.is_alive

    def may_commit_alone(self) -> bool:
        """Return whether a read-only turn may make a commit now.

        A commit includes all unsaved changes of the actor. So this is allowed only while no other turn or transaction
        can have unsaved changes.
        """
        if self.enlistment is not None or self.commits.undecided is not None or self.host.mailbox.holder is not None:
            return False
        return self.host.is_exclusive() and get_ident() == self.thread and not self.activation.has_changed

    # ------------------------------------------------------------ who may change the state

    def admit(self, *, is_deleting: bool = False) -> bool:
        """Return whether the running code may change the actor now.

        True means that the change will become a part of a turn, of a transaction, or of the commit that saves the
        changes of background tasks. So the change is either saved, or undone together with the rest of that work if the
        work fails.
        """
        turn = current_turn.get()
        if turn is None or turn.turns is not self:  # such as a thread of an executor, which has no context
            self.guards.outside_turn(self)
            turn = self.running[0] if self.running else None
        scope = scope_of(self.host.owner)
        if scope is not None and scope.has_ended:
            return False
        if turn is None or turn.instance is None:
            may_save = turn is None or not (turn.has_failed or turn.is_read_only)
            return (
                may_save
                and scope is None
                and not is_deleting
                and self.background.admit(is_enlisted=self.enlistment is not None)
            )
        self.background.catch_up()
        is_inside = scope is not None and turn.call.transaction is None  # a transaction that the turn has begun
        if self.enlistment is not None and (scope is None or scope.run is self.enlistment.run):
            self.enlistment.note_access(is_inside=is_inside)
            return True
        return not is_inside

    # ------------------------------------------------------------ scheduled calls

    def schedule(self, call: LaterCall | str) -> None:
        """Schedule `call`. If `call` is a string, cancel the scheduled call with that name instead.

        This takes effect only if the actor's running method succeeds. Raises OrbitError.
        """
        if not self.admit() or not self.commits.is_alive:
            refuse_change()
        self.activation.record(call)

    async def scheduled(self) -> Sequence[RecordedCall]:
        """Return the actor's scheduled calls. The event loop of any thread may await this."""
        if get_ident() == self.thread:
            return await self.noting(self.records.recorded(self.host.reference))
        return await asyncio.wrap_future(run_from_thread(self.scheduled(), self.host.loop))

    async def noting(self, read: Awaitable[_Answer]) -> _Answer:
        """Await a read from the store, and return its result.

        If the read fails or is cancelled, pass the exception to the callback `Host.on_failed_read`, and re-raise it.
        """
        began = monotonic()
        try:
            return await read
        except BaseException as error:
            self.host.on_failed_read(error, began)
            raise
