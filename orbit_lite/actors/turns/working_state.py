"""The state of one activation as its methods see it: a Python object that can be encoded, compared and restored."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from orbit_lite.actors.model.limits import LARGEST_STATE
from orbit_lite.actors.state import StateCodec, StateType
from orbit_lite.actors.store.prepared import prepared_state
from orbit_lite.actors.turns.activation import Activation
from orbit_lite.actors.turns.buffer import NO_CHANGES, Changes
from orbit_lite.actors.turns.frozen import thaw
from orbit_lite.actors.turns.host import Host
from orbit_lite.actors.turns.state_slot import StateSlot
from orbit_lite.actors.turns.working_rows import WorkingRows
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.model.records import Life
from orbit_lite.model.rows import SpaceChange

_log = logging.getLogger("orbit_lite.actors")


class Savepoint(NamedTuple):
    """A snapshot of the changes that a running method has made so far, to which the actor can be rolled back.

    Attributes:
        state: the encoded state, or None if it is deleted.
        recorded: how many operations on scheduled calls (scheduling or cancelling) were recorded up to the snapshot.
        rows: the uncommitted changes to the rows of collections. If it is None, a rollback discards all of the running
            method's changes to rows, and keeps only those of earlier, successful calls.
    """

    state: bytes | None
    recorded: int
    rows: Changes | None = None


class WorkingState:
    """Encodes, compares and restores the `state` of one actor instance.

    The constructor sets the instance's `state` from the actor's saved record, or raises OrbitError.

    Attributes:
        activation: the saved state, and the changes that still need a commit.
        must_save: the state needs a commit although no method has changed it, because it has a default value, such as a
            random id, that would be different in the next activation.
        rows: the values of the actor's collections; None until a collection is used.
        deleted_rows: the changes to rows that were not yet committed when the state was last deleted.
    """

    __slots__ = ("_attribute", "_blank", "_type", "activation", "codec", "deleted_rows", "host", "must_save", "rows")

    def __init__(self, host: Host, attribute: StateSlot, states: StateType, claimed: Life) -> None:
        self.host = host
        self._attribute = attribute
        self._type = states
        self.codec = StateCodec(states, has_snapshots=True)
        self._blank: bytes | None = None
        self.rows: WorkingRows | None = None
        self.deleted_rows = NO_CHANGES
        state, written = self.codec.begin(claimed.state, self.value)
        attribute.set(host.instance, state)
        self.activation = Activation(host.reference, claimed, written or b"", now=host.loop.time())
        self.must_save = written is None

    @property
    def value(self) -> Any:
        """The actor's `state`; None if it has deleted it."""
        return self._attribute.get(self.host.instance, None)

    def open_rows(self, declared: Sequence[str]) -> WorkingRows:
        """Return `rows`, which is created on first use. Warn if a saved collection seems to have been renamed.

        Args:
            declared: the saved names of the collections that the class declares.
        """
        buffer = self.activation.buffer
        with buffer.lock:
            saved = [name for name in buffer.names() if name.isidentifier()]  # the others are no collections
            unknown = sorted({*saved} - {*declared})
            empty = sorted({*declared} - {*saved}) if unknown else []
            if empty:
                _warn_of_rename(self.host.reference.addressable_type, ", ".join(unknown), ", ".join(empty))
            if self.rows is None:
                self.rows = WorkingRows(buffer, self.host, lambda: self.value)
        return self.rows

    def delete_rows(self) -> None:
        """Clear all collections, because the running method has deleted the state."""
        buffer = self.activation.buffer
        with buffer.lock:
            self.deleted_rows = buffer.savepoint()
            for space in buffer.names():
                (self.rows or buffer).write(space, SpaceChange(is_cleared=True))

    def written(self) -> bytes | None:
        """Return the encoded state, or None if the actor has deleted it. Raises OrbitError if it cannot be saved.

        This also looks for values of the actor's collections that were changed in place, and puts those changes into
        the write buffer, so that the next commit includes them.
        """
        if self.rows is not None:
            self.rows.flush()
        state = self._attribute.get(self.host.instance, self)
        if state is self:
            names = [] if self.rows is None else self.activation.buffer.names()
            if names:
                problem = f"it has written to `{names[0]}` after `del self.state`, which deletes the whole actor"
                raise InvocationFailed.because(f"{problem}: assign a new `self.state`, or use `clear()` instead")
            return None
        written = self.codec.write(state, self.activation.state)
        if self.activation.state is None and written == self._blank and not self.activation.buffer.names():
            return None  # nothing was done since it was deleted
        if len(written) > LARGEST_STATE:
            problem = f"the state would have {len(written):,} bytes, and at most {LARGEST_STATE:,} are possible"
            raise InvocationFailed.because(f"{problem}: keep what grows in a DurableList or a DurableDict")
        if self.activation.keys is not None and written != self.activation.state:
            self.activation.keys.note(state, written)
        return written

    def savepoint(self) -> Savepoint:
        """Return a snapshot of the running method's changes so far. Raises OrbitError if they cannot be saved."""
        return Savepoint(self.written(), self.activation.count_recorded(), self.activation.buffer.savepoint())

    def try_savepoint(self) -> Savepoint | None:
        """Return a snapshot of the running method's changes so far, or None if the state cannot be saved as it is."""
        try:
            return self.savepoint()
        except OrbitError:
            return None

    def return_to(self, savepoint: Savepoint) -> None:
        """Undo what the running method has done since a savepoint."""
        self.activation.forget_recorded(savepoint.recorded)
        self.deleted_rows = NO_CHANGES
        self.activation.buffer.return_to(self.activation.buffer.kept if savepoint.rows is None else savepoint.rows)
        if self.rows is not None:
            self.rows.end(None, has_failed=True)
        self._attribute.set(self.host.instance, self.codec.read(savepoint.state))

    def is_changed(self) -> bool:
        """Return whether the state, a row or a scheduled call has changed since the last successful call."""
        now = self.try_savepoint()
        return now is None or now.state != self.activation.state or self.activation.has_written()

    def clear(self) -> None:
        """Set the instance's `state` to its default value after the actor has deleted its state.

        Code may still run on the instance and need a state: `on_deactivate`, or the next call of the same transaction.
        """
        blank = self._type.new()
        self._attribute.set(self.host.instance, blank)
        self._blank = self.bytes_of(blank)

    def is_blank(self) -> bool:
        """Return whether the actor's record is deleted, and nothing has been written since."""
        return self.activation.saved is None and self.written() in (None, self._blank)

    def bytes_of(self, state: object) -> bytes | None:
        """Encode any state object of the actor's class. Return None if it cannot be encoded."""
        try:
            return self._type.dump(state)
        except OrbitError:
            return None

    def thaw(self) -> None:
        """Replace read-only objects in the actor's state by mutable copies.

        A background task may have taken such objects from a frozen copy of the state.
        """
        with suppress(RecursionError):  # `written` refuses a state that contains itself
            state = self.value
            thawed = thaw(state)
            if thawed is not state:
                self._attribute.set(self.host.instance, thawed)

    def saved_copy(self) -> Any:
        """Return a new copy of the last committed state."""
        saved = self.activation.saved
        return self._type.new() if saved is None or prepared_state(saved) else self._type.load(saved)


@cache  # once for each process
def _warn_of_rename(actor_type: str, unknown: str, empty: str) -> None:
    _log.warning(
        "actors of the type %s have saved collections that their class lacks (%s), and others are empty (%s). If one "
        "was renamed, give it its old name, as in `new: DurableList[str] = DurableList(saved_as='old')`",
        actor_type,
        unknown,
        empty,
    )
