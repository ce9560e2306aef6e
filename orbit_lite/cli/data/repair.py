"""The commands `actors largest | check | set | delete | rename`: examine all saved data, and repair it."""

from __future__ import annotations

import json
import sys
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite._base.text import meant_by
from orbit_lite.cli.asking import asks_node, hosted_types, names_actor, unknown_types
from orbit_lite.cli.data.transactions import operator_name
from orbit_lite.cli.keys import WithDashes, actor_of, key_kind_option
from orbit_lite.cli.options import WholeNumber, run
from orbit_lite.cli.output import json_text, print_json, print_table
from orbit_lite.cli.problems import FAILED, Problem
from orbit_lite.cli.telling import Meter, actor_document, confirm, counted, tell_cut, warn
from orbit_lite.errors import ConfigurationError, OrbitError, quote

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_lite.actors.admin.checking import Finding
    from orbit_lite.model import AddressableReference
    from orbit_lite.node.services.remote import Remote
    from orbit_proto.orbit import lite

_yes_option = click.option("--yes", is_flag=True, help="Do it. Without this, show what it would do, and ask.")


# ---------------------------------------------------------------- largest


@click.command(short_help="List the actors that have saved the most.")
@click.option("--type", "types", metavar="TYPE", multiple=True, help="Only actors of this type. May be repeated.")
@click.option("--limit", type=WholeNumber(1, 1 << 30), default=20, show_default=True, help="Show this many.")
@asks_node
def largest(*, types: tuple[str, ...], limit: int, node: Remote, as_json: bool) -> None:
    """List the actors with the most bytes of state, rows and scheduled calls. Rows include events and runs.

    It reads all saved data of these types.
    """
    from orbit_lite.node.admin.data.client import largest_actors

    with Meter(as_json=as_json) as meter:
        found, total = run(largest_actors(node, types, limit, meter))
    warn(*unknown_types(node, sorted({*types} - {actor.addressable_type for actor, _ in found})))
    if as_json:
        listed = [actor_document(actor) | dict(sizes) for actor, sizes in found]
        print_json({"actors": listed, "total": total["actors"], "total_bytes": total["bytes"]})
        return
    rows = [(actor, *(f"{size:,}" for size in sizes.values())) for actor, sizes in found]
    print_table(["actor", ">bytes", ">in state", ">rows", ">in rows", ">scheduled calls"], rows, empty="no actor")
    if total["actors"] > limit:
        tell_cut(f"{total['actors'] - limit:,} more; all together have {total['bytes']:,} bytes", as_json=False)


# ---------------------------------------------------------------- check


