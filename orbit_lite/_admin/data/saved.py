"""Reads what actors have saved, while they go on running. It activates none."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import cast

from orbit_lite._actors.runs.layout import OPEN
from orbit_lite._admin.data.editor import Editor
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference, Change, Records
from orbit_lite.model._rows import ActorPage, GetActors, SavedActor
from orbit_proto.orbit import lite


async def scan(editor: Editor, types: Sequence[str] = (), actors: Sequence[str] = ()) -> AsyncGenerator[list[Change]]:
    """Yield the data of one moment in batches; see ScanSavedResponse. Close it at the end. Raises OrbitError."""
    if wrong := [name for name in types if not name or ":" in name]:
        raise ParseError(f"{quote(wrong[0])!r} is no type: its name is not empty, and has no ':'")
    from orbit_lite._admin.data.exporting import exported_parts  # noqa: PLC0415  (most nodes never need it)

    async with aclosing(exported_parts(editor.journal, editor.store, types, actors)) as batches:
        async for batch in batches:
            parts = [one for one in batch if one.state is not None or one.spaces or one.calls]
            if parts:
                yield [
                    Change(one.actor, 0, 0, one.version, one.state, later=one.calls, spaces=one.spaces) for one in parts
                ]


def is_collection(space: str) -> bool:
    """Return whether a space is a user's. The names of the others have a blank."""
    return space.isidentifier()


def count_into(progress: lite.RepairProgress, parts: Sequence[Change]) -> None:
    """Add what these parts have."""
    for part in parts:
        progress.actors += part.state is not None
        progress.calls += len(part.later)
        progress.rows += sum(len(space.rows) for name, space in part.spaces.items() if is_collection(name))
        progress.runs += len(part.spaces[OPEN].rows) if OPEN in part.spaces else 0


async def saved_actors(records: Records, actors: Sequence[AddressableReference]) -> list[SavedActor]:
    """Return the records of these actors, with every acknowledged change. Raises OrbitError."""
    found: list[SavedActor] = []
    while len(found) < len(actors):
        [page] = await records.read([GetActors(actors[len(found) :])], is_fresh=True)
        found += cast(ActorPage, page).actors
    return found
