"""Makes `ActorContext.uuid` return the same values in each replay, and detects changed code that would get others.

A uuid is derived from the run, the branch (task), and the number of uuids that the branch has made. So no uuid is
saved. The next row only says how many uuids each branch had made, and at which position it made the last.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from hashlib import sha256
from uuid import UUID

from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.workflows.replay.tasks.branches import lineage
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline


class Uuids:
    """Makes the values of `ActorContext.uuid` for one replay of a workflow, so that every replay gets the same values.

    A uuid is derived from the run, the task that asks for it, and the number of uuids that this task has made. Saved
    steps record these numbers, so this class can also detect changed code that would get other uuids.

    A task of the workflow is called a *branch*. The keys of all dicts in this class are names of branches.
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
        """Return the next uuid for the workflow's task with the name `branch`."""
        positions = self._positions.setdefault(branch, [])
        positions.append(self._timeline.position)
        count = len(positions)
        saved_count = self._saved[branch][0] if branch in self._saved else 0
        if count > saved_count:
            self.unsaved[branch] = [count, self._timeline.position]
        seed = f"{self._run.uid} {self._run.created} {self._run.first}/{branch}/{count}"
        return UUID(bytes=sha256(seed.encode()).digest()[:16], version=4)

    def are_as_saved(self) -> bool:
        """Return whether this replay has made as many uuids as the code made when the run's steps were saved.

        For each task of the workflow, the saved steps record how many uuids the task had made by a certain position in
        the run's history. In this replay, each task must have made exactly as many by the same position.
        """
        return all(
            bisect_right(self._positions.get(branch, ()), position) == count
            for branch, (count, position) in self._saved.items()
        )

    def are_left_behind(self, row: StepRow, new_branch: str) -> bool:
        """Return whether moving a saved step to another task of the workflow would change uuids that were already used.

        Changed code may ask for a saved step from another task than the old code did. A uuid is derived from the name
        of the task that makes it, so a task with another name makes other uuids. This compares the old task with the
        new task, and likewise their ancestors. It returns True if a name differs, and the task with the old name had
        made uuids before the step.

        Args:
            row: the saved step.
            new_branch: the name of the task that asks for the step in the new code.
        """
        for old, new in zip(lineage(row.branch), lineage(new_branch), strict=False):
            if old != new and old in self._first_saved and self._first_saved[old] <= row.after:
                return True
        return False
