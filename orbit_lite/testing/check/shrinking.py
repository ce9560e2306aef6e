"""Propose simpler scripts for a call that has met a bug. Hypothesis's shrinker would need a service without state."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import betterproto

from orbit_lite.converters.presence import build
from orbit_lite.testing.check.calls import NO_ANSWER, Call
from orbit_lite.testing.check.names import Name
from orbit_lite.testing.check.schema import values_of
from orbit_lite.testing.check.scripts import full_script, minimal_script


def script_size(call: Call, history: list[Call]) -> tuple[int, int]:
    """Return what shrinking makes smaller: first the number of calls in a script, then the length of their text."""
    script = full_script(call, history)
    return len(script), sum(len(repr(step.requests)) for step in script)


def proposals(call: Call, history: list[Call]) -> Iterator[tuple[list[Call], list[Name]]]:
    """Yield simpler scripts for a call, the boldest first, each with the names that shall get unused values.

    Each script comes twice. With unused names, it meets none of the state that earlier calls have left. With the names
    as they were, it still meets a bug that needs their exact values.
    """
    script = full_script(call, history)
    names = _replaceable_names(script)
    for simpler_script in _simpler_scripts(script):
        yield simpler_script, names
        yield simpler_script, []


def _replaceable_names(script: list[Call]) -> list[Name]:
    *earlier, last = script
    names = [name for call in earlier for name in call.sent - call.known]
    # An odd value in the last call is probably the cause of the bug.
    return names + [name for name in last.sent - last.known if str(name.value).isalnum()]


def _simpler_scripts(script: list[Call]) -> Iterator[list[Call]]:
    last = script[-1]
    # Only a few calls of a method may hang, so a hang starts with the shortest script of all.
    minimal = [last] if last.status == NO_ANSWER else minimal_script(last, script)
    if len(minimal) < len(script):
        for extra in reversed(script):  # a bug seldom needs more than one further call
            yield [call for call in script if call in minimal or call is extra]
    yield from (calls for calls in _simpler(script) if calls)


def _simpler(value: Any) -> Iterator[Any]:
    """Yield simpler versions of a script or of any part of it, the boldest first."""
    if isinstance(value, Call):
        for requests in _simpler(value.requests):
            if requests or value.method.client_streaming:
                yield replace(value, requests=requests)
    elif isinstance(value, betterproto.Message):
        for values in _simpler_dicts(values_of(value)):
            yield build(type(value), **values)
    elif isinstance(value, list):
        for by_index in _simpler_dicts(dict(enumerate(value))):
            yield list(by_index.values())
    elif isinstance(value, dict):
        yield from _simpler_dicts(value)
    elif isinstance(value, str | bytes):
        yield from _shorter_texts(value)
    elif type(value) in (int, float):
        yield from _shorter_numbers(value)


def _simpler_dicts(items: dict[Any, Any]) -> Iterator[dict[Any, Any]]:
    """Yield each item alone, then all items but one, then all items with one of them simpler."""
    if len(items) > 2:  # of two items, dropping one leaves the other alone anyway
        for key, item in items.items():
            yield {key: item}
    for dropped in items:
        yield {key: item for key, item in items.items() if key != dropped}
    for key, item in items.items():
        for simpler_item in _simpler(item):
            yield items | {key: simpler_item}


def _shorter_texts(text: str | bytes) -> list[str | bytes]:
    if len(text) <= 1:
        return []
    middle = len(text) // 2
    pieces = [text[:1]]
    if "/" not in str(text):  # the first half of a resource's name may name another resource
        pieces.append(text[:middle])
    pieces += [text[middle:], text[1:]]
    return list(dict.fromkeys(pieces))


def _shorter_numbers(number: float) -> list[float]:
    cls = type(number)
    candidates = [cls(1), cls(2), cls(-1), number // 2**16, number // 10]
    return [candidate for candidate in candidates if len(str(candidate)) < len(str(number))]
