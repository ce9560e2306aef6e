"""Edits and reads an actor's collections and indexed fields by the public API, to compare them with the model."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, TypeAlias

from orbit_lite.actors.collections.dict import DurableDict
from orbit_lite.actors.collections.list import DurableList
from orbit_lite.actors.indexes.fields import Indexed, Unique
from tests.simulators.actors.programs.model import Model

#: Gets a result as soon as it is there, and the same read of the model.
_Check: TypeAlias = Callable[[object, Callable[[Model], object]], None]


@dataclass
class Changes:
    """The state of an actor in a random program.

    Attributes:
        numbers: the numbers of the changes that were made to the actor.
    """

    numbers: list[int] = field(default_factory=list)
    tag: Annotated[int, Indexed] = 0
    slug: Annotated[int | None, Unique] = None


@dataclass
class EarlierChanges:
    """An actor's state as an earlier version of its class declares it: like `Changes`, but without indexes."""

    numbers: list[int] = field(default_factory=list)
    tag: int = 0
    slug: int | None = None


class Contents:
    """The saved state and collections of an actor in a random program.

    Attributes:
        notes: the numbers of the changes of the kind "note". Such a change only appends to this list, and does not
            touch `state`.
    """

    state: Changes
    table: DurableDict[int, list[int]]
    queue: DurableList[int]
    notes: DurableList[int]


async def edit(actor: Contents, number: int, kind: str, key: int) -> None:
    """Make one edit of the kind `kind` to an actor, and append `number` to the list of changes in the actor's state.

    `number` identifies the change. There is no await between the edit and the append, so no other task sees only one of
    them. The kinds "note" and "erase" append nothing to the state. `Model.apply` makes the same edit to the expected
    contents.
    """
    value = None
    match kind:
        case "note":
            actor.notes.append(number)
            return
        case "erase":
            del actor.state
            return
        case "change in place":
            value = await actor.table.get(key)
        case "pop" if actor.queue:
            await actor.queue.pop()
        case _:
            _edit_at_once(actor, number, kind, key)
    actor.state.numbers.append(number)
    if value is not None:
        value.append(number)


def _edit_at_once(actor: Contents, number: int, kind: str, key: int) -> None:
    match kind:
        case "put":
            actor.table[key] = [number]
        case "delete":
            del actor.table[key]
        case "clear dict":
            actor.table.clear()
        case "append":
            actor.queue.append(number)
        case "drop oldest":
            actor.queue.drop_oldest(key % 3)
        case "replace newest" if actor.queue:
            actor.queue[-1] = number
        case "clear list":
            actor.queue.clear()
        case "tag":
            actor.state.tag = key
        case "slug":
            actor.state.slug = key or None


async def look(actor: Contents, kind: str, key: int, check: _Check) -> None:
    """Read from one of an actor's collections, and have the result checked.

    Args:
        kind: the kind of read, such as "get" or "range".
        check: called with the result, and with a function that computes the expected result from a `Model`.
    """
    is_reversed = key % 2 == 1
    match kind:
        case "get":
            check(await actor.table.get(key), lambda model: model.table.get(key))
        case "contains":
            check(await actor.table.contains(key), lambda model: key in model.table)
        case "length":
            check(await actor.table.length(), lambda model: len(model.table))
        case "item":
            check(await actor.queue.get(key), lambda model: model.queue.get(key))
            check(len(actor.queue), lambda model: len(model.queue))
        case "range":
            keys = range(key // 2, key // 2 + 5)
            items = actor.table.items(start=keys.start, stop=keys.stop, reverse=is_reversed)
            await _follow(items, keys[::-1] if is_reversed else keys, lambda model: model.table, check)
        case "slice":
            positions = actor.queue.positions  # a scan stays within these, even if a rollback restores older items
            keys = range(max(key, positions.start), positions.stop)
            pairs = actor.queue.items(key, keys.stop, reverse=is_reversed)
            await _follow(pairs, keys[::-1] if is_reversed else keys, lambda model: model.queue, check)


async def _follow(items: Any, keys: range, rows: Callable[[Model], Mapping[int, object]], check: _Check) -> None:
    """Iterate over a scan of an actor's collection, and check each item that it yields.

    Other tasks may change the collection between two items. So each item is compared with the item that comes next in
    the expected contents (the `Model`) at that moment.
    """

    def first(model: Model) -> object:
        return next(((key, rows(model)[key]) for key in keys if key in rows(model)), None)

    async for item in items:
        check(item, first)
        keys = keys[keys.index(item[0]) + 1 :] if item[0] in keys else keys
        await asyncio.sleep(0)
    check(None, first)
