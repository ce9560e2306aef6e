"""The requests about runs that reach an actor: their JSON forms, and the named types into which they are parsed here.

Earlier releases send and save the same forms, so the forms cannot change. In several of them one position has more than
one meaning, because release 0.2.0 refuses a further argument. No other module needs to know that.

Callers use the methods that a workflow adds to its actor:

    fulfil$start                id, arguments[, True to wait for a moment, or a placement]
                                id, arguments, False, a placement with a delay or `rerun`
    fulfil$status, $wait, …     id[, True to repeat a stop or to force a retry]

A node that lets a caller see only its own runs replaces the id by [id, the caller's name].

Nodes call the method WORKFLOW, directly or by a scheduled call. Its first argument says what for; see `parse`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, cast
from uuid import UUID

from orbit_lite._actors.runs.links import ChildRun, Parent, Placement, Ticket
from orbit_lite._actors.runs.rows import Retry, RunView, StepRow
from orbit_lite._actors.workflows.actions import Action, RunRequest, ScheduleState
from orbit_lite._values.arguments import json_copy, render_arguments
from orbit_lite.errors import InvocationFailed, ParseError, quote
from orbit_lite.model import Json
from orbit_lite.model._limits import LONGEST_RUN_ID

# ---------------------------------------------------------------- from callers


@dataclass(slots=True)
class Start:
    """Start a run, unless there is one of this id.

    Attributes:
        run_id: None lets the actor choose an id.
        launcher: an existing run must have been launched by the caller of this name.
        waits: answer only after a moment, so that a short run needs no second call.
    """

    run_id: str | None
    launcher: str | None
    arguments: str
    placement: Placement | None
    waits: bool


def parse_run_id(run_id: object) -> str:
    """Return the text of a run's id. Raises OrbitError."""
    if isinstance(run_id, UUID) or type(run_id) is int:
        run_id = str(run_id)
    if not isinstance(run_id, str) or not run_id:
        raise ParseError(f"a run's id is a UUID, an integer, or text that is not empty: got {quote(repr(run_id))}")
    text = cast(str, json_copy(run_id, "a run's id"))
    size = len(text.encode())
    if size > LONGEST_RUN_ID:
        raise ParseError(f"{size:,} bytes in a run's id are past the limit of {LONGEST_RUN_ID:,}")
    return text


def start_arguments(run_id: str | None, arguments: str, placement: Placement | None, *, waits: bool) -> tuple[Any, ...]:
    """Return the arguments of `fulfil$start`. Release 0.2.0 reads a placement as `waits`, which does no harm."""
    if placement and placement.keys() & {"after", "at", "rerun"}:
        return run_id, arguments, False, placement  # release 0.4.0 must refuse these options, and not ignore them
    if placement:
        return run_id, arguments, placement
    return (run_id, arguments, True) if waits else (run_id, arguments)


def parse_start(name: object, arguments: Any, option: object = False, placement: object = None) -> Start:
    """Parse the arguments of `fulfil$start`. Raises OrbitError."""
    run_id, launcher = _split_launcher(name)
    if run_id is not None:
        run_id = parse_run_id(run_id)
    option = placement or option
    if isinstance(option, dict):
        return Start(run_id, launcher, arguments, cast(Placement, option), waits=False)
    return Start(run_id, launcher, arguments, None, waits=bool(option))


def caller_form(request: RunRequest) -> tuple[str, tuple[Json, ...]]:
    """Return what follows the "$" in the name of a caller's method, and its arguments."""
    if request.action in (Action.RETRY, Action.FORCE_RETRY):
        return "retry", (request.run_id, request.action is Action.FORCE_RETRY)
    return str(request.action), (request.run_id, True) if request.is_repeat else (request.run_id,)


def parse_run_request(operation: str, name: object, flag: object = False) -> RunRequest:
    """The reverse of `caller_form`. Raises OrbitError."""
    run_id, launcher = _split_launcher(name)
    action = Action(operation)
    if action is Action.RETRY and flag is True:
        return RunRequest(Action.FORCE_RETRY, parse_run_id(run_id), launcher)
    return RunRequest(action, parse_run_id(run_id), launcher, is_repeat=flag is True)


def _split_launcher(name: object) -> tuple[Any, str | None]:
    if isinstance(name, list) and len(name) == 2:  # see `check_invocation`
        return name[0], str(name[1])
    return name, None


# ---------------------------------------------------------------- between parents and children


@dataclass(slots=True)
class StartChild:
    """Start a child run, or retry it. key: the `keyed_id` of its start, if any."""

    method: str
    run_id: str
    arguments: str
    parent: Parent
    retry: Retry | None
    key: str = ""
    placement: Placement | None = None


def start_child_arguments(child: ChildRun, parent: Parent, arguments: str, retry: Retry | None) -> list[Json]:
    """Return the form of a `StartChild`."""
    form: list[Any] = ["child", child.method, child.id, arguments, [*parent], False if retry is None else str(retry)]
    if child.placement:
        return [*form, child.key, child.placement]
    return [*form, child.key] if child.key else form


class StoppedChild(NamedTuple):
    """What a parent's stop says about the child, whose own start may still be on its way."""

    method: str
    parent: Parent


class Stop(NamedTuple):
    """The cancellation or termination of a run.

    Attributes:
        child: set if the run's parent stops it.
        passed: the key of the step that held the actor, if the stop did not wait for that step.
        came: when the stop has reached the actor, or its cause has reached the parent; 0: unknown.
    """

    run_id: str
    action: Action
    is_repeat: bool = False
    child: StoppedChild | None = None
    passed: str = ""
    came: int = 0


