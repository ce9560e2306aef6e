"""Lets a run of a job follow the one that runs now, for a launch with `rerun` that the running job may have missed.

An id has one open run at most. So the launch waits as a scheduled call, which looks again until the job has ended.

The next run follows the job's end within a tenth of its duration, or a second, and at most a minute.

Until the following run exists, the launch's handle shows the running job and its result.
"""

from __future__ import annotations

from typing import Final

from orbit_lite.actors.call import current_call
from orbit_lite.actors.runs.links import Placement
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import start_time
from orbit_lite.actors.workflows.control.repeated_launches import (
    has_other_arguments,
    origin_of_launch,
    repeats,
    stamps_of,
)
from orbit_lite.actors.workflows.declaring import is_job
from orbit_lite.actors.workflows.messages import Start, parse_start, start_arguments
from orbit_lite.errors import IdempotencyKeyReused, InvocationFailed, Status, quote
from orbit_lite.model import LaterCall
from orbit_lite.model.records import delivery_of

#: Milliseconds between two looks at least, and at most. In between, the pause is a tenth of the job's age.
_MIN_PAUSE: Final = 1_000
_MAX_PAUSE: Final = 60_000


class Following:
    """Saves, finds and drops the launch that waits for the end of a running job. Each method runs in a turn."""

    def __init__(self, host: RunHost) -> None:
        self._host = host

    async def add(self, run: RunRow, arguments: str, placement: Placement) -> None:
        """Let another run follow `run`, unless one with these arguments will already. Raises OrbitError."""
        host = self._host
        if not placement.keys() & {"after", "at"}:
            raise InvocationFailed(
                f"run {quote(run.id)!r} has begun, so it may miss what this launch is for: give `after=0` to let "
                "another run follow it, or catch this error",
                code=Status.ALREADY_EXISTS,
            )
        stamps_of(host.actor_type.method(run.method), arguments)  # so that wrong arguments raise now
        waiting = await self._waiting(run)
        if waiting is not None:
            self._check_repeat(run, waiting, arguments)
            return
        placement = placement | {
            "at": start_time(placement, host.now()),
            "origin": origin_of_launch(current_call.get()),
        }
        placement.pop("after", None)
        self.wait(run, arguments, placement)

    def wait(self, run: RunRow, arguments: str, placement: Placement) -> None:
        """Schedule the next look whether `run` has ended."""
        host = self._host
        now = host.now()
        launch = render_arguments(start_arguments(run.id, arguments, placement, waits=False))
        pause = min(max((now - run.began) // 10, _MIN_PAUSE), _MAX_PAUSE)
        host.record(LaterCall(_name(run), host.reference, f"{run.method}$start", launch, now + pause))

    async def take_over(self, ended: RunRow, run: RunRow) -> None:
        """Let the new `run` do the work of a launch that has waited for the run `ended`. Raises OrbitError."""
        waiting = await self._waiting(ended)
        if waiting is None:
            return
        if is_look():
            run.launcher = ended.launcher
            run.origin = _origin_of(waiting) if run.records_launch else ""
        else:
            self._check_repeat(ended, waiting, run.arguments)
        self._host.unschedule(_name(ended))

    async def drop(self, run: RunRow) -> None:
        """Drop the launch that waits for `run`, if any."""
        if is_job(self._host.actor_type.cls) and await self._waiting(run) is not None:
            self._host.unschedule(_name(run))

    async def _waiting(self, run: RunRow) -> Start | None:
        host = self._host
        await host.saved()
        for recorded in await host.records.recorded(host.reference, _name(run)):
            return parse_start(*parse_arguments(recorded.call.arguments))
        return None

    def _check_repeat(self, run: RunRow, waiting: Start, arguments: str) -> None:
        if repeats(current_call.get(), _origin_of(waiting)):
            return
        workflow = self._host.actor_type.method(run.method)
        follower = RunRow(run.id, run.method, "", waiting.arguments, stamps=stamps_of(workflow, waiting.arguments))
        if has_other_arguments(workflow, follower, arguments):
            raise IdempotencyKeyReused(f"a run with other arguments follows run {quote(run.id)!r}: use another id")


def _name(run: RunRow) -> str:
    return f"run after {run.uid}"


def _origin_of(waiting: Start) -> str:
    return (waiting.placement or Placement()).get("origin", "")


def is_look() -> bool:
    """Return whether the running launch is one that has waited, and looks whether the job has ended."""
    call = current_call.get()
    return call is not None and call.method.endswith("$start") and delivery_of(call.id) is not None
