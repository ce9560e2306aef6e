"""The command `top`: the admin page in a terminal."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from orbit_lite._base.text import duration
from orbit_lite.cli.options import connected, json_option, run, timeout_option
from orbit_lite.cli.output import console, is_terminal, print_json
from orbit_lite.cli.places import endpoint_option
from orbit_lite.errors import OrbitError

if TYPE_CHECKING:
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text


_BARS = " ▁▂▃▄▅▆▇█"
_METHODS, _EVENTS = 8, 6
_CHART = 60  # seconds
_COLORS = {"up": "green", "draining": "yellow", "not ready": "yellow", "down": "red"}
_MOODS = {"good": "", "bad": "red", "plain": ""}


@click.command(short_help="Watch the cluster live.")
@endpoint_option
@timeout_option
@json_option
def top(*, endpoint: str, timeout: float, as_json: bool) -> None:
    """Watch the cluster live: nodes, calls, latencies, methods, events. Ctrl-C quits.

    If the queried node dies, the command asks another node. With --json, or without a terminal, it prints the current
    state and exits.
    """
    run(_top(endpoint, timeout, as_json=as_json))


async def _top(endpoint: str, timeout: float, *, as_json: bool) -> None:
    if as_json or not is_terminal():
        async with aclosing(looks(endpoint, timeout)) as states:  # PyPy would not close a dropped generator in time
            state = await anext(states)
        if as_json:
            print_json(state)
        else:
            console().print(_picture(state))
        return

    from rich.live import Live

    with Live(console=console(), screen=True, auto_refresh=False) as live:
        async for state in looks(endpoint, timeout):
            live.update(_picture(state), refresh=True)


async def looks(endpoint: str, timeout: float) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the state of the cluster about once a second. Raises OrbitError when no node answers any more."""
    from orbit_lite.node.admin.status.activity import ActivityClient

    endpoints = [endpoint]
    while True:
        try:
            async with connected(endpoints[0], timeout) as channel:
                number = 0
                while True:
                    number, text = await ActivityClient(channel).look(number, timeout=timeout)
                    state = json.loads(text)
                    others = (node["url"] for node in state["nodes"] if node["state"] != "down" and not node["is_self"])
                    endpoints = [endpoints[0], *others]
                    yield state
        except OrbitError:
            if len(endpoints) == 1:
                raise
            del endpoints[0]


# ---------------------------------------------------------------- the picture


def _picture(state: dict[str, Any]) -> Group:
    """Render the cluster's state for the terminal. Names are rendered as plain text, so they cannot inject styles."""
    from rich.console import Group
    from rich.text import Text

    load, nodes = state["load"], state["nodes"]
    working = sum(node["state"] == "up" for node in nodes)
    leader = f", {state['leader']} leads" if state["leader"] else ", nobody leads" if state["has_consensus"] else ""
    title = Text(f"{working} of {len(nodes)} nodes work{leader}", "bold" if working == len(nodes) else "bold red")
    parts: list[Text | Table] = [title, Text(), *_charts(load), Text(), _nodes(nodes)]
    if state["methods"]:
        parts += [Text(), _methods(state["methods"][:_METHODS])]
    if len(state["methods"]) > _METHODS:
        parts.append(Text("… more methods, which fail less or are faster: /metrics has all", "dim"))
    if (waiting := state["waiting_count"]) is not None:
        calls = f"waiting scheduled calls: {waiting}"
    else:
        calls = f"scheduled calls: {state['recorded_count']}, including one to delete each ended run"
    parts += [Text(), Text(f"transactions in doubt: {state['transactions_in_doubt']}, {calls}", "dim")]
    for event in state["events"][:_EVENTS]:
        moment = datetime.fromtimestamp(event["at"]).astimezone().strftime("%H:%M:%S")
        parts.append(Text.assemble((f"{moment}  ", "dim"), (event["text"], _MOODS[event["mood"]])))
    if len(state["events"]) > _EVENTS:
        parts.append(Text("… earlier events: `orbit-lite timeline`", "dim"))
    return Group(*parts)


def _charts(load: dict[str, list[float | None]]) -> list[Text]:
    from rich.text import Text

    calls, median, slow = (load[name][-1] for name in ("calls", "median", "slow"))
    latency = "no calls" if median is None or slow is None else f"{_ms(median)} ms median, {_ms(slow)} ms slowest 1 %"
    return [
        Text.assemble(("calls a second  ", "dim"), (bars(load["calls"][-_CHART:]), "blue"), f"  {calls or 0:,}"),
        Text.assemble(("latency         ", "dim"), (bars(load["median"][-_CHART:]), "blue"), f"  {latency}"),
    ]


def _ms(milliseconds: float) -> str:
    return f"{milliseconds:.3f}" if milliseconds < 1 else f"{milliseconds:.1f}"


def bars(values: Sequence[float | None]) -> str:
    """Return a bar chart as one line of block characters, scaled so that the largest value has the full height."""
    most = max((value for value in values if value), default=1)
    return "".join(_BARS[-(-int(value * 1000) * 8 // int(most * 1000)) if value else 0] for value in values)


def _table(*columns: str) -> Table:
    from rich.table import Table

    table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0), header_style="dim")
    for column in columns:
        table.add_column(column.lstrip(">"), justify="right" if column.startswith(">") else "left")
    return table


def _nodes(nodes: Sequence[dict[str, Any]]) -> Table:
    from rich.text import Text

    table = _table("node", "state", "last minute", ">calls/s", ">actors", ">up for")
    for node in nodes:
        is_down = node["state"] == "down"
        numbers = (f"{node['calls'][-1] or 0:,}", f"{node['actors']:,}", duration(node["uptime"]))
        table.add_row(
            Text(node["name"], "bold" if node["role"] == "leader" else ""),
            Text(node["state"], _COLORS[node["state"]]),
            Text(bars(node["calls"][-_CHART::3]), "blue"),
            *(("–",) * 3 if is_down else numbers),
        )
    return table


def _methods(methods: Sequence[dict[str, Any]]) -> Table:
    from rich.text import Text

    table = _table("method, last minute", ">calls", ">failed", ">median ms", ">slowest 1 % ms", "fails with")
    for method in methods:
        launches = method["launches"]
        table.add_row(
            Text.assemble(method["method"], (f" ({launches:,} launched)" if launches else "", "dim")),
            f"{method['calls']:,}",
            Text(f"{method['errors']:,}", "red" if method["errors"] else "dim"),
            *(_ms(method[name]) if method["calls"] else "–" for name in ("median", "slow")),
            Text(method["problem"]),
        )
    return table
