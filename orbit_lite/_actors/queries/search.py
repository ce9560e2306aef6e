"""Finds one page of a query in the records.

The conditions on a field are a range of its keys. Each range of an index is one way to walk through the candidates, and
the store keeps no statistics, so all ways race: each reads a few actors, then more. A walk wins when it reaches its
end, or when it runs in the result's order and has filled the page. So a query costs a small multiple of its best way.

Every read also asks for the actors that lack an index, and for those with a prepared state. If they are few, their
records are examined, too. So the answer is complete as of the read, or there is none.
"""

from __future__ import annotations

import asyncio
import json
import math
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Final, NamedTuple, cast

from orbit_lite._actors.queries.indexes import WHOLE, Field, Indexes, shortened
from orbit_lite._actors.queries.query import COMPARISONS, Condition, Search, key_for
from orbit_lite._actors.state import BadState
from orbit_lite._store.keys import AWARE, NAIVE, NONE, after
from orbit_lite._store.prepared import PREPARED, prepared_state
from orbit_lite._values.base import ARGUMENT, Run, refused
from orbit_lite._values.build import conversion_of
from orbit_lite._values.plain import Misfit
from orbit_lite.errors import Executed, IndexNotReady, InvalidQuery, ParseError, TimeoutError, quote
from orbit_lite.model import Records
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._limits import MOST_CONDITIONS
from orbit_lite.model._rows import PAGE_BYTES, PAGE_ITEMS, ActorPage, SavedActor, ScanActors, ScanIndex
from orbit_lite.model.json import parse_strictly

#: Actors that each walk reads in the first round of a race, and the factor for the next one.
_FIRST, _GROWTH = 32, 8
#: Full reads after which a race ends with what a walk in order has found.
_ROUNDS = 20
#: Most actors that lack an index, and whose records a query examines itself.
_MOST_LACKING: Final = 250

#: An actor's place in the result: a key, and the actor as text.
_Position = tuple[bytes, str]


class InDoubt(TimeoutError):
    """The result depends on a transaction from outside the cluster that has not ended."""

    executed = Executed.NO


class _Range(NamedTuple):
    """The keys with start <= key < end. is_point: only `start` is meant."""

    field: Field
    start: bytes
    end: bytes
    is_point: bool = False


@dataclass(slots=True)
class _Walk:
    """One way through the candidates.

    Attributes:
        range: the part of an index that it reads; None: all saved actors.
        by: the field whose key gives an actor's position; None: the actor alone does.
        after: where its next read begins.
        settled: it has seen all positions up to this one.
        hits: the first matches so far, in order.
        has_dropped: there are more matches than `hits`.
    """

    range: _Range | None
    by: Field | None
    after: _Position | None = None
    settled: _Position | None = None
    hits: Sequence[tuple[_Position, SavedActor]] = ()
    has_dropped: bool = False

    @property
    def is_in_order(self) -> bool:
        return self.by is (self.range and self.range.field)