@click.command(short_help="Check new actor code against the saved data.")
@click.option(
    "--actors",
    "modules",
    metavar="MODULE[:FUNCTION]",
    multiple=True,
    required=True,
    help="The code, as for `serve`. A setup function is run, and cleans up after the check.",
)
@click.option("--type", "types", metavar="TYPE", multiple=True, help="Only this type, and the calls to it.")
@click.option("--limit", type=WholeNumber(1, 1 << 30), default=50, show_default=True, help="Show this many findings.")
@asks_node
def check(*, modules: tuple[str, ...], types: tuple[str, ...], limit: int, node: Remote, as_json: bool) -> int:
    """Check new code against the saved data before you deploy it.

    It reports saved values that the code would refuse or misread, and scheduled calls and open runs that would not fit
    the code.

    The code runs in this process, and nothing changes in the cluster. The exit status is 1 if there is a problem;
    warnings do not count. --actors and --type may be repeated.
    """
    import asyncio

    from orbit_lite.actors.admin.checking import Check
    from orbit_lite.node.admin.data.client import check_saved
    from orbit_lite.node.setup import Setup, load_actors, names_function

    found: dict[bool, list[Finding]] = {False: [], True: []}
    by_type: dict[bool, Counter[str]] = {False: Counter(), True: Counter()}

    def note(finding: Finding) -> None:
        by_type[finding.is_warning][finding.actor.addressable_type] += 1
        if len(found[finding.is_warning]) < limit:
            found[finding.is_warning].append(finding)

    sys.path.insert(0, str(Path.cwd()))
    arguments: dict[type, Mapping[str, object]] = {}
    setup = Setup(modules, arguments.__setitem__)
    with asyncio.Runner() as runner:  # one loop for what a setup function opens, and for its clean-up
        try:
            runner.run(setup.run())
            classes = [cls for module in modules if not names_function(module) for cls in load_actors(module)]
            checker = Check([*arguments, *classes], types, note, arguments)
            if unknown := [name for name in types if name not in checker.registry]:
                raise click.UsageError(f"the modules have no type {quote(unknown[0])}")
            with Meter(as_json=as_json) as meter:
                runner.run(check_saved(node, checker, meter))
        finally:
            runner.run(setup.close())
    shown, problems, warnings = [*found[False], *found[True]][:limit], by_type[False].total(), by_type[True].total()
    counts = {name: checker.counts[name] for name in ("states", "rows", "calls", "runs")}
    if as_json:
        listed = [
            actor_document(one.actor) | {"subject": one.subject, "problem": one.problem, "is_warning": one.is_warning}
            for one in shown
        ]
        print_json({"findings": listed, "problems": problems, "warnings": warnings, "checked": counts})
    else:
        for one in shown:
            where = f"{'warning: ' if one.is_warning else ''}{quote(str(one.actor), 2000)}"
            print(f"{where}, {one.subject}: {quote(one.problem, 2000)}")
        if problems + warnings > limit:
            tell_cut(f"{problems + warnings - limit:,} more: raise --limit", as_json=False)
        checked = ", ".join(map(counted, counts.values(), ("state", "row", "scheduled call", "open run")))
        each = ", ".join(f"{quote(name)}: {count:,}" for name, count in by_type[False].items())
        verdict = f"{counted(problems, 'problem')} ({each})" if problems else "no problem"
        print(f"checked {checked}: {verdict}" + (f", {counted(warnings, 'warning')}" if warnings else ""))
    return FAILED if problems else 0


# ---------------------------------------------------------------- set


@click.command("set", cls=WithDashes, short_help="Change fields of an actor's state.")
@click.option("--replace", is_flag=True, help="FIELDS is the whole state: other fields get their defaults.")
@click.option("--if-version", type=WholeNumber(0, 1 << 62), help="Refuse unless the state still has this version.")
@click.option("--dry-run", is_flag=True, help="Only show the state before and after.")
@names_actor("fields")
@asks_node
def set_(
    *,
    actor: AddressableReference,
    fields: str,
    replace: bool,
    if_version: int | None,
    dry_run: bool,
    node: Remote,
    as_json: bool,
) -> None:
    """Set FIELDS in the state of the actor TYPE:KEY, and print the state before and after.

    FIELDS is a JSON object such as '{"cents": 500}', or @FILE, or @- for stdin. The actor's class must load the result.
    Other fields, rows and scheduled calls stay.
    """
    from orbit_lite.cli.develop.call import read_data
    from orbit_lite.model.actor_text import actor_to_text
    from orbit_lite.node.admin.data.client import set_state
    from orbit_proto.orbit import lite

    given = json.dumps(read_data(fields, "FIELDS"))
    request = lite.SetStateRequest(actor_to_text(actor), given, replace, if_version, dry_run, operator_name())
    answer = run(set_state(node, request))
    states = {"before": json.loads(answer.before or "null"), "after": json.loads(answer.after or "null")}
    if as_json:
        print_json(states | {"version": answer.version, "is_saved": not dry_run})
        return
    for name, state in states.items():
        print(f"{name:<6}  {'none that can be read' if state is None else json_text(state, indent=None)}")
    print("nothing was changed" if dry_run else f"{quote(str(actor), 2000)} has version {answer.version} now")


# ---------------------------------------------------------------- delete and rename


