"""Finds one page of a query's results, and picks the best index for it without any statistics.

The conditions on a field are a range of its keys. Each range of an index is one way to *walk* through the candidates.
The store keeps no statistics, so all walks *race*: each reads a few actors, then more. A walk wins when it reaches its
end, or when it runs in the result's order and has filled the page. So a query costs a small multiple of its best walk.
A walk that is not in order has seen all matches when it wins, so the node remembers their order for further pages.

Every read also asks for the actors that lack an index, and for the actors with a state that two-phase commit has
prepared. If they are few, their records are examined, too. So the answer is complete as of the read, or the query
fails.

A query waits for a two-phase commit that has locked a possible match. With PostgreSQL, such a lock can outlast its
abort, until the actor's next call.
"""

from __future__ import annotations

import asyncio
import builtins
import math
import secrets
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from itertools import accumulate
from typing import Any, Final, NamedTuple, cast

from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.indexes.fields import WHOLE, Field, Indexes, shortened
from orbit_lite.actors.indexes.filler import Filler
from orbit_lite.actors.model.limits import MOST_CONDITIONS
from orbit_lite.actors.queries.paging import Orders, Position, Sorted, as_spaces, read_cursor, write_cursor
from orbit_lite.actors.queries.query import COMPARISONS, Condition, Search, key_for
from orbit_lite.actors.state import BadState
from orbit_lite.actors.store.keys import AWARE, NAIVE, NONE, after, item_hints
from orbit_lite.actors.store.prepared import PREPARED, prepared_state
from orbit_lite.actors.values.base import ARGUMENT, Run, refused
from orbit_lite.actors.values.build import conversion_of
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.errors import Executed, IndexNotReady, InvalidQuery, OrbitError, ParseError, TimeoutError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text, actor_to_text, key_of
from orbit_lite.model.json import parse_strictly
from orbit_lite.model.records import Records
from orbit_lite.model.rows import PAGE_BYTES, PAGE_ITEMS, ActorPage, GetActors, SavedActor, ScanActors, ScanIndex

#: Actors that each walk reads in the first round of a race, and the factor for the next one.
_FIRST, _GROWTH = 32, 8
#: Full reads after which a race ends with what a walk in order has found.
_ROUNDS = 20
#: Most actors that lack an index, and whose records a query examines itself.
_MOST_LACKING: Final = 250


class InDoubt(TimeoutError):
    """Raised when a query cannot be answered until a two-phase commit has ended.

    A coordinator outside the cluster has prepared a change of an actor that may match, and has not yet committed or
    aborted that change.

    Attributes:
        held: that actor and the name of its transaction. None if many actors wait.
    """

    executed = Executed.NO
    held: tuple[AddressableReference, str] | None = None


class _Range(NamedTuple):
    """The keys of one field that meet a query's conditions: start <= key < end, except the keys in `without`.

    Attributes:
        is_point: whether the condition is an equality, so that only the key `start` is meant.
    """

    field: Field
    start: bytes
    end: bytes
    is_point: bool = False
    without: tuple[bytes, ...] = ()

    def has(self, key: bytes) -> bool:
        return self.start <= key < self.end and key not in self.without


@dataclass(slots=True)
class _Walk:
    """The progress of one scan for a query's matches. The scan reads either a range of one index, or all actors.

    A *position* is the value by which an actor is sorted: its index key and its name.

    Attributes:
        range: the part of an index that the scan reads; None for all saved actors.
        by: the field by which the result is sorted; None if it is sorted only by the actors' names.
        after: the position after which the next read begins.
        settled: the position up to which the scan has seen all matches.
        hits: the matches that sort first among those found so far, in order.
        has_dropped: whether there are more matches than `hits` has room for.
        order: collects the positions of all matches, so that further pages need no new scan.
    """

    range: _Range | None
    by: Field | None
    after: Position | None = None
    settled: Position | None = None
    hits: Sequence[tuple[Position, SavedActor]] = ()
    has_dropped: bool = False
    order: Sorted | None = None

    @property
    def is_in_order(self) -> bool:
        return self.by is (self.range and self.range.field)


#: The walk that has won, its matches, and the position after which more may follow.
_Result = tuple[_Walk, Sequence[SavedActor], Position | None]


