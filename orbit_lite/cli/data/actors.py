"""The commands `actors …`: find actors, see what one does and keeps, and change the calls that it has scheduled."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import duration, moment
from orbit_lite.actors.values.arguments import split_stamps
from orbit_lite.cli.asking import ask, asks_node, names_actor, unknown_types
from orbit_lite.cli.data import repair as _repair
from orbit_lite.cli.data import scheduled as _scheduled
from orbit_lite.cli.data import transfer as _transfer
from orbit_lite.cli.keys import WithDashes
from orbit_lite.cli.options import WholeNumber, run
from orbit_lite.cli.output import json_text, print_json, print_pairs, print_table
from orbit_lite.cli.problems import KEY_HINT, Problem
from orbit_lite.cli.telling import actor_document, print_result, shown_of, tell_cut, tell_more, warn
from orbit_lite.errors import ClusterError, quote

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_lite.actors import ActorView
    from orbit_lite.actors.queries.query import Found, IndexStatus, Search
    from orbit_lite.model import AddressableReference, Json, RecordedCall
    from orbit_lite.node.admin.clients import Clients
    from orbit_lite.node.admin.status.reports import ActorReport
    from orbit_lite.node.services.remote import Remote


_SHOWN = 100
#: Saved actors in one answer. With the longest keys, they still fit into a message.
_PAGE = 500


class _Actors(click.Group):
    """The command group `actors`, which runs `list` if no subcommand is given."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args or (args[0].startswith("-") and args[0] not in ctx.help_option_names):
            args = ["list", *args]
        return super().parse_args(ctx, args)


@click.group(cls=_Actors, short_help="Inspect and repair actors.")
def actors() -> None:
    """Inspect and repair actors, and the calls scheduled with `context.later`. The default command is `list`."""


# ---------------------------------------------------------------- list


@actors.command("list", short_help="List active or saved actors.")
@click.option("--type", "actor_type", metavar="TYPE", help="Show only actors of this type.")
@click.option("--saved", is_flag=True, help="List all actors of TYPE that have a state, active or not.")
@click.option("--prefix", default="", metavar="TEXT", help="With --saved: only keys that begin with TEXT.")
@click.option("--parked", is_flag=True, help="List actors whose scheduled calls have failed too often.")
@click.option("--limit", type=WholeNumber(1, (1 << 32) - 1), help="Show at most this many. Default: 100; --saved: all.")
@asks_node
def list_(
    *, actor_type: str | None, saved: bool, prefix: str, parked: bool, limit: int | None, node: Remote, as_json: bool
) -> None:
    """List the actors that are active on a node, or those whose state the cluster keeps."""
    if saved and actor_type is None:
        raise click.UsageError("--saved needs --type, too")
    if prefix and not saved:
        raise click.UsageError("--prefix needs --saved, too")
    types = [] if actor_type is None else [actor_type]
    if parked:
        shown = shown_of(limit)
        found: Sequence[AddressableReference] = ask(node, lambda its: its.admin.find(limit=shown + 1, parked=True))
        _print_actors(found[:shown], as_json=as_json)
        if len(found) > shown:
            tell_more(shown, as_json=as_json)
        return
    if saved:
        found, note = ask(node, lambda its: _saved(its, actor_type or "", prefix, limit))
        _print_actors(found, as_json=as_json)
        warn(*unknown_types(node, [] if found else types))
        if note:
            tell_cut(note, as_json=as_json)
        return
    listing = ask(node, lambda its: its.admin.actors(actor_type, limit=limit))
    warn(*unknown_types(node, [] if listing.total else types))
    if as_json:
        print_json({"total": listing.total, "actors": [_document(view) for view in listing.actors]})
        return
    rows = [
        (view.reference, view.state, view.mailbox_depth, view.calls, duration(view.idle), _busy(view))
        for view in listing.actors
    ]
    print_table(["actor", "state", ">waiting", ">calls", ">idle", "busy with"], rows, empty="no active actor")
    if listing.total > len(rows):
        print(f"… {listing.total - len(rows)} more; --limit shows up to 10,000, and --type only one type")


async def _saved(
    its: Clients, actor_type: str, prefix: str, limit: int | None
) -> tuple[Sequence[AddressableReference], str]:
    """Fetch up to `limit` saved actors of a type. Return them, and a note for the user if more may follow."""
    found: list[AddressableReference] = []
    while True:
        after = found[-1] if found else None
        page = await its.admin.find(actor_type, prefix, limit=_PAGE, after=after)
        found += page
        if limit is not None and len(found) > limit:
            return found[:limit], "more follow: raise --limit, or leave it out"
        if len(page) < _PAGE:
            return found, ""


