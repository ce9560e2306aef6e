"""The commands `tx …`: see transactions that have not ended, and decide for a coordinator that is lost."""

from __future__ import annotations

import getpass
import socket
import time
from typing import TYPE_CHECKING

import click

from orbit_lite._base.text import duration, moment
from orbit_lite.cli.asking import ask, asks_node
from orbit_lite.cli.options import WholeNumber
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.problems import Problem, show_verbs
from orbit_lite.cli.telling import shown_of, tell_more
from orbit_lite.errors import ClusterError, quote

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_lite.model import Json, Resolution, TransactionView
    from orbit_lite.node.services.remote import Remote


#: Number of actors that one line of the list shows.
_NAMED = 3


@click.group(short_help="Inspect open transactions, and resolve those in doubt.", invoke_without_command=True)
@click.pass_context
def tx(context: click.Context) -> None:
    """Inspect open transactions, and resolve those whose coordinator is lost."""
    show_verbs(context)


@tx.command("list", short_help="List open transactions.")
@click.option("--in-doubt", is_flag=True, help="Only those that wait for a coordinator outside the cluster.")
@click.option("--resolved", is_flag=True, help="List the decisions of operators instead, newest first.")
@click.option("--limit", type=WholeNumber(1, (1 << 32) - 1), help="Show at most this many. Default: 100.")
@asks_node
def list_(*, in_doubt: bool, resolved: bool, limit: int | None, node: Remote, as_json: bool) -> None:
    """List the cluster's open transactions, oldest first."""
    shown = shown_of(limit)
    listing = ask(node, lambda its: its.admin.transactions("", limit=shown + 1, in_doubt=in_doubt, resolved=resolved))
    views = listing.transactions[:shown]
    if as_json:
        print_json({"transactions": [_document(view) for view in views], "silent": list(listing.silent)})
    elif resolved:
        rows = [(view.id, _decision(view.resolution)) for view in views if view.resolution is not None]
        print_table(["transaction", "decision"], rows, empty="no decision")
    else:
        print_table(
            ["transaction", "state", "coordinator", ">age", ">waiting", "actors"],
            [(view.id, _state(view), view.coordinator, _age(view), view.waiting, _actors(view)) for view in views],
            empty="no open transaction",
        )
    if len(listing.transactions) > shown:
        tell_more(shown, as_json=as_json)
    if listing.silent and not as_json:
        print(f"{', '.join(listing.silent)} did not answer, and may know of more")


@tx.command(short_help="Show a transaction.")
@click.argument("id")
@asks_node
def show(*, id: str, node: Remote, as_json: bool) -> int:
    """Show the state of the transaction ID, its locks, and any decision by an operator.

    The cluster remembers a transaction for some minutes after its end, and longer if an operator has decided.
    """
    listing = ask(node, lambda its: its.admin.transactions(id, limit=1))
    if not listing.transactions:
        silent = f"; {', '.join(listing.silent)} did not answer" if listing.silent else ""
        error = ClusterError(f"nothing is known of a transaction {quote(id)!r}{silent}")
        hint = "`orbit-lite tx list` lists those that have not ended"
        return Problem.of(error, hint=hint).show(as_json=as_json)
    (view,) = listing.transactions
    if as_json:
        print_json(_document(view))
    else:
        print_pairs(_pairs(view))
    return 0


@tx.command(short_help="Commit or abort a transaction manually.")
@click.argument("id")
@click.option("--commit", "outcome", flag_value="commit", help="Commit the transaction.")
@click.option("--abort", "outcome", flag_value="abort", help="Roll the transaction back.")
@click.option("--reason", required=True, metavar="TEXT", help="The reason, which is saved with your name and the time.")
@asks_node
def resolve(*, id: str, outcome: str | None, reason: str, node: Remote, as_json: bool) -> None:
    """Commit or abort the transaction ID when its coordinator is permanently lost.

    Other participants may have received the opposite outcome from the coordinator: check them first.

    A transaction that this cluster coordinates can only be aborted. The application's function that ran in the
    transaction may then be retried.
    """
    if outcome is None:
        raise click.UsageError("say --commit or --abort")
    is_commit = outcome == "commit"
    view = ask(node, lambda its: its.admin.resolve(id, is_commit=is_commit, operator=operator_name(), reason=reason))
    if as_json:
        print_json(_document(view))
    else:
        print_pairs(_pairs(view))


def operator_name() -> str:
    """Return `user@host` for the person who runs this program."""
    try:
        user = getpass.getuser()
    except (KeyError, ImportError, OSError):  # a container without a name for its user
        user = "unknown"
    return f"{user}@{socket.gethostname()}"


# ---------------------------------------------------------------- output


def _state(view: TransactionView) -> str:
    return "in doubt" if view.is_in_doubt and view.resolution is None else view.state or "unknown"


def _age(view: TransactionView) -> str:
    return duration(max(0.0, time.time() - view.since / 1000))


def _actors(view: TransactionView) -> str:
    more = len(view.actors) - _NAMED
    return ", ".join(map(str, view.actors[:_NAMED])) + (f" and {more} more" if more > 0 else "")


def _decision(resolution: Resolution) -> str:
    outcome = "commit" if resolution.is_commit else "abort"
    return f"{outcome}, by {resolution.operator} on {moment(resolution.at)}: {resolution.reason}"


def _pairs(view: TransactionView) -> Iterator[tuple[str, object]]:
    yield "transaction", view.id
    yield "state", _state(view)
    if view.coordinator:
        yield "coordinator", view.coordinator
    if view.since:
        yield "began", f"{moment(view.since)}, {_age(view)} ago"
    if view.actors:
        yield "actors", ", ".join(map(str, view.actors))
    if view.waiting:
        yield "waiting", f"{view.waiting} calls of others"
    if view.resolution is not None:
        yield "decision", _decision(view.resolution)


def _document(view: TransactionView) -> Json:
    decided = view.resolution
    return {
        "id": view.id,
        "state": view.state or None,
        "coordinator": view.coordinator or None,
        "since_ms": view.since or None,
        "actors": [str(actor) for actor in view.actors],
        "waiting": view.waiting,
        "in_doubt": view.is_in_doubt,
        "decision": None
        if decided is None
        else {
            "outcome": "commit" if decided.is_commit else "abort",
            "operator": decided.operator,
            "reason": decided.reason,
            "at_ms": decided.at,
        },
    }
