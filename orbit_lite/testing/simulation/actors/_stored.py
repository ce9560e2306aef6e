"""Reads collections and indexes straight from the records, for the checks after each entry of the log."""

from __future__ import annotations

import json
from typing import Any, cast

from orbit_lite.durable._reading import answer
from orbit_lite.durable._rules import RecordsState
from orbit_lite.model import AddressableReference
from orbit_lite.model._actor_text import actor_to_text
from orbit_lite.model._rows import ActorPage, RowPage, ScanActors, ScanIndex, ScanRows
from orbit_lite.testing.simulation.world import Violation

__all__ = ["entries_in", "values_in"]


def values_in(state: RecordsState, actor: AddressableReference, space: str) -> list[Any]:
    """Return the values of a collection in the order of their keys. Raises Violation if its count differs."""
    if (record := state.record(actor_to_text(actor))) is None:
        return []
    page = cast(RowPage, answer(state, ScanRows(actor, record[0], space)))
    if page.count not in (None, len(page.rows)):
        raise Violation("contents", f"the {space} of {actor} has {len(page.rows)} rows, and counts {page.count}")
    return [json.loads(value or b"")["value"] for _, value in page.rows]


def entries_in(state: RecordsState, question: ScanIndex | ScanActors) -> list[tuple[str, bytes]]:
    """Return the key of each actor that a scan finds, and its key in the index, sorted."""
    return sorted((str(saved.actor.key.value), saved.key) for saved in cast(ActorPage, answer(state, question)).actors)
