"""Makes `ActorContext.uuid` return the same values in each replay, and detects changed code that would get others.

A uuid is derived from the run, the branch (task), and the number of uuids that the branch has made. So no uuid is
saved. The next row only says how many uuids each branch had made, and at which position it made the last.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from hashlib import sha256
from uuid import UUID

from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.workflows.replay.tasks.branches import lineage
from orbit_lite._actors.workflows.replay.tasks.timeline import Timeline


class Uuids:
    """Makes the repeatable uuids of one replay, and checks their counts against the saved rows.

    The keys of all its dicts are names of branches.
    """

    def __init__(self, run: RunRow, rows: Sequence[StepRow], timeline: Timeline) -> None:
        #: The counts that the next new row must save, in the form of `StepRow.uuids`. The replay takes them from here.
        self.unsaved: dict[str, list[int]] = {}
        self._run = run
        self._timeline = timeline
        #: The position of each uuid that the code has made.
        self._positions: dict[str, list[int]] = {}
        #: The highest count that a row has saved, with its position.
        self._saved: dict[str, list[int]] = {}
        #: The `after` of the first row that has saved a uuid of the branch or of a descendant.
        self._first_saved: dict[str, int] = {}
        for row in rows:
            if row.uuids and not row.is_added:
                self._note_saved(row)

    def _note_saved(self, row: StepRow) -> None:
        for branch, count_and_position in row.uuids.items():
            self._saved[branch] = max(count_and_position, self._saved.get(branch, []))
            for name in lineage(branch):
                self._first_saved[name] = min(row.after, self._first_saved.get(name, row.after))

    def make(self, branch: str) -> UUID:
        """Return the next uuid of a branch."""
        positions = self._positions.setdefault(branch, [])
        positions.append(self._timeline.position)
        count = len(positions)
        saved_count = self._saved[branch][0] if branch in self._saved else 0
        if count > saved_count:
            self.unsaved[branch] = [count, self._timeline.position]
        seed = f"{self._run.uid} {self._run.created} {self._run.first}/{branch}/{count}"
        return UUID(bytes=sha256(seed.encode()).digest()[:16], version=4)

    def are_as_saved(self) -> bool:
        """Return whether this replay agrees with the saved rows on how many uuids each task had made, and by when."""
        return all(
            bisect_right(self._positions.get(branch, ()), position) == count
            for branch, (count, position) in self._saved.items()
        )

    def are_left_behind(self, row: StepRow, new_branch: str) -> bool:
        """Return whether the task that saved `row` had made uuids which would change if it were now `new_branch`."""
        for old, new in zip(lineage(row.branch), lineage(new_branch), strict=False):
            if old != new and old in self._first_saved and self._first_saved[old] <= row.after:
                return True
        return False
