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
from collections.abc import Callable, Sequence
from contextvars import Context, ContextVar
from threading import get_ident
from typing import Any, Protocol
from weakref import WeakSet

from orbit_lite.actors.calls import ActorCall
from orbit_lite.actors.cell import Cell
from orbit_lite.actors.mailbox import MailboxState
from orbit_lite.actors.registry import ActorType
from orbit_lite.durable._frozen import freeze, refuse_change
from orbit_lite.durable._scope import current_scope, scope_of
from orbit_lite.durable._working_state import Savepoint, WorkingState
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model import LaterCall, RecordedCall, Records

__all__ = ["Turn", "Turns", "current_turn"]

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two comparisons of the state, at first and at most, and in addition for each byte of it.
_FIRST_PAUSE, _LONGEST_PAUSE, _PER_BYTE = 0.05, 1.0, 1e-5
_ENDING = (MailboxState.RETIRING, MailboxState.CLOSED)


class Turn:
    """One run of a method or hook.

    instance: the actor; None once the turn has ended. scope: the transaction in which the method was called. flaw: why
    the turn must fail although its method returns. aborted: the errors of its transactions that had to yield.
    """

    __slots__ = (
        "__weakref__",
        "aborted",
        "call",
        "flaw",
        "has_failed",
        "has_returned",
        "instance",
        "is_read_only",
        "scope",
        "turns",
    )

    def __init__(self, turns: Turns, call: ActorCall, instance: object, *, is_read_only: bool) -> None:
        self.turns = turns
        self.call = call
        self.instance = instance
        self.is_read_only = is_read_only
        self.scope = current_scope.get()
        self.has_returned = self.has_failed = False
        self.flaw = ""
        self.aborted: tuple[BaseException, ...] = ()


class OwnTransaction(Protocol):
    """An attempt that a turn has begun, and in which the actor's state takes part: an Enlistment."""

    @property
    def turn(self) -> Turn: ...

    @property
    def run(self) -> object: ...

    def note_access(self, *, is_inside: bool) -> None: ...

    def unlocked(self, *, is_committed: bool) -> None: ...

    def abort(self) -> None: ...


#: The turn to which the running code belongs. It stays in the tasks that the turn leaves behind.
current_turn: ContextVar[Turn | None] = ContextVar("orbit_lite.turn", default=None)


