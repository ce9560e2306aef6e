"""A `Snapshot` of the database: one read-only transaction with repeatable reads, on a connection of its own."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import chain, islice
from typing import Any, Final

from orbit_lite.actors.store.answers import METHOD_OF
from orbit_lite.actors.store.dump import Choice, Snapshot, StoredActor
from orbit_lite.actors.store.layers import StoredCall, StoredSpace
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.actors.store.postgres.keys import past
from orbit_lite.actors.store.postgres.replies import Reply, limited, reply_of
from orbit_lite.actors.store.postgres.schema import SAVED, identify
from orbit_lite.actors.store.rows import unpack_spaces
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.actor_text import PLAIN, key_of
from orbit_lite.model.rows import PAGE_ITEMS
from orbit_proto.orbit import lite

#: Spaces whose first rows one statement asks for, at most.
_MOST_SPACES: Final = 256
_FIRST_ROWS: Final = f"""
SELECT place, id, value FROM unnest(:places::BIGINT[], :starts::BYTEA[], :ends::BYTEA[]) AS given (place, low, high),
LATERAL (SELECT * FROM $schema.actor_rows WHERE id >= low AND id < high ORDER BY id LIMIT {PAGE_ITEMS}) AS found_rows
"""
_ACTORS: Final = "SELECT id, name, version, state, spaces FROM {} WHERE id >= :start AND id < :end AND version > 0"
_ROWS: Final = "SELECT id, value FROM $schema.actor_rows WHERE id >= :start AND id < :end"
_ANSWERS: Final = f"""
SELECT id, result, (
    SELECT result FROM $schema.answers
    WHERE id = CASE WHEN substr(kept.id, 1, 1) = '=' AND substr(kept.id, 67, 1) = ' ' AND substr(kept.id, 34, 1) != ' '
    THEN substr(kept.id, 1, 33) || substr(kept.id, 67) ELSE '{METHOD_OF}' || kept.id END
) AS note FROM $schema.answers kept WHERE id >= :start AND id < :end
"""
_OUTCOMES: Final = "SELECT id, result FROM $schema.transactions WHERE id >= :start AND id < :end AND length(result) > 4"
_CALLS: Final = (
    "SELECT actor_id, id, actor, body FROM $schema.calls"
    " WHERE actor_id >= :start AND actor_id < :end AND (actor_id > :start OR id > :number)"
)


@contextmanager
def reading(connect: Callable[[], Connection], schema: str) -> Iterator[Snapshot]:
    """Connect, and yield a read-only view of the tables in a schema as they are now. Raises OrbitError."""
    with closing(connect()) as connection:
        run = connection.begin_snapshot()
        version, identity = identify(run, schema)
        if not identity:
            raise ConfigurationError(f"schema {schema} has no records of actors: name the right one by ?schema=NAME")
        if not run("SELECT 1 FROM $schema.store WHERE is_open"):
            raise ConfigurationError(
                f"the nodes have not finished moving their records to schema {schema}: start them with --state, and "
                "export when they are ready"
            )
        yield _PostgresSnapshot(run, version)


class _PostgresSnapshot:
    def __init__(self, run: Callable[..., list[Any]], version: int) -> None:
        self._run = run
        self._actors = _ACTORS.format(SAVED[version])
        #: By id, the spaces that `rows` will probably be asked for, in that order.
        self._expected = OrderedDict[bytes, StoredSpace]()
        #: By the id of their space, the rows that were read ahead.
        self._first_rows: dict[bytes, Reply] = {}
        self._spaces_at_once = _MOST_SPACES

    def order(self, actor: str) -> bytes:
        return key_of(actor)

    def actors(self, choice: Choice) -> Iterator[StoredActor]:
        for page in self._pages(self._actors, "state", *_range(choice)):
            actors = [
                StoredActor(name.decode(), version, state, unpack_spaces(spaces))
                for _, name, version, state, spaces in page
            ]
            self._expected.update((space.id, space) for actor in actors for _, space in sorted(actor.spaces.items()))
            yield from actors

    def scheduled(self, choice: Choice) -> Iterator[StoredCall]:
        start, end = _range(choice)
        number = 0
        while True:
            rows, has_more = self._page(_CALLS, "actor_id, id", "body", start=start, end=end, number=number)
            yield from ((actor.decode(), lite.RecordedCall.FromString(body)) for _, _, actor, body in rows)
            if not has_more:
                return
            start, number = rows[-1][:2]

    def answers(self) -> Iterator[tuple[str, str, str, str]]:
        for key, result, note in self._by_id(_ANSWERS, "result", b"", b"\xff"):
            if result and note and len(key) <= PLAIN:  # a longer one has lost the end of its actor's name
                names, _, size = key.decode().rpartition(" ")
                yield names[-int(size) :], names[: -int(size) - 1], result.decode(), note.decode()

    def outcomes(self) -> Iterator[tuple[str, str]]:
        for key, result in self._by_id(_OUTCOMES, "result", b"", b"\xff"):
            yield key.decode(errors="replace"), result.decode()

    def rows(self, space: StoredSpace) -> Iterator[tuple[bytes, bytes]]:
        if space.id not in self._first_rows:
            self._read_ahead(space)
        first, has_more = self._first_rows.pop(space.id)
        rest = self._by_id(_ROWS, "value", first[-1][0] + b"\0", past(space.id)) if has_more else ()
        for row_id, value in chain(first, rest):
            yield row_id[len(space.id) :], value

    def _read_ahead(self, wanted: StoredSpace) -> None:
        """Prefetch the first rows of `wanted`, a row space (a named group of an actor's rows).

        The same query also prefetches from the spaces that are expected to be read next, up to a reply's size limit.
        """
        while wanted.id in self._expected:
            self._expected.popitem(last=False)
        spaces = [wanted, *islice(self._expected.values(), self._spaces_at_once - 1)]
        rows, is_cut = reply_of(
            self._run(
                limited(_FIRST_ROWS, "place, id", "value"),
                places=list(range(len(spaces))),
                starts=[space.id + space.floor for space in spaces],
                ends=[past(space.id) for space in spaces],
            )
        )
        if is_cut:
            del spaces[rows[-1][0] + 1 :]
        # The server also scans the spaces that do not fit.
        self._spaces_at_once = min(2 * (len(spaces) if is_cut else self._spaces_at_once), _MOST_SPACES)
        pages: list[list[Any]] = [[] for _ in spaces]
        for place, *row in rows:
            pages[place].append(row)
        self._first_rows = {
            space.id: Reply(page, is_cut=len(page) == PAGE_ITEMS or (is_cut and page is pages[-1]))
            for space, page in zip(spaces, pages, strict=True)
        }

    def _by_id(self, query: str, large: str, start: bytes, end: bytes) -> Iterator[Any]:
        return chain.from_iterable(self._pages(query, large, start, end))

    def _pages(self, query: str, large: str, start: bytes, end: bytes) -> Iterator[list[Any]]:
        while True:
            rows, has_more = self._page(query, "id", large, start=start, end=end)
            yield rows
            if not has_more:
                return
            start = rows[-1][0] + b"\0"

    def _page(self, query: str, order: str, large: str, **values: object) -> Reply:
        statement = limited(f"{query} ORDER BY {order} LIMIT {PAGE_ITEMS}", order, large)
        rows, is_cut = reply_of(self._run(statement, **values))
        return Reply(rows, is_cut or len(rows) == PAGE_ITEMS)


def _range(choice: Choice) -> tuple[bytes, bytes]:
    start = key_of(choice.text)
    return start, start + (b"\0" if choice.is_one else b"\xff")  # UTF-8 has no such byte
