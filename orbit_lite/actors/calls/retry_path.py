"""Compares the retry of a scheduled call with its failed attempts, to find a saved result that it must not rely on.

A saved result may stand for a change that a later call has undone, such as a debit before its refund. Or it may belong
to another item of a loop, since equal calls of two items look the same. Only a call that an attempt makes once *names*
an item, so only such calls show whether the retry works on the same items.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Collection, Container, Hashable, Iterable, Sequence
from math import inf
from typing import NamedTuple

from orbit_lite.actors.calls.saved_calls import NO_ITEM, SavedCall, digest
from orbit_lite.actors.effects import REACH_SIZE
from orbit_lite.errors import quote
from orbit_lite.model import AddressableReference

_WAY_OUT = "check that actor, and then cancel this call"


class Try(NamedTuple):
    """A call that has changed an actor, was skipped, or has failed.

    Attributes:
        key: the same for equal calls of one method.
        position: its number among the method's calls.
        pauses: how often the method had awaited something other than a change of an actor.
        task: the task or thread that has made it.
    """

    key: str
    position: int
    pauses: int
    task: Hashable


class _Skip(NamedTuple):
    key: str
    saved: SavedCall
    callee: AddressableReference
    follows_news: bool


class _LeftOut:
    """The saved calls that a retry has not made."""

    def __init__(self, calls: Sequence[tuple[str, SavedCall]]) -> None:
        self.keys = {key for key, _ in calls}
        self._first = min((saved.position for _, saved in calls), default=inf)

    def has_item_of(self, saved: SavedCall) -> bool:
        """Return whether one has named the item of this call. If its own task has named none, any earlier call may."""
        return self._first < saved.position if saved.item == NO_ITEM else saved.item in self.keys


def items_of(tries: Collection[Try], repeated: Container[str] = ()) -> dict[int, str]:
    """Return, by position, the key of the last call by which the same task had named an item.

    Args:
        repeated: the keys of the calls that earlier attempts have made more than once.
    """
    counts = Counter(one.key for one in tries)
    last: dict[Hashable, str] = {}
    items = {}
    for one in tries:
        items[one.position] = last.get(one.task, NO_ITEM)
        if counts[one.key] == 1 and one.key not in repeated:
            last[one.task] = one.key
    return items


def unnamed_repeats(tries: Collection[Try], succeeded: Container[int]) -> set[str]:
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
    items = items_of(tries)
    return {
        key
        for key, one in first.items()
        if last[key].pauses > one.pauses
        and items[one.position] == items[last[key].position]
        and not _has_between(naming, one.position, last[key].position)
    }


def _has_between(positions: Sequence[int], start: int, end: int) -> bool:
    return bisect(positions, start) < bisect(positions, end - 1)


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

    @property
    def has_gone_on(self) -> bool:
        """Whether the method has both skipped a call, and really changed an actor."""
        return bool(self._skips and self._made)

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
        """Return why an operator must check a method that has returned; empty if nobody need.

        Args:
            left_out: the key and the value of each saved call that the method has not made.
        """
        if objection := self.lasting_objection(left_out):
            return objection
        if (actor := self._undone(left_out)) is not None:
            return (
                f"a failed attempt has changed {actor} again, and may have undone a call that its retry has skipped: "
                f"{_WAY_OUT}. Undo a call only in an `except` or `finally` block"
            )
        return ""

    def lasting_objection(self, left_out: Sequence[tuple[str, SavedCall]]) -> str:
        """Return the objection that a failed attempt must pass on. It may not have reached a later change yet."""
        if (skip := self._for_another_item(left_out)) is None:
            return ""
        return (
            f"its retry may have taken a call of {quote(str(skip.callee))} for one that a failed attempt has made "
            f"for another item: {_WAY_OUT}. In a loop, pass the item's id to each call that changes an actor"
        )

    def is_in_doubt(self, left_out: Sequence[tuple[str, SavedCall]]) -> bool:
        """Return whether the path fits a wrong skip, although it also fits most healthy retries."""
        first = min(skip.saved.position for skip in self._skips)
        later = [saved for _, saved in left_out if saved.position > first]
        if self._made and any(map(_LeftOut(left_out).has_item_of, self.skipped)):
            return True
        return bool(later) and (
            self._has_skipped_after_read
            or any(skip.key in self._made for skip in self._skips)
            or any(saved.reach & self._relied_on - self._seen for saved in later)
            or any(not saved.has_known_reach for saved in later + self.skipped)
        )

    def _undone(self, left_out: Sequence[tuple[str, SavedCall]]) -> str | None:
        """Describe an actor that a skipped call has changed, and then a call that was left out.

        A method that both attempts together have called for that actor more than twice belongs to a loop. Healthy
        retries leave out its calls for the items that are done.
        """
        calls = [*self.skipped, *(saved for _, saved in left_out)]
        counts = Counter((actor, saved.method) for saved in calls for actor in saved.reach)
        last = {
            (actor, saved.method): saved.position
            for saved in sorted(saved for _, saved in left_out)
            for actor in saved.reach
        }
        methods = {method for _, method in last}
        for _, saved, callee, follows_news in self._skips:
            for actor in saved.reach - self._seen:
                is_loop = follows_news or counts[actor, saved.method] > 2
                suspects = methods - {saved.method} if is_loop else methods
                if any(last.get((actor, method), 0) > saved.position for method in suspects):
                    name = quote(str(callee))
                    return name if digest(callee).startswith(actor) else f"an actor that {name} had called"
        return None

    def _for_another_item(self, left_out: Sequence[tuple[str, SavedCall]]) -> _Skip | None:
        """Return a skipped call of a loop that the retry cannot show to belong to the same item."""
        calls = sorted([*((skip.saved, skip.key) for skip in self._skips), *((saved, key) for key, saved in left_out)])
        counts = Counter(key for _, key in calls)
        starts = {key: saved.position for saved, key in reversed(calls)}
        ends = {key: saved.position for saved, key in calls}
        by_key = {key: saved for saved, key in calls}
        items = Counter(key for key, _ in {(key, saved.item) for saved, key in calls})
        naming = [saved for saved, key in calls if counts[key] == 1 and key not in self._made]
        positions = [saved.position for saved in naming]
        missed = {saved for _, saved in left_out}
        gone, latest = _LeftOut(left_out), max((saved.position for saved in missed), default=0)
        has_same_items = missed.isdisjoint(naming)
        for skip in self._skips:
            key, saved, _, follows_news = skip
            goes_on = key in self._made
            index = bisect(positions, saved.position)
            if counts[key] == 1:
                has_moved_on = follows_news and (latest > saved.position or saved.actor in self._news)
                is_wrong = goes_on and (has_moved_on or gone.has_item_of(saved))
            elif items[key] == 1 and not _has_between(positions, starts[key], ends[key]):
                is_wrong = goes_on or key in gone.keys
            elif has_same_items:
                is_wrong = goes_on and key in gone.keys
            else:  # the next call names the item, unless it is like the one that has named this item
                follower, opener = naming[index] if index < len(naming) else saved, by_key.get(saved.item, saved)
                is_wrong = follower in missed and follower.position < ends[key] and follower.method != opener.method
            if is_wrong:
                return skip
        return None
