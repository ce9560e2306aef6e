"""The verb `rebalance`."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.options import WholeNumber, connected, endpoint_option, json_option, run, timeout_option
from orbit_lite.cli.output import is_terminal, print_json, print_table, unescaped
from orbit_lite.errors import OrbitError, quote

if TYPE_CHECKING:
    from orbit_lite._admin.rebalance.service import Progress

__all__ = ["rebalance"]

#: Nodes that move actors at the same time. All of them may send theirs to one new node.
_NODES_AT_ONCE = 8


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
@endpoint_option
@timeout_option
@json_option
def rebalance(
    *, dry_run: bool, rate: int, include: tuple[str, ...], endpoint: str, timeout: float, as_json: bool
) -> int:
    """Move actors to nodes that have joined. Nodes also do this by themselves, slowly.

    An actor moves between two calls, and its waiting calls follow it. Actors that keep their state only in memory stay.
    Ctrl-C stops the moves; run the command again to resume. The exit status is 1 if a node failed.
    """
    nodes, failed = run(_ask_all(endpoint, 0 if dry_run else rate, include, timeout))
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
            print(f"{count} of {quote(name)} stay, since they are not movable. --include {quote(name)} moves them.")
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


async def _ask_all(
    endpoint: str, rate: int, include: Sequence[str], timeout: float
) -> tuple[dict[str, Progress], dict[str, str]]:
    """Return each node's progress, and why nodes failed."""
    import asyncio

    from orbit_lite._admin.rebalance.service import request_rebalance

    hosts = await _hosts(endpoint, include, timeout)
    nodes: dict[str, Progress] = {}
    failed: dict[str, str] = {}
    turns = asyncio.Semaphore(_NODES_AT_ONCE)

    async def ask(name: str, rate: int) -> None:
        try:
            async with (
                turns,
                connected(hosts[name], timeout) as channel,
                aclosing(request_rebalance(channel, rate, include)) as steps,
            ):
                while (step := await asyncio.wait_for(anext(steps, None), timeout)) is not None:
                    nodes[name] = replace(step, active=nodes.get(name, step).active)
                    _show_progress(f"moved {sum(node.moved for node in nodes.values())} actors")
        except OrbitError as error:
            failed[name] = quote(error.message)
        except TimeoutError:
            failed[name] = f"no answer within {timeout:g} s"

    # All nodes count first. Otherwise a new node would count actors that have just moved to it.
    await asyncio.gather(*(ask(name, 0) for name in hosts))
    if rate and not failed:  # an actor that moves to a dead node is unavailable until that node's lease ends
        await asyncio.gather(*(ask(name, rate) for name, node in nodes.items() if node.planned))
    _show_progress("")
    return nodes, failed


async def _hosts(endpoint: str, include: Sequence[str], timeout: float) -> Mapping[str, str]:
    """Return the addresses of the active nodes that host actors."""
    from orbit_lite._admin.status.service import AdminClient
    from orbit_lite.config import suggestion

    async with connected(endpoint, timeout) as channel:
        views = await AdminClient(channel).nodes(timeout=timeout)
    hosts = [view for view in views if view.is_active and view.node.capabilities.addressable_types]
    types = {name for view in hosts for name in view.node.capabilities.addressable_types}
    for name in set(include) - types:
        raise click.BadParameter(f"no node hosts {name!r}{suggestion(name, types)}", param_hint="--include")
    return {str(view.node.id): endpoint if view.is_self else view.node.url for view in hosts}


def _show_progress(text: str) -> None:
    if is_terminal(sys.stderr):
        print(f"{text:<30}", end="\r", file=unescaped(sys.stderr), flush=True)
