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

from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.model.limits import LONGEST_RUN_ID
from orbit_lite.actors.runs.links import ChildRun, Parent, Placement, Ticket
from orbit_lite.actors.runs.rows import Retry, RunView, StepRow
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.actors.workflows.actions import Action, RunRequest, ScheduleState
from orbit_lite.errors import InvocationFailed, ParseError, quote
from orbit_lite.model import Json

# ---------------------------------------------------------------- from callers


@dataclass(slots=True)
class Start:
    """A caller's request to start a run, unless a run with this id exists.

    Attributes:
        run_id: None lets the actor choose an id.
        launcher: if set, an existing run must have been launched by the caller of this name.
        arguments: the workflow's arguments, as JSON.
        placement: the run's options, such as its queue key, priority and delay.
        waits: whether to wait a moment for the run's end before answering, so that a short run needs no second call.
    """

    run_id: str | None
    launcher: str | None
    arguments: str
    placement: Placement | None
    waits: bool


def parse_run_id(run_id: object) -> str:
    """Check a run's id, which may be a text, a UUID or an integer, and return it as text. Raises OrbitError."""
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
    """Encode a request to start a run as the arguments of the system method `<workflow>$start`.

    `placement` holds launch options, such as the queue key. If there are any, they are usually sent as the third
    argument, in place of `waits`. The options that delay or repeat a run are the fourth.
    """
    if placement and placement.keys() & {"after", "at", "rerun"}:
        return run_id, arguments, False, placement
    if placement:
        return run_id, arguments, placement
    return (run_id, arguments, True) if waits else (run_id, arguments)


def parse_start(name: object, arguments: Any, option: object = False, placement: object = None) -> Start:
    """Parse the arguments of the system method `<workflow>$start`. Raises OrbitError."""
    run_id, launcher = _split_launcher(name)
    if run_id is not None:
        run_id = parse_run_id(run_id)
    option = placement or option
    if isinstance(option, dict):
        return Start(run_id, launcher, arguments, cast(Placement, option), waits=False)
    return Start(run_id, launcher, arguments, None, waits=bool(option))


def caller_form(request: RunRequest) -> tuple[str, tuple[Json, ...]]:
    """Encode a request about a run as a call of `<workflow>$<operation>`. Return the operation and the arguments."""
    if request.action in (Action.RETRY, Action.FORCE_RETRY):
        return "retry", (request.run_id, request.action is Action.FORCE_RETRY)
    return str(request.action), (request.run_id, True) if request.is_repeat else (request.run_id,)


def parse_run_request(operation: str, name: object, flag: object = False) -> RunRequest:
    """Parse a call of `<workflow>$<operation>`, as `caller_form` encodes it, into a request. Raises OrbitError."""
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
    """A parent run's request to start a child run, or to retry it.

    Attributes:
        retry: how to retry the child; None for a start.
        key: if the child is started with an idempotency key, the call id that is derived from that key; otherwise "".
    """

    method: str
    run_id: str
    arguments: str
    parent: Parent
    retry: Retry | None
    key: str = ""
    placement: Placement | None = None


def start_child_arguments(child: ChildRun, parent: Parent, arguments: str, retry: Retry | None) -> list[Json]:
    """Encode a parent's request to start or retry a child run, as the arguments of the system method WORKFLOW."""
    form: list[Any] = ["child", child.method, child.id, arguments, [*parent], False if retry is None else str(retry)]
    if child.placement:
        return [*form, child.key, cast(Json, child.placement)]
    return [*form, child.key] if child.key else form


class StoppedChild(NamedTuple):
    """The workflow name and the parent of a child run, as sent with a request to cancel or terminate the child.

    That request may arrive before the request that starts the child. The receiver then needs these fields to save the
    child as cancelled.
    """

    method: str
    parent: Parent


class Stop(NamedTuple):
    """A request to cancel or terminate a run.

    Attributes:
        is_repeat: whether the sender has made this request before, and now only waits for its effect.
        child: if the request comes from the run's parent, what is needed to save a run that has not started yet as
            cancelled; otherwise None.
        passed: if the request was saved while one of the run's steps occupied the actor, that step's `step_key()`;
            otherwise "".
        came: when the request reached the run's actor, or 0 if unknown. If a parent run stops its child, it is instead
            the time at which the parent got the cause, such as its own cancellation.
    """

    run_id: str
    action: Action
    is_repeat: bool = False
    child: StoppedChild | None = None
    passed: str = ""
    came: int = 0


