"""Tells operators that a run or a queue stands still because a scheduled call that drives it rests or is parked."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite._base.system.shell import shell_line
from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.actors.runs.failure_flags import run_call_name
from orbit_lite.actors.runs.layout import INBOX_CALL, STOP_CALL
from orbit_lite.actors.runs.rows import RunRow, StepRow, parent_call_name
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.actors.scheduled.crashes import Crashes
from orbit_lite.model import AddressableReference, KeyKind, RecordedCall
from orbit_lite.model.records import Records
from orbit_lite.telemetry.logs import redact

#: The actor that has scheduled a call, and the call's name.
_Call = tuple[AddressableReference, str]


async def problem_of_queue(records: Records, queue: str) -> str:
    """Return why a queue stands still and how to mend that, or "". Raises OrbitError."""
    return await _first_problem(records, [(AddressableReference.of(QUEUE_TYPE, queue), "tick")])


async def problem_of_run(records: Records, actor: AddressableReference, run: RunRow, steps: Iterable[StepRow]) -> str:
    """Return why a run stands still and how to mend that, or "". Raises OrbitError.

    Args:
        steps: the steps whose child runs are looked at.
    """
    if run.status in ENDED or run.status is RunState.PAUSED:
        return ""
    return await _first_problem(records, list(_drivers(actor, run, steps)))


def _drivers(actor: AddressableReference, run: RunRow, steps: Iterable[StepRow]) -> Iterator[_Call]:
    """Yield the scheduled calls for which a run may be waiting."""
    yield actor, run_call_name(run.id)
    yield actor, INBOX_CALL
    yield actor, STOP_CALL + run.id
    if run.status is RunState.QUEUED and run.ticket is not None:
        queue = AddressableReference.of(QUEUE_TYPE, run.ticket.queue)
        yield queue, "tick"
        yield queue, run.ticket.id
    for step in steps:
        if step.child is not None and not step.is_outcome:
            yield actor, step.child.call_name
            yield step.child.reference, parent_call_name(step.child.signal)


async def _first_problem(records: Records, calls: list[_Call]) -> str:
    found = await gather(*(records.recorded(actor, name) for actor, name in calls))
    for (actor, _), saved in zip(calls, found, strict=True):
        problem = _describe(actor, saved[0], records.now()) if saved else ""
        if problem:
            return problem
    return ""


def _describe(actor: AddressableReference, saved: RecordedCall, now: int) -> str:
    if saved.at is None:
        state = f"is parked ({redact(saved.problem)})"
    elif saved.at > now and Crashes.read(saved.problem).rests:
        state = f"rests for {(saved.at - now) / 1000:.0f} s more, after crashes"
    else:
        return ""
    return f"the call that moves it on {state}; to try it now, run `{_retry_command(actor, saved.call.name)}`"


def _retry_command(actor: AddressableReference, name: str) -> str:
    kind = actor.key.kind
    key = "-" if kind is KeyKind.NONE else str(actor.key.value)
    is_plain = kind is KeyKind.STRING and key != "-" and not key.removeprefix("-").isdigit()
    options = [] if is_plain else ["--key-kind", kind.name.lower()]
    if key.startswith("-"):
        options.append("--")
    return shell_line(["orbit-lite", "actors", "retry", *options, actor.addressable_type, key, name])
