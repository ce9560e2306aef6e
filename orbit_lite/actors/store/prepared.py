"""Prepared state: how a durable actor waits for the outcome of a two-phase commit.

The actor runs all operations in one turn, and commits their effects in a form that is not yet visible:

- Its record has the states before and after. Nobody can activate the actor on such a record, so the actor waits, even
  on another node after a crash.
- It keeps its index keys, and reserves the unique keys that it would gain.
- The rest of the change (rows, scheduled calls and index keys) is stored in the rows of a separate space.

Applying the outcome needs neither the actor's class nor a check that could fail, so a prepared actor can always commit.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from orbit_lite.actors.model.limits import LARGEST_ROW, LARGEST_STATE, change_problem
from orbit_lite.errors import InvocationFailed, StorageError
from orbit_lite.model import AddressableReference, LaterCall
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.records import Change, Life
from orbit_lite.model.rows import IndexKey, SpaceChange

#: The index of the actors that have a prepared state, and the space for the rest of their changes. No field or
#: collection has such a name.
PREPARED: Final = "prepared state"
#: Begins the record of a prepared actor. Neither JSON nor a protobuf message begins with it.
_PREFIX: Final = b"\x00"


@dataclass(frozen=True, slots=True)
class PreparedState:
    """The record of an actor that waits for the outcome of a two-phase commit.

    Attributes:
        transaction: The id of the transaction.
        before: The actor's state if the transaction aborts.
        after: The actor's state if the transaction commits.
        parts: The transaction may also change the actor's rows, scheduled calls and index keys. Those changes are
            encoded, and saved in this many extra rows.
    """

    transaction: str
    before: bytes
    after: bytes
    parts: int = 0

    def to_bytes(self) -> bytes:
        """Encode this object as the bytes to save in place of the actor's state. `prepared_state` decodes them.

        The attribute `parts` is omitted if it is 0, so that all earlier releases can read the bytes.
        """
        items = [self.transaction, _text(self.before), _text(self.after)]
        return _PREFIX + json.dumps([*items, self.parts] if self.parts else items).encode()


def prepared_state(record: bytes | None) -> PreparedState | None:
    """Decode the saved state of an actor that waits for the outcome of a two-phase commit.

    Return None if the actor is not waiting: `record` is then an ordinary state, or is None itself.
    """
    if record is None or not record.startswith(_PREFIX):
        return None
    try:
        transaction, before, after, *parts = json.loads(record[len(_PREFIX) :])
        return PreparedState(transaction, b64decode(before, validate=True), b64decode(after, validate=True), *parts)
    except (ValueError, TypeError) as error:
        raise StorageError(f"the record of a prepared actor is damaged: {error}") from error


def committed_state(record: bytes | None) -> bytes | None:
    """Return an actor's committed state from its record.

    If the actor waits for the outcome of a two-phase commit, return its state from before that transaction.
    """
    return record if (prepared := prepared_state(record)) is None else prepared.before


def prepare(change: Change, transaction: str, before: bytes, keys_before: Sequence[IndexKey]) -> Change:
    """Return the change that prepares an actor for a two-phase commit: it saves `change`, but does not apply it yet.

    Args:
        before: The actor's state before `change`.
        keys_before: The actor's index keys before `change`.

    Raises:
        InvocationFailed: `change` deletes the state, or exceeds a limit such as the maximum size of a state.
    """
    if change.state is None:
        raise InvocationFailed.because("an operation of a two-phase commit cannot delete the state")
    spaces, keys, parts = {}, [], []
    if change.index_keys:
        reserved = [IndexKey(key.name, key.key, is_reserved=True) for key in change.index_keys if key.is_unique]
        kept = [IndexKey(key.name, key.key if change.read else None) for key in keys_before]
        keys = [*kept, *reserved, IndexKey(PREPARED, b"")]
    if change.spaces or change.later or change.cancelled or change.index_keys:
        data = _pack(change)
        parts = [data[start : start + LARGEST_ROW] for start in range(0, len(data), LARGEST_ROW)]
        spaces = {PREPARED: SpaceChange({bytes([number]): part for number, part in enumerate(parts)})}
    record = PreparedState(transaction, before, change.state, len(parts)).to_bytes()
    if len(record) > LARGEST_STATE:
        problem = f"the states before and after a two-phase commit would take {len(record):,} bytes together"
        raise InvocationFailed.because(f"{problem}, which is past the limit of {LARGEST_STATE:,}")
    prepared = replace(change, state=record, later=(), cancelled=(), spaces=spaces, index_keys=keys)
    if problem := change_problem(change) or change_problem(prepared):
        raise InvocationFailed.because(problem)
    return prepared


def committed(actor: AddressableReference, claimed: Life, prepared: PreparedState, parts: Sequence[bytes]) -> Change:
    """Return the change that commits an actor's part of a two-phase commit, by applying what `prepare` has saved.

    Args:
        claimed: The actor's record, with its current epoch and version.
        parts: The encoded changes to the actor's rows, scheduled calls and index keys, in pieces. `prepare` has saved
            each piece in a temporary row.
    """
    if len(parts) != prepared.parts:
        raise StorageError(f"a prepared actor has {len(parts)} of the {prepared.parts} parts of its change")
    change = Change(actor, claimed.epoch, claimed.version, claimed.version + 1, prepared.after)
    return _unpack(b"".join(parts), change) if parts else change


def aborted(actor: AddressableReference, claimed: Life, prepared: PreparedState) -> Change:
    """Return the change that aborts an actor's part of a two-phase commit, by restoring the actor's previous state."""
    change = Change(actor, claimed.epoch, claimed.version, claimed.version + 1)
    if claimed.version == 1:  # it had no record
        return change
    spaces = {PREPARED: SpaceChange(is_cleared=True)} if prepared.parts else {}
    keys = [IndexKey(key.name, key.key) for key in claimed.index_keys if not key.is_reserved and key.name != PREPARED]
    return replace(change, state=prepared.before, spaces=spaces, index_keys=keys)


def _pack(change: Change) -> bytes:
    """Encode the rows, scheduled calls and index keys of a change as JSON.

    A two-phase commit saves this JSON when it prepares the actor, and applies it when it commits. The index keys are
    checked only when the actor is prepared, and not again at the commit.
    """
    spaces = [
        [name, list(space.rows.items()), space.is_cleared, space.floor, space.header]
        for name, space in change.spaces.items()
    ]
    later = [[c.name, actor_to_text(c.target), c.method, c.arguments, c.due, c.every] for c in change.later]
    keys = [[key.name, key.key] for key in change.index_keys]
    return json.dumps([spaces, later, change.cancelled, keys], default=_text).encode()


def _unpack(data: bytes, change: Change) -> Change:
    """Decode the result of `_pack`, and return a copy of `change` with those rows, scheduled calls and index keys.

    While the two-phase commit was open, `data` was stored in temporary rows of the actor. The returned change also
    deletes those rows.
    """
    packed, calls, cancelled, keys = json.loads(data)
    spaces = {
        name: SpaceChange({_data(key): _data(value) for key, value in rows}, is_cleared, _data(floor), _data(header))
        for name, rows, is_cleared, floor, header in packed
    }
    return replace(
        change,
        spaces={**spaces, PREPARED: SpaceChange(is_cleared=True)},
        later=[LaterCall(name, actor_from_text(target), *rest) for name, target, *rest in calls],
        cancelled=cancelled,
        index_keys=[IndexKey(name, _data(key)) for name, key in keys],
    )


def _text(data: bytes) -> str:
    return b64encode(data).decode()


def _data(text: str | None) -> Any:
    return None if text is None else b64decode(text, validate=True)
