"""The commands `workflows …` and `queues …`: start and find runs, see their steps, and repair them."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import duration, moment, trim
from orbit_lite.cli.asking import ask, asks_node, names_actor
from orbit_lite.cli.data.invoke import argument
from orbit_lite.cli.keys import WithDashes, actor_of, actors_of, key_kind_option
from orbit_lite.cli.options import WholeNumber
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.paths import UserPath, text_in
from orbit_lite.cli.problems import Problem
from orbit_lite.cli.telling import confirm, counted, print_result
from orbit_lite.errors import OrbitError, Status, quote

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference
    from orbit_lite.node.services.remote import Remote
    from orbit_proto.orbit import lite, shared

_T = TypeVar("_T")

_SHOWN = 100
_MOST = (1 << 32) - 1
_STATUSES = ("queued", "running", "waiting", "paused", "completed", "failed", "cancelled")
#: Characters of a value that people get to see. --json has all of it.
_LONGEST = 200
#: Characters of a queue's problem, which ends with a command that must stay whole.
_LONGEST_ADVICE = 4_000
#: The limit of the file of --keys, which is kept in memory. It has room for millions of keys.
_MOST_KEYS_BYTES = 256 << 20


@click.group(short_help="Start, inspect and repair the runs of workflows.")
def workflows() -> None:
    """Start, inspect and repair the runs of workflows. Any node answers for the whole cluster."""


def _ask_runs(node: Remote, question: Callable[[lite.RunsStub], Awaitable[_T]]) -> _T:
    from orbit_proto.orbit import lite

    return ask(node, lambda its: question(lite.RunsStub(its.channel)))


def _reference(actor: AddressableReference) -> shared.AddressableReferenceProto:
    from orbit_lite.converters import AddressableReferenceConverter

    return AddressableReferenceConverter.to_proto(actor)


# ---------------------------------------------------------------- list


@workflows.command("list", short_help="List runs.")
@click.option("--type", "actor_type", default="", metavar="TYPE", help="Only the runs of actors of this type.")
@click.option("--key", metavar="KEY", help="With --type: only the runs of this actor.")
@key_kind_option
@click.option("--id", "run_id", default="", metavar="ID", help="Only the runs of this id, whatever their actors.")
@click.option(
    "--status",
    "statuses",
    type=click.Choice(_STATUSES),
    multiple=True,
    help="Only runs with this status. May be repeated.",
)
@click.option("--limit", type=WholeNumber(1, _MOST), default=_SHOWN, show_default=True, help="Show at most this many.")
@click.option("--after", default="", metavar="CURSOR", help="Continue where the same listing has stopped.")
@asks_node
def list_(
    *,
    actor_type: str,
    key: str | None,
    key_kind: str | None,
    run_id: str,
    statuses: tuple[str, ...],
    limit: int,
    after: str,
    node: Remote,
    as_json: bool,
) -> None:
    """List the runs that have not expired, by actor and id. It activates no actor.

    Failed and paused runs are found at once. To find other runs, the node reads every saved actor, so give --type to
    make that quicker.
    """
    from orbit_lite.node.admin.data.runs import run_document
    from orbit_proto.orbit import lite

    if key is not None and not actor_type:
        raise click.UsageError("--key needs --type, too")
    request = lite.ListRunsRequest(type=actor_type, statuses=list(statuses), after=after, id=run_id)
    if key is not None:
        request.actor = _reference(actor_of(actor_type, key, key_kind, node))
    runs: list[dict[str, Any]] = []

    async def fetch(stub: lite.RunsStub) -> str:
        while True:
            request.limit = limit - len(runs)
            page = await stub.list_runs(request)
            runs.extend(map(run_document, page.runs))
            if not page.cursor or len(runs) >= limit:
                return page.cursor
            request.after = page.cursor

    cursor = _ask_runs(node, fetch)
    if as_json:
        print_json({"runs": runs, "cursor": cursor or None})
        return
    rows = [
        (one["actor"], one["id"], one["method"], one["status"], moment(one["created_ms"]), _why(one)) for one in runs
    ]
    print_table(["actor", "id", "workflow", "status", "started", "note"], rows, empty="no run")
    if cursor:
        print(f"… more may follow: raise --limit, or add --after {shell_word(cursor)}")


def _why(one: dict[str, Any]) -> str:
    """Return a short note on a workflow run, given as JSON: its error text, or else what it waits for, or "".

    A run may wait for signals, or until a time.
    """
    if one["status"] not in ("queued", "waiting") or one["problem"]:
        return one["problem"] or ""
    signals = f"for {', '.join(one['signals'])}" if one["signals"] else ""
    return f"{signals} until {moment(one['due_ms'])}".lstrip() if one["due_ms"] else signals


# ---------------------------------------------------------------- show


@workflows.command(cls=WithDashes, short_help="Show a run with its steps.")
@names_actor("id")
@asks_node
@click.option("--limit", type=WholeNumber(1, _MOST), default=_SHOWN, show_default=True, help="Show the last N steps.")
def show(*, actor: AddressableReference, id: str, limit: int, node: Remote, as_json: bool) -> None:
    """Show the run ID of the actor TYPE:KEY with its steps, and the tracebacks of its failed attempts."""
    from orbit_lite.node.admin.data.runs import run_document, step_document
    from orbit_proto.orbit import lite

    request = lite.GetRunRequest(_reference(actor), id)
    steps: list[lite.RunStep] = []

    async def fetch(stub: lite.RunsStub) -> lite.GetRunResponse:
        while True:
            request.limit = limit - len(steps)
            page = await stub.get_run(request)
            steps[:0] = page.steps
            if not page.earlier or len(steps) >= limit:
                return page
            request.before = page.earlier

    found = _ask_runs(node, fetch)
    one = run_document(found.run)
    if as_json:
        values = {"arguments": json.loads(found.arguments or "null"), "result": json.loads(found.result or "null")}
        values["traceback"] = found.traceback or None
        values["trace_id"] = found.trace_id or None
        listed = [step_document(step, with_values=True) for step in steps]
        print_json(one | values | {"steps": listed, "has_earlier_steps": bool(found.earlier)})
        return
    print_pairs((name, value) for name, value in _pairs(one, found) if value)
    print("\n… earlier steps are left out: raise --limit" if found.earlier else "")
    print_table(["step", "kind", "status", ">attempts", "began", ">took", "outcome"], map(_row, steps), empty="no step")
    for step in steps:
        _print_failed_attempts(step)
    if found.traceback:
        _print_traceback("the run has failed:", found.traceback)


def _print_failed_attempts(step: lite.RunStep) -> None:
    """Print each distinct traceback of a step once, with the numbers of the attempts that failed with it."""
    numbers: dict[str, list[str]] = {}
    for attempt in step.failed_attempts:
        numbers.setdefault(attempt.traceback, []).append(str(attempt.number))
    for traceback, attempts in numbers.items():
        noun = "attempt" if len(attempts) == 1 else "attempts"
        _print_traceback(f"{quote(_name_of(step))} has failed in {noun} {', '.join(attempts)}:", traceback)


def _print_traceback(title: str, traceback: str) -> None:
    print(f"\n{title}")
    for line in traceback.split("\n"):
        print(f"  {quote(line, len(line))}".rstrip())


def _pairs(one: dict[str, Any], found: lite.GetRunResponse) -> Iterator[tuple[str, str]]:
    yield from ((name, one[name]) for name in ("actor", "id"))
    yield "workflow", one["method"]
    yield "arguments", quote(found.arguments, _LONGEST)
    is_delayed = one["status"] == "queued" and one["due_ms"]
    yield (
        "status",
        f"{one['status']} {_why(one)}".rstrip() if one["status"] == "waiting" or is_delayed else one["status"],
    )
    yield "problem", one["problem"]
    yield "result", quote(found.result, _LONGEST)
    yield "trace", found.trace_id
    yield "started", moment(one["created_ms"])
    if one["ended_ms"]:
        yield "ended", moment(one["ended_ms"])
        yield "expires", one["due_ms"] and moment(one["due_ms"])
    if one["status"] == "paused":
        yield "fix", "do what its problem says, then `orbit-lite workflows resume`; or `cancel` it"
    elif one["status"] == "failed":
        yield "fix", "correct the cause, then `orbit-lite workflows retry`; or `terminate` it"


def _name_of(step: lite.RunStep) -> str:
    return step.name if step.count <= 1 else f"{step.name} ({step.count})"


def _row(step: lite.RunStep) -> tuple[object, ...]:
    name = _name_of(step)
    outcome, took = step.problem or quote(step.result, _LONGEST), ""
    if step.status not in ("started", "retrying"):
        took = duration(max(0, step.changed_ms - step.began_ms) / 1000) if step.began_ms else ""
    elif step.due_ms:
        outcome = f"{outcome}; next at {moment(step.due_ms)}" if outcome else f"until {moment(step.due_ms)}"
    return name, step.kind, step.status, step.attempts or "", moment(step.began_ms or step.changed_ms), took, outcome


# ---------------------------------------------------------------- cancel and resume


@workflows.command(cls=WithDashes, short_help="Cancel a run.")
@names_actor("id")
@asks_node
def cancel(**options: Any) -> None:
    """Cancel the run ID of the actor TYPE:KEY. It ends when its `finally` blocks have run. The node logs who asked."""
    _change("cancelled", **options)


@workflows.command(cls=WithDashes, short_help="Resume a paused run.")
@names_actor("id")
@asks_node
def resume(**options: Any) -> None:
    """Resume the paused run ID of the actor TYPE:KEY.

    The run pauses again if the workflow's code still does not match the steps that the run has recorded.
    """
    _change("resumed", **options)


def _change(done: str, *, actor: AddressableReference, id: str, node: Remote, as_json: bool) -> None:
    from orbit_proto.orbit import lite

    request = lite.ChangeRunRequest(_reference(actor), id, done == "cancelled")
    _ask_runs(node, lambda stub: stub.change_run(request))
    text = f"{quote(id)} is being {done}; `orbit-lite workflows show` tells how it goes on"
    print_result({done: id}, text, as_json=as_json)


# ---------------------------------------------------------------- start


@workflows.command(cls=WithDashes, short_help="Start runs.")
@click.argument("actor_type", metavar="TYPE")
@click.argument("words", nargs=-1, required=True, metavar="KEY METHOD [ARGS]...")
@key_kind_option
@click.option(
    "--id",
    default="",
    metavar="ID",
    help="The run's id. If the actor has such a run, nothing starts, and other arguments are an error.",
)
@click.option(
    "--keys", type=UserPath(allow_dash=True), metavar="FILE", help="In place of KEY: one key a line, or - for stdin."
)
@click.option("--keywords", metavar="JSON", help="In place of ARGS: an object with the arguments by name.")
@click.option("--queue-key", default="", metavar="KEY", help="The key to which the queue's per-key limits apply.")
@click.option(
    "--priority", type=WholeNumber(-(_MOST // 2), _MOST // 2), default=0, help="In the queue, higher goes first."
)
@asks_node
def start(
    *,
    actor_type: str,
    words: tuple[str, ...],
    key_kind: str | None,
    id: str,
    keys: Path | None,
    keywords: str | None,
    queue_key: str,
    priority: int,
    node: Remote,
    as_json: bool,
) -> None:
    """Start a run of the workflow METHOD of the actor TYPE:KEY, and do not wait for its end.

    ARGS are read as by `invoke`. With --keys, one run starts for each actor. With --id, the command is safe to repeat.
    """
    from orbit_lite.actors.runs.states import CLUSTER_IS_PAUSED
    from orbit_proto.orbit import lite

    if keys is None:
        names, call = words[:1], words[1:]
    else:
        lines = text_in(keys, _MOST_KEYS_BYTES).split("\n")
        names, call = tuple(filter(None, map(trim, lines))), words
    if not call:
        raise click.UsageError("METHOD is missing")
    if keywords is not None and (call[1:] or not isinstance(argument(keywords), dict)):
        raise click.UsageError("--keywords takes a JSON object with all arguments, in place of ARGS")
    actors = actors_of(actor_type, names, key_kind, node)
    arguments, runs = keywords or json.dumps([*map(argument, call[1:])], ensure_ascii=False), []

    async def send(stub: lite.RunsStub) -> None:
        for actor in actors:
            run = await stub.start_run(
                lite.StartRunRequest(_reference(actor), call[0], arguments, id, queue_key, priority)
            )
            runs.append({"actor": str(actor), "id": run.id, "status": run.status})
            if not as_json:
                status = f"saved, but {run.problem}" if run.problem == CLUSTER_IS_PAUSED else run.status
                print(f"run {quote(run.id)} of {quote(str(actor))} is {status}")

    _ask_runs(node, send)
    if as_json:
        print_json(runs[0] if keys is None else {"runs": runs})


# ---------------------------------------------------------------- retry and terminate


def _chooses_runs(verb: Callable[..., int]) -> Callable[..., int]:
    for decorate in (
        asks_node,
        click.option("--yes", is_flag=True, help="For many runs: do it. Without this, count the runs, and ask."),
        click.option(
            "--status", "statuses", type=click.Choice(_STATUSES), multiple=True, help="All runs of this status."
        ),
        click.option("--workflow", "method", default="", metavar="METHOD", help="All runs of this workflow."),
        click.option("--type", "actor_type", default="", metavar="TYPE", help="All runs of this type."),
        key_kind_option,
        click.argument("named", nargs=-1, metavar="[TYPE KEY ID]"),
    ):
        verb = decorate(verb)
    return verb


@workflows.command(cls=WithDashes, short_help="Let failed runs go on.")
@click.option("--force", is_flag=True, help="Retry even if the run has cleaned up, or may repeat an effect.")
@_chooses_runs
def retry(**options: Any) -> int:
    """Retry the failed run ID of the actor TYPE:KEY, or all failed runs of a --type or --workflow.

    Completed steps are kept, and the failed step runs again.
    """
    return _repair("retried", ("failed",), **options)


@workflows.command(cls=WithDashes, short_help="End runs without cleaning up.")
@_chooses_runs
def terminate(**options: Any) -> int:
    """End the run ID of the actor TYPE:KEY and its children, without running their `finally` blocks.

    With --type, it ends all open runs of that type. Add `--status failed` to give up the failed runs instead.
    """
    return _repair("terminated", ("queued", "running", "waiting", "paused"), **options)


def _repair(
    done: str,
    usual: tuple[str, ...],
    *,
    named: tuple[str, ...],
    key_kind: str | None,
    actor_type: str,
    method: str,
    statuses: tuple[str, ...],
    yes: bool,
    node: Remote,
    as_json: bool,
    force: bool = False,
) -> int:
    from orbit_lite.node.admin.data.runs import run_document
    from orbit_proto.orbit import lite

    is_bulk, refused = bool(actor_type or method or statuses), []
    if len(named) != (0 if is_bulk else 3):
        raise click.UsageError("name one run as TYPE KEY ID, or many by --type, --workflow or --status")
    runs = [] if is_bulk else [lite.Run(_reference(actor_of(named[0], named[1], key_kind, node)), named[2])]

    async def fetch(stub: lite.RunsStub) -> None:
        request = lite.ListRunsRequest(type=actor_type, statuses=[*(statuses or usual)])
        while True:
            page = await stub.list_runs(request)
            runs.extend(run for run in page.runs if method in ("", run.method))
            if not page.cursor:
                return
            request.after = page.cursor

    async def send(stub: lite.RunsStub) -> None:
        for run in runs:
            try:
                await stub.repair_run(lite.RepairRunRequest(run.actor, run.id, done == "terminated", force))
            except OrbitError as error:
                if not is_bulk or error.code not in (Status.FAILED_PRECONDITION, Status.NOT_FOUND):
                    raise
                refused.append({"actor": run_document(run)["actor"], "id": run.id, "problem": error.message})

    if is_bulk:
        _ask_runs(node, fetch)
        plan = f"{counted(len(runs), 'run')} would be {done}"
        if not runs:
            return Problem("no run matches", hint="see `orbit-lite workflows list`").show(as_json=as_json)
        if not yes and (as_json or not confirm(f"{plan}. Go on?")):
            return Problem(f"nothing was changed: {plan}", hint="--yes does it").show(as_json=as_json)
    _ask_runs(node, send)
    count = len(runs) - len(refused)
    print_result({done: count, "refused": refused}, f"{done} {counted(count, 'run')}", as_json=as_json)
    if refused and not as_json:
        print_table(["actor", "id", "refused"], [tuple(one.values()) for one in refused], empty="")
    return int(bool(refused))


# ---------------------------------------------------------------- queues


@click.group(short_help="List, pause and resume queues.")
def queues() -> None:
    """List, pause and resume the queues of workflows. Any node answers for the whole cluster."""


@queues.command("list", short_help="List queues.")
@asks_node
def list_queues(*, node: Remote, as_json: bool) -> None:
    """List the queues, with how many runs wait in each, and for how long."""
    from orbit_proto.orbit import lite

    found = _ask_runs(node, lambda stub: stub.list_queues(lite.ListQueuesRequest())).queues
    if as_json:
        names = "name", "is_paused", "depth", "running", "oldest_wait_ms", "limits", "problem"
        print_json({"queues": [{name: getattr(one, name) for name in names} for one in found]})
        return
    rows = []
    for one in found:
        wait = duration(one.oldest_wait_ms / 1000) if one.depth else ""
        status = "stuck" if one.problem else "open"
        rows.append((one.name, "paused" if one.is_paused else status, one.depth, one.running, wait, one.limits))
    print_table(["queue", "status", ">depth", ">running", ">oldest wait", "limits"], rows, empty="no queue")
    for queue in found:
        if queue.problem:
            click.echo(quote(f"{queue.name}: {queue.problem}", _LONGEST_ADVICE))


@queues.command("pause", short_help="Let no run of a queue begin.")
@click.argument("name")
@asks_node
def pause_queue(**options: Any) -> None:
    """Pause the queue NAME, so that none of its waiting runs starts.

    New runs can still be queued, and runs that have started continue. The node logs who paused the queue.
    """
    _change_queue("paused", **options)


@queues.command("resume", short_help="Resume a paused queue.")
@click.argument("name")
@asks_node
def resume_queue(**options: Any) -> None:
    """Resume the paused queue NAME, so that its waiting workflow runs can start."""
    _change_queue("resumed", **options)


def _change_queue(done: str, *, name: str, node: Remote, as_json: bool) -> None:
    from orbit_proto.orbit import lite

    _ask_runs(node, lambda stub: stub.change_queue(lite.ChangeQueueRequest(name, done == "paused")))
    print_result({done: name}, f"{done} the queue {quote(name)}", as_json=as_json)
