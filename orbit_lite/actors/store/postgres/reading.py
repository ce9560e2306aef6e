"""Turns queries for rows, index entries and actors (see model/rows.py) into scans, and the hits into pages."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from orbit_lite.actors.store.postgres.keys import digest, digests, past, position
from orbit_lite.actors.store.postgres.scans import Hit, Scan
from orbit_lite.actors.store.postgres.seen import Seen, SeenRecords
from orbit_lite.actors.store.rows import NO_SPACE, unpack_spaces
from orbit_lite.errors import CommitRefused, quote
from orbit_lite.model.actor_text import actor_from_text, actor_to_text, key_of
from orbit_lite.model.rows import (
    PAGE_ITEMS,
    ActorPage,
    GetActors,
    GetRows,
    RowPage,
    SavedActor,
    ScanActors,
    ScanIndex,
    ScanRows,
    unpack_index_keys,
)


class RowRead:
    """One query for an actor's rows, which also reads the actor's record.

    Rows are stored under the id of their row space (a named group of rows), and that id is in the actor's record.
    Reading the record first would take a second SQL statement. So this class guesses the id from a cached record, and
    checks the guess afterwards.
    """

    def __init__(self, question: GetRows | ScanRows, seen: SeenRecords) -> None:
        self._question = question
        self._seen = seen
        self._actor = actor_to_text(question.actor)
        record = seen.get(self._actor)
        self._spaces = b"" if record is None else record.spaces
        self._space = unpack_spaces(self._spaces).get(question.space, NO_SPACE)

    def scans(self) -> tuple[Scan, ...]:
        """Return two scans: one for the actor's record, and one for its rows. Pass their results to `page`."""
        question, space = self._question, self._space
        if space is NO_SPACE:
            rows = Scan("rows", ())
        elif isinstance(question, GetRows):
            rows = Scan("rows", tuple([_only(space.id + key) for key in question.keys[:PAGE_ITEMS]]))
        else:
            end = past(space.id) if question.end is None else space.id + question.end
            ranges = ((space.id + max(question.start, space.floor), end),)
            rows = Scan("rows", ranges, _limit(question.limit), is_reversed=question.is_reversed)
        return Scan("spaces", (_only(key_of(self._actor)),)), rows

    def page(self, found: Iterator[list[Hit]]) -> RowPage | None:
        """Build the page of an actor's rows from the results of the scans that `scans` has returned.

        Rows are stored under the id of their row space (a named group of rows), and `scans` guesses that id. If the
        actor's record shows that the guess was wrong, return None. The caller must then scan again.

        Raises:
            CommitRefused: The activation that asks for the rows has ended.
        """
        question, guess, records, hits = self._question, self._space, next(found), next(found)
        if not records or (record := records[0]).epoch != question.epoch:
            raise CommitRefused(f"nothing has changed: {quote(self._actor)} has begun another life since")
        if record.value != self._spaces:
            self._spaces = record.value or b""
            self._space = unpack_spaces(self._spaces).get(question.space, NO_SPACE)
            self._seen.note(self._actor, Seen(record.epoch, record.version, record.index_keys, self._spaces))
        space = self._space
        wants_rows = isinstance(question, ScanRows) or question.keys
        if wants_rows and (space.id, space.floor) != (guess.id, guess.floor):
            return None
        if isinstance(question, ScanRows):
            return RowPage(record.version, space.size, [(hit.key, hit.value) for hit in hits], _has_more(hits))
        pairs = zip(question.keys, _by_range(hits, len(question.keys)), strict=False)
        rows = [(key, None if hit is None or key < space.floor else hit.value) for key, hit in pairs]
        return RowPage(record.version, space.size, rows, len(rows) < len(question.keys))


class ActorRead:
    """One database query for saved actors. It finds them by their names, by an index, or by their type."""

    def __init__(self, question: GetActors | ScanIndex | ScanActors) -> None:
        self._question = question

    def scans(self) -> tuple[Scan, ...]:
        """Return the scans that find the actors. Pass their hits to `page`."""
        question = self._question
        if not isinstance(question, GetActors):
            return (scan_of_actors(question),)
        ranges = [_only(key_of(actor_to_text(actor))) for actor in question.actors[:PAGE_ITEMS]]
        return (Scan("records", tuple(ranges), with_state=True),)

    def page(self, found: Iterator[list[Hit]]) -> ActorPage:
        """Build a page of actors from the database's results.

        The caller must first run the range scans from the method `scans`, and pass their results as `found`.
        """
        question, hits = self._question, next(found)
        if not isinstance(question, GetActors):
            actors = [_saved(hit, question.with_records, question.with_keys) for hit in hits]
            return ActorPage(actors, _has_more(hits), is_by_id=True)
        pairs = zip(question.actors, _by_range(hits, len(question.actors)), strict=False)
        actors = [SavedActor(actor) if hit is None else _saved(hit, True, True) for actor, hit in pairs]
        return ActorPage(actors, len(actors) < len(question.actors))


def scan_of_key(index: str, key: bytes) -> Scan:
    """Return the scan for the actors that have this key in an index.

    Args:
        index: The stored name of the index.
    """
    start = position(index, key)
    return Scan("entries", ((start, start + b"\xff"),))


def scan_of_actors(question: ScanIndex | ScanActors) -> Scan:
    """Return the scan that finds one page of actors, by an index or by their type."""
    prefix, after = f"{question.actor_type}:", None
    if isinstance(question, ScanIndex):
        index, scan = prefix + question.index, Scan("entries", ())
        start = position(index, question.start)
        end = past(digest(index)) if question.end is None else position(index, question.end)
        if question.after is not None:
            after = position(index, question.after[0]) + key_of(actor_to_text(question.after[1]))
    else:
        scan = Scan("actors", (), signatures=digest(prefix), lacking=digests(question.lacking))
        start, end = key_of(prefix), key_of(f"{question.actor_type};")
        if question.after is not None:
            after = key_of(actor_to_text(question.after))
    if after is not None:
        start, end = (start, min(end, after)) if question.is_reversed else (max(start, after + b"\0"), end)
    return scan._replace(
        ranges=((start, end),),
        limit=_limit(question.limit),
        is_reversed=question.is_reversed,
        with_state=question.with_records,
    )


def _only(key: bytes) -> tuple[bytes, bytes]:
    return key, key + b"\0"


def _limit(wanted: int) -> int:
    return min(max(wanted, 1), PAGE_ITEMS)


def _has_more(hits: Sequence[Hit]) -> bool:
    return bool(hits) and hits[0].total > len(hits)


def _by_range(hits: Sequence[Hit], asked: int) -> list[Hit | None]:
    """Return a list with one item for each id that a scan has looked up: the id's hit, or None if it has none.

    The items are in the order of the requested ids. If the scan has stopped early at its size limit, the list ends with
    the last hit.

    Args:
        asked: How many ids the scan has looked up.
    """
    found = {hit.range: hit for hit in hits}
    return [found.get(at) for at in range(hits[-1].range + 1 if _has_more(hits) else min(asked, PAGE_ITEMS))]


def _saved(hit: Hit, with_record: bool, with_keys: bool) -> SavedActor:
    record = (hit.epoch, hit.version, hit.value or b"") if with_record else (0, 0, b"")
    keys = unpack_index_keys(hit.index_keys) if with_keys else ()
    return SavedActor(actor_from_text(hit.actor.decode()), hit.key, *record, keys)