@click.command(cls=WithDashes, short_help="Delete an actor, or all of a type.")
@click.argument("actor_type", metavar="TYPE")
@click.argument("key", required=False)
@click.option("--all", "is_all", is_flag=True, help="Instead of a KEY: all actors of TYPE.")
@_yes_option
@key_kind_option
@asks_node
def delete(
    *, actor_type: str, key: str | None, is_all: bool, yes: bool, key_kind: str | None, node: Remote, as_json: bool
) -> int:
    """Delete the state, rows, scheduled calls and runs of the actor TYPE:KEY, or of --all actors of TYPE.

    None of the actor's code runs. The next call finds an empty actor. Calls that other actors have scheduled for this
    actor are still made.
    """
    from orbit_lite.model.actor_text import actor_to_text
    from orbit_proto.orbit import lite

    if is_all == (key is not None):
        raise click.UsageError("give either a KEY or --all")
    if key is None:
        what, request = f"all of {quote(actor_type)}", lite.DeleteActorsRequest(type=actor_type)
    else:
        actor = actor_of(actor_type, key, key_kind, node)
        what, request = quote(str(actor), 2000), lite.DeleteActorsRequest(actor=actor_to_text(actor))
    return _confirmed(request, "delete", what, node, yes=yes, as_json=as_json)


@click.command(short_help="Rename a type, with all that its actors have saved.")
@click.argument("old")
@click.argument("new")
@_yes_option
@asks_node
def rename(*, old: str, new: str, yes: bool, node: Remote, as_json: bool) -> int:
    """Move the states, rows, scheduled calls and runs of the type OLD to NEW, and redirect the calls scheduled for it.

    First deploy the class under its new name, so that no node hosts OLD. Let no client call NEW until this command has
    ended.
    """
    from orbit_proto.orbit import lite

    if new not in (hosted := hosted_types(node)):
        if meant := meant_by(new, hosted - {old}):
            raise ConfigurationError(f"nothing has changed: no node has the type {quote(new)} (did you mean {meant}?)")
        if not as_json:
            warn(f"no node has the type {quote(new)}, so calls reach these actors only once it is deployed")
    what = f"{quote(old)} to {quote(new)}"
    return _confirmed(lite.RenameTypeRequest(old, new), "rename", what, node, yes=yes, as_json=as_json)


def _confirmed(
    request: lite.DeleteActorsRequest | lite.RenameTypeRequest,
    verb: str,
    what: str,
    node: Remote,
    *,
    yes: bool,
    as_json: bool,
) -> int:
    """Show a dry run of a deletion or rename, and carry it out once the user confirms. Return the exit status."""
    from orbit_lite.node.admin.data.client import repair
    from orbit_proto.orbit import lite

    last, meter = lite.RepairProgress(), Meter(as_json=as_json)

    def tell(progress: lite.RepairProgress) -> None:
        nonlocal last
        last = progress
        is_reading = request.dry_run or not (last.actors or last.calls)
        meter(f"{max(last.looked_at, last.actors):,} actors read" if is_reading else f"{verb}d {_amount(last)}")

    def send(*, dry_run: bool) -> None:
        nonlocal last
        request.dry_run, request.user, last = dry_run, operator_name(), lite.RepairProgress()
        with meter:
            run(repair(node, request, tell))

    if not yes:
        send(dry_run=True)
        if not as_json:
            print(f"This would {verb} {what}: {_amount(last)}.")
            yes = confirm("Go on?")
    if yes:
        try:
            send(dry_run=False)
        except (OrbitError, KeyboardInterrupt):
            if last.actors or last.calls:
                print(f"stopped after at least {_amount(last)}: run it again for the rest", file=sys.stderr)
            raise
    if as_json:
        counts = {"actors": last.actors, "rows": last.rows, "scheduled_calls": last.calls, "open_runs": last.runs}
        print_json(counts | {"is_done": yes})
    elif yes:
        print(f"{verb}d {what}: {_amount(last)}")
    return 0 if yes else Problem("nothing was changed", hint="--yes does it").show(as_json=as_json)


def _amount(progress: lite.RepairProgress) -> str:
    counts = progress.actors, progress.rows, progress.calls, progress.runs
    return ", ".join(map(counted, counts, ("actor", "row", "scheduled call", "open run")))


COMMANDS = largest, check, set_, delete, rename
