"""Implements `ActorContext.patched`, so that a run that has already passed a changed place keeps the old code path.

Each patch has a row, which saves the position from which on `patched` returns True.

Several places with one name share the first answer.

A run inside a patched branch pauses under code that has neither the patch nor that branch's step.
"""

from __future__ import annotations

from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.workflows.replay.making import RequestMaker
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.actors.workflows.replay.tasks.branches import Branch
from orbit_lite.actors.workflows.replay.tasks.loop import place_in_code
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline


class Patches:
    """Decides, in one replay, whether each call of `ActorContext.patched` takes the new code path or the old one.

    Args:
        rows: the run's saved step rows. When the code meets a patch for the first time, a row for the patch is
            appended. Further replays that check the code use the same list, and so take the same paths.
        fresh: the list of requests that have yet to be saved. A request is appended for each new patch, so that the
            patch is saved too.
        maker: creates those requests.
        timeline: the replay's clock, and its position in the run's saved outcomes.
        frontier: how far earlier executions of the run have come: the position of the last outcome after which they
            ran the code; see `History`.
    """

    def __init__(
        self, rows: list[StepRow], fresh: list[Request], maker: RequestMaker, timeline: Timeline, frontier: int
    ) -> None:
        #: By name, the position from which on each patch applies.
        self.starts = {row.name: row.after for row in rows if row.kind is StepKind.PATCH}
        self._rows = rows
        self._fresh = fresh
        self._maker = maker
        self._timeline = timeline
        self._frontier = frontier
        #: Like `Branch.patches`, for the branches that have not met a patch themselves.
        self._last: dict[str, tuple[object, bool]] = {}

    def applies(self, name: str, branch: Branch) -> bool:
        """Return the result for a call of `ActorContext.patched(name)`: True for the new code path, False for the old.

        Raises Misuse.

        Args:
            branch: identifies the workflow's task that makes the call.
        """
        here = place_in_code()
        if name not in self.starts:
            self._add(name)
        place, answer = branch.patches.get(name) or self._last.get(name, (here, False))
        if place == here:  # other places follow the first, so that a step can move from one to another
            answer = self._timeline.position >= self.starts[name]
        branch.patches[name] = (place, answer)
        self._last[name] = (place, answer)
        return answer

    def unknown_before(self, step: StepRow) -> str | None:
        """Return the name of a patch that the run has used before `step`, but that the current code has not reached.

        That is a patch whose row precedes the step's row, and for which this replay has not called
        `ActorContext.patched`. Return None if there is none.
        """
        saved = (row.name for row in self._rows if row.kind is StepKind.PATCH and row.number < step.number)
        return next((name for name in saved if name not in self._last), None)

    def _add(self, name: str) -> None:
        request = self._maker.make(StepKind.PATCH, name)
        self._maker.note_used(request)
        has_passed = self._timeline.position <= self._frontier
        request.after = self._frontier + 1 if has_passed else 0
        self.starts[name] = request.after
        self._fresh.append(request)
        self._rows.append(StepRow(StepKind.PATCH, name, 1, after=request.after))
