"""Queries as programs write them, and the questions and answers that travel between a program and a node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, Self, TypeAlias, TypeVar

from orbit_lite.actors.indexes.fields import Field, Indexes
from orbit_lite.actors.model.json_values import parse_result, render_json
from orbit_lite.actors.state import BadState
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.base import refused
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.config import Duration, limit_of
from orbit_lite.errors import InvalidQuery, SerializationError, quote
from orbit_lite.model import AddressableReference, Key, KeyKind

_State = TypeVar("_State")

#: What may follow a field's name and two underscores.
COMPARISONS = ("eq", "ne", "lt", "lte", "gt", "gte", "startswith")
_OPTIONS = ("order_by", "limit", "after", "scan", "timeout")


@dataclass(frozen=True, slots=True)
class Condition:
    """One condition of a query, which compares a field with a value. The value is given in one of three forms.

    Attributes:
        comparison: one of COMPARISONS.
        key: the value as an index key; for "startswith", the prefix of such keys.
        json: the value as JSON text, as in an argument.
        text: the value as a person has typed it. The field's annotation decides whether it is text or JSON.
    """

    field: str
    comparison: str = "eq"
    key: bytes | None = None
    json: str | None = None
    text: str | None = None


@dataclass(frozen=True, slots=True)
class Asked:
    """The base class of requests that ask about the saved actors of one type, such as a `Search`.

    Other parts of the library may define subclasses, and give `Queries` the functions that answer them.
    """

    actor_type: str


@dataclass(frozen=True, slots=True)
class Search(Asked):
    """A request for the next page of a query, which a node answers with `Found`.

    schema/orbit/lite/queries.proto describes the fields.
    """

    conditions: Sequence[Condition] = ()
    order_by: str = ""
    is_descending: bool = False
    limit: int | None = None
    after: str = ""
    may_scan: bool = False
    only_counts: bool = False
    as_saved: bool = False


class Match(NamedTuple):
    """An actor that matches a query.

    Attributes:
        state: the actor's state as JSON. If the request has set `Search.as_saved`, it is instead the state's bytes
            exactly as they are stored.
        problem: why the saved state cannot be decoded, or "".
    """

    actor: AddressableReference
    state: bytes
    problem: str = ""


@dataclass(frozen=True, slots=True)
class Found:
    """One page of a query's results. A page may be empty although more pages follow.

    Attributes:
        count: the number of matches on this page, also if the query only counts.
        cursor: where the next page begins, or "" on the last page.
    """

    matches: Sequence[Match] = ()
    count: int = 0
    cursor: str = ""


@dataclass(frozen=True, slots=True)
class ListIndexes(Asked):
    """A request for the `IndexStatus` of each index of an actor type."""

    with_duplicates: bool = False


@dataclass(frozen=True, slots=True)
class IndexStatus:
    """The state of the index of one field.

    Attributes:
        is_ready: whether every saved actor of the type is in the index.
        problem: why filling the index has stopped; empty if it has not.
        duplicates: if asked for, up to 100 pairs of actors that share the value of a unique field.
    """

    field: str
    is_unique: bool
    is_ready: bool
    problem: str = ""
    duplicates: Sequence[tuple[AddressableReference, AddressableReference]] = ()


class Finder(Protocol):
    """Anything that can answer queries: a node, or a client that asks a node."""

    async def _query(self, question: Asked, *, timeout: float | None = None) -> Any:
        """Answer a request about saved actors. For example, the answer to a `Search` is a `Found`. Raises OrbitError.

        Args:
            timeout: seconds to wait, or None for the default.
        """
        ...


def key_for(field: Field, comparison: str, value: object) -> bytes:
    """Encode the value of a query's condition as an index key, or as a prefix for "startswith". Raises InvalidQuery."""
    try:
        return field.keys.prefix(value) if comparison == "startswith" else field.keys.encode(value)
    except Misfit as error:
        raise InvalidQuery(refused(f"the value for {field.name}", error).message) from error


async def pages_of(search: Search, ask: Callable[[Search], Awaitable[Found]]) -> AsyncIterator[Found]:
    """Yield the pages of a search, each fetched with `ask`, until the last page or the search's limit."""
    while True:
        yield (page := await ask(search))
        left = None if search.limit is None else search.limit - page.count
        if not page.cursor or left == 0:
            return
        search = replace(search, after=page.cursor, limit=left)


#: An actor's key as `actor` takes it.
_Key: TypeAlias = Any


class Results(list[tuple[_Key, _State]]):
    """A list of the keys and states that a query has found.

    Attributes:
        cursor: pass it to `Query.after` for the next page. It is None on the last page.
    """

    cursor: str | None = None


