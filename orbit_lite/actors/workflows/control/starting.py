"""Creates a run, once: a true repeat of a launch with an id or an idempotency key leads to the first run."""

from __future__ import annotations

from hashlib import sha256

from orbit_lite.actors.call import current_call
from orbit_lite.actors.calls.parameters import Binding, bind
from orbit_lite.actors.idempotency import reservation_id
from orbit_lite.actors.runs.failure_flags import FLAG_TIMES, failure_flag_of
from orbit_lite.actors.runs.launch_digests import digests_of
from orbit_lite.actors.runs.links import Parent, Placement
from orbit_lite.actors.runs.reading import saved_run, saved_trace
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.actors.scheduled.schedule import write_arguments
from orbit_lite.actors.values.arguments import names_of, parse_arguments, render_named, without_unknown_fields
from orbit_lite.actors.values.changes.stamps import BLANK, INPUT
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.actors.workflows.control.following import Following, is_look
from orbit_lite.actors.workflows.control.repeated_launches import (
    has_other_arguments,
    may_be_repeated,
    origin_of_launch,
    repeats,
)
from orbit_lite.actors.workflows.declaring import is_job, is_workflow
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.replay.defaults import defaults_of
from orbit_lite.actors.workflows.replay.sizes import check_size
from orbit_lite.errors import IdempotencyKeyReused, InvocationFailed, Status, quote
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.records import ANSWERS_KEPT, FAILED_RUN, Records

#: Characters of its id that a run keeps when another run takes the id. With the uid they fit into `LONGEST_RUN_ID`.
_KEPT_OF_ID = 120


def short_digest(*parts: object) -> str:
    """Return a digest of `parts` as 32 hex digits, for use as an id."""
    return sha256(repr(parts).encode()).digest()[:16].hex()


def check_method(run: RunRow, method: str) -> None:
    """Raise InvocationFailed unless the run belongs to the workflow `method`."""
    if method != run.method:
        raise InvocationFailed(f"run {quote(run.id)!r} is one of `{run.method}`", code=Status.ALREADY_EXISTS)


async def new_run(
    host: RunWriter,
    method: str,
    run_id: str | None,
    arguments: str,
    *,
    parent: Parent | None = None,
    key: str,
    salt: str,
    origin: str = "",
) -> RunRow:
    """Validate a launch, and return the row of its new run, which is not saved yet. Raises OrbitError.

    The run's unique id is a hash of its actor, `run_id`, the current millisecond and `salt`. So runs that one actor
    creates in the same millisecond need different salts. `Starter.start` describes the other arguments.

    Arguments that come without names, as in the array of `StartRun`, are saved with the names of this node's
    parameters.
    """
    workflow = host.actor_type.method(method)
    if not is_workflow(workflow.function) or not isinstance(arguments, str):
        raise InvocationFailed.because(f"`{method}` is no workflow, or its arguments are no text")
    sees_unknown_fields = host.engine.has_version_8()
    if not sees_unknown_fields:
        arguments = without_unknown_fields(arguments)
    binding, arguments, stamps = _as_saved(workflow, arguments, is_child=parent is not None)

    now = host.now()
    digest = short_digest(actor_to_text(host.reference), run_id, salt, now)
    run = RunRow(run_id or digest, method, digest[:16], arguments, created=now, began=now, parent=parent)
    run.launcher = await host.engine.launchers.of_new_run(parent)
    run.key = key if reservation_id(key) else ""
    run.stamps = stamps
    run.defaults, run.default_stamps = defaults_of(binding)
    run.has_order = True
    run.keeps_order = True
    run.sees_unknown_fields = sees_unknown_fields
    run.records_launch = run_id is not None and parent is None
    run.origin = origin if run.records_launch else ""
    if parent is not None:
        run.stamps = [BLANK if stamp == INPUT else stamp for stamp in run.stamps]

    if host.engine.telemetry.is_tracing:
        host.engine.telemetry.note_start(host.reference, run, await _trace_of(host.records, parent))
    return run


def _as_saved(workflow: Method, arguments: str, *, is_child: bool) -> tuple[Binding, str, list[str]]:
    """Check the arguments of a launch, and return their binding, and their text and stamps for the run's row."""
    values = parse_arguments(check_size(arguments, "the arguments of a run"))
    binding = bind(workflow, names_of(values), len(values))
    if is_child:  # its start is repeated. Any other run is saved, and pauses until newer code comes.
        binding.check()
    typed_values = binding.method.take(values)
    stamps = binding.method.stamps(values)
    if not is_child and stamps and binding.unplaced is None:  # save the defaults of the fields that are left out
        arguments = check_size(write_arguments(binding, typed_values), "the arguments of a run")
        stamps = binding.method.stamps(parse_arguments(arguments))
    elif "\n" in arguments or binding.names != names_of(values):  # a row has its texts on one line each
        arguments = render_named(values, binding.names)
    return binding, arguments, stamps


def add_new_run(host: RunWriter, run: RunRow) -> None:
    """Add a new run's row, and its tracing context if it has one, to the actor's uncommitted changes."""
    host.rows.add(run)
    if run.trace:
        host.rows.save_trace(run)


