"""Replaces the old name of a renamed actor type in saved rows and scheduled calls. It does no I/O.

A run that launches on a renamed type does not pause once the rename has ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, TypeVar, cast

from orbit_lite.actors.model.limits import LONGEST_NAME, MOST_STEPS
from orbit_lite.actors.runs.layout import RUNS, STEPS
from orbit_lite.actors.runs.links import ChildRun, Parent
from orbit_lite.actors.runs.problems import Problem, problem_of_paused
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import RunState, StepKind
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments
from orbit_lite.actors.workflows.actions import operation_in
from orbit_lite.actors.workflows.messages import parse_receipt, receipt_text
from orbit_lite.model import AddressableReference, LaterCall
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Change

#: The position of the parent among the arguments of the call that starts a child run.
_PARENT: Final = 4
#: Bytes of the run's uid, with which the key of a step begins.
_UID: Final = 8

_Relative = TypeVar("_Relative", Parent, ChildRun)


class NewNames:
    """Replaces an actor type's old name with its new name in scheduled calls and in the saved rows of workflow runs.

    It must first learn which workflow steps use either name. So pass every actor's saved data to `note_steps` before
    changing any of it.
    """

    def __init__(self, old: str, new: str) -> None:
        self._old = old
        self._new = new
        #: The run's uid, the kind and the count of each step that has the new name of a job already.
        self._taken: set[tuple[bytes, StepKind, int]] = set()
        #: The uids of the runs with a step that has used the job, under either name.
        self._users: set[bytes] = set()

    def note_steps(self, part: Change) -> None:
        """Remember which workflow runs in an actor's saved data have started the job that is being renamed.

        A job is saved as an actor type, so renaming that type renames the job. A run counts if one of its steps has
        launched or run the job, under either the old or the new name.
        """
        for key, data in part.spaces[STEPS].rows.items() if STEPS in part.spaces else ():
            step = StepRow.read(cast(bytes, data))
            if _is_step_of(step, self._new):
                self._taken.add((key[:_UID], step.kind, step.count))
                self._users.add(key[:_UID])
            elif _is_step_of(step, self._old):
                self._users.add(key[:_UID])

    def paused_users(self, part: Change) -> Iterator[str]:
        """Yield the ids of an actor's paused workflow runs that the rename should resume.

        These runs have used the renamed job, and have paused because the code no longer matched their saved steps.
        Resuming them only tries the code again. Runs that need an operator's decision are left out.
        """
        for data in part.spaces[RUNS].rows.values() if self._users and RUNS in part.spaces else ():
            run = RunRow.read(cast(bytes, data))
            if run.status is RunState.PAUSED and run.unfit and bytes.fromhex(run.uid) in self._users:
                needs_operator = run.disputed or run.blocked_by or problem_of_paused(run) is Problem.UNKNOWN_UPGRADE
                if not needs_operator:
                    yield run.id

    def actor(self, actor: AddressableReference) -> AddressableReference:
        """Return the reference that an actor has after the rename. An actor of another type keeps its reference."""
        return AddressableReference(self._new, actor.key) if actor.addressable_type == self._old else actor

    def row(self, space: str, key: bytes, data: bytes | None) -> bytes | None:
        """Return the saved row of a workflow run or step, with the old type name replaced. None if nothing changes."""
        if data is None:
            return None
        row = RunRow.read(data) if space == RUNS else StepRow.read(data)
        renamed = self._run(row) if isinstance(row, RunRow) else self._step(row, key[:_UID])
        return None if renamed == row else renamed.to_bytes()

    def call(self, call: LaterCall) -> LaterCall:
        """Return a copy of a scheduled call in which the actor type's old name is replaced by the new name.

        The name may occur in the call's target. In the workflow engine's internal calls, it may also occur in the
        arguments, which describe a parent run or a step.
        """
        operation = operation_in(call.arguments) if call.method == WORKFLOW else ""
        arguments = call.arguments
        if operation == "child":
            values = cast("list[Any]", parse_arguments(arguments))
            parent = Parent(*values[_PARENT])
            if self._relative(parent) != parent:
                values[_PARENT] = [*self._relative(parent)]
                arguments = render_arguments(values)
        elif operation == "receipt":
            step = parse_receipt(arguments)
            *_, uid, _number = call.name.split()  # see `receipt_name`
            renamed = self._step(step, bytes.fromhex(uid))
            if renamed != step:
                arguments = receipt_text(str(parse_arguments(arguments)[1]), renamed)
        return replace(call, target=self.actor(call.target), arguments=arguments)

    def _run(self, run: RunRow) -> RunRow:
        return replace(
            run,
            parent=run.parent and self._relative(run.parent),
            followers=[self._relative(follower) for follower in run.followers],
            children=[self._relative(child) for child in run.children],
        )

    def _step(self, step: StepRow, uid: bytes) -> StepRow:
        renamed = replace(step, child=step.child and self._relative(step.child))
        if step.launches == self._old:
            renamed.launches = self._new
        if _is_step_of(step, self._old):
            renamed.name = _step_name(step.kind, self._new)
            while (uid, step.kind, renamed.count) in self._taken:  # the run has used both jobs
                renamed.count += MOST_STEPS
        return renamed

    def _relative(self, relative: _Relative) -> _Relative:
        if not relative.actor.startswith(f"{self._old}:"):
            return relative
        return relative._replace(actor=actor_to_text(self.actor(actor_from_text(relative.actor))))


def _step_name(kind: StepKind, job: str) -> str:
    """Return the name of a workflow step that runs the job `job` as a child, or that launches it independently.

    This is the name that `child_job` or `launch_job` gives the step.
    """
    return job if kind is StepKind.CHILD else f"launch {job}"[:LONGEST_NAME]


def _is_step_of(step: StepRow, job: str) -> bool:
    """Return whether a saved workflow step has launched or run the job with the name `job`.

    Such a step is named after the job and, unlike a step that calls an actor, records no target actor. A job's name
    always contains a dot, so the result is False for any name without one.
    """
    return step.is_work and "." in job and not step.target and step.name == _step_name(step.kind, job)