class PageSearch:
    """Finds one page of a query's results. The constructor raises InvalidQuery if the query does not fit the type."""

    def __init__(self, records: Records, filler: Filler, orders: Orders, search: Search) -> None:
        self._filler = filler
        self._orders = orders
        self._records = records
        indexes = self._indexes = filler.indexes
        self._is_by_id = False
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
        conditions = sorted([(part.field.name, part.start, part.end, part.without) for part in self._ranges])
        #: A digest of the conditions. Once the query has a cached order, `_id` also has a random part that names it.
        self._id = self._digest = as_spaces(sha256(repr(conditions).encode()).digest()[:5])
        self._by: Field | None
        self._from: Position | None
        self._by, self._from = self._read_cursor(search.after) if search.after else (self._order, None)

    async def run(self, deadline: float) -> tuple[Sequence[SavedActor], str]:
        """Find the matches for one page.

        When the page reaches the query's limit, this also looks whether a further match exists, to know whether a next
        page is needed.

        Args:
            deadline: the event loop's time at which that extra look is given up.

        Returns:
            The matches, and the cursor for the next page, which is "" after the last page.

        Raises:
            IndexNotReady: an index is still being filled. A later search may succeed.
            InDoubt: an unfinished two-phase commit may change the result. A later search may succeed.
            OrbitError: any other failure.
        """
        search = self._search
        if not self._wanted or any(part.start >= part.end for part in self._ranges):
            return (), "" if self._wanted else search.after
        walk, hits, last = await self._find()
        if len(hits) == search.limit and not (walk.has_dropped or search.only_counts):
            with suppress(OrbitError, builtins.TimeoutError):  # then the next page says what is wrong
                async with asyncio.timeout_at(deadline):
                    last = last if await self._has_match_after(walk.by, last) else None
        cursor = "" if last is None else write_cursor(self._id, [*self._kind(walk.by), last[0].hex(), last[1]])
        return hits, cursor

    async def _has_match_after(self, by: Field | None, last: Position | None) -> bool:
        self._by, self._from, self._wanted = by, last, 1
        while self._from is not None:
            _, hits, self._from = await self._find()
            if hits:
                return True
        return False

    async def _find(self) -> _Result:
        if (known := await self._recall()) is not None:
            return known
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
        if self._order is not None or (by is not None and self._wanted == 1):
            walks = [_Walk(part, by) for part in ranges.values()]
        elif self._from is not None:  # the first page has chosen the order
            walks = [_Walk(part, by) for part in ranges.values() if part.field is by]
        else:
            walks = [_Walk(part, part.field) for part in ranges.values()]
        walks = walks or [_Walk(None, by)]
        for walk in walks:
            if self._from is not None and self._search.after:  # most queries want no second page
                walk.order = Sorted(self._from)
            if walk.is_in_order and self._from is not None:
                walk.settled = self._from
                walk.after = self._from if self._is_stored_order(self._from[0]) else None
        return walks

    def _is_stored_order(self, key: bytes) -> bool:
        """Return whether an index scan finds this key at the right place for the query's sort order.

        That may not be so for a long key. The index stores long keys shortened, and so misorders those that have the
        same beginning.
        """
        return self._order is None or len(key) <= WHOLE

    # ------------------------------------------------------------ the race

    async def _race(self, walks: list[_Walk]) -> _Result:
        is_alone = len(walks) == 1
        size = min(PAGE_ITEMS, self._wanted + 1 if is_alone and self._needs_no_state(walks[0]) else _FIRST)
        rounds = 0
        while True:
            pages, others = await self._read(walks, size)
            self._is_by_id = pages[0].is_by_id
            ended = [(len(page.actors), place) for place, page in enumerate(pages) if not page.has_more]
            if ended:
                walk, page = walks[min(ended)[1]], pages[min(ended)[1]]
                self._take(walk, page, others)
                if walk.order is not None and walk.has_dropped and not self._is_full(self._settled(walk)):
                    self._remember(walk.order)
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
        """Read the next `size` actors for each of several scans (`walks`), in one read of the store.

        Returns:
            A list with one page for each scan, and a list of the actors that the scans may miss. Those actors are not
            in an index yet, or an unfinished two-phase commit has prepared a change of them. The caller must check
            their states itself.
        """
        name, ranges = self._search.actor_type, [walk.range for walk in walks if walk.range is not None]
        questions = [self._question(walk, size) for walk in walks]
        if not ranges:
            return cast("list[ActorPage]", await self._records.read(questions, is_fresh=True)), ()
        times = [part for part in ranges if part.start[:1] in (NAIVE, AWARE)]
        questions += [
            ScanActors(name, [*(part.field.index for part in ranges), *self._filler.unchecked], limit=_MOST_LACKING),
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
            self._filler.wake()
        if lacking.has_more or any(self._indexes.lasting(one.state) != one.state for one in lacking.actors):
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
        """Return whether an index scan can answer the query without reading the actors' states.

        It can if all of its index entries match the query, and come in the result's order.
        """
        return walk.is_in_order and all(
            part is walk.range and not part.without and (part.is_point or max(len(part.start), len(part.end)) <= WHOLE)
            for part in self._ranges
        )

    # ------------------------------------------------------------ matches

    def _take(self, walk: _Walk, page: ActorPage, others: Sequence[SavedActor]) -> None:
        """Check newly read actors against the query, and add those that match to the results of a scan.

        Args:
            walk: the scan, which collects its matches in `hits`.
            page: the actors that the scan has just read.
            others: further actors to check by their states, because their index keys may be missing or outdated.
        """
        is_exact = self._needs_no_state(walk)
        found = {position[1]: (position, saved) for position, saved in walk.hits}
        earlier, examined = {*found}, {actor_to_text(saved.actor) for saved in others}
        for saved in others:
            if (position := self._examine(walk, saved)) is not None:
                found.setdefault(position[1], (position, saved))
        for saved in page.actors:
            stored = walk.after = saved.key, actor_to_text(saved.actor)
            is_placed = walk.is_in_order and (self._is_stored_order(saved.key) or not saved.state)
            if is_placed:
                walk.settled = stored
            if stored[1] in examined:  # its key in the index may be outdated
                continue
            is_match = is_exact and is_placed and prepared_state(saved.state) is None
            position = stored if is_match else self._examine(walk, saved)
            if position is not None:
                found.setdefault(stored[1], (stored if is_placed else position, saved))
        hits = [hit for hit in found.values() if self._from is None or self._precedes(self._from, hit[0])]
        hits.sort(key=lambda hit: self._rank(hit[0]), reverse=self._search.is_descending)
        if (order := walk.order) is not None:
            new = [position for position, _ in hits if position[1] not in earlier]
            order.add([one for one in new if order.end is None or self._precedes(one, order.end)], self._sort)
        sizes = accumulate([len(saved.state) for _, saved in hits[: self._wanted]], initial=0)
        walk.hits = [hit for hit, before in zip(hits[: self._wanted], sizes, strict=False) if before < self._room]
        walk.has_dropped |= len(walk.hits) < len(hits)

    def _examine(self, walk: _Walk, saved: SavedActor) -> Position | None:
        """Check an actor's saved state against the query. Return its sort position, or None if it does not match.

        Raises InDoubt if an unfinished two-phase commit has prepared a change of the actor, and the actor matches
        before or after that change.
        """
        if (prepared := prepared_state(saved.state)) is not None:
            if self._match(saved, prepared.before) is None and self._match(saved, prepared.after) is None:
                return None
            problem = f"{quote(str(saved.actor))} may match, and waits for a transaction from outside"
            error = InDoubt(f"{problem}: see `orbit-lite tx show {shell_word(quote(prepared.transaction))}`")
            error.held = saved.actor, prepared.transaction
            raise error
        if (keys := self._match(saved, saved.state)) is None:
            return None
        key = b"" if walk.by is None else keys[walk.by.name]
        return key if self._order is not None else shortened(key), actor_to_text(saved.actor)

    def _match(self, saved: SavedActor, record: bytes) -> dict[str, bytes] | None:
        """Check a saved state against the query's conditions. Return None if it fails a condition.

        Otherwise return the index keys of the fields that the query uses, by field name.
        """
        try:
            found = self._indexes.keys_in(record, self._fields) if self._fields else []
        except BadState as error:
            raise BadState(f"{quote(str(saved.actor))} may match, but {error.message}") from error
        keys = {field.name: key for field, key in zip(self._fields, found, strict=True)}
        return keys if all(part.has(keys[part.field.name]) for part in self._ranges) else None

    def _rank(self, position: Position) -> tuple[bytes, Any]:
        """Return the sort key for a match's position, which is the pair of its index key and its actor's name.

        Sorting by this key gives the order in which the store returns the entries of an index.
        """
        return (position[0], key_of(position[1])) if self._is_by_id else position

    def _precedes(self, one: Position, other: Position) -> bool:
        one, other = self._rank(one), self._rank(other)
        return one > other if self._search.is_descending else one < other

    def _sort(self, positions: list[Position]) -> None:
        positions.sort(key=self._rank, reverse=self._search.is_descending)

    def _settled(self, walk: _Walk) -> list[tuple[Position, SavedActor]]:
        """Return the matches of an index scan whose places in the result are final.

        A place is final once the rest of the scan cannot find a match that sorts before it.
        """
        return [hit for hit in walk.hits if walk.settled is not None and not self._precedes(walk.settled, hit[0])]

    def _is_full(self, hits: Sequence[tuple[Position, SavedActor]]) -> bool:
        return len(hits) == self._wanted or sum(len(saved.state) for _, saved in hits) >= self._room

    # ------------------------------------------------------------ cursors

    def _result(self, walk: _Walk, hits: Sequence[tuple[Position, SavedActor]], *, has_more: bool) -> _Result:
        last = hits[-1][0] if self._is_full(hits) else walk.settled
        return walk, [saved for _, saved in hits], last if has_more else None

    def _remember(self, order: Sorted) -> None:
        if self._id == self._digest:  # no other run of the query may use it: that must see newer actors
            self._id += as_spaces(secrets.token_bytes(6))
        self._sort(order.positions)
        order.is_by_id = self._is_by_id
        self._orders.keep(self._id, order)

    async def _recall(self) -> _Result | None:
        """Build the query's next page from the cached, sorted list of its matches. Return None if no list is cached.

        The cache has no actor states, so these are read from the store again.
        """
        if (start := self._from) is None or (order := self._orders.take(self._id)) is None:
            return None
        self._is_by_id = order.is_by_id
        first = bisect_left(order.positions, True, key=lambda position: self._precedes(start, position))
        if self._precedes(start, order.start) or not (positions := order.positions[first : first + self._wanted + 1]):
            return None
        question = GetActors([actor_from_text(actor) for _, actor in positions])
        [page] = cast("list[ActorPage]", await self._records.read([question], is_fresh=True))
        walk = _Walk(None, self._by, settled=positions[len(page.actors) - 1])
        self._take(walk, ActorPage(()), [saved for saved in page.actors if saved.version])
        if has_more := walk.has_dropped or walk.settled != order.positions[-1] or order.end is not None:
            self._orders.keep(self._id, order)
        return self._result(walk, self._settled(walk), has_more=has_more)

    def _kind(self, by: Field | None) -> list[Any]:
        """Return a description of how this query sorts its results.

        Each cursor contains this description. So a cursor from a query with another sort order can be detected.
        """
        return [self._order is not None, self._search.is_descending, by and by.name, by and by.keys.shape]

    def _read_cursor(self, cursor: str) -> tuple[Field | None, Position]:
        with suppress(ValueError, TypeError, AttributeError, RecursionError, ParseError):
            spaces, (*kind, key, text) = read_cursor(cursor)
            self._id, actor = spaces[:64] or self._digest, actor_from_text(text)
            is_own = self._id.startswith(self._digest) and actor.addressable_type == self._search.actor_type
            for by in [self._order] if self._order is not None else [None, *self._fields]:
                if is_own and kind == self._kind(by):
                    return by, (bytes.fromhex(key), actor_to_text(actor))
        raise InvalidQuery("the cursor is damaged, or belongs to another query: conditions and order must stay")


def _ranges(indexes: Indexes, conditions: Sequence[Condition]) -> list[_Range]:
    """Combine a query's conditions into one range of keys for each field. Raises InvalidQuery."""
    if len(conditions) > MOST_CONDITIONS:
        raise InvalidQuery(f"{len(conditions):,} conditions are past the limit of {MOST_CONDITIONS:,}")
    ranges: dict[str, _Range] = {}
    for condition in conditions:
        field, comparison = indexes.field(condition.field), condition.comparison
        if comparison not in COMPARISONS:
            raise InvalidQuery(f"there is no comparison {quote(comparison)!r}; there are {', '.join(COMPARISONS)}")
        key = _key_of(field, condition)
        if key == NONE and comparison not in ("eq", "ne"):
            raise InvalidQuery(f"{field.name} can equal None, but nothing is less or greater than None")
        known = ranges.get(field.name, _Range(field, b"", b"\xff"))
        if comparison == "ne":
            ranges[field.name] = known._replace(without=tuple(sorted({*known.without, key})))
            continue
        start = {"lt": key[:1], "lte": key[:1], "gt": after(key)}.get(comparison, key)
        end = {"lt": key, "gt": after(key[:1]), "gte": after(key[:1])}.get(comparison, after(key))
        is_point = known.is_point or comparison == "eq"
        ranges[field.name] = _Range(field, max(start, known.start), min(end, known.end), is_point, known.without)
    return list(ranges.values())


def _key_of(field: Field, condition: Condition) -> bytes:
    """Convert a condition's value, given as a key, as JSON or as text, to an index key or a prefix of keys."""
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
                    return field.keys.prefix(_prefix_from_json(field, value))
                return key_for(field, "eq", conversion_of(field.annotation).load(value, Run(ARGUMENT)))
            except Misfit as error:
                errors.append(error)
        raise errors[0] if errors else Misfit("is missing, or is not JSON")
    except Misfit as error:
        raise InvalidQuery(refused(f"the value for {field.name}", error).message) from error


def _prefix_from_json(field: Field, value: Any) -> Any:
    """Convert the JSON value of a "startswith" condition to a text, to bytes or to a tuple. Raises Misfit."""
    if isinstance(value, list):
        pairs = zip(item_hints(field.annotation, len(value)) or (), value, strict=False)
        items = [conversion_of(hint).load(item, Run(ARGUMENT)) for hint, item in pairs]
        return (*items, *value[len(items) :])
    return conversion_of(bytes).load(value, Run(ARGUMENT)) if field.keys.shape == "bytes" else value
