"""Compares the retry of a scheduled call with its failed attempts, to find a saved result that it must not rely on.

A saved result may stand for a change that a later call has undone, such as a debit before its refund. Or it may belong
to another item of a loop, since equal calls of two items look the same. Only a call that an attempt makes once *names*
an item, so only such calls show whether the retry works on the same items.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import NamedTuple

from orbit_lite._actors.calls.saved_calls import SavedCall, digest
from orbit_lite._actors.effects import REACH_SIZE
from orbit_lite.errors import quote
from orbit_lite.model import AddressableReference

_WAY_OUT = "check that actor, cancel this call, and schedule it again if need be"


class Try(NamedTuple):
    """A call that has changed an actor, was skipped, or has failed.

    Attributes:
        key: the same for equal calls of one method.
        position: its number among the method's calls.
        pauses: how often the method had awaited something other than an actor's call.
    """

    key: str
    position: int
    pauses: int


class _Skip(NamedTuple):
    key: str
    saved: SavedCall
    callee: AddressableReference
    follows_news: bool


def unnamed_repeats(tries: Iterable[Try], succeeded: Container[int]) -> set[str]:
    """Return the keys of the calls that a failed attempt may have made once for each item of an outside list.

    Between such calls it has awaited other work, and has named no item. So no retry could check their saved results.

    Args:
        succeeded: the positions of the tries that have changed an actor, or were skipped.
    """
    first: dict[str, Try] = {}
    last: dict[str, Try] = {}
    for one in tries:
        if one.key in first or one.position in succeeded:
            first.setdefault(one.key, one)
            last[one.key] = one
    naming = [one.position for key, one in first.items() if last[key] is one]
    return {
        key
        for key, one in first.items()
        if last[key].pauses > one.pauses and not any(one.position < at < last[key].position for at in naming)
    }


class RetryPath:
    """The calls that a method has skipped in one attempt, and what it has done instead or afterwards.

    Attributes:
        has_read: whether a call or a query has changed nothing.
    """

    def __init__(self) -> None:
        self.has_read = False
        self._skips: list[_Skip] = []
        self._has_skipped_after_read = False
        #: The actors that skipped calls have changed, and those among them that the method has really called since.
        self._relied_on: set[str] = set()
        self._seen: set[str] = set()
        #: The keys of the calls that have really changed an actor.
        self._made: set[str] = set()
        #: The actors that have given another answer than to a failed attempt; empty text stands for a query.
        self._news: set[str] = set()

    @property
    def skipped(self) -> list[SavedCall]:
        """The earlier calls whose results the method has got in place of a call."""
        return [skip.saved for skip in self._skips]

    def note_skip(self, key: str, saved: SavedCall, callee: AddressableReference) -> None:
        """Record that the method has got a saved result."""
        self._skips.append(_Skip(key, saved, callee, bool(self._news)))
        self._relied_on |= saved.reach
        self._has_skipped_after_read |= self.has_read

    def note_contact(self, actors: Iterable[str]) -> None:
        """Record that a real call has reached these actors, whose present state the method has thus seen."""
        self._seen |= self._relied_on.intersection(actor[:REACH_SIZE] for actor in actors)

    def note_change(self, key: str) -> None:
        """Record a real call that has changed an actor."""
        self._made.add(key)

    def note_news(self, actor: str) -> None:
        """Record that a read has got a new answer."""
        self._news.add(actor)

    def objection(self, left_out: Sequence[tuple[str, SavedCall]]) -> str:
        """Return why a method that has returned must fail; empty if it need not.

        Args:
            left_out: the key and the value of each saved call that the method has not made.
        """
        if (skip := self._for_another_item(left_out)) is not None:
            return (
                f"its retry has skipped a call of {quote(str(skip.callee))} that a failed attempt may have made for "
                f"another item: {_WAY_OUT}. In a loop, pass the item's id to each call that changes an actor"
            )
        if (actor := self._undone(left_out)) is not None:
            return (
                f"a failed attempt has changed {actor} again, and may have undone a call that its retry has skipped: "
                f"{_WAY_OUT}. Undo a call only in an `except` or `finally` block"
            )
        return ""

    def is_in_doubt(self, left_out: Sequence[tuple[str, SavedCall]]) -> bool:
        """Return whether the path fits a wrong skip, although it also fits most healthy retries."""
        first = min(skip.saved.position for skip in self._skips)
        later = [saved for _, saved in left_out if saved.position > first]
        return bool(later) and (
            self._has_skipped_after_read
            or any(skip.key in self._made for skip in self._skips)
            or any(not saved.has_known_reach for saved in later + self.skipped)
        )

    def _undone(self, left_out: Sequence[tuple[str, SavedCall]]) -> str | None:
        """Describe an actor that a skipped call has changed, and then a call that was left out."""
        last = {actor: saved.position for saved in sorted(saved for _, saved in left_out) for actor in saved.reach}
        for _, saved, callee, _ in self._skips:
            for actor in saved.reach - self._seen:
                if last.get(actor, 0) > saved.position:
                    name = quote(str(callee))
                    return name if digest(callee).startswith(actor) else f"an actor that {name} had called"
        return None

    def _for_another_item(self, left_out: Sequence[tuple[str, SavedCall]]) -> _Skip | None:
        """Return a skipped call of a loop whose items the retry cannot show to be the same."""
        counts = Counter([*(skip.key for skip in self._skips), *(key for key, _ in left_out)])
        naming = [saved.position for key, saved, *_ in self._skips if counts[key] == 1 and key not in self._made]
        ends = {skip.key: skip.saved.position for skip in self._skips}
        latest = max((saved.position for _, saved in left_out), default=0)
        for skip in self._skips:
            key, saved, _, follows_news = skip
            if (end := ends.pop(key, None)) is None:
                continue
            goes_on = key in self._made
            if counts[key] > 1:
                if left_out or (goes_on and not any(saved.position < at < end for at in naming)):
                    return skip
            elif goes_on and follows_news and (latest > saved.position or saved.actor in self._news):
                return skip
        return None
