"""The rows of one activation as its methods see them: Python objects over the write buffer.

All turns that may write share their live values (see `tracking`), as they share the state. Each read-only turn has its
own live values. The argument `reader` is that read-only turn, or None for the turns that may write.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any

from orbit_lite.actors.state import StateCodec
from orbit_lite.actors.turns.buffer import Changes, WriteBuffer
from orbit_lite.actors.turns.declared import Declared, Misuse
from orbit_lite.actors.turns.frozen import thaw
from orbit_lite.actors.turns.host import Host
from orbit_lite.actors.turns.shelves import Shelves
from orbit_lite.actors.turns.tracking import Kept, Live, Tracked, lendable, parts_of
from orbit_lite.actors.turns.usage import Usage
from orbit_lite.errors import InvocationFailed, quote
from orbit_lite.model.rows import SpaceChange

_log = logging.getLogger("orbit_lite.actors")

#: Seconds after a turn at which its result has been sent, so that the values in it can be dropped.
_SWEEP_PAUSE = 0.05


class WorkingRows:
    """Tracks the Python values of an actor's rows, and writes their changes to the write buffer.

    Args:
        buffer: the activation's write buffer.
        host: None for an instance that no node hosts, whose rows stay in the buffer.
        state: returns the actor's state.

    Attributes:
        unawaited: the changes that still need an `await`, each with its source text for the error message.
        has_frozen: a task has got a read-only copy of a value, which it may put into a collection or the state.
        reads: the number of reads from the store.
    """

    __slots__ = (
        "_host",
        "_is_after_reader",
        "_kept",
        "_live",
        "_retired",
        "_running",
        "_shelves",
        "_state",
        "_timer",
        "buffer",
        "has_frozen",
        "reads",
        "unawaited",
        "usage",
    )

    def __init__(self, buffer: WriteBuffer, host: Host | None = None, state: Callable[[], object] = object) -> None:
        self.buffer = buffer
        self.unawaited: dict[object, str] = {}
        self.reads = 0
        self.has_frozen = False
        self.usage: Usage | None = None  # with a node, each turn has its own
        self._host = host
        self._state = state
        self._live: dict[object, Live] = {}
        self._kept = Kept()
        self._shelves = Shelves()
        #: The values of a turn that may write and has just succeeded, until they are lent.
        self._retired: Sequence[Tracked] | None = None
        self._is_after_reader = False  # its rollback must not undo what tasks have changed meanwhile
        self._running: Sequence[Any] = ()  # the turns in progress, once values are lent
        self._timer: asyncio.TimerHandle | None = None

    # ------------------------------------------------------------ values. The caller holds the buffer's lock.

    def live(self, reader: object) -> Live:
        """Return the set of collection values that are tracked for a turn, and create the set on first use.

        Each read-only turn has its own set, and passes itself as `reader`. Code that may write shares one set, and
        passes None.
        """
        if reader not in self._live:
            self._live[reader] = Live()
        return self._live[reader]

    def find(self, space: str, key: bytes, reader: object) -> Tracked | None:
        """Return the live value of a row, if there is one. See `live` for `reader`."""
        live = self.live(reader)
        if reader is None and self._shelves:
            self._shelves.take_rows([(space, key)], live)
        return live.values.get((space, key))

    def track(self, tracked: Tracked, reader: object) -> None:
        """Watch a collection's value for changes in place during a turn.

        To limit memory, values that were tracked earlier may be dropped first. Raises OrbitError if such a value has a
        change that cannot be saved.

        Args:
            reader: the turn if it is read-only, or else None.
        """
        live = self.live(reader)
        live.make_room(self._save if reader is None else _refuse_change, is_reading=reader is not None)
        live.add(tracked)

    def encode(self, declared: Declared, key: bytes, value: Any) -> Tracked:
        """Encode a value that is being put into a collection, and return it with its bytes. Raises BadState."""
        if self.has_frozen:
            with suppress(RecursionError):  # `dump` refuses a value that contains itself
                value = thaw(value)
        earlier = self.find(declared.space, key, None)
        inherits = earlier is not None and earlier.codec.has_unknown
        tracked = Tracked(declared, key, value, earlier.codec if earlier and inherits else StateCodec(declared.values))
        tracked.written = tracked.dump()
        return tracked

    def write(self, space: str, change: SpaceChange, values: Sequence[Tracked] = (), dropped: range = range(0)) -> None:
        """Put a change of a collection into the write buffer, and update which values are watched for changes in place.

        Raises OrbitError.

        Args:
            space: the name under which the collection is saved.
            change: the change to its rows.
            values: the values that the change adds to the collection.
            dropped: the positions of the items that the change removes from the front of a list.
        """
        self.live(None).make_room(self._save)
        self._write(space, change)
        self._kept.forget(space, change, dropped)
        if self._shelves:
            self._shelves.take_ended(space, change, dropped, self.live(None))
        for live in self._live.values():
            live.forget(space, change, dropped)
        for tracked in values:
            self.live(None).add(tracked)

    def _write(self, space: str, change: SpaceChange) -> None:
        if problem := self.buffer.problem_with(space, change):
            self.refuse(problem)
        self.buffer.write(space, change)

    def refuse(self, problem: str) -> None:
        """Raise InvocationFailed with the message `problem`, which describes an exceeded limit, unless it is empty.

        Do nothing for an actor instance that no node hosts, since the limits do not apply to it.
        """
        if problem and self._host is not None:
            raise InvocationFailed.because(f"{problem}: spread the changes over several calls")

    def _save(self, tracked: Tracked) -> None:
        if (written := tracked.dump()) != tracked.written:
            self._write(tracked.declared.space, SpaceChange({tracked.key: written}))
            tracked.written = written

    # ------------------------------------------------------------ turns

    def begin(self) -> None:
        """Record that a turn (one execution of an actor's method) begins.

        Values of collections that earlier turns have read or written must not be changed in place any more. If such a
        change is found from now on, it counts as a mistake of this turn. Lent values are exempt.
        """
        with self.buffer.lock:
            self.unawaited.clear()
            self._retired = None
            self._is_after_reader = False
            self._retire(None)
            self._sweep()

    def flush(self, *, is_for_tasks: bool = False) -> None:
        """Write the values that were changed in place to the buffer. Raises OrbitError if a value cannot be saved.

        Args:
            is_for_tasks: whether to do so even beside a read-only turn, which would otherwise be blamed.
        """
        if None not in self._live and not self._shelves:
            return
        is_reading = self._running[0].is_read_only if self._running else self._is_after_reader
        if is_for_tasks or not is_reading:
            with self.buffer.lock:
                live = self.live(None)
                if self._shelves:
                    self._shelves.take_changed(live)
                live.flush(self._save)

    def lend(self, running: Sequence[Any], has_running_task: Callable[[], bool]) -> None:
        """Keep the values of the last turn and of tasks live, because the actor has tasks that may change them.

        Args:
            running: the turns in progress, as a list that stays up to date. None of them may write now.
            has_running_task: see `Kept`.
        """
        with self.buffer.lock:
            live = self.live(None)
            if self._retired is None and all(tracked.is_lent for tracked in live.values.values()):
                self._shelves.fill(live)
                return
            for tracked in self._retired or ():
                if self._kept.take_back(tracked) and (tracked.declared.space, tracked.key) not in live.values:
                    live.add(tracked)
            self._retired = None
            if self._shelves:
                self._shelves.take_doubtful(parts_of(self._state()), live)
            values = list(live.values.values())
            wanted = set(lendable(values, self._state()))
            for tracked in values:
                tracked.is_lent = tracked in wanted or tracked.has_changed()
            self._retire(None)
            self._shelves.fill(self.live(None))
            self._running = running
            self._kept.has_running_task = has_running_task
            self.buffer.on_undo = self._end_undone_loans

    def end_loans(self) -> None:
        """Treat the lent values like any others, because the last task has ended. Their changes must be saved first."""
        if self.buffer.on_undo is not None:
            with self.buffer.lock:
                self.buffer.on_undo = None
                self._kept.has_running_task = None
                self._shelves.take_all(self.live(None))
                for tracked in self.live(None).values.values():
                    tracked.is_lent = False
                self._retire(None)

    def _end_undone_loans(self, changes: Changes) -> None:
        """End the loans of the values whose rows a rollback may restore, so that no later commit repeats the change."""
        self._retired = None
        live = self.live(None)
        rows = [(space, key) for space, change in changes.items() for key in change.rows]
        self._shelves.take_rows(rows, live)
        for row in rows:
            if (tracked := live.values.get(row)) is not None and tracked.is_lent:
                tracked.is_lent = False
                tracked.take_change()
        if not self._running or self._running[0].is_read_only:
            self._retire(None)

    def check(self, reader: object) -> None:
        """After a method has returned, raise OrbitError if it has changed a collection in a way that cannot be saved.

        That is a change in place to a value from an earlier turn, a write without its `await`, or a change in a
        read-only turn.

        Args:
            reader: the turn if it is read-only, or else None.
        """
        with self.buffer.lock:
            if changed := self._kept.changed():
                raise Misuse(_too_late(changed))
            if reader is None and self.unawaited:
                text = next(iter(self.unawaited.values()))
                raise Misuse(f"`{text}` has done nothing: write `await {text}`")
            if reader is not None and reader in self._live:
                for tracked in self._live[reader].values.values():
                    _refuse_change(tracked)

    def end(self, reader: object, *, has_failed: bool) -> None:
        """Record that a turn has ended or was rolled back. Later changes to its collection values are not saved.

        The values stay watched, so that a later change in place can be reported.

        Args:
            reader: the turn if it is read-only, or else None.
            has_failed: whether the turn's changes were rolled back.
        """
        with self.buffer.lock:
            if has_failed:
                self._end_failed(reader)
            retired = self._retire(reader)
            self._is_after_reader = reader is not None
            if reader is None:
                self._retired = None if has_failed else retired
        if self._kept.has_new and self._timer is None and self._host is not None:
            self._timer = self._host.loop.call_later(_SWEEP_PAUSE, self._after_pause, context=Context())

    def _end_failed(self, reader: object) -> None:
        live = self.live(reader)
        if reader is None:
            self._shelves.take_changed(live)
        for tracked in live.values.values():
            if tracked.take_change():
                tracked.is_lent = False

    def _retire(self, reader: object) -> Sequence[Tracked]:
        """Keep the live values that are not lent, and return them."""
        live = self._live.get(reader)
        if live is None:
            return ()
        retired = [tracked for tracked in live.values.values() if not tracked.is_lent]
        if len(retired) == len(live.values):
            del self._live[reader]
        else:
            live.remove(retired)
        for tracked in retired:
            tracked.may_be_in_state = reader is None
        self._kept.add(retired)
        return retired

    def _after_pause(self) -> None:
        self._timer = None
        self._retired = None
        self.look()

    def look(self) -> None:
        """While the actor is idle, check the collection values that earlier turns have used.

        Log the values that were changed in place after their turn, since such a change is not saved. Stop tracking the
        values that no code refers to any more. Do nothing if the actor is busy.
        """
        host = self._host
        if host is not None and host.instance is not None and host.mailbox.is_idle:  # the mailbox outlives the instance
            with self.buffer.lock:
                self._sweep()

    def close(self) -> None:
        """Check for the last time whether collection values were changed in place after their turns had ended.

        Such a change is not saved, so it is logged as an error. Call this when the activation ends.
        """
        with self.buffer.lock:
            self._sweep(is_last=True)

    def _sweep(self, *, is_last: bool = False) -> None:
        had_overflowed = self._kept.has_overflowed
        if (changed := self._kept.sweep(self._state(), is_last=is_last)) and self._host is not None:
            _log.error("a change of %s is not saved: %s", quote(str(self._host.reference)), _too_late(changed))
        if self._kept.has_overflowed and not had_overflowed and self._host is not None:
            _log.warning(
                "a change that a task of %s makes in place to a value of a collection may be lost, because this Python "
                "cannot watch so many values. Let the task store the value again, or call its actor",
                quote(str(self._host.reference)),
            )


def _refuse_change(tracked: Tracked) -> None:
    if tracked.dump() != tracked.written:
        raise InvocationFailed.because(f"a read-only method has changed the value of {tracked}: change a copy")


def _too_late(changed: Iterable[Tracked]) -> str:
    row = next(iter(changed))
    return (
        f"the value of {row} was changed in place, but the call that read it or put it in had ended or was rolled "
        f"back. Read it again, or save it with `{row} = value`, or keep a copy instead"
    )
