"""Digests of the arguments of a run's launch, by which a repeated launch is compared once the row has lost them."""

from __future__ import annotations

import json
from hashlib import sha256
from itertools import zip_longest

from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.values.arguments import KEYWORD, names_of, parse_arguments
from orbit_lite.model import Json


def digests_of(arguments: str, stamps: list[str]) -> dict[str, str]:
    """Return a digest of each named argument of a run, except of those with a stamp, whose classes may change."""
    values = parse_arguments(arguments)
    names = [name.removeprefix(KEYWORD) for name in names_of(values)[: len(values)]]
    return {
        name: sha256(_canonical(value).encode()).hexdigest()[:16]
        for name, value, stamp in zip_longest(names, values, stamps)
        if name and name.isidentifier() and not stamp
    }


def keep_digests(run: RunRow) -> None:
    """Note the digests of the launch's arguments in a row that is about to lose those arguments."""
    if run.arguments and not run.first:
        run.launch_digests = digests_of(run.arguments, run.stamps)


def _canonical(value: Json) -> str:
    """Return a text that is the same for equal values. It ignores the order of lists, since a list may be a set."""
    if isinstance(value, list):
        return f"[{','.join(sorted(map(_canonical, value)))}]"
    if isinstance(value, dict):
        return f"{{{','.join(sorted(f'{key!r}:{_canonical(item)}' for key, item in value.items()))}}}"
    return json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value)
