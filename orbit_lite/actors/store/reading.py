"""Answers queries for rows, index entries and actors (see model/rows.py) from the records as of one entry."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from typing import TypeVar

from orbit_lite.actors.store.layers import Position
from orbit_lite.actors.store.rows import NO_SPACE
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.errors import CommitRefused, quote
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.rows import (
    PAGE_BYTES,
    PAGE_ITEMS,
    ActorPage,
    GetActors,
    GetRows,
    Page,
    Question,
    RowPage,
    SavedActor,
    ScanActors,
    ScanIndex,
    ScanRows,
    unpack_index_keys,
)

_Found = TypeVar("_Found")
_Item = TypeVar("_Item")


def answer(state: RecordsState, question: Question) -> Page:
    """Run a query for rows, index entries or actors, and return one page of results.

    Raises:
        CommitRefused: The query for rows comes from an actor's activation, and that activation has already ended.
    """
    if isinstance(question, GetRows | ScanRows):
        return _rows(state, question)
    if isinstance(question, GetActors):
        return _actors(state, [(b"", actor_to_text(actor)) for actor in question.actors], PAGE_ITEMS, True, True)
    found = _in_index(state, question) if isinstance(question, ScanIndex) else _of_type(state, question)
    return _actors(state, found, question.limit, question.with_records, question.with_keys)


def _page(found: Iterable[_Found], limit: int, load: Callable[[_Found], tuple[_Item, int]]) -> tuple[list[_Item], bool]:
    """Load as many of the found items as fit into a page. Return them, and whether there are more.

    Args:
        load: Returns an item and its size in bytes.
    """
    items: list[_Item] = []
    room, limit = PAGE_BYTES, min(max(limit, 1), PAGE_ITEMS)
    for one in found:
        if len(items) == limit or room <= 0:
            return items, True
        item, size = load(one)
        items.append(item)
        room -= size
    return items, False


def _rows(state: RecordsState, question: GetRows | ScanRows) -> RowPage:
    actor = actor_to_text(question.actor)
    record = state.record(actor)
    if record is None or record[0] != question.epoch:
        raise CommitRefused(f"nothing has changed: {quote(actor)} has begun another life since")
    space = state.rows.spaces(actor).get(question.space, NO_SPACE)
    if isinstance(question, GetRows):
        page = _page(question.keys, PAGE_ITEMS, lambda key: _weighed((key, state.rows.get(space, key))))
    else:
        with closing(state.rows.scan(space, question.start, question.end, question.is_reversed)) as rows:
            page = _page(rows, question.limit, _weighed)
    return RowPage(record[1], space.size, *page)


def _weighed(row: tuple[bytes, bytes | None]) -> tuple[tuple[bytes, bytes | None], int]:
    return row, len(row[0]) + len(row[1] or b"")


def _in_index(state: RecordsState, question: ScanIndex) -> Iterable[Position]:
    start, end = (question.start, ""), None if question.end is None else (question.end, "")
    if question.after is not None:
        key, actor = question.after[0], actor_to_text(question.after[1])
        if question.is_reversed:
            end = (key, actor) if end is None else min(end, (key, actor))
        else:
            start = max(start, (key, actor + "\0"))
    return state.indexes.scan(f"{question.actor_type}:{question.index}", start, end, question.is_reversed)


def _of_type(state: RecordsState, question: ScanActors) -> Iterable[Position]:
    after = "" if question.after is None else actor_to_text(question.after)
    actors = state.indexes.lacking(f"{question.actor_type}:", question.lacking, after, question.is_reversed)
    return ((b"", actor) for actor in actors)


def _actors(
    state: RecordsState, found: Iterable[Position], limit: int, with_records: bool, with_keys: bool
) -> ActorPage:
    def load(entry: Position) -> tuple[SavedActor, int]:
        key, actor = entry
        record = state.record(actor) if with_records else None
        epoch, version, data = record if record is not None and record[1] else (0, 0, None)
        packed = state.indexes.packed(actor) if with_keys else b""
        saved = SavedActor(actor_from_text(actor), key, epoch, version, data or b"", unpack_index_keys(packed))
        return saved, len(key) + len(actor) + len(saved.state) + len(packed)

    return ActorPage(*_page(found, limit, load))