def stop_child_arguments(child: ChildRun, parent: Parent, action: Action, arguments: str, came: int) -> list[Json]:
    """Return the form of a parent's `Stop`. came: 0 while a member has release 0.2.0."""
    how = True if action is Action.CANCEL else "terminate"
    form: list[Json] = ["child", child.method, child.id, arguments, [*parent], how]
    return [*form, came] if came else form


@dataclass(slots=True)
class StopMoreChildren:
    """Go on to stop the children of a run, from the child at an index."""

    run_id: str
    action: Action
    first: int


@dataclass(slots=True)
class FromChild:
    """A child has ended, or wants its parent to check on it. view: None in the second case."""

    run_id: str
    signal: str
    view: RunView | None


# ---------------------------------------------------------------- an actor's own scheduled calls


@dataclass(slots=True)
class Due:
    """The scheduled call of a run. is_recovery: it was scheduled while the run was running."""

    run_id: str
    is_recovery: bool


@dataclass(slots=True)
class EmptyInbox:
    """Give the signals in the inbox to their runs."""


@dataclass(slots=True)
class DropClaims:
    """Free the slots of a run's calls, if the run is still paused or ended."""

    run_id: str


@dataclass(slots=True)
class SavedStop:
    """The scheduled call that stands for a `Stop` has fallen due."""

    run_id: str


def saved_stop_text(stop: Stop) -> str:
    """Return the arguments of the scheduled call that stands for a stop."""
    child: Json = None if stop.child is None else [stop.child.method, [*stop.child.parent]]
    return render_arguments(["stop", stop.run_id, str(stop.action), stop.is_repeat, child, stop.passed, stop.came])


def parse_saved_stop(text: str) -> Stop:
    """The reverse of `saved_stop_text`."""
    _, run_id, action, is_repeat, child, *more = json.loads(text)
    if child is not None:
        child = StoppedChild(child[0], Parent(*child[1]))
    return Stop(run_id, Action(action), is_repeat, child, *more)


@dataclass(slots=True)
class Receipt:
    """The scheduled call that stands for a step's row has fallen due."""

    run_id: str


def receipt_text(run_id: str, row: StepRow) -> str:
    """Return the arguments of the scheduled call that stands for a step's row."""
    return render_arguments(["receipt", run_id, row.to_bytes().decode()])


def parse_receipt(text: str) -> StepRow:
    """Return the row in a `receipt_text`."""
    _, _, row = json.loads(text)
    return StepRow.read(row.encode())


# ---------------------------------------------------------------- from steps, queues and schedulers


@dataclass(slots=True)
class WriteStep:
    """The last call of a step's transaction, which writes the step's row. token: see `RunHost.step_writers`."""

    token: str


@dataclass(slots=True)
class CallOnce:
    """A step's call, or a scheduled call, that has an idempotency key. key: its `keyed_id`."""

    key: str
    method: str
    arguments: list[Json]


@dataclass(slots=True)
class Grant:
    """A queue gives a run its slot."""

    ticket: Ticket


class DueRun(NamedTuple):
    """The run for one time of a schedule."""

    due: int
    id: str
    arguments: str


@dataclass(slots=True)
class ScheduleProposal:
    """A node asks to move a schedule on, and perhaps to start a run. seen: None if it has not seen the state yet."""

    node: str
    method: str
    seen: ScheduleState | None
    proposed: ScheduleState
    run: DueRun | None


Message = (
    RunRequest
    | StartChild
    | Stop
    | StopMoreChildren
    | FromChild
    | Due
    | EmptyInbox
    | DropClaims
    | SavedStop
    | Receipt
    | WriteStep
    | CallOnce
    | Grant
    | ScheduleProposal
)


def parse(arguments: Sequence[Any]) -> Message:
    """Parse the arguments of WORKFLOW. Raises InvocationFailed for a form that this release does not know."""
    match arguments:
        case ["save", str(token)]:
            return WriteStep(token)
        case ["grant", list(ticket)]:
            return Grant(Ticket(*ticket))
        case ["wake" | "recover" | "expire" as reason, str(run_id)]:
            return Due(run_id, is_recovery=reason == "recover")
        case ["cancel" | "terminate" | "resume" | "retry" | "force" as action, str(run_id), *again]:
            return RunRequest(Action(action), run_id, is_repeat=bool(again))
        case ["child", str(method), str(run_id), _, list(parent), True | "terminate" as how, *times]:
            action = Action.CANCEL if how is True else Action.TERMINATE
            child = StoppedChild(method, Parent(*parent))
            return Stop(run_id, action, child=child, came=times[0] if times else 0)
        case ["child", str(method), str(run_id), str(text), list(parent), False | "retry" | "force" as how, *more]:
            return StartChild(method, run_id, text, Parent(*parent), Retry(how) if how else None, *more[:2])
        case ["children", str(run_id), str(action), int(first)]:
            return StopMoreChildren(run_id, Action(action), first)
        case ["signal", str(run_id), str(signal), view]:
            return FromChild(run_id, signal, view)
        case ["inbox"]:
            return EmptyInbox()
        case ["claims", str(run_id)]:
            return DropClaims(run_id)
        case ["stop", str(run_id), *_]:
            return SavedStop(run_id)
        case ["receipt", str(run_id), _]:
            return Receipt(run_id)
        case ["once", str(key), str(method), list(values)]:
            return CallOnce(key, method, values)
        case ["schedule", str(node), str(method), seen, list(proposed), *run]:
            state = ScheduleState(*seen) if seen else None
            return ScheduleProposal(node, method, state, ScheduleState(*proposed), DueRun(*run) if run else None)
    raise cannot_do(arguments[0])


def cannot_do(operation: object) -> InvocationFailed:
    """Return the error for a call that has no meaning here. Senders look for its words, so those must stay."""
    return InvocationFailed.because(f"this activation cannot do {quote(repr(operation))}")
