"""The format of `RecordedCall.made_calls`: the calls by which a scheduled call's failed attempts changed actors.

Entries are only added or replaced, since the methods that an attempt reaches save their own, from any node.

| name | value |
|---|---|
| the method's place, the call's digest, and a count of equal calls | `UNDOS POSITION ACTOR METHOD ITEM RESULT` |
| such a name, `+` and an offset | the rest of a long value |
| the place, ` read ` and a call's digest | `POSITION ANSWER` of a call that has changed nothing, or of a query |
| `undos` | how often attempts have undone calls |
| `undone ` and an actor's digest, `wide` or `all` | the calls of that kind that were saved with fewer undos are void |
| the place and ` stop` | why the method must not run again |
| the place and ` doubt` | the objection of a retry that has failed afterwards |

An empty value is a call that no longer counts. A result ends with the mark of its `Effect`.
A call is *wide* if it may have changed other actors than its callee.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

from orbit_lite.actors.effects import REACH_SIZE, Effect, effect_of, listed_actors
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_to_text

#: With actors' digests, the kinds of calls that an attempt can undo.
WIDE: Final = "wide"
ALL: Final = "all"
NO_ITEM: Final = "-"
#: Characters of a value in one entry.
_PIECE: Final = 2_000
#: The different reads of a method whose answers are compared.
_READS: Final = 100


class SavedCall(NamedTuple):
    """A call that has changed an actor.

    Attributes:
        position: its number among the calls of its method.
        actor: the callee's digest.
        method: the digest of the callee's type and method.
        item: the digest of the last call by which the same task had named an item, or `NO_ITEM`.
        result: JSON text, and the mark of the call's effect.
    """

    position: int
    actor: str
    method: str
    item: str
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
        #: By a call's digest, the number of its entries, and by name those that count and are not taken yet.
        self._counts = Counter[str]()
        self._untaken: dict[str, dict[str, SavedCall]] = {}
        for name, call in self._names():
            self._counts[call] += 1
            if saved := self._read(name):
                self._untaken.setdefault(call, {})[name] = saved
        #: The digests of the calls that a failed attempt has made more than once.
        self.repeated = {call for call, equal in self._untaken.items() if len(equal) > 1}
        #: By a read's digest, its first position in this attempt, and its first answer's digest.
        self._reads: dict[str, tuple[int, str]] = {}
        #: The names of the earlier calls that may have been for other items than this attempt's.
        self._dropped: set[str] = set()

    @property
    def stop(self) -> str:
        """Why the method must not run again; empty if it may."""
        return self._entries.get(f"{self._place} stop", "")

    @property
    def doubt(self) -> str:
        """The objection of an earlier retry that has failed afterwards; empty if there was none."""
        return self._entries.get(f"{self._place} doubt", "")

    def take(self, call: str, item: str) -> SavedCall | None:
        """Return an earlier call that has this digest and counts. Of equal calls, the first one for this item."""
        equal = self._untaken.get(call, {})
        name = next((name for name, saved in equal.items() if saved.item == item or call not in self.repeated), None)
        return None if name is None else equal.pop(name)

    def left_out(self) -> list[tuple[str, SavedCall]]:
        """Return the digest and value of the earlier calls that this attempt has not taken, and that still count."""
        return [(call, saved) for call, equal in self._untaken.items() for saved in equal.values()]

    def drop(self, calls: Container[str]) -> None:
        """Let the earlier calls with these digests no longer count."""
        self._dropped.update(name for name, call in self._names() if call in calls)

    def note_read(self, call: str, position: int, answer: str) -> bool:
        """Record the answer to a call that has changed nothing, and return whether a failed attempt has got another.

        If so, a loop over the work that is left begins at another item. If that loop begins with a call that is equal
        for all items, nothing tells whose result to take. So the calls after the read then no longer count.
        """
        if call in self._reads or len(self._reads) == _READS:
            return False
        self._reads[call] = position, (answer := digest(answer))
        earlier = self._entries.get(f"{self._place} read {call}", "").split()
        if not earlier or earlier[1] == answer:
            return False
        start = int(earlier[0])
        later = sorted(
            (saved.position, key, name)
            for key, equal in self._untaken.items()
            for name, saved in equal.items()
            if saved.position > start
        )
        if later and later[0][1] in self.repeated:
            for _, key, name in later:
                del self._untaken[key][name]
                self._dropped.add(name)
        return True

    def note_undos(self, entries: Mapping[str, str]) -> None:
        """Learn from newer entries how many undos there are, so that the next one holds for their calls, too."""
        self._latest_undos = max(self._latest_undos, int(entries.get("undos", 0)))

    def news(
        self, calls: Iterable[tuple[str, SavedCall]], undone: Iterable[str], stop: str, doubt: str
    ) -> dict[str, str]:
        """Return the entries that a failed attempt adds, in the order in which they must be saved.

        Args:
            calls: the calls that it has made, each after its digest.
            undone: the kinds of calls that it has undone. That holds for all methods and attempts so far.
            stop: why the method must not run again, if that is so.
            doubt: its objection, if it has one.
        """
        entries = {f"{self._place} stop": stop} if stop else {}
        entries |= {f"{self._place} doubt": doubt} if doubt else {}
        entries |= dict.fromkeys(sorted(self._dropped), "")
        entries |= {f"{self._place} read {call}": " ".join(map(str, read)) for call, read in self._reads.items()}
        if marks := [f"undone {kind}" for kind in undone]:
            entries |= dict.fromkeys(["undos", *marks], str(self._latest_undos + 1))
        counts = self._counts.copy()
        for call, saved in calls:
            name, value = f"{self._place}{call}{counts[call]}", " ".join(map(str, (self._undos, *saved)))
            counts[call] += 1
            for start in reversed(range(0, len(value), _PIECE)):  # so the row has all pieces if it has the first
                entries[f"{name}+{start}" if start else name] = value[start : start + _PIECE]
        return entries

    def _names(self) -> list[tuple[str, str]]:
        """Return the name and the digest for each entry of one of the method's calls; equal calls in their order."""
        size = len(self._place)
        names = [name for name in self._entries if name.startswith(self._place) and name[size:].isalnum()]
        return [(name, name[size : 2 * size]) for name in sorted(names, key=lambda name: (len(name), name))]

    def _read(self, name: str) -> SavedCall | None:
        value = self._entries[name]
        if not value:
            return None
        while piece := self._entries.get(f"{name}+{len(value)}"):
            value += piece
        undos, position, actor, method, item, result = value.split(" ", 5)
        saved = SavedCall(int(position), actor, method, item, result)
        kinds = (ALL, actor, WIDE) if saved.is_wide else (ALL, actor)
        return None if any(int(self._entries.get(f"undone {kind}", 0)) > int(undos) for kind in kinds) else saved
