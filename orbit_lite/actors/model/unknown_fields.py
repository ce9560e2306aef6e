"""Carries the unknown fields of protobuf messages beside JSON, so that a reader which expects none sees none.

In a JSON value, they are a note on the message's object; see `actors.values.notes`. Arguments, states and the results
of steps have room for notes. Any other JSON text, such as a call's result or an event, hides them in one of two forms:

    {"path":"app"BITS}              as spaces and tabs, which every parser ignores
    {"path":TAB NOTES,"path":"app"}  under a duplicate of the first name, of which most parsers keep the last

The first form takes eight times the room, so the second serves for long notes, if the value has a name to duplicate.
Strict parsers refuse it, so a response carries such notes in a field of its own; see `split_notes`.

A caller without the message's class gets a subclass of `dict`, which passes the unknown fields on to the next call. The
check of a repeated idempotency key or run id ignores them. They take 1.4 times their bytes, but 11 times in a result,
an event or a signal if they have up to 6 KB, or if no known field is set.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final, cast

from orbit_lite.model.json import write_json
from orbit_lite.model.messages import Json

#: The name in a note under which a message's unknown fields stand, in base64. It is "" if only its parts have some.
UNKNOWN_FIELDS: Final = "unknown"
#: The name in the note of a whole value whose parts have notes.
INSIDE: Final = "inside"

#: The most characters of notes that are hidden as white space.
_LONGEST_AS_SPACE: Final = 8_192
_TO_SPACE: Final = str.maketrans("01", " \t")
_TO_BITS: Final = str.maketrans(" \t", "01")
_NOTES_START: Final = f'[[{{"{UNKNOWN_FIELDS}":'
_SPACE: Final = re.compile(r"[ \t]*")
#: Matches a string. If that is the first name of an object, the group is the name with its colon.
_STRING: Final = re.compile(r'\{("[^"\\]*(?:\\.[^"\\]*)*":)|"[^"\\]*(?:\\.[^"\\]*)*"')


class NotedList(list[Any]):
    """A JSON array that can have a note."""


class NotedDict(dict[str, Any]):
    """A JSON object that can have a note."""


def unknown_of(value: object) -> str | None:
    """Return the unknown fields that are noted on a message's JSON, or None if it has no such note."""
    unknown: str | None = getattr(value, "orbit_note", {}).get(UNKNOWN_FIELDS)
    return unknown


def with_unknown_of(source: object, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON object `fields` with the unknown fields that are noted on `source`, whose place it takes."""
    unknown = unknown_of(source)
    return fields if unknown is None else _with_note(fields, {UNKNOWN_FIELDS: unknown})


def copy_note(source: object, copy: Any) -> Json:
    """Return the copy of a JSON array or object, with what the note of its `source` says about unknown fields."""
    if unknown_of(source) is not None:
        return with_unknown_of(source, copy)
    if INSIDE in getattr(source, "orbit_note", ()) and has_unknown(copy):
        copy = _with_note(copy, {INSIDE: True})
    return cast(Json, copy)


def has_unknown(value: object) -> bool:
    """Return whether unknown fields are noted on any part of a JSON value."""
    return next(_notes(value), None) is not None


def _notes(value: object) -> Iterator[tuple[str, list[str | int]]]:
    """Yield the unknown fields of each message in a JSON value, with the path to that message."""
    waiting: list[tuple[list[str | int], Any]] = [([], value)] if isinstance(value, dict | list) else []
    for path, part in waiting:  # it is a queue
        if (unknown := unknown_of(part)) is not None:
            yield unknown, path
        items = part.items() if isinstance(part, dict) else enumerate(part)
        waiting += [([*path, step], item) for step, item in items if isinstance(item, dict | list)]


def _with_note(value: Any, note: dict[str, Any]) -> Any:
    if type(value) in (dict, list):
        value = NotedDict(value) if type(value) is dict else NotedList(value)
    value.orbit_note = note
    return value


def _as_space(text: str) -> str:
    data = text.encode()
    return f"{int.from_bytes(data):0{8 * len(data)}b}".translate(_TO_SPACE)


_SPACE_START: Final = _as_space(_NOTES_START)


def hide_unknown(value: object, text: str) -> str:
    """Return the compact JSON `text` of a value, with the unknown fields that are noted in the value."""
    paths: dict[str, list[Any]] = {}
    for unknown, path in _notes(value):
        paths.setdefault(unknown, []).append(path)
    if not paths:
        return text
    notes = write_json([[{UNKNOWN_FIELDS: unknown}, places] for unknown, places in paths.items()])
    return join_notes(text, notes)


def join_notes(text: str, notes: str) -> str:
    """Return compact JSON text with these notes hidden in it."""
    if len(notes) > _LONGEST_AS_SPACE:
        for found in _STRING.finditer(text):
            if found[1]:
                return f"{text[: found.end()]}\t{notes},{text[found.start(1) :]}"
    return f"{text[:-1]}{_as_space(notes)}{text[-1:]}"


def split_notes(text: str) -> tuple[str, str]:
    """Return JSON text without its duplicate name, and the notes under that name or "". `join_notes` undoes this."""
    start = text.find(f"\t{_NOTES_START}")
    if start < 0:
        return text, ""
    decoder = json.JSONDecoder()
    _, notes_end = decoder.raw_decode(text, start + 1)
    _, name_end = decoder.raw_decode(text, notes_end + 1)
    return text[:start] + text[name_end + 1 :], text[start + 1 : notes_end]


def reveal_unknown(value: Any, text: str) -> Any:
    """Return the value that was parsed from `text`, with notes for the unknown fields that the text hides.

    Raises:
        ValueError: The hidden notes do not fit the value.
    """
    notes = _hidden_notes(text)
    if not notes:
        return value
    try:
        holder = [_with_note(value, {INSIDE: True})]
        for note, paths in notes:
            for path in paths:
                parent, last = holder, 0
                for step in path:
                    parent, last = parent[last], step
                parent[last] = _with_note(parent[last], {UNKNOWN_FIELDS: note[UNKNOWN_FIELDS]})
    except (AttributeError, LookupError, TypeError) as error:
        raise ValueError("its unknown fields belong to no message") from error
    return holder[0]


def _hidden_notes(text: str) -> Any:
    if (start := text.find(_SPACE_START)) >= 0 and (space := _SPACE.match(text, start)):
        bits = space[0].translate(_TO_BITS)
        return json.loads(int(bits, 2).to_bytes((len(bits) + 7) // 8))
    if (start := text.find(f"\t{_NOTES_START}")) >= 0:
        return json.JSONDecoder().raw_decode(text, start + 1)[0]
    return None