def _print_actors(found: Sequence[AddressableReference], *, as_json: bool) -> None:
    text = "\n".join(quote(str(actor), 2000) for actor in found) or "no actor"
    print_result([actor_document(actor) for actor in found], text, as_json=as_json)


def _document(view: ActorView) -> Json:
    return {
        **actor_document(view.reference),
        "state": view.state,
        "waiting": view.mailbox_depth,
        "waited_seconds": view.waited,
        "calls": view.calls,
        "idle_seconds": view.idle,
        "method": view.method or None,
        "transaction": view.transaction or None,
    }


def _busy(view: ActorView) -> str:
    parts = [view.method, f"transaction {view.transaction}" if view.transaction else ""]
    return ", ".join(part for part in parts if part)


# ---------------------------------------------------------------- find


@actors.command(short_help="Find saved actors by the fields of their state.")
@click.argument("actor_type", metavar="TYPE")
@click.argument("conditions", metavar="[CONDITION]...", nargs=-1)
@click.option("--order-by", default="", metavar="FIELD", help="Sort by this field.")
@click.option("--descending", is_flag=True, help="With --order-by: the largest value first.")
@click.option("--limit", type=WholeNumber(1, 1 << 62), help=f"Show at most this many. Default: {_SHOWN}.")
@click.option("--after", default="", metavar="CURSOR", help="Continue where the same query has stopped.")
@click.option("--count", is_flag=True, help="Print only how many match.")
@click.option("--scan", is_flag=True, help="Allow fields without an index; the node may read all actors of TYPE.")
@asks_node
def find(
    *,
    actor_type: str,
    conditions: tuple[str, ...],
    order_by: str,
    descending: bool,
    limit: int | None,
    after: str,
    count: bool,
    scan: bool,
    node: Remote,
    as_json: bool,
) -> None:
    """Show the saved actors of TYPE that meet all CONDITIONs, with their states. No actor is activated.

    A CONDITION is a field, one of = <> < <= > >= ^= (begins with), and a value, such as owner=ann or 'total >= 100'.
    The value is read as text for a text field, and as JSON for any other field. To pass JSON to a text field, write :=,
    as in slug:=null. Quotes keep blanks at the ends of a value.
    """
    from orbit_lite.actors.queries.query import Search
    from orbit_lite.cli.data.conditions import parse_conditions

    if descending and not order_by:
        raise click.UsageError("--descending needs --order-by, too")
    limit = limit or (None if count else _SHOWN)
    search = Search(actor_type, parse_conditions(conditions), order_by, descending, limit, after, scan, count)
    pages = run(_search(search, node))
    matches, cursor = [match for page in pages for match in page.matches], pages[-1].cursor
    if count:
        total = sum(page.count for page in pages)
        print(json_text({"count": total}) if as_json else total)
    elif as_json:
        found = [
            {**actor_document(actor), "state": json.loads(state or b"null"), "problem": problem or None}
            for actor, state, problem in matches
        ]
        print_json({"actors": found, "cursor": cursor or None})
    else:
        for actor, state, problem in matches:
            shown = f"{quote(str(actor), 2000)}  {json_text(json.loads(state or b'null'), indent=None)}"
            print(f"{shown}  does not load: {quote(problem, 2000)}" if problem else shown)
        if cursor:
            print(f"… more may follow: raise --limit, or add --after {shell_word(cursor)}")
        elif not matches:
            print("no actor")


async def _search(search: Search, node: Remote) -> list[Found]:
    from orbit_lite.actors.queries.query import pages_of
    from orbit_lite.node.services.queries import ask_node

    async with node.connect() as channel:
        return [page async for page in pages_of(search, lambda asked: ask_node(channel, asked, node.timeout))]


@actors.command(short_help="Show whether the indexes of a type are ready.")
@click.argument("actor_type", metavar="TYPE")
@click.option("--duplicates", is_flag=True, help="Also list up to 100 pairs of actors that share a unique value.")
@asks_node
def indexes(*, actor_type: str, duplicates: bool, node: Remote, as_json: bool) -> None:
    """Show the indexed fields of the actor type TYPE. An index is ready once all saved actors have been added to it."""
    from orbit_lite.actors.queries.query import ListIndexes
    from orbit_lite.node.services.queries import ask_node

    found = ask(node, lambda its: ask_node(its.channel, ListIndexes(actor_type, duplicates), node.timeout))
    if as_json:
        print_json([_index_document(index, with_duplicates=duplicates) for index in found])
    else:
        _print_indexes(found)
    for index in found:
        if len(index.duplicates) >= _SHOWN:
            tell_cut(f"more actors may share a {quote(index.field)}: repair these, and ask again", as_json=as_json)


