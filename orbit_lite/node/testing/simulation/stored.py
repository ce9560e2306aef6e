"""Reads the changes of actors straight from the entries of the log."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.actors.store.entry import StoredCommit, read_entry
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.model.records import Change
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
