"""Who may change a durable actor, and with what a change is saved.

State changes in a turn: one run of a method or hook, with the tasks that it starts. A turn commits as a whole or leaves
nothing. A task that outlives its turn gets short turns of its own: what it changes is committed in the next round of
the event loop. That is impossible while a call has unsaved changes or a thread, or a transaction holds the actor, and
wrong if the task's own method has failed. Then the task gets a frozen copy of the saved state, so a change raises where
it is made. So does the thread of a failed turn; what it changes through a kept reference is undone when it has ended.

A task that has kept a reference into the state never asks for it. So while the context of an ended turn is alive, the
state is compared before each turn and at intervals.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Sequence
from contextvars import Context, ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any
from weakref import ref

from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.queries.indexes import PATIENCE
from orbit_lite._actors.state import BadState
from orbit_lite._actors.subscriptions.events import EVENTS, Head, tag_with
from orbit_lite._actors.subscriptions.feed import Feed
from orbit_lite._actors.turns.activation import Activation
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.frozen import freeze, refuse_change
from orbit_lite._actors.turns.scope import current_scope, scope_of
from orbit_lite._actors.turns.usage import Usage
from orbit_lite._actors.turns.working_state import Savepoint, WorkingState
from orbit_lite._store.prepared import prepared_state
from orbit_lite._values.arguments import render_json
from orbit_lite._values.forms import Form
from orbit_lite._values.methods import Method
from orbit_lite.background import create_task
from orbit_lite.errors import (
    CommitRefused,
    Executed,
    IndexNotReady,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    SerializationError,
    quote,
)
from orbit_lite.model import Change, ChangeSet, LaterCall, RecordedCall, Records
from orbit_lite.model._limits import LARGEST_EVENT, LARGEST_IN_FLIGHT, LARGEST_ROWS

if TYPE_CHECKING:
    from orbit_lite._actors.calls.cell import Cell
    from orbit_lite._actors.transactions.enlistment import Enlistment

_log = logging.getLogger("orbit_lite.actors")

#: The space with the runs of the actor's workflows. Its header counts the open ones.
RUNS = "workflow runs"

#: Seconds between two comparisons of the state, at first and at most, and in addition for each byte of it.
_FIRST_PAUSE, _LONGEST_PAUSE, _PER_BYTE = 0.05, 1.0, 1e-5
#: Seconds for which a hook waits for a unique index.
_HOOK_PATIENCE = 5.0
_NOT_IN_WORKFLOW = (
    "a workflow can use its actor's state, collections, signals, events and scheduled calls only in a step that is a "
    "method of the actor: write `await self.context.step(name, self.method, *arguments)`"
)


class Turn:
    """One run of a method, or of a hook if `method` is None. It begins at once; `Turns.end` must follow.

    instance: the actor; None once the turn has ended. scope: the transaction in which the method was called. flaw: why
    the turn must fail although its method returns. aborted: the errors of its transactions that had to yield.
    is_pure: it cannot have changed the state or started a task. prepares: the two-phase commit that it is for.
    """

    __slots__ = (
        "__weakref__",
        "aborted",
        "call",
        "flaw",
        "has_failed",
        "has_returned",
        "instance",
        "is_pure",
        "is_read_only",
        "method",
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
        self.has_returned = self.has_failed = self.is_pure = False
        self.flaw = self.prepares = ""
        self.aborted: tuple[BaseException, ...] = ()
        self.usage: Usage | None = None  # from its first use of a collection on
        turns.running.append(self)
        if turns.state.rows is not None:
            turns.state.rows.begin()


#: The turn to which the running code belongs. It stays in the tasks that the turn leaves behind.
current_turn: ContextVar[Turn | None] = ContextVar("orbit_lite.turn", default=None)
#: The actor whose workflow the running code belongs to: its own code, or that of a step.
current_workflow: ContextVar[Turns | None] = ContextVar("orbit_lite.workflow", default=None)


@dataclass(eq=False, repr=False, slots=True)
class Turns:
    """The turns of one activation, and its commits.

    is_alive: the activation lasts. last_commit: the last one, until it is durable. undecided: a commit that the store
    may yet refuse for a unique key. running: the turns in progress; several only if they read. enlistment: the
    transaction that one of them runs. is_shared: a running turn must ask `admit`, too. thread: the event loop's.
    runs: those of its workflows, once they are used.
    """

    host: Cell
    state: WorkingState
    activation: Activation
    records: Records
    is_alive: bool = True
    last_commit: asyncio.Future[None] | None = None
    undecided: asyncio.Future[None] | None = None
    running: list[Turn] = field(default_factory=list)
    enlistment: Enlistment | None = None
    feed: Feed | None = None  # from the first subscriber on
    runs: Any = None
    is_shared: bool = False
    thread: int = field(default_factory=get_ident)
    _is_touched: bool = False  # by a task outside the running turns, since the last `save`
    _may_differ: bool = False  # a task may have used a kept reference since the last `compare`
    _has_thread: bool = False  # one without a turn has used the state since the last look
    _ended: set[ref[Turn]] = field(default_factory=set)  # a WeakSet would cost each call three Python calls
    _timer: asyncio.TimerHandle | None = None
    _waiting: asyncio.Future[None] | None = None
    _frozen: tuple[bytes | None, Any] | None = None
    _replaced: tuple[object, bytes | None] | None = None

    # ------------------------------------------------------------ turns

    def end(self, turn: Turn, *, has_failed: bool) -> None:
        """End a turn. If it has failed, so has the transaction that a task of it still runs."""
        self.running.remove(turn)
        if self.state.rows is not None:
            self.state.rows.end(turn if turn.is_read_only else None, has_failed=has_failed)
        turn.instance, turn.has_failed, turn.aborted = None, has_failed, ()
        if turn.scope is not None and turn.call.transaction is not None:  # now, since its reply may have to wait
            turn.scope.end_method(has_returned=not has_failed)
        if self.enlistment is not None and self.enlistment.turn is turn:
            self.enlistment.abort()
        if self._waiting is not None:
            self.wake()
        if not (has_failed or turn.is_pure):  # once only its tasks refer to it, `watch` must follow
            self._ended.add(ref(turn, self._ended.discard))

    async def change(self) -> None:
        """Wait until a turn or the enlistment ends."""
        if self._waiting is None:
            self._waiting = self.host.loop.create_future()
        await asyncio.wait([self._waiting])

    def wake(self) -> None:
        """Note that a turn or the enlistment has ended or begun."""
        self.is_shared = self._is_touched or self.enlistment is not None
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.set_result(None)

    async def finish_transactions(self, turn: Turn) -> None:
        """Wait until no transaction of the turn has the actor's state."""
        while self.enlistment is not None and self.enlistment.turn is turn:
            await self.change()

    # ------------------------------------------------------------ commits

    def check_alive(self) -> None:
        """Raise CommitRefused if the activation has ended."""
        if not self.is_alive:
            raise CommitRefused(f"{quote(str(self.host.reference))} is activated anew", executed=Executed.NO)

    def commit(self, change: Change, *, may_wait: bool = False) -> None:
        """Commit a change, and build on it. If it is lost, so are all later ones, and the activation ends.

        may_wait: the caller keeps the actor while the commit is `undecided`.
        """
        commit = asyncio.ensure_future(self.records.commit(ChangeSet((change,))), loop=self.host.loop)
        if may_wait and change.index_keys and any(key.is_unique or key.is_reserved for key in change.index_keys):
            self.undecided = commit = create_task(
                self._once_ready(commit, change), context=Context(), loop=self.host.loop
            )
            commit.add_done_callback(partial(self._decided, change))
        else:
            self.last_commit = commit
            commit.add_done_callback(self._committed)
            if change.spaces:
                commit.add_done_callback(lambda _: self.activation.buffer.committed(change.version))
            self._accept(change)

    async def _once_ready(self, commit: Awaitable[None], change: Change) -> None:
        """Wait for a commit, and repeat it while a unique index is being filled. The method runs only once."""
        now, keys, pause = self.host.loop.time, self.activation.keys, _FIRST_PAUSE
        left = [PATIENCE * (turn.call.deadline - now()) for turn in self.running if turn.method is not None]
        deadline = now() + min(left, default=_HOOK_PATIENCE)
        while keys is not None:
            try:
                return await commit
            except IndexNotReady as error:
                keys.note_refusal()
                problem = keys.filler.problem and f". Filling it has stopped at this: {keys.filler.problem}"
                if now() + pause >= deadline or (problem and pause == _LONGEST_PAUSE) or not self.running:
                    raise IndexNotReady(error.message + problem) from None
            await asyncio.sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)
            commit = self.records.commit(ChangeSet((replace(change, index_keys=keys.marked(change.index_keys)),)))
        return await commit

    def _accept(self, change: Change) -> None:
        if self.feed is not None:
            self.feed.note(change, self.last_commit, self.state.last_events)
        self.activation.accept(change, now=self.host.loop.time())
        if change.state is None or prepared_state(change.state) is not None:
            self.state.clear()
            self.activation.buffer.forget()
            self.is_alive = False

    def _committed(self, commit: asyncio.Future[None]) -> None:
        if self.last_commit is commit:
            self.last_commit = None
        if (error := commit.exception()) is not None:
            if self.activation.keys is not None:
                self.activation.keys.note_refusal()
            self.lose(f"a change was not saved: {error}")

    def lose(self, reason: str) -> None:
        """End the activation because the store has failed it. Its running calls fail, and may be retried."""
        if self.is_alive:
            _log.warning("%s is activated anew, because %s", quote(str(self.host.reference)), reason)
            self.is_alive = False
            self.host.lose_activation(reason)

    def _decided(self, change: Change, commit: asyncio.Future[None]) -> None:
        self.undecided = None
        if commit.cancelled():  # the event loop ends
            self.is_alive = False
        elif (error := commit.exception()) is None or isinstance(error, CommitRefused):
            self.decide(None if error else change)
        else:
            self._committed(commit)

    def decide(self, change: Change | None) -> bool:
        """Build on what a transaction or an undecided commit has saved; None: roll it back. Return `is_alive`."""
        activation, enlistment = self.activation, self.enlistment
        if change is None and activation.keys is not None:
            activation.keys.note_refusal()
        if not self.is_alive:
            pass
        elif change is None and not self.records.is_alive(activation.actor, activation.epoch):
            self.is_alive = False  # else the log would refuse all further transactions, too
        elif change is not None and change.version != change.read:
            self._accept(change)
            activation.buffer.committed(change.version)
        elif enlistment is not None and enlistment.turn.instance is not None:
            activation.take_back()  # the method goes on, and the enlistment restores its state
        elif activation.has_changed:
            activation.roll_back()
            self.restore()
        if enlistment is not None:
            enlistment.unlocked(is_committed=change is not None)
        return self.is_alive

    def gate(self) -> asyncio.Future[None] | None:
        """Return the commit for which a call by the running code must wait, since it may tell of that state."""
        self.catch_up()
        if self.undecided is not None and current_turn.get() in self.running:
            return self.undecided
        return self.last_commit

    async def saved(self) -> None:
        """Wait until all commits up to now are durable. Raises the error of one that gets lost."""
        if self.last_commit is not None:
            await asyncio.shield(self.last_commit)

    @property
    def is_congested(self) -> bool:
        """Whether so many changed rows wait for the store that the actor must `make_room`."""
        return self.activation.buffer.bytes_in_flight > LARGEST_ROWS

    async def make_room(self) -> None:
        """Wait for the commits in flight, if they take too much memory."""
        if self.is_congested and self.last_commit is not None:
            await asyncio.wait([self.last_commit])

    def may_commit_alone(self) -> bool:
        """Return whether a read-only turn may commit now, and nothing would be committed with its change."""
        is_free = self.enlistment is None and self.undecided is None and self.host.admits_tasks()
        return is_free and get_ident() == self.thread and not self.activation.has_changed

    # ------------------------------------------------------------ who may change the state

    def admit(self, *, is_deleting: bool = False) -> bool:
        """Return whether the running code may change the actor now. If so, its change will be saved or rolled back."""
        turn = current_turn.get()
        if turn is None or turn.turns is not self:  # such as a thread of an executor, which has no context
            if current_workflow.get() is self:
                raise Misuse(_NOT_IN_WORKFLOW)
            turn = self.running[0] if self.running else None
        scope = scope_of(self.host.around.caller)
        if scope is not None and scope.has_ended:
            return False
        if turn is None or turn.instance is None:
            may_save = turn is None or not (turn.has_failed or turn.is_read_only)
            return may_save and scope is None and not is_deleting and self._admit_task()
        self.catch_up()
        is_inside = scope is not None and turn.call.transaction is None  # a transaction that the turn has begun
        if self.enlistment is not None and (scope is None or scope.run is self.enlistment.run):
            self.enlistment.note_access(is_inside=is_inside)
            return True
        return not is_inside

    def _admit_task(self) -> bool:
        host = self.host
        if self._is_touched:
            return True
        if not self.is_alive or not host.admits_tasks():
            return False
        if self.enlistment is not None or self.undecided is not None or self.has_threads():
            return False
        if host.is_deactivating:
            return bool(self.running)  # `on_deactivate` saves the change
        if self.running and self.state.is_changed():
            return False
        self._is_touched = self.is_shared = True
        if get_ident() == self.thread:
            host.loop.call_soon(self.catch_up, context=Context())
        else:  # it changes the state at any time from now on
            host.loop.call_soon_threadsafe(self._watch_thread, context=Context())
        return True

    def has_threads(self) -> bool:
        """Return whether a blocking method may change the state at any moment."""
        return any(call.jobs for call in self.host.mailbox.running) or any(turn.call.jobs for turn in self.running)

    def frozen(self) -> Any:
        """Return the saved state as a copy that refuses changes."""
        if self._frozen is None or self._frozen[0] is not self.activation.saved:
            self._frozen = self.activation.saved, freeze(self.state.saved_copy())
        return self._frozen[1]

    # ------------------------------------------------------------ changes outside of turns

    def catch_up(self) -> None:
        """Commit what tasks outside the running turns have changed through `self.state` or `later`."""
        if self._is_touched and get_ident() == self.thread:
            self.save()

    def compare(self) -> None:
        """Like `catch_up`, but also for references that tasks have kept. Nobody else may have changed the state."""
        if self._is_touched or (self._may_differ and not self.running and not self.has_threads()):
            self._may_differ = self._has_thread or bool(self._ended)
            self.save()

    def save(self) -> None:
        """Commit what was changed outside of a turn."""
        self._is_touched, self.is_shared = False, self.enlistment is not None
        if not self.is_alive:
            return
        if self._frozen is not None:
            self.state.thaw()
        try:
            state = self.state.written()
        except OrbitError as error:
            _log.error("a task of %s made a change that is undone: %s", quote(str(self.host.reference)), error)
            self.restore()
            return
        if state != self.activation.state or self.activation.has_written():
            self.activation.keep(state)
            self.commit(self.activation.change())

    @property
    def has_tasks(self) -> bool:
        """Whether an earlier turn may have left a task behind."""
        return self._timer is not None

    def watch(self) -> None:
        """Compare the state at intervals, if an ended turn has left a task or a callback behind."""
        if self._ended:
            self._may_differ = True
            if self._timer is None:
                self._look_in(_FIRST_PAUSE)

    def _watch_thread(self) -> None:
        self._has_thread = self._may_differ = True
        self.catch_up()
        if self._timer is None:
            self._look_in(_FIRST_PAUSE)

    def _look_in(self, pause: float) -> None:
        delay = pause + len(self.activation.saved or b"") * _PER_BYTE
        self._timer = self.host.loop.call_later(delay, self._look, pause, context=Context())

    def _look(self, pause: float) -> None:
        host, self._timer = self.host, None
        if not self.is_alive:
            return
        if host.mailbox.is_idle:
            self.state.codec.drop_snapshot()
            self.save()
            if self.state.rows is not None:
                self.state.rows.look()
        if self._replaced is not None and self._replaced[1] != self.state.bytes_of(self._replaced[0]):
            self._replaced = None
            _log.error(
                "a task has changed a state of %s that a rollback had replaced, so the change is lost: use "
                "`self.state`, and keep no reference into it",
                quote(str(host.reference)),
            )
        if self._ended or not host.mailbox.is_idle:
            self._look_in(min(2 * pause, _LONGEST_PAUSE))
        else:
            self._replaced, self._has_thread, self._may_differ = None, False, False

    def restore(self) -> None:
        """Return to the state of the last call that succeeded. Keep the object if possible: tasks may use it."""
        if not self.is_alive:
            return
        if self._timer is not None:
            if not self.state.is_changed():
                return
            self._replaced = self.state.value, self.state.bytes_of(self.state.value)
        self.state.return_to(Savepoint(self.activation.state, 0))

    def close(self) -> None:
        """Commit what tasks have changed through `self.state`, and stop watching."""
        self.catch_up()
        if self.runs is not None:
            self.runs.close()
        if self.state.rows is not None:
            self.state.rows.close()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ------------------------------------------------------------ events

    def publish(self, event: object, form: Form | None, keep: int) -> None:
        """Add an event to the running turn. form: that of the actor's events. Raises OrbitError."""
        if not self.admit() or not self.is_alive:
            refuse_change()
        if (turn := current_turn.get()) is not None and turn.turns is self and turn.is_read_only:
            raise InvocationFailed.because("a read-only method cannot publish an event")
        try:
            text = render_json(event if form is None else form.dump(event, "the event"), "the event")
        except SerializationError as error:
            hint = "" if form is not None else f": declare its type, as in `@actor(…, events={type(event).__name__})`"
            raise BadState(error.message + hint) from error
        rows = self.state.rows or self.state.open_rows(())
        if rows.buffer.bytes_in_flight > LARGEST_IN_FLIGHT:
            raise OverloadedError("too many events wait to be saved: publish in a method, which waits for that")
        with rows.buffer.lock:
            tag = tag_with(secrets.token_hex(6), "" if form is None else form.stamp())
            rows.write(EVENTS, Head.of(rows.buffer.header(EVENTS)).append(text, tag, keep))

    def draft(self, value: object) -> None:
        """Send a draft to the present subscribers, from any thread. Raises OrbitError if it is no JSON or too large."""
        try:
            text = render_json(value, "the draft")
        except SerializationError as error:
            raise BadState(error.message) from error
        if (size := len(text.encode())) > LARGEST_EVENT:
            raise InvocationFailed.because(f"{size:,} bytes in a draft are past the limit of {LARGEST_EVENT:,}")
        if (feed := self.feed) is None or feed.is_closed:
            return
        if get_ident() == self.thread:
            feed.draft(text)
        else:
            self.host.loop.call_soon_threadsafe(feed.draft, text, context=Context())

    # ------------------------------------------------------------ scheduled calls

    def schedule(self, call: LaterCall | str) -> None:
        """Schedule a call, or cancel the one of this name, if the running method succeeds. Raises OrbitError."""
        if not self.admit() or not self.is_alive:
            refuse_change()
        self.activation.record(call)

    async def scheduled(self) -> Sequence[RecordedCall]:
        """Return the actor's scheduled calls, to any thread."""
        if get_ident() == self.thread:
            return await self.records.recorded(self.host.reference)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self.scheduled(), self.host.loop))


def open_runs(turns: Turns) -> int:
    """Return how many runs of the actor have not ended."""
    return int(turns.activation.buffer.header(RUNS) or 0)
