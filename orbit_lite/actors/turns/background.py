"""Saves the changes of background tasks: tasks, callbacks and threads that outlive their turn and use the state.

A change by such a task is committed in the next round of the event loop. That is impossible while a call has unsaved
changes or a thread, or while a transaction has locked the actor. It is wrong if the method that started the task has
failed. In these cases the task gets a frozen copy of the saved state, so the line that changes it raises. If the thread
of a failed turn changes the state through a reference that it has kept, the change is undone when the thread has ended.

A task that has kept a reference into the state never reads `self.state`, so nothing announces its changes. While the
context of an ended turn still exists, the state is therefore compared with its saved bytes before each turn and at
intervals. The values of collections that such a task may hold are compared, too; see `tracking`.

A call can outlast its method, while the node checks a `Unique` value or ends a cancelled transaction. A task's change
in that gap belongs to the call, and can be lost even if the method's own change is saved.

A task also gets the frozen copy inside a transaction, if its method is `@read_only`, and once the actor was
deactivated. With `asyncio.eager_task_factory`, a task's first call or change belongs to the method that starts it.

A task's violation of a `Unique` field is logged and rolled back, and the calls since then raise CommitRefused.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Sequence
from contextvars import Context
from dataclasses import dataclass, field
from threading import get_ident
from typing import Any
from weakref import ref

from orbit_lite._base.runtime.internals import context_of_task
from orbit_lite.actors.turns.commits import Commits
from orbit_lite.actors.turns.frozen import freeze
from orbit_lite.actors.turns.working_state import Savepoint, WorkingState
from orbit_lite.errors import (
    OrbitError,
    quote,
)

_log = logging.getLogger("orbit_lite.actors")

#: Seconds until the first comparison of the state. The pause doubles.
_FIRST_PAUSE = 0.05
#: Seconds between two comparisons at most.
_MAX_PAUSE = 1.0
#: Seconds that each byte of the state adds to a pause.
_PER_BYTE = 1e-5


class Suspect(enum.IntEnum):
    """The kind of background work, a task or a thread, that may have changed the actor's state unnoticed.

    Such work can keep a reference to a part of the state, and change that part without accessing `self.state`.
    """

    NOBODY = 0
    TASK = 1  # until a comparison finds that no ended turn is alive
    THREAD = 2  # until the idle actor is next compared, because a thread has no context to observe


@dataclass(eq=False, repr=False, slots=True)
class BackgroundTasks:
    """Decides when the background tasks of one active actor may change the actor, and commits their changes.

    A background task is a task that one of the actor's methods has started, and that outlives the method.

    Attributes:
        is_touched: a background task has accessed the state since the last `save`.
        ended: weak references to the turns (executions of methods) that have ended, but that something, such as a task,
            still refers to. This is a plain set, because a WeakSet would add three Python function calls to each actor
            call.
    """

    _state: WorkingState
    _commits: Commits
    _running: Sequence[Any]
    _thread: int
    is_touched: bool = False
    ended: set[ref[Any]] = field(default_factory=set)
    _suspect: Suspect = Suspect.NOBODY
    _timer: asyncio.TimerHandle | None = None
    _frozen: tuple[bytes | None, Any] | None = None
    _replaced: tuple[object, bytes | None] | None = None

    def admit(self, *, is_enlisted: bool) -> bool:
        """Return whether a background task may change the actor now.

        If so, also arrange that whatever the task changes is committed soon.
        """
        host = self._state.host
        if self.is_touched:
            return True
        if not self._commits.is_alive or not host.admits_tasks():
            return False
        if is_enlisted or self._commits.undecided is not None or self.has_threads():
            return False
        if host.is_deactivating:
            return bool(self._running)  # `on_deactivate` saves the change
        if self._running and self._state.is_changed():
            return False
        self.is_touched = True
        if get_ident() == self._thread:
            host.loop.call_soon(self.catch_up, context=Context())
        else:  # the thread may change the state at any time from now on
            host.loop.call_soon_threadsafe(self._watch_thread, context=Context())
        return True

    def has_threads(self) -> bool:
        """Return whether a running call of the actor uses a thread, which may change the state at any moment."""
        return any(call.jobs for call in self._state.host.mailbox.running) or any(
            turn.call.jobs for turn in self._running
        )

    def frozen(self) -> Any:
        """Return a read-only copy of the actor's saved state."""
        if self._frozen is None or self._frozen[0] is not self._state.activation.saved:
            self._frozen = self._state.activation.saved, freeze(self._state.saved_copy())
        return self._frozen[1]

    def catch_up(self) -> None:
        """Commit the actor's changes now, if a background task has used `self.state` or `context.later`.

        Only uses since the last `save` count.
        """
        if self.is_touched and get_ident() == self._thread:
            self.save()

    def compare(self) -> None:
        """Commit the changes that background tasks have made to the actor's state.

        This also finds changes that a task has made without accessing `self.state`, through a reference to a part of
        the state that it got earlier.

        Call it only when no running method or transaction has unsaved changes, because those would be committed too.
        """
        if self.is_touched or (self._suspect and not self._running and not self.has_threads()):
            if self._suspect is not Suspect.THREAD:
                self._suspect = Suspect.TASK if self.ended else Suspect.NOBODY
            self.save()
            if not self._suspect and self._state.rows is not None:
                self._state.rows.end_loans()

    def save(self) -> None:
        """Commit the changes that background tasks have made to the actor, outside of its method calls.

        If the changes cannot be saved, log an error and undo them.
        """
        self.is_touched = False
        if not self._commits.is_alive:
            return
        rows = self._state.rows
        if self._frozen is not None or (rows is not None and rows.has_frozen):
            self._state.thaw()
        try:
            if rows is not None:
                rows.flush(is_for_tasks=True)
            state = self._state.written()
        except OrbitError as error:
            _log.error("a task of %s made a change that is undone: %s", quote(str(self._state.host.reference)), error)
            self.restore()
            return
        if state != self._state.activation.state or self._state.activation.has_written():
            self._state.activation.keep(state)
            self._commits.add(self._state.activation.change())
        if self._timer is not None:
            self._lend()

    def _lend(self) -> None:
        """Let tasks go on changing the values of collections that they may hold, unless a turn that may write runs."""
        if self._state.rows is not None and all(turn.is_read_only for turn in self._running):
            self._state.rows.lend(self._running, self._has_running_task)

    def _has_running_task(self) -> bool:
        """Return whether a task of an ended turn still runs. On PyPy, `ended` also has turns that are only garbage."""
        turns = {id(turn) for each in [*self.ended] if (turn := each()) is not None}
        tasks = asyncio.all_tasks(self._state.host.loop)
        return any(id(value) in turns for task in tasks for value in context_of_task(task).values())

    @property
    def has_tasks(self) -> bool:
        """Whether a method of the actor that has already ended may have left a task running."""
        return self._timer is not None

    def watch(self) -> None:
        """Start to check the actor's state for changes at intervals, if background code may change it.

        That is so if a method that has ended has left a task or a callback behind.
        """
        if self.ended:
            self._suspect = self._suspect or Suspect.TASK
            self._lend()
            if self._timer is None:
                self._look_in(_FIRST_PAUSE)

    def _watch_thread(self) -> None:
        self._suspect = Suspect.THREAD
        self.catch_up()
        if self._timer is None:
            self._look_in(_FIRST_PAUSE)

    def _look_in(self, pause: float) -> None:
        delay = pause + len(self._state.activation.saved or b"") * _PER_BYTE
        self._timer = self._state.host.loop.call_later(delay, self._look, pause, context=Context())

    def _look(self, pause: float) -> None:
        host = self._state.host
        self._timer = None
        if not self._commits.is_alive:
            return
        if host.mailbox.is_idle:
            self._state.codec.drop_snapshot()
            self.save()
            if self._state.rows is not None:
                self._state.rows.look()
        if self._replaced is not None and self._replaced[1] != self._state.bytes_of(self._replaced[0]):
            self._replaced = None
            _log.error(
                "a task has changed a state of %s that a rollback had replaced, so the change is lost: use "
                "`self.state`, and keep no reference into it",
                quote(str(host.reference)),
            )
        if self.ended or not host.mailbox.is_idle:
            self._look_in(min(2 * pause, _MAX_PAUSE))
        else:
            self._replaced = None
            self._suspect = Suspect.NOBODY
            if self._state.rows is not None:
                self._state.rows.end_loans()

    def restore(self) -> None:
        """Roll the actor's state back to how the last successful call left it.

        A rollback normally replaces the state object, which would leave background tasks with references to an outdated
        object. So while such tasks may exist, a state that has not changed is not replaced.
        """
        if not self._commits.is_alive:
            return
        if self._timer is not None:
            if not self._state.is_changed():
                return
            self._replaced = self._state.value, self._state.bytes_of(self._state.value)
        self._state.return_to(Savepoint(self._state.activation.state, 0))

    def close(self) -> None:
        """Commit what background tasks have changed through `self.state`, and stop the periodic check for changes."""
        self.catch_up()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