async def _trace_of(records: Records, parent: Parent | None) -> str:
    """Read the tracing context of a run's parent from the store, since the call that starts a child cannot carry it.

    Return "" if there is no parent or no trace.
    """
    if parent is None:
        return ""
    actor = actor_from_text(parent.actor)
    await records.read([], is_fresh=True)
    run = await saved_run(records, actor, parent.run)
    return "" if run is None else await saved_trace(records, actor, run)


class Starter:
    """Creates the workflow runs of one active actor."""

    def __init__(self, host: RunHost, queueing: Queueing, executions: Executions) -> None:
        self._host = host
        self._queueing = queueing
        self._executions = executions
        self.following = Following(host)

    async def start(
        self,
        method: str,
        run_id: str | None,
        arguments: str,
        *,
        parent: Parent | None = None,
        key: str = "",
        placement: Placement | None = None,
    ) -> RunRow:
        """Create a run and return it, or return the existing run with this id or idempotency key.

        Call this in a turn of the actor. Raises OrbitError, also if the existing run does not do what is asked for.

        Args:
            run_id: the run's id, or None to generate one.
            key: the id of the call that starts the run. If the caller has supplied an idempotency key, this id is
                derived from it (see `keyed_id`). Only such an id is used to look for an existing run.
        """
        host = self._host
        superseded = None
        run = await self._run_of_key(key) if reservation_id(key) else None
        if run is not None:
            check_method(run, method)
        elif run_id is not None and (run := await host.rows.run(run_id)) is not None:
            check_method(run, method)
            if run.status in ENDED and placement and placement.get("rerun"):
                superseded = run
                run = None
            elif parent is None:
                await self._repeat(run, arguments, placement or Placement())
        if run is not None:
            host.engine.telemetry.note_repeated_start(host.reference, run)
            return run

        salt = host.activation.new_name()
        origin = "" if run_id is None else origin_of_launch(current_call.get())
        run = await new_run(host, method, run_id, arguments, parent=parent, key=key, salt=salt, origin=origin)
        if superseded is not None and is_job(host.actor_type.cls):
            await self.following.take_over(superseded, run)
        if parent is not None and placement:
            run.within = placement.get("within", "")

        is_delayed = placement is not None and self._queueing.delay(run, placement)
        if superseded is not None:
            await self._set_aside(superseded)
        if is_delayed or await self._queueing.enter(run, placement, is_new=True):
            add_new_run(host, run)
        else:
            host.schedule_recovery(run.id, run.began)  # first, because it refuses code that may not change the actor
            add_new_run(host, run)
            self._executions.begin_new(run)
        return run

    async def _repeat(self, run: RunRow, arguments: str, placement: Placement) -> None:
        """Serve a launch with the id of `run`. Raises OrbitError unless that run or a following one does the work."""
        if not isinstance(arguments, str):
            raise InvocationFailed.because("its arguments are no text")
        call = current_call.get()
        may_miss = placement.get("rerun") and run.status is RunState.RUNNING and is_job(self._host.actor_type.cls)
        if is_look():
            self.following.wait(run, arguments, placement)
        elif repeats(call, run.origin):
            pass
        elif may_miss:
            await self.following.add(run, arguments, placement)
        elif (run.records_launch or not may_be_repeated(call)) and self._has_other_arguments(run, arguments):
            raise IdempotencyKeyReused(
                f"run {quote(run.id)!r} was launched with other arguments: use another id for other work, and let the "
                "run itself make a value that is new in each repeat"
            )

    def _has_other_arguments(self, run: RunRow, arguments: str) -> bool:
        workflow = self._host.actor_type.method(run.method)
        if run.arguments and not run.first:
            return has_other_arguments(workflow, run, arguments)
        _, arguments, stamps = _as_saved(workflow, arguments, is_child=False)
        asked = digests_of(arguments, stamps)
        return any(asked.get(name, digest) != digest for name, digest in run.launch_digests.items())

    async def _set_aside(self, run: RunRow) -> None:
        """Rename an ended run, so that a new run can take its id.

        The ended run stays saved until it expires. Its new id is the start of the old id, then "~" and its unique
        `uid`.
        """
        host = self._host
        host.unschedule(FAILED_RUN + run.id)  # first, because it refuses code that may not change the actor
        self._executions.discard(run.id)  # that of a terminated run may not have noticed yet
        await host.rows.rename(run, f"{run.id[:_KEPT_OF_ID]}~{run.uid}")
        host.schedule_expiry(run.id, run.due)
        if run.status in FLAG_TIMES:
            host.record(failure_flag_of(host.reference, run))
        if run.has_claims:
            host.drop_claims_soon(run)

    async def _run_of_key(self, key: str) -> RunRow | None:
        """Return the run that an idempotency key has started, or None if there is none or the key has expired.

        Raises:
            IdempotencyKeyReused: the key was used for another method or other arguments.
        """
        run = await self._host.rows.run_of_key(key)
        if run is None or (run.status in ENDED and self._host.now() >= run.ended + 1000 * ANSWERS_KEPT):
            return None
        if run.key not in (key, ""):
            raise IdempotencyKeyReused("its idempotency key was used before, for another method or other arguments")
        return run
