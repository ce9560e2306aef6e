"""The command `explain`: what an ORB code means, without a node or a network."""

from __future__ import annotations

import click

from orbit_lite.cli.codes import CODES, without_links
from orbit_lite.cli.options import json_option
from orbit_lite.cli.output import print_json, print_table
from orbit_lite.errors import quote


@click.command(short_help="Explain an error by its ORB code.")
@click.argument("code", required=False)
@json_option
def explain(*, code: str | None, as_json: bool) -> None:
    """Explain the cause of the error CODE, how to check it, and how to fix it.

    CODE is an ORB code, its number, or the name of an error class. Without it, list all of them.
    """
    if code is None:
        rows = [(known, explanation.name) for known, explanation in CODES.items()]
        if as_json:
            print_json([{"code": known, "name": name} for known, name in rows])
        else:
            print_table(["code", "name"], rows)
        return
    known = _find(code)
    parts = {name: without_links(text) for name, text in CODES[known]._asdict().items() if text}
    if as_json:
        print_json({"code": known, **parts})
        return
    print(f"{known} {parts.pop('name')}")
    for name, text in parts.items():
        print(click.wrap_text(text, 100, f"\n{name:<7}", " " * 7))


def _find(code: str) -> str:
    wanted = code.upper().removeprefix("ORB-")
    for known, explanation in CODES.items():
        if wanted in (known.removeprefix("ORB-"), explanation.name.upper()):
            return known
    raise click.UsageError(f"no error has the code {quote(code)!r}: `orbit-lite explain` lists all")
