"""Iterates over a snapshot of the saved actors, with their rows and scheduled calls, in bounded memory.

Everything here blocks, so do not call it in the event loop.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from heapq import merge
from itertools import chain, groupby
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

from orbit_lite.actors.store.keys import without_key
from orbit_lite.actors.store.layers import StoredCall, StoredSpace
from orbit_lite.actors.store.prepared import PREPARED, prepared_state
from orbit_lite.actors.wire.records import call_from_proto
from orbit_lite.model import AddressableReference, LaterCall
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.model.rows import SpaceChange

#: The bytes after which a part ends, and the overhead that is counted for each row or call.
_PART_BYTES: Final = 1 << 20
_PER_ITEM: Final = 100


@dataclass(slots=True)
class Part:
    """The saved data of an actor. A large actor is split into several parts of about a megabyte each.

    Attributes:
        version: The version of the actor's record. Only the first part has it.
        state: The saved state. Only the first part has it. If it is None there, the actor has no record, but may have
            scheduled calls.
        spaces: The actor's rows, by the name of their group (*space*), such as a collection. The metadata of a space,
            its `header` and `floor`, is in the part that has the space's first rows.
        number: The position among the actor's parts, from 1.
        has_more: Whether another part of the actor follows.
    """

    actor: AddressableReference
    version: int = 0
    state: bytes | None = None
    spaces: dict[str, SpaceChange] = field(default_factory=dict)
    calls: list[LaterCall] = field(default_factory=list)
    number: int = 1
    has_more: bool = False

    @property
    def is_empty(self) -> bool:
        """Whether this part stands for an actor of which nothing is saved."""
        return self.state is None and not self.spaces and not self.calls


class Choice(NamedTuple):
    """Selects the actors to read from a snapshot: one actor, all actors of a type, or all actors.

    Attributes:
        text: If `is_one`, the actor's type and key, as `actor_to_text` writes them. Otherwise "Type:" for all actors of
            that type, or empty for all actors.
    """

    text: str
    is_one: bool = False


class StoredActor(NamedTuple):
    """A saved actor, as a snapshot of the store yields it.

    Attributes:
        actor: The actor's type and key, as `actor_to_text` writes them.
        spaces: The metadata of each group of the actor's rows, such as a collection, by the group's name.
    """

    actor: str
    version: int
    state: bytes
    spaces: Mapping[str, StoredSpace]


class Snapshot(Protocol):
    """A read-only view of a store as of one moment. Its methods raise OrbitError."""

    def order(self, actor: str) -> bytes:
        """Return an actor's sort key. The methods `actors` and `scheduled` yield actors in the order of these keys."""

    def actors(self, choice: Choice) -> Iterator[StoredActor]: ...

    def scheduled(self, choice: Choice) -> Iterator[StoredCall]: ...

    def answers(self) -> Iterator[tuple[str, str, str, str]]:
        """Yield (actor, call id, answer, note) for the answers of actor calls that the store has saved for retries.

        The note is a text that was saved beside the answer, and says which method was called. Answers without a note
        are skipped.

        For a call with an idempotency key, the note is the saved entry that reserves this key. For any other call, the
        note is stored under the call's id with the prefix `METHOD_OF`.
        """

    def outcomes(self) -> Iterator[tuple[str, str]]:
        """Yield (transaction id, JSON result) for the saved transaction results that may carry a hint at their type.

        That hint, the *stamp*, is a hidden text that records which classes wrote the value. Results that cannot have a
        stamp are skipped.
        """

    def rows(self, space: StoredSpace) -> Iterator[tuple[bytes, bytes]]: ...


def parts_of(snapshot: Snapshot, types: Collection[str] = (), actors: Collection[str] = ()) -> Iterator[Part]:
    """Yield the saved data of the chosen actors, in parts of about a megabyte.

    An actor that a two-phase commit has prepared appears as it was before that transaction.

    Args:
        types: The actor types to include. Without types and actors, all actors are included.
        actors: The text forms of single actors to include. An actor with nothing saved gets an empty part.
    """
    choices = [Choice(f"{name}:") for name in sorted({*types})]
    choices += [Choice(actor, True) for actor in sorted({*actors})]
    for choice in choices or [Choice("")]:
        found: Iterable[StoredActor | StoredCall] = merge(
            snapshot.actors(choice), snapshot.scheduled(choice), key=lambda item: snapshot.order(item[0])
        )
        is_absent = choice.is_one
        for actor, items in groupby(found, itemgetter(0)):
            is_absent = False
            if not choice.is_one or actor.partition(":")[0] not in types:  # else it came with its type
                yield from _parts(snapshot, actor_from_text(actor), items)
        if is_absent:
            yield Part(actor_from_text(choice.text))


def _parts(
    snapshot: Snapshot, actor: AddressableReference, items: Iterator[StoredActor | StoredCall]
) -> Iterator[Part]:
    """Yield one actor's saved data in parts of about a megabyte.

    Args:
        items: The actor's record if it has one, and then its scheduled calls.
    """
    part, spaces = Part(actor), dict[str, StoredSpace]()
    if not isinstance(first := next(items), StoredActor):
        items = chain([first], items)
    elif (prepared := prepared_state(first.state)) is None or first.version > 1:
        part.version, part.state = first.version, first.state if prepared is None else prepared.before
        spaces = {name: space for name, space in first.spaces.items() if name != PREPARED}
    size = len(part.state or b"")

    def next_part() -> Iterator[Part]:
        nonlocal part, size
        part.has_more = True
        yield part
        part, size = Part(actor, number=part.number + 1), 0

    for name, space in sorted(spaces.items()):
        rows: dict[bytes, bytes | None] = {}
        part.spaces[name] = SpaceChange(rows, floor=space.floor, header=without_key(space.header))
        for key, value in snapshot.rows(space):
            if size >= _PART_BYTES:
                yield from next_part()
                part.spaces[name] = SpaceChange(rows := {})
            rows[key] = value
            size += _PER_ITEM + len(key) + len(value)
    for item in items:
        if not isinstance(item, StoredActor):
            if size >= _PART_BYTES:
                yield from next_part()
            part.calls.append(call := call_from_proto(item[1]))
            size += _PER_ITEM + len(call.arguments)
    yield part
