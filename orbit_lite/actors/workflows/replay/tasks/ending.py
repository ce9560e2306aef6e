"""Cancels the tasks that outlive a workflow's method, as `asyncio.run` does.

Unlike `asyncio.run`, it interrupts neither a task that is cleaning up already, nor a shielded task that is in a step.
"""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.actors.workflows.replay.tasks.task import Task


class Ending:
    """Cancels the tasks that are still running after a workflow's method has ended, each as soon as that is safe."""

    def __init__(self, tasks: Iterable[Task]) -> None:
        #: The tasks to look at, since they have begun, ended or made a request. The loop adds them.
        self.changed = dict.fromkeys(tasks)
        #: The tasks that are cleaning up, by their parent. They are looked at again when the parent ends.
        self._helpers: dict[Task | None, list[Task]] = {}
        #: The tasks that wait until no shielded task is in a step.
        self._shielded: dict[Task, None] = {}

    def cancel_some(self) -> bool:
        """Cancel the leftover tasks that can safely be cancelled now. Return False if there is no such task.

        A task is skipped if one of its ancestors is cancelled in this call, since the ancestor may forward the
        cancellation to the tasks that it awaits.
        """
        due = self._sort_changed()
        if not due and all(task.step is None or task.step.done() for task in self._shielded):
            due = {task: None for task in self._shielded if not task.is_cleaning_up}
            self._shielded = {}
        self.changed = due
        for task in due:
            if due.keys().isdisjoint(task.ancestors()):
                task.was_ended = True
                task.cancel()
        return bool(due)

    def _sort_changed(self) -> dict[Task, None]:
        """Return those tasks in `changed` that may be cancelled now.

        `changed` has the tasks that have begun, ended or made a request since the last check. A task that is cleaning
        up, or is under `asyncio.shield`, is not returned. It is remembered, to be checked again later.
        """
        due: dict[Task, None] = {}
        changed = list(self.changed)
        for task in changed:  # the list grows meanwhile
            if task.done():
                changed += self._helpers.pop(task, ())
                self._shielded.pop(task, None)
            elif task.is_cleaning_up:
                self._helpers.setdefault(task.parent, []).append(task)
            elif any(outer.is_shielded and not outer.done() for outer in (task, *task.ancestors())):
                self._shielded[task] = None
            else:
                due[task] = None
        return due
