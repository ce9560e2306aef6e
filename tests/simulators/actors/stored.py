"""Reads collections and indexes straight from the records, for the checks after each entry of the log."""

from __future__ import annotations

import json
from typing import Any, cast

from orbit_lite.actors.store.reading import answer
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.rows import ActorPage, RowPage, ScanActors, ScanIndex, ScanRows
from orbit_lite.testing.simulation.kernel.world import Violation


def values_in(state: RecordsState, actor: AddressableReference, space: str) -> list[Any]:
    """Return the values of an actor's saved collection, in key order.

    Raises Violation if the collection's saved count differs from its number of rows.
    """
    if (record := state.record(actor_to_text(actor))) is None:
        return []
    page = cast(RowPage, answer(state, ScanRows(actor, record[0], space)))
    if page.count not in (None, len(page.rows)):
        raise Violation("contents", f"the {space} of {actor} has {len(page.rows)} rows, and counts {page.count}")
    return [json.loads(value or b"")["value"] for _, value in page.rows]


def entries_in(state: RecordsState, question: ScanIndex | ScanActors) -> list[tuple[str, bytes]]:
    """Run a scan, and return a sorted list with a pair for each actor found: the actor's key and its index key."""
    return sorted((str(saved.actor.key.value), saved.key) for saved in cast(ActorPage, answer(state, question)).actors)
