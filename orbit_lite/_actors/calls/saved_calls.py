"""The format of `RecordedCall.made_calls`: the calls by which a scheduled call's failed attempts changed actors.

Entries are only added or replaced, since the methods that an attempt reaches save their own, from any node.

| name | value |
|---|---|
| the method's place, the call's digest, and a count of equal calls | `UNDOS POSITION ACTOR RESULT` |
| such a name, `+` and an offset | the rest of a long value |
| the place, ` read ` and a call's digest | `POSITION TIMES ANSWER` of a call that has changed nothing, or of a query |
| `undos` | how often attempts have undone calls |
| `undone ` and an actor's digest, `wide` or `all` | the calls of that kind that were saved with fewer undos are void |
| the place and ` stop` | why the method must not run again |

An empty value is a call that no longer counts. A result ends with the mark of its `Effect`.
A call is *wide* if it may have changed other actors than its callee.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

from orbit_lite._actors.effects import REACH_SIZE, Effect, effect_of, listed_actors
from orbit_lite.model import AddressableReference
from orbit_lite.model._actor_text import actor_to_text

#: With actors' digests, the kinds of calls that an attempt can undo.
WIDE: Final = "wide"
ALL: Final = "all"
#: Characters of a value in one entry.
_PIECE: Final = 2_000
#: The different reads of a method whose answers are compared.
_READS: Final = 100


class SavedCall(NamedTuple):
    """A call that has changed an actor.

    Attributes:
        position: its number among the calls of its method.
        actor: the callee's digest.
        result: JSON text, and the mark of the call's effect.
    """

    position: int
    actor: str
    result: str

    @property
    def is_wide(self) -> bool:
        """Whether it may have changed other actors than its callee."""
        return effect_of(self.result) not in (Effect.OWN, Effect.OWN_UNDO, Effect.SHARED_UNDO)

    @property
    def has_known_reach(self) -> bool:
        """Whether `reach` is complete."""
        return not self.is_wide or bool(listed_actors(self.result))

    @property
    def reach(self) -> set[str]:
        """The shortened digests of the actors that it is known to have changed, or else that of its callee."""
        return listed_actors(self.result) or {self.actor[:REACH_SIZE]}


def digest(what: str | AddressableReference) -> str:
    """Return a short name for a text or an actor."""
    text = what if isinstance(what, str) else actor_to_text(what)
    return sha256(text.encode()).hexdigest()[:16]


class SavedCalls:
    """What earlier attempts have saved for the method at one place, and what the present attempt has taken of that."""

    def __init__(self, entries: Mapping[str, str], place: str) -> None:
        self._entries = entries
        self._place = digest(place)
        self._undos = self._latest_undos = int(entries.get("undos", 0))
        #: By a call's digest, how many of its entries this attempt has passed.
        self._passed = Counter[str]()
        #: By a read's digest, its first position in this attempt, how often it was made, and its first answer's digest.
        self._reads: dict[str, tuple[int, int, str]] = {}
        #: The names of the earlier calls that may have been for other items than this attempt's.
        self._dropped: set[str] = set()

    @property
    def stop(self) -> str:
        """Why the method must not run again; empty if it may."""
        return self._entries.get(f"{self._place} stop", "")

    def take(self, call: str) -> SavedCall | None:
        """Return the next earlier call that has this digest, and was not undone."""
        while (name := f"{self._place}{call}{self._passed[call]}") in self._entries:
            self._passed[call] += 1
            if saved := self._read(name):
                return saved
        return None

    def left_out(self) -> list[tuple[str, SavedCall]]:
        """Return the digest and value of the earlier calls that this attempt has not taken, and that still count."""
        return [(call, saved) for _, call, saved in self._untaken()]

    def drop(self, calls: Container[str]) -> None:
        """Let the earlier calls with these digests no longer count."""
        self._dropped.update(name for name, call, _ in self._names() if call in calls)

    def note_read(self, call: str, position: int, answer: str) -> bool:
        """Record the answer to a call that has changed nothing, and return whether a failed attempt has got another.

        If it is new, a loop over the work that is left begins at another item. Equal calls of two items look the same.
        So if the failed attempt has repeated this read or a later change, its later calls no longer count.
        """
        if call in self._reads:
            first, times, answer = self._reads[call]
            self._reads[call] = first, times + 1, answer
            return False
        if len(self._reads) == _READS:
            return False
        self._reads[call] = position, 1, (answer := digest(answer))
        earlier = self._entries.get(f"{self._place} read {call}", "").split()
        if not earlier or earlier[2] == answer:
            return False
        later = {name: key for name, key, saved in self._untaken() if saved.position > int(earlier[0])}
        if int(earlier[1]) > 1 or len(set(later.values())) < len(later):
            self._dropped |= later.keys()
        return True

    def note_undos(self, entries: Mapping[str, str]) -> None:
        """Learn from newer entries how many undos there are, so that the next one holds for their calls, too."""
        self._latest_undos = max(self._latest_undos, int(entries.get("undos", 0)))

    def news(self, calls: Iterable[tuple[str, SavedCall]], undone: Iterable[str], stop: str) -> dict[str, str]:
        """Return the entries that a failed attempt adds, in the order in which they must be saved.

        Args:
            calls: the calls that it has made, each after its digest.
            undone: the kinds of calls that it has undone. That holds for all methods and attempts so far.
            stop: why the method must not run again, if that is so.
        """
        entries = {f"{self._place} stop": stop} if stop else {}
        entries |= dict.fromkeys(sorted(self._dropped), "")
        entries |= {f"{self._place} read {call}": " ".join(map(str, read)) for call, read in self._reads.items()}
        if marks := [f"undone {kind}" for kind in undone]:
            entries |= dict.fromkeys(["undos", *marks], str(self._latest_undos + 1))
        counts = self._passed.copy()
        for call, saved in calls:
            name, value = f"{self._place}{call}{counts[call]}", " ".join(map(str, (self._undos, *saved)))
            counts[call] += 1
            for start in reversed(range(0, len(value), _PIECE)):  # so the row has all pieces if it has the first
                entries[f"{name}+{start}" if start else name] = value[start : start + _PIECE]
        return entries

    def _untaken(self) -> Iterator[tuple[str, str, SavedCall]]:
        """Yield the name, the digest and the value of each earlier call that this attempt has not passed."""
        for name, call, count in self._names():
            if count >= self._passed[call] and (saved := self._read(name)):
                yield name, call, saved

    def _names(self) -> Iterator[tuple[str, str, int]]:
        """Yield the name, the digest and the count of equal calls for each entry of one of the method's calls."""
        size = len(self._place)
        for name in self._entries:
            call, count = name[size : 2 * size], name[2 * size :]
            if name.startswith(self._place) and call.isalnum() and count.isdigit():
                yield name, call, int(count)

    def _read(self, name: str) -> SavedCall | None:
        value = self._entries[name]
        if not value or name in self._dropped:
            return None
        while piece := self._entries.get(f"{name}+{len(value)}"):
            value += piece
        undos, position, actor, result = value.split(" ", 3)
        saved = SavedCall(int(position), actor, result)
        kinds = (ALL, actor, WIDE) if saved.is_wide else (ALL, actor)
        return None if any(int(self._entries.get(f"undone {kind}", 0)) > int(undos) for kind in kinds) else saved
