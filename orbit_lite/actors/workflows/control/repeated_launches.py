"""Decides whether a launch with a used id is a true repeat. Only a true repeat may return the run and start nothing.

A launch repeats the first one if it has the same arguments. It also does if the library has run the code that made the
first one again, as for a retry. That code may pass a new time or uuid, and a refusal would stop it for good.

An argument whose class has changed since the first launch is not compared, and after `start_over` no argument with a
class is. An operator's retry of a run that `rerun` has replaced runs it beside the newest.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from inspect import Parameter
from itertools import zip_longest
from typing import NamedTuple

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls.parameters import bind, signature_of
from orbit_lite.actors.idempotency import is_from_accepted_work, origin_of
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.scheduled.schedule import write_arguments
from orbit_lite.actors.values.arguments import KEYWORD, names_of, parse_arguments
from orbit_lite.actors.values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model import Attempt, Json
from orbit_lite.model.records import is_scheduled

# ---------------------------------------------------------------- who has launched


def origin_of_launch(call: ActorCall | None) -> str:
    """Return the `RunRow.origin` for a launch in this call: digests of the work behind it, and of its attempt.

    That work is a step, a scheduled call or a caller's own call. The result is empty if nothing can repeat the call.
    """
    attempt = "" if call is None else call.identify().partition(".")[0]
    if not attempt:
        return ""
    work = attempt.rpartition("/")[0] if is_scheduled(attempt) else origin_of(attempt)
    return f"{_digest(work or attempt)} {_digest(attempt)}"


def may_be_repeated(call: ActorCall | None) -> bool:
    """Return whether `call` belongs to work that the library repeats. This serves for runs without an `origin`."""
    return call is not None and (is_from_accepted_work(call.identify()) or call.attempt is Attempt.AGAIN)


def repeats(call: ActorCall | None, origin: str) -> bool:
    """Return whether `call` belongs to a repetition of the work that has made the launch with this `origin`."""
    if call is None:
        return False
    work, _, attempt = origin_of_launch(call).partition(" ")
    first_work, _, first_attempt = origin.partition(" ")
    may_be_same_attempt = call.attempt is not Attempt.FIRST and not is_scheduled(call.id)
    return bool(work) and work == first_work and (attempt != first_attempt or may_be_same_attempt)


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:12]


# ---------------------------------------------------------------- with which arguments


class _Argument(NamedTuple):
    """An argument as today's code reads it, and as it would write it again."""

    value: object
    json: Json
    stamp: str
    position: int


def has_other_arguments(workflow: Method, run: RunRow, arguments: str) -> bool:
    """Return True if `arguments` surely differ from those in a run's row. Raises OrbitError if they do not fit.

    An argument whose class has changed since the run's launch is not compared. Nor is one whose left-out fields get
    another value each time, such as a uuid.
    """
    if arguments == run.arguments:
        return False
    asked = _read(workflow, arguments)
    try:
        saved = _read(workflow, run.arguments)
    except OrbitError:
        return False
    saved_stamps = dict(enumerate(run.stamps))
    parameters = signature_of(workflow.function).parameters
    for name in saved.keys() | asked.keys():
        first, second = saved.get(name), asked.get(name)
        if first is not None and first.stamp != saved_stamps.get(first.position, ""):
            continue
        if first is not None and second is not None:
            if not _is_same(first, second) and _is_same(second, _read(workflow, arguments)[name]):
                return True
            continue
        given = first or second
        default = parameters[name].default if name in parameters else Parameter.empty
        if given and not _equals(given.value, default) and run.defaults.get(name, Parameter.empty) != given.json:
            return True
    return False


def stamps_of(workflow: Method, arguments: str) -> list[str]:
    """Return the `RunRow.stamps` that today's code gives to arguments. Raises OrbitError if they do not fit."""
    stamps = {argument.position: argument.stamp for argument in _read(workflow, arguments).values()}
    return [stamps.get(position, "") for position in range(max(stamps, default=-1) + 1)]


def _read(workflow: Method, arguments: str) -> dict[str, _Argument]:
    """Return saved arguments by the names of today's parameters. Raises OrbitError."""
    values = parse_arguments(arguments)
    binding = bind(workflow, names_of(values), len(values))
    typed = binding.method.take(values)
    written = parse_arguments(write_arguments(binding, typed))
    stamps = binding.method.stamps(written)
    found = {}
    items = 0
    for position, (place, stamp) in enumerate(zip_longest(binding.places, stamps, fillvalue=None)):
        if place is None:
            continue
        name = place.name
        if place.kind is Parameter.VAR_POSITIONAL:
            items += 1
            name = f"*{items}"
        elif place.kind is Parameter.VAR_KEYWORD:
            name = f"**{binding.names[position].removeprefix(KEYWORD)}"
        found[name] = _Argument(typed[position], written[position], stamp or "", position)
    return found


def _is_same(first: _Argument, second: _Argument) -> bool:
    return first.json == second.json or _equals(first.value, second.value)  # equal sets may differ in their order


def _equals(first: object, second: object) -> bool:
    with suppress(Exception):  # a user's `__eq__` may raise anything
        return (first == second) is True
    return False
