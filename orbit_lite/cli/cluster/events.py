"""The commands `dump` and `timeline`, which show the recent events that nodes keep in memory."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite._base.json_text import parse_json
from orbit_lite._base.text import decode, trim
from orbit_lite.cli.asking import ask, asks_node
from orbit_lite.cli.options import WholeNumber, run
from orbit_lite.cli.output import print_json, print_table
from orbit_lite.cli.paths import UserPath, is_stdout, opened, writing
from orbit_lite.cli.telling import print_result, tell_cut
from orbit_lite.errors import IoError, ParseError

if TYPE_CHECKING:
    from orbit_lite.node.admin.status.recorder import Event
    from orbit_lite.node.services.remote import Remote


@click.command(short_help="Save the recent events of a node.")
@click.option("--out", type=UserPath(allow_dash=True), metavar="FILE", help="Write to this file instead of stdout.")
@asks_node
def dump(*, out: Path | None, node: Remote, as_json: bool) -> None:
    """Write the recent events of a node as JSON Lines: elections, members, warnings and errors.

    The node keeps the last 2,000 in memory. `timeline` merges the files of several nodes. Only its owner can read
    the file, because errors may quote your data.
    """
    name, events = ask(node, lambda its: its.diagnosis.events())
    documents = [_document(name, event) for event in events]
    if out is None or is_stdout(out):
        for document in documents:
            print_json(document, indent=None)
        return
    lines = "".join(json.dumps(document, ensure_ascii=False) + "\n" for document in documents)
    with writing(out) as file:
        file.write(lines.encode())
    text = f"{out} has the last {len(events)} events of {name}"
    print_result({"file": str(out), "events": len(events)}, text, as_json=as_json)


def _document(name: str, event: Event) -> dict[str, object]:
    return {"node": name, "at": event.at, "term": event.term, "index": event.index, "text": event.text}


@click.command(short_help="Show what happened in a cluster, in order.")
@click.argument("files", nargs=-1, type=UserPath(allow_dash=True), metavar="[FILE]...")
@click.option("--last", type=WholeNumber(1), default=50, show_default=True, help="How many events to show.")
@asks_node
def timeline(*, files: tuple[Path, ...], last: int, node: Remote, as_json: bool) -> None:
    """Merge the recent events of all nodes into one timeline, even if their clocks differ.

    Events are sorted by their position in the cluster's log, not by their times. Each FILE is an output of `dump`.
    Without a FILE, the command asks all members for their events.
    """
    from orbit_lite.node.admin.rounds import events_of_all
    from orbit_lite.node.admin.status.recorder import merge

    recordings, silent = (_read(files), {}) if files else run(events_of_all(node))
    events = list(merge(recordings))
    merged = events[-last:]
    if as_json:
        print_json({"events": [_document(name, event) for name, event in merged], "silent": silent})
    else:
        _print_timeline(merged, silent)
    if len(events) > last:
        tell_cut(f"{len(events) - last:,} earlier events are left out: raise --last", as_json=as_json)


def _print_timeline(merged: Sequence[tuple[str, Event]], silent: dict[str, str]) -> None:
    rows = [
        (event.term, event.index, datetime.fromtimestamp(event.at).strftime("%H:%M:%S.%f")[:-3], name, event.text)  # noqa: DTZ006
        for name, event in merged
    ]
    print_table([">term", ">entry", "time", "node", "event"], rows)
    for name, problem in silent.items():
        print(f"\n{name} does not answer: {problem}")


def _read(files: Iterable[Path]) -> dict[str, Sequence[Event]]:
    from orbit_lite.node.admin.status.recorder import Event

    found: dict[str, list[Event]] = {}
    for file in files:
        try:
            with opened(file) as source:
                lines = decode(source.read()).split("\n")
        except (OSError, ValueError) as error:
            raise IoError(f"{file}: {getattr(error, 'strerror', None) or error}") from error
        for number, line in enumerate(lines, 1):
            if not trim(line):
                continue
            try:
                item = parse_json(trim(line))  # `cat` leaves each file's byte order mark
                event = Event(float(item["at"]), int(item["term"]), int(item["index"]), str(item["text"]))
                found.setdefault(str(item["node"]), []).append(event)
            except (ValueError, TypeError, LookupError) as error:
                raise ParseError(f"{file}:{number} is no event that `orbit-lite dump` wrote") from error
    return dict(found)
