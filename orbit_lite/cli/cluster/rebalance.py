"""The command `rebalance`, which moves actors to nodes that have joined."""

from __future__ import annotations

import sys
from collections import Counter
from typing import TYPE_CHECKING

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite.cli.asking import asks_node
from orbit_lite.cli.options import WholeNumber, run
from orbit_lite.cli.output import is_terminal, print_json, print_table, unescaped
from orbit_lite.errors import quote

if TYPE_CHECKING:
    from orbit_lite.node.services.remote import Remote


@click.command(short_help="Spread actors over nodes that have joined.")
@click.option("--dry-run", is_flag=True, help="Show what would move, and move nothing.")
@click.option(
    "--rate", type=WholeNumber(1, 100_000), default=200, show_default=True, help="Moves per second on each node."
)
@click.option(
    "--include",
    multiple=True,
    metavar="TYPE",
    help="Also move this type, although it is not movable. Its actors lose what they keep only in memory. Repeatable.",
)
@asks_node
def rebalance(*, dry_run: bool, rate: int, include: tuple[str, ...], node: Remote, as_json: bool) -> int:
    """Move actors to nodes that have joined. Nodes also do this by themselves, slowly.

    An actor moves only while none of its calls is running. Its waiting calls follow it to the new node. Actors that
    keep their state only in memory are not moved.

    Ctrl-C stops the moves; run the command again to resume. The exit status is 1 if a node failed.
    """
    from orbit_lite.config import suggestion
    from orbit_lite.node.admin.clients import members_of
    from orbit_lite.node.admin.rounds import rebalance_all

    active = [(view.node, member) for view, member in run(members_of(node)) if view.is_active]
    types = {name for info, _ in active for name in info.capabilities.addressable_types}
    for name in set(include) - types:
        raise click.BadParameter(f"no node hosts {name!r}{suggestion(name, types)}", param_hint="--include")
    hosts = {str(info.id): member for info, member in active if info.capabilities.addressable_types}
    nodes, failed = run(rebalance_all(hosts, 0 if dry_run else rate, include, _show_progress))
    _show_progress("")
    incoming = sum((Counter(node.planned) for node in nodes.values()), Counter[str]())
    kept = sum((Counter(node.kept) for node in nodes.values()), Counter[str]())
    planned, moved = incoming.total(), sum(node.moved for node in nodes.values())
    rows = [
        (name, node.active, out := sum(node.planned.values()), incoming[name], node.active - out + incoming[name])
        for name, node in sorted(nodes.items())
    ]
    if as_json:
        table = [dict(zip(("node_id", "actors", "out", "in", "after"), row, strict=True)) for row in rows]
        totals = {"dry_run": dry_run, "planned": planned, "moved": moved}
        print_json({**totals, "nodes": table, "kept": kept, "failed": failed})
    else:
        print_table(["node", ">actors", ">out", ">in", ">after"], rows, empty="no node has reported its actors")
        print(f"\n{_summary(planned, moved, dry_run=dry_run, is_complete=not failed)}")
        for name, count in sorted(kept.items()):
            option = f"--include {shell_word(quote(name))}"
            print(f"{count} of {quote(name)} stay, since they are not movable. {option} moves them.")
        for name, problem in sorted(failed.items()):
            print(f"{quote(name)} failed: {problem}", file=sys.stderr)
    return 1 if failed else 0


def _summary(planned: int, moved: int, *, dry_run: bool, is_complete: bool) -> str:
    if not planned:
        return "Nothing to move." if is_complete else "Nothing to move on the nodes that answered."
    if dry_run:
        return f"Would move {planned} actors."
    if moved == planned:
        return f"Moved {moved} actors. Each becomes active on its new node with its next call."
    rest = "The others had left already, or leave after their running call." if is_complete else "Run this again."
    return f"Moved {moved} of {planned} actors. {rest}"


def _show_progress(text: str) -> None:
    if is_terminal(sys.stderr):
        print(f"{text:<30}", end="\r", file=unescaped(sys.stderr), flush=True)
