"""Reads the saved data of actors while the cluster runs, without activating any actor."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import cast

from orbit_lite.actors.admin.editor import Editor
from orbit_lite.actors.layouts import LAYOUTS
from orbit_lite.actors.runs.layout import OPEN
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, Records
from orbit_lite.model.rows import ActorPage, GetActors, SavedActor, ScanActors
from orbit_proto.orbit import lite


async def scan(editor: Editor, types: Sequence[str] = (), actors: Sequence[str] = ()) -> AsyncGenerator[list[Change]]:
    """Yield a consistent snapshot of saved actors, in batches of parts as in `ScanSavedResponse`. Raises OrbitError.

    Without `types` and `actors`, yield all actors. The caller must close the generator.
    """
    if wrong := [name for name in types if not name or ":" in name]:
        raise ParseError(f"{quote(wrong[0])!r} is no type: its name is not empty, and has no ':'")
    if [*types] == [LAYOUTS] and not actors:  # a snapshot would cost a database many round trips
        if layouts := await _layouts(editor.journal):
            yield layouts
        return
    from orbit_lite.actors.admin.exporting import exported_parts  # noqa: PLC0415  (most nodes never need it)

    async with aclosing(exported_parts(editor.journal, editor.store, types, actors)) as batches:
        async for batch in batches:
            parts = [one for one in batch if one.state is not None or one.spaces or one.calls]
            if parts:
                yield [
                    Change(one.actor, 0, 0, one.version, one.state, later=one.calls, spaces=one.spaces) for one in parts
                ]


async def _layouts(records: Records) -> list[Change]:
    found: list[SavedActor] = []
    while True:
        [page] = await records.read([ScanActors(LAYOUTS, after=found[-1].actor if found else None)], is_fresh=True)
        found += cast(ActorPage, page).actors
        if not page.has_more:
            return [Change(record.actor, 0, 0, record.version, record.state) for record in found]


def is_collection(space: str) -> bool:
    """Return whether the named group of an actor's rows is a collection that the user has declared.

    The name of a collection is a Python identifier. The names of the library's own groups contain a space character.
    """
    return space.isidentifier()


def count_into(progress: lite.RepairProgress, parts: Sequence[Change]) -> None:
    """Add the numbers of actors, scheduled calls, collection rows and open runs in `parts` to `progress`."""
    for part in parts:
        progress.actors += part.state is not None
        progress.calls += len(part.later)
        progress.rows += sum(len(space.rows) for name, space in part.spaces.items() if is_collection(name))
        progress.runs += len(part.spaces[OPEN].rows) if OPEN in part.spaces else 0


async def saved_actors(records: Records, actors: Sequence[AddressableReference]) -> list[SavedActor]:
    """Read the saved records of these actors. Raises OrbitError.

    The records are up to date: they include every change whose commit has been acknowledged.
    """
    found: list[SavedActor] = []
    while len(found) < len(actors):
        [page] = await records.read([GetActors(actors[len(found) :])], is_fresh=True)
        found += cast(ActorPage, page).actors
    return found
