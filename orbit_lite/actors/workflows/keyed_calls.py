"""Lets a scheduled call carry an idempotency key, although the stored form of a scheduled call has no field for one.

The call is wrapped in a call of the system method WORKFLOW, with the arguments `["once", id, method, arguments]`. That
text is part of the stored format. The names of the inner arguments are saved in a note on their list.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

from orbit_lite.actors.values.arguments import (
    Names,
    names_of,
    parse_arguments,
    read_names,
    render_arguments,
    render_named,
    split_stamps,
)
from orbit_lite.actors.values.base import ARGUMENT, Run
from orbit_lite.actors.values.notes import note_of, noted
from orbit_lite.model import Json, LaterCall
from orbit_lite.model.messages import WORKFLOW

#: Begins the arguments of the wrapping call.
ONCE = '["once"'


def has_key(method: str, arguments: str) -> bool:
    """Return whether a scheduled call is a wrapper that adds an idempotency key to another call."""
    return method == WORKFLOW and arguments.startswith(ONCE)


def without_key(call: LaterCall) -> LaterCall:
    """Unwrap a scheduled call that carries an idempotency key. Return any other call unchanged."""
    if not has_key(call.method, call.arguments):
        return call
    _, _, method, values = cast(Any, parse_arguments(call.arguments))
    return replace(call, method=method, arguments=render_named(values, inner_names(values)))


def inner_names(values: list[Json]) -> Names:
    """Return the parameter names that were saved with the arguments of a scheduled call that has an idempotency key.

    Such a call is wrapped in a system call; see `with_key`. The names are those of the inner call.
    """
    names = note_of(values).get("names")
    return read_names(names, len(values)) if names else ()


def as_written(call: LaterCall) -> LaterCall:
    """Return a scheduled call as the program wrote it: without its idempotency key and its arguments' type stamps."""
    call = without_key(call)
    return replace(call, arguments=split_stamps(call.arguments)[0])


def with_key(once: str, method: str, arguments: str) -> str:
    """Return the JSON arguments of a system call that makes another call at most once for an idempotency key.

    The system call wraps the call of `method` with `arguments`. `without_key` unwraps it again.

    Args:
        once: the call id that `keyed_id` has derived from the idempotency key.
    """
    values = parse_arguments(arguments)
    if names_of(values):
        values = noted([*values], {"inside": True, "names": [*names_of(values)]}, Run(ARGUMENT))
    elif any(map(note_of, values)):
        values = noted(values, {"inside": True}, Run(ARGUMENT))
    return render_arguments(["once", once, method, values])
