"""A `Snapshot` of the database: one read-only transaction with repeatable reads, on a connection of its own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from orbit_lite._store.answers import METHOD_OF
from orbit_lite._store.dump import Choice, Snapshot, StoredActor
from orbit_lite._store.layers import StoredCall, StoredSpace
from orbit_lite._store.postgres.connection import Connection
from orbit_lite._store.postgres.keys import past
from orbit_lite._store.postgres.schema import SAVED, identify
from orbit_lite._store.rows import unpack_spaces
from orbit_lite.errors import ConfigurationError
from orbit_lite.model._actor_text import PLAIN, key_of
from orbit_proto.orbit import lite

#: The first rows of a query, up to a few megabytes. The server knows a value's size without loading it.
_PAGE: Final = """
SELECT * FROM (
    SELECT *, sum(octet_length({large})) OVER (ORDER BY {order}) - octet_length({large}) AS bytes_before
    FROM ({query} ORDER BY {order} LIMIT 1000) AS found
) AS page WHERE bytes_before < 2000000 ORDER BY {order}
"""
_ACTORS: Final = "SELECT id, name, version, state, spaces FROM {} WHERE id >= :start AND id < :end AND version > 0"
_ROWS: Final = "SELECT id, value FROM $schema.actor_rows WHERE id >= :start AND id < :end"
_ANSWERS: Final = f"""
SELECT id, result, (
    SELECT result FROM $schema.answers
    WHERE id = CASE WHEN substr(kept.id, 1, 1) = '=' AND substr(kept.id, 67, 1) = ' ' AND substr(kept.id, 34, 1) != ' '
    THEN substr(kept.id, 1, 33) || substr(kept.id, 67) ELSE '{METHOD_OF}' || kept.id END
) AS mark FROM $schema.answers kept WHERE id >= :start AND id < :end
"""
_OUTCOMES: Final = "SELECT id, result FROM $schema.transactions WHERE id >= :start AND id < :end AND length(result) > 4"
_CALLS: Final = (
    "SELECT actor_id, id, actor, body FROM $schema.calls"
    " WHERE actor_id >= :start AND actor_id < :end AND (actor_id > :start OR id > :number)"
)


@contextmanager
def reading(connect: Callable[[], Connection], schema: str) -> Iterator[Snapshot]:
    """Connect, and yield the tables in a schema as they are now. Raises OrbitError."""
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

    def order(self, actor: str) -> bytes:
        return key_of(actor)

    def actors(self, choice: Choice) -> Iterator[StoredActor]:
        for _, name, version, state, spaces, _ in self._by_id(self._actors, "state", *_range(choice)):
            yield StoredActor(name.decode(), version, state, unpack_spaces(spaces))

    def scheduled(self, choice: Choice) -> Iterator[StoredCall]:
        query, (start, end), number = _PAGE.format(query=_CALLS, large="body", order="actor_id, id"), _range(choice), 0
        while rows := self._run(query, start=start, end=end, number=number):
            yield from ((actor.decode(), lite.RecordedCall.FromString(body)) for _, _, actor, body, _ in rows)
            start, number = rows[-1][:2]

    def answers(self) -> Iterator[tuple[str, str, str, str]]:
        for key, result, mark, _ in self._by_id(_ANSWERS, "result", b"", b"\xff"):
            if result and mark and len(key) <= PLAIN:  # a longer one has lost the end of its actor's name
                names, _, size = key.decode().rpartition(" ")
                yield names[-int(size) :], names[: -int(size) - 1], result.decode(), mark.decode()

    def outcomes(self) -> Iterator[tuple[str, str]]:
        for key, result, _ in self._by_id(_OUTCOMES, "result", b"", b"\xff"):
            yield key.decode(errors="replace"), result.decode()

    def rows(self, space: StoredSpace) -> Iterator[tuple[bytes, bytes]]:
        for row_id, value, _ in self._by_id(_ROWS, "value", space.id + space.floor, past(space.id)):
            yield row_id[len(space.id) :], value

    def _by_id(self, query: str, large: str, start: bytes, end: bytes) -> Iterator[Any]:
        while rows := self._run(_PAGE.format(query=query, large=large, order="id"), start=start, end=end):
            yield from rows
            start = rows[-1][0] + b"\0"


def _range(choice: Choice) -> tuple[bytes, bytes]:
    start = key_of(choice.text)
    return start, start + (b"\0" if choice.is_one else b"\xff")  # UTF-8 has no such byte