class PageSearch:
    """The search for one page. fill: wakes the filler. Raises InvalidQuery."""

    def __init__(self, records: Records, indexes: Indexes, search: Search, fill: Callable[[], None]) -> None:
        self._fill = fill
        self._records = records
        self._indexes = indexes
        self._search = search
        self._wanted = min(PAGE_ITEMS, PAGE_ITEMS if search.limit is None else search.limit)
        self._room = math.inf if search.only_counts else PAGE_BYTES
        self._ranges = _ranges(indexes, search.conditions)
        self._order = indexes.field(search.order_by) if search.order_by else None
        if search.is_descending and self._order is None:
            raise InvalidQuery("a descending query needs a field to order by")
        named = {part.field.name: part.field for part in self._ranges} | {search.order_by: self._order}
        self._fields = [field for field in named.values() if field is not None]
        for plain in (field for field in self._fields if not (field.index or search.may_scan)):
            how = f"mark it as Annotated[…, Indexed], or ask for a scan of all saved actors of {search.actor_type}"
            raise InvalidQuery(f"{indexes.states.cls.__name__}.{plain.name} has no index: {how}")
        self._by: Field | None
        self._from: _Position | None
        self._by, self._from = self._read_cursor(search.after) if search.after else (self._order, None)

    async def run(self) -> tuple[Sequence[SavedActor], str]:
        """Return the matches, and the cursor behind them; empty at the end.

        Raises IndexNotReady and InDoubt, after which another search may succeed, or any other OrbitError.
        """
        if not self._wanted or any(part.start >= part.end for part in self._ranges):
            return (), "" if self._wanted else self._search.after
        try:
            return await self._race(self._walks(use_indexes=True))
        except IndexNotReady:
            if not self._search.may_scan:
                raise
        return await self._race(self._walks(use_indexes=False))

    def _walks(self, *, use_indexes: bool) -> list[_Walk]:
        by = self._by
        ranges = {part.field.name: part for part in self._ranges if part.field.index and use_indexes}
        if by is not None and by.index and use_indexes:
            ranges.setdefault(by.name, _Range(by, b"", b"\xff"))
        if self._order is not None:
            walks = [_Walk(part, by) for part in ranges.values()]
        elif self._from is not None:  # the first page has chosen the order
            walks = [_Walk(part, by) for part in ranges.values() if part.field is by]
        else:
            walks = [_Walk(part, part.field) for part in ranges.values()]
        walks = walks or [_Walk(None, by)]
        for walk in walks:
            if walk.is_in_order and self._from is not None:
                walk.settled = self._from
                walk.after = self._from if self._is_stored_order(self._from[0]) else None
        return walks

    def _is_stored_order(self, key: bytes) -> bool:
        """Return whether the index has this key in the result's order. Long keys that begin alike are mixed up."""
        return self._order is None or len(key) <= WHOLE

    # ------------------------------------------------------------ the race

    async def _race(self, walks: list[_Walk]) -> tuple[Sequence[SavedActor], str]:
        is_alone = len(walks) == 1
        size = min(PAGE_ITEMS, self._wanted + 1 if is_alone and self._needs_no_state(walks[0]) else _FIRST)
        rounds = 0
        while True:
            pages, others = await self._read(walks, size)
            ended = [(len(page.actors), place) for place, page in enumerate(pages) if not page.has_more]
            if ended:
                walk, page = walks[min(ended)[1]], pages[min(ended)[1]]
                self._take(walk, page, others)
                return self._result(walk, walk.hits, has_more=walk.has_dropped)
            is_trial = size < PAGE_ITEMS  # it is read again from the start, so that a small result has one moment
            rounds += not is_trial
            for walk, page in zip(walks, pages, strict=True):
                if not is_trial or (walk.is_in_order and size >= self._wanted):
                    tried = _Walk(walk.range, walk.by, walk.after, walk.settled) if is_trial else walk
                    self._take(tried, page, others)
                    if tried.is_in_order and self._is_full(hits := self._settled(tried)):
                        return self._result(tried, hits, has_more=True)
            if rounds >= (1 if is_alone else _ROUNDS):
                moved = [walk for walk in walks if walk.is_in_order and walk.settled != self._from]
                if moved:
                    walk = max(moved, key=lambda walk: len(walk.hits))
                    return self._result(walk, self._settled(walk), has_more=True)
            size = PAGE_ITEMS if self._wanted == PAGE_ITEMS and is_alone else min(PAGE_ITEMS, size * _GROWTH)
            await asyncio.sleep(0)

    async def _read(self, walks: Sequence[_Walk], size: int) -> tuple[Sequence[ActorPage], Sequence[SavedActor]]:
        """Return the next page of each walk, and the actors whose place the indexes do not tell."""
        name, ranges = self._search.actor_type, [walk.range for walk in walks if walk.range is not None]
        questions = [self._question(walk, size) for walk in walks]
        if not ranges:
            return cast("list[ActorPage]", await self._records.read(questions, is_fresh=True)), ()
        times = [part for part in ranges if part.start[:1] in (NAIVE, AWARE)]
        questions += [
            ScanActors(name, [part.field.index for part in ranges], limit=_MOST_LACKING),
            ScanIndex(name, PREPARED),
            *(
                ScanIndex(name, part.field.index, kind, after(kind), limit=1, with_records=False)
                for part in times
                for kind in (NAIVE, AWARE)
            ),
        ]
        pages = cast("list[ActorPage]", await self._records.read(questions, is_fresh=True))
        lacking, prepared, *kinds = pages[len(walks) :]
        if lacking.actors:
            self._fill()
        if lacking.has_more:
            fields = ", ".join(part.field.name for part in ranges)
            raise IndexNotReady(f"the index of {name} on {fields} is still being filled")
        if prepared.has_more:
            raise InDoubt(f"many actors of {name} wait for transactions from outside: see `orbit-lite tx list`")
        for part, naive, aware in zip(times, kinds[::2], kinds[1::2], strict=True):
            if bool(naive.actors) != bool(aware.actors) and bool(naive.actors) != part.start.startswith(NAIVE):
                have = "have none" if naive.actors else "have one"
                raise InvalidQuery(f"the value for {part.field.name} differs in its time zone: the saved values {have}")
        return pages[: len(walks)], [*lacking.actors, *prepared.actors]

    def _question(self, walk: _Walk, size: int) -> ScanIndex | ScanActors:
        name, part = self._search.actor_type, walk.range
        last = None if walk.after is None else (walk.after[0], actor_from_text(walk.after[1]))
        if part is None:
            return ScanActors(name, after=last and last[1], limit=size)  # only its record shows that one is prepared
        start, end = part.start[:WHOLE], part.end if len(part.end) <= WHOLE else after(part.end[:WHOLE])
        is_reversed = self._search.is_descending and walk.is_in_order
        if part.is_point:
            start = shortened(part.start)
            end = start + b"\x00"
        elif walk.is_in_order and self._from is not None and not self._is_stored_order(self._from[0]):
            group = self._from[0][:WHOLE]
            start, end = (start, min(end, after(group))) if is_reversed else (max(start, group), end)
        with_records = not (self._search.only_counts and self._needs_no_state(walk))
        return ScanIndex(name, part.field.index, start, end, last, size, is_reversed, with_records)

    def _needs_no_state(self, walk: _Walk) -> bool:
        """Return whether everything that the walk reads matches, and comes in order."""
        return walk.is_in_order and all(
            part is walk.range and (part.is_point or max(len(part.start), len(part.end)) <= WHOLE)
            for part in self._ranges
        )

    # ------------------------------------------------------------ matches

    def _take(self, walk: _Walk, page: ActorPage, others: Iterable[SavedActor]) -> None:
        """Add the matches of one read to a walk."""
        is_exact = self._needs_no_state(walk)
        found = {position[1]: (position, saved) for position, saved in walk.hits}
        for saved in others:
            if (position := self._examine(walk, saved)) is not None:
                found.setdefault(position[1], (position, saved))
        for saved in page.actors:
            stored = walk.after = saved.key, actor_to_text(saved.actor)
            is_placed = walk.is_in_order and (self._is_stored_order(saved.key) or not saved.state)
            if is_placed:
                walk.settled = stored
            is_match = is_exact and is_placed and prepared_state(saved.state) is None
            position = stored if is_match else self._examine(walk, saved)
            if position is not None:
                found.setdefault(stored[1], (stored if is_placed else position, saved))
        hits = [hit for hit in found.values() if self._from is None or self._precedes(self._from, hit[0])]
        hits.sort(key=lambda hit: hit[0], reverse=self._search.is_descending)
        sizes = accumulate([len(saved.state) for _, saved in hits[: self._wanted]], initial=0)
        walk.hits = [hit for hit, before in zip(hits[: self._wanted], sizes, strict=False) if before < self._room]
        walk.has_dropped |= len(walk.hits) < len(hits)

    def _examine(self, walk: _Walk, saved: SavedActor) -> _Position | None:
        """Return the position of an actor by its record; None if it does not match."""
        if (prepared := prepared_state(saved.state)) is not None:
            if self._match(saved, prepared.before) is None and self._match(saved, prepared.after) is None:
                return None
            problem = f"{quote(str(saved.actor))} may match, and waits for a transaction from outside"
            raise InDoubt(f"{problem}: see `orbit-lite tx show {quote(prepared.transaction)}`")
        if (keys := self._match(saved, saved.state)) is None:
            return None
        key = b"" if walk.by is None else keys[walk.by.name]
        return key if self._order is not None else shortened(key), actor_to_text(saved.actor)

    def _match(self, saved: SavedActor, record: bytes) -> dict[str, bytes] | None:
        """Return the keys of a state by field, or None if it does not match."""
        try:
            found = self._indexes.keys_in(record, self._fields) if self._fields else []
        except BadState as error:
            raise BadState(f"{quote(str(saved.actor))} may match, but {error.message}") from error
        keys = {field.name: key for field, key in zip(self._fields, found, strict=True)}
        return keys if all(part.start <= keys[part.field.name] < part.end for part in self._ranges) else None

    def _precedes(self, one: _Position, other: _Position) -> bool:
        return one > other if self._search.is_descending else one < other

    def _settled(self, walk: _Walk) -> list[tuple[_Position, SavedActor]]:
        """Return the hits before which the walk cannot find more."""
        return [hit for hit in walk.hits if walk.settled is not None and not self._precedes(walk.settled, hit[0])]

    def _is_full(self, hits: Sequence[tuple[_Position, SavedActor]]) -> bool:
        return len(hits) == self._wanted or sum(len(saved.state) for _, saved in hits) >= self._room

    # ------------------------------------------------------------ cursors

    def _result(
        self, walk: _Walk, hits: Sequence[tuple[_Position, SavedActor]], *, has_more: bool
    ) -> tuple[Sequence[SavedActor], str]:
        last = hits[-1][0] if self._is_full(hits) else walk.settled
        if not has_more or last is None:
            return [saved for _, saved in hits], ""
        parts = [*self._kind(walk.by), last[0].hex(), last[1]]
        return [saved for _, saved in hits], urlsafe_b64encode(json.dumps(parts).encode()).decode()

    def _kind(self, by: Field | None) -> list[Any]:
        """Return what a cursor must share with its query."""
        return [self._order is not None, self._search.is_descending, by and by.name, by and by.keys.shape]

    def _read_cursor(self, cursor: str) -> tuple[Field | None, _Position]:
        with suppress(ValueError, TypeError, AttributeError, RecursionError, ParseError):
            *kind, key, text = json.loads(b64decode(cursor, b"-_", validate=True))
            actor = actor_from_text(text)
            for by in [self._order] if self._order is not None else [None, *self._fields]:
                if kind == self._kind(by) and actor.addressable_type == self._search.actor_type:
                    return by, (bytes.fromhex(key), actor_to_text(actor))
        raise InvalidQuery("the cursor is damaged, or belongs to another query")