def stop_child_arguments(child: ChildRun, parent: Parent, action: Action, arguments: str, came: int) -> list[Json]:
    """Encode a parent's request to cancel or terminate a child run, as the arguments of the system method WORKFLOW.

    Args:
        came: the time at which the cause of this request, such as the parent's own cancellation, reached the parent.
    """
    how = True if action is Action.CANCEL else "terminate"
    form: list[Json] = ["child", child.method, child.id, arguments, [*parent], how]
    return [*form, came] if came else form


@dataclass(slots=True)
class StopMoreChildren:
    """A request to continue stopping the children of a run, from the child at the index `first`."""

    run_id: str
    action: Action
    first: int


@dataclass(slots=True)
class FromChild:
    """A child run's message to its parent: the child has ended, or wants the parent to check on it.

    Attributes:
        run_id: the id of the parent run.
        signal: the name of the signal with which the parent waits for this child.
        view: the child's final state, or None if the parent is only asked to check.
    """

    run_id: str
    signal: str
    view: RunView | None


# ---------------------------------------------------------------- an actor's own scheduled calls


@dataclass(slots=True)
class Due:
    """The message that a run's scheduled call delivers when it falls due.

    Depending on its status, the run is then woken, restarted after a crash, or deleted because it has expired.

    Attributes:
        is_recovery: whether the call was scheduled while the run was running, to restart the run if it is lost.
    """

    run_id: str
    is_recovery: bool


@dataclass(slots=True)
class EmptyInbox:
    """A request to deliver the signals that wait in an actor's inbox to their runs."""


@dataclass(slots=True)
class DropClaims:
    """A request to free the queue slots that a paused or ended run holds for its calls of queued workflows.

    The request is ignored if the run has been resumed or retried meanwhile.
    """

    run_id: str


@dataclass(slots=True)
class SavedStop:
    """The message that a cancellation or termination, which was saved as a scheduled call, is due to be applied."""

    run_id: str


def saved_stop_text(stop: Stop) -> str:
    """Encode a cancellation or termination as the JSON arguments of the scheduled call that saves it."""
    child: Json = None if stop.child is None else [stop.child.method, [*stop.child.parent]]
    return render_arguments(["stop", stop.run_id, str(stop.action), stop.is_repeat, child, stop.passed, stop.came])


def parse_saved_stop(text: str) -> Stop:
    """Parse a cancellation or termination from the JSON arguments that `saved_stop_text` has written."""
    _, run_id, action, is_repeat, child, *more = json.loads(text)
    if child is not None:
        child = StoppedChild(child[0], Parent(*child[1]))
    return Stop(run_id, Action(action), is_repeat, child, *more)


@dataclass(slots=True)
class Receipt:
    """The message with which a *receipt* arrives at a run's actor.

    A receipt is a scheduled call that holds a step's row. It is used when the step commits while the run's actor is
    busy, so that the row cannot be written to the run directly.
    """

    run_id: str


def receipt_text(run_id: str, row: StepRow) -> str:
    """Encode a step's row as the JSON arguments of a *receipt*, a scheduled call that carries the row to its run."""
    return render_arguments(["receipt", run_id, row.to_bytes().decode()])


def parse_receipt(text: str) -> StepRow:
    """Parse a step's row from the JSON arguments that `receipt_text` has written."""
    _, _, row = json.loads(text)
    return StepRow.read(row.encode())


# ---------------------------------------------------------------- from steps, queues and schedulers


@dataclass(slots=True)
class WriteStep:
    """A request that a step's transaction sends to the run's actor as its last call, to write the step's row.

    Attributes:
        token: identifies the function that writes the row. It is a key of the dict `RunHost.step_writers`.
    """

    token: str


@dataclass(slots=True)
class CallOnce:
    """A request to call a method at most once for an idempotency key. Steps and scheduled calls send this request.

    Attributes:
        key: the call id that `keyed_id` has derived from the idempotency key.
    """

    key: str
    method: str
    arguments: list[Json]


@dataclass(slots=True)
class Grant:
    """A queue's message that a waiting run has got a slot, and may begin."""

    ticket: Ticket


class DueRun(NamedTuple):
    """The run that a schedule starts for one due time: that time, the run's id, and its JSON arguments."""

    due: int
    id: str
    arguments: str


@dataclass(slots=True)
class ScheduleProposal:
    """A node's request to advance a schedule to its next time, and perhaps to start a run.

    Attributes:
        seen: the schedule's state as the node last saw it, or None if it has not seen it yet.
        proposed: the state that the schedule should have now.
        run: the run to start, if one is due.
    """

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
    """Parse the arguments of the system method WORKFLOW into a message. Raises InvocationFailed for an unknown form."""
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
    """Return the error for a workflow request whose operation the receiving actor does not support.

    The request's sender recognises this error by the text of its message, so that text must not change.
    """
    return InvocationFailed.because(f"this activation cannot do {quote(repr(operation))}")