@dataclass(frozen=True, slots=True, repr=False)
class Query(Generic[_State]):  # noqa: PLW1641  # `dataclass` adds the hash
    """What `find` returns. Iterate over it with `async for`, await it for a list, or `count` it.

    It yields pairs of an actor's key and a copy of its saved state. Each method returns a new query.
    """

    _finder: Finder
    _search: Search
    _indexes: Indexes | None = None  # None: the caller has only the type's name
    _key_kind: KeyKind | None = None
    _timeout: float | None = None

    def _where(self, conditions: Mapping[str, object]) -> Self:
        found = [self._condition(name, value) for name, value in conditions.items()]
        return self._with(conditions=found, as_saved=self._indexes is not None)

    def _condition(self, name: str, value: object) -> Condition:
        names = () if self._indexes is None else self._indexes.annotations
        field, _, comparison = name.rpartition("__")
        if name in names or (comparison not in COMPARISONS and field not in names) or not field:
            field, comparison = name, "eq"
        if comparison not in COMPARISONS:
            raise InvalidQuery(f"{quote(name)}: there is no such comparison; there are {', '.join(COMPARISONS)}")
        if self._indexes is None:
            return Condition(field, comparison, json=render_json(value, f"the value for {field}"))
        if field in _OPTIONS and field not in names:
            raise InvalidQuery(f"the arguments of find are fields of the state: write find(…).{field}(…)")
        return Condition(field, comparison, key=key_for(self._indexes.field(field), comparison, value))

    def _with(self, **changes: Any) -> Self:
        return replace(self, _search=replace(self._search, **changes))

    def order_by(self, field: str, *, descending: bool = False) -> Self:
        """Sort by a field, with None before all other values. Without this, the order is arbitrary."""
        if type(field) is not str or field[:1] in ("", "-"):
            raise InvalidQuery("order_by takes the name of a field, as in order_by('total', descending=True)")
        if self._search.order_by:
            raise InvalidQuery("a query has one order; to sort by several values, index a tuple of them")
        return self._with(order_by=field, is_descending=bool(descending))

    def limit(self, count: int | None) -> Self:
        """Return a query that stops after this many actors. None means no limit."""
        if count is not None and (type(count) is not int or not 0 <= count < 1 << 63):
            raise InvalidQuery(f"the limit must be a whole number from 0, not {quote(repr(count))}")
        return self._with(limit=count)

    def after(self, cursor: str | None) -> Self:
        """Return a query that continues after the `Results.cursor` of an earlier page. None begins at the start.

        The cursor must come from the same query, but may come from any node or client.
        """
        if cursor is not None and (type(cursor) is not str or not cursor.isascii()):
            raise InvalidQuery("after takes the `cursor` of earlier results")
        return self._with(after=cursor or "")

    def scan(self) -> Self:
        """Allow fields that have no index. The node may then read every saved actor of the type."""
        return self._with(may_scan=True)

    def timeout(self, seconds: Duration | None) -> Self:
        """Return a query with a time limit for each page. None means the default of the node or client."""
        return replace(self, _timeout=limit_of(seconds))

    async def count(self) -> int:
        """Return how many actors match, at most the limit. Raises OrbitError."""
        order = {} if self._search.after else {"order_by": "", "is_descending": False}  # only a cursor needs it
        return sum([page.count async for page in self._with(only_counts=True, **order)._pages()])

    async def __aiter__(self) -> AsyncIterator[tuple[_Key, _State]]:
        async for page in self._pages():
            for pair in self._pairs(page):
                yield pair

    def __await__(self) -> Generator[Any, None, Results[_State]]:
        return self._all().__await__()

    async def _all(self) -> Results[_State]:
        results: Results[_State] = Results()
        async for page in self._pages():
            results.extend(self._pairs(page))
            results.cursor = page.cursor or None
        return results

    def _pages(self) -> AsyncIterator[Found]:
        return pages_of(self._search, partial(self._finder._query, timeout=self._timeout))

    def _pairs(self, page: Found) -> Iterable[tuple[_Key, Any]]:
        for actor, state, problem in page.matches:
            key = actor.key
            is_plain = key.kind is self._key_kind or Key.of(key.value) == key
            try:
                if self._indexes is None and not state:
                    raise BadState(problem)
                value = parse_result(state.decode()) if self._indexes is None else self._indexes.states.load(state)
            except SerializationError as error:
                raise BadState(f"{quote(str(actor))} matches, but {error.message}") from error
            yield key.value if is_plain else key, value

    def __repr__(self) -> str:
        return f"<Query of {quote(self._search.actor_type)}>"

    if not TYPE_CHECKING:  # so that type checkers find these mistakes, too

        def _refuse(self, *_):
            raise Misuse("a query has no results yet: write `await find(…)` for a list, or `async for … in find(…)`")

        __bool__ = __len__ = __iter__ = __contains__ = __getitem__ = _refuse

        def __eq__(self, other):
            if isinstance(other, list):
                self._refuse()
            return isinstance(other, Query) and all(getattr(self, one) == getattr(other, one) for one in self.__slots__)