def _ranges(indexes: Indexes, conditions: Sequence[Condition]) -> list[_Range]:
    """Return one range for each field that has conditions."""
    if len(conditions) > MOST_CONDITIONS:
        raise InvalidQuery(f"{len(conditions):,} conditions are past the limit of {MOST_CONDITIONS:,}")
    ranges: dict[str, _Range] = {}
    for condition in conditions:
        field, comparison = indexes.field(condition.field), condition.comparison
        if comparison not in COMPARISONS:
            raise InvalidQuery(f"there is no comparison {quote(comparison)!r}; there are {', '.join(COMPARISONS)}")
        key = _key_of(field, condition)
        if key == NONE and comparison != "eq":
            raise InvalidQuery(f"{field.name} can equal None, but nothing is less or greater than None")
        start = {"lt": key[:1], "lte": key[:1], "gt": after(key)}.get(comparison, key)
        end = {"lt": key, "gt": after(key[:1]), "gte": after(key[:1])}.get(comparison, after(key))
        known = ranges.get(field.name, _Range(field, start, end))
        is_point = known.is_point or comparison == "eq"
        ranges[field.name] = _Range(field, max(start, known.start), min(end, known.end), is_point)
    return list(ranges.values())


def _key_of(field: Field, condition: Condition) -> bytes:
    """Return the key, or the prefix of keys, that a condition names in any of its forms."""
    is_prefix = condition.comparison == "startswith"
    try:
        if (key := condition.key) is not None:
            if key[:1] not in field.keys.kinds:
                raise Misfit("has another type than the field on this node")
            return key if is_prefix else field.keys.encode(field.keys.decode(key))
        values: list[Any] = [] if condition.text is None else [condition.text]
        with suppress(ValueError, RecursionError):
            values.append(parse_strictly(condition.text or condition.json or ""))
        errors: list[Exception] = []
        for value in values:
            try:
                if is_prefix:
                    return field.keys.prefix(tuple(value) if isinstance(value, list) else value)
                return key_for(field, "eq", conversion_of(field.annotation).load(value, Run(ARGUMENT)))
            except Misfit as error:
                errors.append(error)
        raise errors[0] if errors else Misfit("is missing, or is not JSON")
    except Misfit as error:
        raise InvalidQuery(refused(f"the value for {field.name}", error).message) from error
