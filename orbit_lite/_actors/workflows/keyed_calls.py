"""Scheduled calls with an idempotency key. A scheduled call has no field for one, so it travels as a call of WORKFLOW.

Its arguments are then `["once", id, method, arguments]`. That text is part of the stored format. The names of the
inner arguments are a note of their list.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

from orbit_lite._values.arguments import (
    Names,
    names_of,
    parse_arguments,
    read_names,
    render_arguments,
    render_named,
    split_stamps,
)
from orbit_lite._values.base import ARGUMENT, Run
from orbit_lite._values.notes import note_of, noted
from orbit_lite.model import Json, LaterCall
from orbit_lite.model.messages import WORKFLOW


def has_key(method: str, arguments: str) -> bool:
    """Return whether a saved call stands for another one with an idempotency key."""
    return method == WORKFLOW and arguments.startswith('["once"')


def without_key(call: LaterCall) -> LaterCall:
    """Return a scheduled call without its idempotency key."""
    if not has_key(call.method, call.arguments):
        return call
    _, _, method, values = cast(Any, parse_arguments(call.arguments))
    return replace(call, method=method, arguments=render_named(values, inner_names(values)))


def inner_names(values: list[Json]) -> Names:
    """Return the names of the arguments inside a call with a key."""
    names = note_of(values).get("names")
    return read_names(names, len(values)) if names else ()


def as_written(call: LaterCall) -> LaterCall:
    """Return a scheduled call without its key and its stamps."""
    call = without_key(call)
    return replace(call, arguments=split_stamps(call.arguments)[0])


def with_key(once: str, method: str, arguments: str) -> str:
    """Return the arguments of the call that `without_key` reads."""
    values = parse_arguments(arguments)
    if names_of(values):
        values = noted([*values], {"inside": True, "names": [*names_of(values)]}, Run(ARGUMENT))
    elif any(map(note_of, values)):
        values = noted(values, {"inside": True}, Run(ARGUMENT))
    return render_arguments(["once", once, method, values])
