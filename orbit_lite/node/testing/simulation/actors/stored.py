"""Reads changes, collections and indexes straight from the records, for the checks after each entry of the log."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, cast

from orbit_lite.actors.store.entry import StoredCommit, read_entry
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.actors.store.reading import answer
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import Change
from orbit_lite.model.rows import ActorPage, RowPage, ScanActors, ScanIndex, ScanRows
from orbit_lite.testing.simulation.kernel.world import Violation
from orbit_proto.orbit import lite


class Commits:
    """Follows the committed log, and returns the changes that each entry makes to actors."""

    def __init__(self) -> None:
        self.records = RecordsMachine()
        self._numbers: dict[str, int] = {}  # of the last entry of each journal

    def apply(self, index: int, data: bytes) -> list[Change]:
        """Apply a log entry, and return the changes that it makes to actors.

        The result leaves out refused commits, and changes that were split over several entries. It is empty if the
        entry repeats an earlier one.
        """
        reply, entry = self.records.apply(index, data), read_entry(data)
        if entry.number <= self._numbers.get(entry.journal, 0):
            return []
        self._numbers[entry.journal] = entry.number
        refused = {commit.position for commit in lite.RecordsReply.FromString(reply).refused}
        commits = (commit for position, commit in enumerate(entry.commits) if position not in refused)
        return changes_in(commits)


def changes_in(commits: Iterable[StoredCommit]) -> list[Change]:
    """Return the changes to actors in these commits. Leave out the actors that a commit has only read."""
    return [one for commit in commits for one in commit.changes if one.version != one.read or one.later]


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