class Turns:
    """The turns of one activation. Implements Recorder.

    is_alive: returns whether the activation lasts. save: commits a state and the calls recorded with it.

    running: the turns in progress; several only if they read. enlistment: the transaction that one of them runs.
    is_shared: a running turn must ask `admit`, too.
    """

    __slots__ = (
        "_commit",
        "_ended",
        "_frozen",
        "_is_touched",
        "_records",
        "_replaced",
        "_thread",
        "_timer",
        "_waiting",
        "cell",
        "enlistment",
        "is_alive",
        "is_shared",
        "life",
        "running",
        "state",
    )

    def __init__(
        self,
        cell: Cell,
        state: WorkingState,
        records: Records,
        *,
        is_alive: Callable[[], bool],
        save: Callable[[bytes | None], None],
    ) -> None:
        self.cell = cell
        self.state = state
        self.life = state.life
        self.is_alive = is_alive
        self._records = records
        self._commit = save
        self.running: list[Turn] = []
        self.enlistment: OwnTransaction | None = None
        self.is_shared = False
        self._is_touched = False  # by a task outside the running turns, since the last `save`
        self._thread = get_ident()
        self._ended: WeakSet[Turn] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: asyncio.Future[None] | None = None
        self._frozen: tuple[bytes | None, Any] | None = None
        self._replaced: tuple[object, bytes | None] | None = None

    # ------------------------------------------------------------ turns

    def begin(self, call: ActorCall, *, is_read_only: bool = False) -> Turn:
        """Begin a turn. The caller makes it the `current_turn`; `end` must follow."""
        turn = Turn(self, call, self.cell.instance, is_read_only=is_read_only)
        self.running.append(turn)
        return turn

    def end(self, turn: Turn, *, has_failed: bool) -> None:
        """End a turn. If it has failed, so has the transaction that a task of it still runs."""
        self.running.remove(turn)
        turn.instance, turn.has_failed, turn.aborted = None, has_failed, ()
        if turn.scope is not None and turn.call.transaction is not None:  # now, since its reply may have to wait
            turn.scope.end_method(has_returned=not has_failed)
        if self.enlistment is not None and self.enlistment.turn is turn:
            self.enlistment.abort()
        if self._waiting is not None:
            self.wake()

    async def change(self) -> None:
        """Wait until a turn or the enlistment ends."""
        if self._waiting is None:
            self._waiting = self.cell.loop.create_future()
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

    # ------------------------------------------------------------ who may change the state

    def admit(self, *, is_deleting: bool = False) -> bool:
        """Return whether the running code may change the actor now. If so, its change will be saved or rolled back."""
        turn = current_turn.get()
        if turn is None or turn.turns is not self:  # such as a thread of an executor, which has no context
            turn = self.running[0] if self.running else None
        scope = scope_of(self.cell.around.caller)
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
        cell = self.cell
        if self._is_touched:
            return True
        if not self.is_alive() or (cell.epoch and not cell.may_run()):
            return False
        if self._has_threads():
            return False
        if cell.mailbox.state in _ENDING:
            return bool(self.running) and self.enlistment is None  # `on_deactivate` saves the change
        if cell.mailbox.holder is not None or self.enlistment is not None or (self.running and self.state.is_changed()):
            return False
        self._is_touched = self.is_shared = True
        if get_ident() == self._thread:
            cell.loop.call_soon(self.catch_up, context=Context())
        else:  # it changes the state at any time from now on
            cell.loop.call_soon_threadsafe(self._watch_thread, context=Context())
        return True

    def _has_threads(self) -> bool:
        """Return whether a blocking method may change the state at any moment."""
        return any(call.jobs for call in (*self.cell.mailbox.running, *(turn.call for turn in self.running)))

    def frozen(self) -> Any:
        """Return the saved state as a copy that refuses changes."""
        if self._frozen is None or self._frozen[0] is not self.life.saved:
            self._frozen = self.life.saved, freeze(self.state.saved_copy())
        return self._frozen[1]

    # ------------------------------------------------------------ changes outside of turns

    def catch_up(self) -> None:
        """Commit what tasks outside the running turns have changed through `self.state` or `later`."""
        if self._is_touched and get_ident() == self._thread:
            self.save()

    def compare(self) -> None:
        """Like `catch_up`, but also for references that tasks have kept. Nobody else may have changed the state."""
        if self._is_touched or (self._timer is not None and not self.running and not self._has_threads()):
            self.save()

    def save(self) -> None:
        """Commit what was changed outside of a turn."""
        self._is_touched, self.is_shared = False, self.enlistment is not None
        if not self.is_alive():
            return
        if self._frozen is not None:
            self.state.thaw()
        try:
            state = self.state.written()
        except OrbitError as error:
            _log.error("a task of %s made a change that is undone: %s", quote(str(self.cell.reference)), error)
            self.restore()
            return
        if state != self.life.state or self.life.has_recorded():
            self._commit(state)

    @property
    def has_tasks(self) -> bool:
        """Whether an earlier turn may have left a task behind."""
        return self._timer is not None

    def remember(self, turn: Turn) -> None:
        """Note a turn that has committed. Once only its tasks refer to it, `watch` must follow."""
        if self._ended is None:
            self._ended = WeakSet()
        self._ended.add(turn)

    def watch(self) -> None:
        """Compare the state at intervals, if an ended turn has left a task or a callback behind."""
        if self._timer is None and self._ended:
            self._look_in(_FIRST_PAUSE)

    def _watch_thread(self) -> None:
        self.catch_up()
        if self._timer is None:
            self._look_in(_FIRST_PAUSE)

    def _look_in(self, pause: float) -> None:
        delay = pause + len(self.life.saved or b"") * _PER_BYTE
        self._timer = self.cell.loop.call_later(delay, self._look, pause, context=Context())

    def _look(self, pause: float) -> None:
        cell, self._timer = self.cell, None
        if not self.is_alive():
            return
        if cell.mailbox.is_idle:
            self.save()
        if self._replaced is not None and self._replaced[1] != self.state.bytes_of(self._replaced[0]):
            self._replaced = None
            _log.error(
                "a task has changed a state of %s that a rollback had replaced, so the change is lost: use "
                "`self.state`, and keep no reference into it",
                quote(str(cell.reference)),
            )
        if self._ended or not cell.mailbox.is_idle:
            self._look_in(min(2 * pause, _LONGEST_PAUSE))
        else:
            self._replaced = None

    def restore(self) -> None:
        """Return to the state of the last call that succeeded. Keep the object if possible: tasks may use it."""
        if self._timer is not None:
            if not self.state.is_changed():
                return
            self._replaced = self.state.value, self.state.bytes_of(self.state.value)
        self.state.return_to(Savepoint(self.life.state, 0))

    def close(self) -> None:
        """Commit what tasks have changed through `self.state`, and stop watching."""
        self.catch_up()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ------------------------------------------------------------ recorded calls

    def now(self) -> int:
        """See Recorder."""
        return self._records.now()

    def actor_type(self, name: str) -> ActorType | None:
        """See Recorder."""
        return self.cell.around.registry.get(name)

    def new_name(self) -> str:
        """See Recorder."""
        return self.life.new_name()

    def later(self, call: LaterCall) -> None:
        """See Recorder."""
        self._record(call)

    def cancel(self, name: str) -> None:
        """See Recorder."""
        self._record(name)

    def _record(self, call: LaterCall | str) -> None:
        if not self.admit() or not self.is_alive():
            refuse_change()
        self.life.record(call)

    async def recorded(self) -> Sequence[RecordedCall]:
        """See Recorder."""
        if get_ident() == self._thread:
            return await self._records.recorded(self.cell.reference)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self.recorded(), self.cell.loop))
