"""The commands `actors retry` and `actors cancel`, which change the calls that actors have scheduled."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from orbit_lite.cli.asking import ask, asks_node, names_actor
from orbit_lite.cli.keys import WithDashes, actor_of, key_kind_option
from orbit_lite.cli.telling import print_result, tell_cut
from orbit_lite.errors import quote

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference
    from orbit_lite.node.admin.clients import Clients
    from orbit_lite.node.services.remote import Remote


@click.command(cls=WithDashes, short_help="Retry a scheduled call now.")
@click.argument("named", nargs=-1, metavar="[TYPE KEY NAME]")
@click.option("--parked", is_flag=True, help="Retry all parked calls instead of one call.")
@key_kind_option
@asks_node
def retry(*, named: tuple[str, ...], parked: bool, key_kind: str | None, node: Remote, as_json: bool) -> None:
    """Retry the scheduled call NAME of the actor TYPE:KEY now. If it fails, automatic retries start over.

    This resumes no paused run. `workflows resume` does that.
    """
    if len(named) != (0 if parked else 3):
        raise click.UsageError("name one call as TYPE KEY NAME, or all parked calls by --parked")
    if parked:
        retried, may_have_more = ask(node, _retry_parked)
        print_result({"count": retried}, f"parked calls retried: {retried}", as_json=as_json)
        if may_have_more:
            tell_cut("more may be parked: retry again", as_json=as_json)
        return
    actor_type, key, name = named
    actor = actor_of(actor_type, key, key_kind, node)
    ask(node, lambda its: its.admin.change_call(actor, name, cancel=False))
    print_result({"retried": name}, f"{quote(name)} is tried now", as_json=as_json)


async def _retry_parked(its: Clients) -> tuple[int, bool]:
    """Retry the parked calls of as many actors as a node lists. Return their number, and whether the list was full."""
    from orbit_lite.node.admin.status.administration import LARGEST_LIMIT
    from orbit_lite.node.admin.status.purposes import is_parked

    actors = await its.admin.find(limit=LARGEST_LIMIT, parked=True)
    retried = 0
    for actor in actors:
        report = await its.admin.actor(actor)
        for scheduled in filter(is_parked, report.calls):
            await its.admin.change_call(actor, scheduled.call.name, cancel=False)
            retried += 1
    return retried, len(actors) == LARGEST_LIMIT


@click.command(cls=WithDashes, short_help="Cancel a scheduled call.")
@names_actor("name")
@asks_node
def cancel(*, actor: AddressableReference, name: str, node: Remote, as_json: bool) -> None:
    """Cancel the scheduled call NAME of the actor TYPE:KEY, including all repetitions."""
    ask(node, lambda its: its.admin.change_call(actor, name, cancel=True))
    print_result({"cancelled": name}, f"{quote(name)} is cancelled", as_json=as_json)