def _print_indexes(found: Sequence[IndexStatus]) -> None:
    rows = [(index.field, "yes" if index.is_unique else "no", "yes" if index.is_ready else "no") for index in found]
    print_table(["field", "unique", "ready"], rows, empty="no index")
    for index in found:
        if index.problem:
            print(f"{quote(index.field)} cannot be filled: {quote(index.problem, 2000)}")
        for one, other in index.duplicates:
            print(f"{quote(str(one), 2000)} and {quote(str(other), 2000)} have the same {quote(index.field)}")


def _index_document(index: IndexStatus, *, with_duplicates: bool) -> dict[str, object]:
    pairs = [[actor_document(one), actor_document(other)] for one, other in index.duplicates]
    return {
        "field": index.field,
        "unique": index.is_unique,
        "ready": index.is_ready,
        "problem": index.problem or None,
        "duplicates": pairs if with_duplicates else None,
    }


# ---------------------------------------------------------------- show


@actors.command(cls=WithDashes, short_help="Show an actor's state and calls.")
@names_actor()
@asks_node
def show(*, actor: AddressableReference, node: Remote, as_json: bool) -> int:
    """Show an actor's state, its node, and its running, waiting and scheduled calls."""
    report = ask(node, lambda its: its.admin.actor(actor))
    if report.view is None and not (report.version or report.calls or report.in_doubt or report.silent):
        error = ClusterError(f"{actor} is not active, and has no state")
        listing = f"orbit-lite actors list --saved --type {shell_word(actor.addressable_type)}"
        hint = f"`{listing}` lists those that have one; {KEY_HINT}"
        return Problem.of(error, hint=hint).show(as_json=as_json)
    if as_json:
        print_json(_report_document(actor, report))
        return 0
    print_pairs(_pairs(actor, report))
    if report.calls:
        from orbit_lite.node.admin.status.purposes import purpose_of

        print("\nScheduled calls")
        rows = [
            (
                recorded.call.name,
                f"{recorded.call.target} {purpose}"
                if (purpose := purpose_of(recorded.call))
                else f"{recorded.call.target}.{recorded.call.method}",
                _next_time(recorded),
                recorded.call.every,
                recorded.attempts,
                recorded.problem,
            )
            for recorded in report.calls
        ]
        print_table(["name", "calls", "next attempt", "every", ">failed", "last problem"], rows)
    return 0


def _pairs(actor: AddressableReference, report: ActorReport) -> Iterator[tuple[str, object]]:
    yield "actor", actor
    if report.version:
        yield (
            "state",
            report.state or "unreadable here: ask a node that hosts the type",
        )
        yield "version", f"{report.version}, epoch {report.epoch}, {report.state_bytes} bytes"
    else:
        yield "state", "none"
    view = report.view
    yield "home", report.home or "not active"
    if report.silent:
        yield "silent", f"{', '.join(report.silent)}: the actor may be active there"
    if view is not None:
        yield "now", f"{view.state}{f' with {_busy(view)}' if _busy(view) else ''}"
        if view.mailbox_depth:
            yield "waiting", f"{view.mailbox_depth} calls, the first for {duration(view.waited)}"
        if view.transaction:
            yield "see", f"`orbit-lite tx show {shell_word(view.transaction)}`"
    if report.in_doubt:
        command = f"orbit-lite tx show {shell_word(report.in_doubt)}"
        yield "in doubt", f"it waits for a transaction from outside: `{command}`"


def _report_document(actor: AddressableReference, report: ActorReport) -> Json:
    return {
        **actor_document(actor),
        "state": json.loads(report.state) if report.state else None,
        "state_bytes": report.state_bytes,
        "version": report.version,
        "epoch": report.epoch,
        "home": report.home or None,
        "silent": list(report.silent),
        "now": None if report.view is None else _document(report.view),
        "in_doubt": report.in_doubt or None,
        "recorded_calls": [_call_document(recorded) for recorded in report.calls],
    }


def _next_time(recorded: RecordedCall) -> str:
    from orbit_lite.node.admin.status.purposes import is_parked, next_time_of

    next_time = next_time_of(recorded)
    if next_time is None:
        return "parked" if is_parked(recorded) else "paused"
    return moment(next_time) if next_time else ""


def _call_document(recorded: RecordedCall) -> Json:
    call = recorded.call
    return {
        "name": call.name,
        "target": actor_document(call.target),
        "method": call.method,
        "arguments": json.loads(split_stamps(call.arguments)[0]),
        "due_ms": call.due,
        "next_ms": recorded.at or None,
        "every": call.every or None,
        "failed": recorded.attempts,
        "problem": recorded.problem or None,
    }


for _command in (
    _scheduled.retry,
    _scheduled.cancel,
    _transfer.export,
    _transfer.import_,
    _transfer.audit,
    *_repair.COMMANDS,
):
    actors.add_command(_command)
