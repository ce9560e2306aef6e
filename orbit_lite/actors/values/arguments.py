"""Parses and writes the JSON text in which the arguments and results of calls are sent, queued and saved.

The text of arguments is an array. Orbit-RS's client wraps each argument in an object `{"value": …, "type_name":
"dynamic"}`; other clients write bare values. We read both forms. We wrap a bare value that itself looks like a wrapper,
so the receiver always reads what was sent. We also wrap a value that has notes (details that JSON lacks, such as a time
zone). The wrapper's `type_name` carries the notes, and other receivers ignore it.

Saved arguments have names; see `actors.calls.parameters`. The names are stored as a note of the first value, with an
empty list of paths, so releases up to 0.4.0 ignore them and read the values by position. If there are keyword
arguments, which have no position, the note has `null` for its paths. Those releases then refuse the arguments.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from json.encoder import encode_basestring
from typing import Any, TypeGuard

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.model.json_values import (
    HIGH,
    LOW,
    SCALARS,
    describe_problem,
    json_copy,
    shown_start,
    simple_texts,
)
from orbit_lite.actors.model.limits import DEEPEST_VALUE, LONGEST_RUN_REQUEST
from orbit_lite.actors.model.unknown_fields import INSIDE, UNKNOWN_FIELDS, has_unknown
from orbit_lite.actors.values.base import ARGUMENT, Run
from orbit_lite.actors.values.notes import attach, detach, note_of, noted, parts_of
from orbit_lite.errors import SerializationError
from orbit_lite.model import Json, JsonText
from orbit_lite.model.json import parse_strictly, write_json

_WRAPPER = frozenset({"value", "type_name"})
_TYPE_NAME = "dynamic"
_NOTES = "dynamic;notes="
#: The prefix of a number's notes. It differs from `_NOTES`, because release 0.2.0 would refuse notes on a number.
_NUMBER_NOTES = f"number;{_NOTES}"

#: How the notes of the first value begin, if they carry the arguments' names.
_NAMES = '[[{"names":'
#: Matches the `type_name` of such a value, up to the end of the names' note.
_NAMES_IN_TEXT = r'"type_name":"(?:number;)?dynamic;notes=\[\[\{\\"names\\":\[[^]]{1,4096}\]\},(?:\[\]|null)\]'
#: Begins the name of an argument that has no position.
KEYWORD = "="

Names = tuple[str, ...]

MAX_DEPTH = DEEPEST_VALUE

#: Bytes that parsed text takes for each value (we count commas), and in addition for each list and object.
_VALUE_SIZE, _LIST_SIZE, _OBJECT_SIZE = 48, 64, 232


class NamedArguments(list[Json]):
    """A list of argument values that also carries the arguments' names."""

    __slots__ = ("names",)

    names: Names


def names_of(args: Sequence[Json]) -> Names:
    """Return the names of arguments that `parse_arguments` has returned, or an empty tuple if they have no names."""
    return args.names if type(args) is NamedArguments else ()


def read_names(names: object, count: int) -> Names:
    """Validate a JSON list of argument names, and return it as a tuple.

    Raises:
        SerializationError: `names` is not a list of at least `count` strings.
    """
    if type(names) is not list or len(names) < count or set(map(type, names)) != {str}:
        raise SerializationError("the names of the arguments do not fit their values")
    return tuple(names)


def parse_arguments(text: JsonText) -> list[Json]:
    """Return the argument values of an invocation request.

    Accepts only what JSON allows: no NaN, no number beyond a double. Raises SerializationError.
    """
    try:
        values: object = parse_strictly(text)
    except (ValueError, RecursionError) as error:
        raise SerializationError(f"arguments {shown_start(text)!r} are not JSON: {describe_problem(error)}") from error
    if not isinstance(values, list):
        raise SerializationError(f"arguments {shown_start(text)!r} are not a JSON array; write [] for none")
    if dict not in map(type, values):
        return values
    return unwrap_arguments(values)


def parse_run_arguments(text: JsonText) -> list[Json]:
    """Like `parse_arguments`, for a request about a workflow run that is read before its actor's turn.

    Only a turn counts the memory of parsed arguments. So this refuses a text that is longer than any valid request.
    """
    if len(text) > LONGEST_RUN_REQUEST:
        raise SerializationError(f"{len(text):,} characters of arguments are too many for a request about a run")
    return parse_arguments(text)


def unwrap_arguments(values: list[Json]) -> list[Json]:
    """Replace each `{"value": …, "type_name": …}` wrapper in a parsed array by its value, and return the arguments.

    The array is changed in place.

    Raises:
        SerializationError: The notes or names in a wrapper do not fit the values.
    """
    names = None
    for position, value in enumerate(values):
        if type(value) is dict and _is_wrapper(value):
            values[position], its_names = _unwrap(value)
            names = names or its_names
    if names is None:
        return values
    named = NamedArguments(values)
    named.names = read_names(names, len(values))
    return named


def _unwrap(wrapper: dict[str, Any]) -> tuple[Any, object]:
    """Unwrap an argument from its `{"value": …, "type_name": …}` object, and return the pair (value, names).

    The text in `type_name` may carry two extras. Notes (details that JSON lacks, such as a time zone) are attached to
    the returned value. A list of the names of all the call's arguments is returned as `names`, which is otherwise None.
    """
    if not wrapper["type_name"].startswith((_NOTES, _NUMBER_NOTES)):
        return wrapper["value"], None
    try:
        text = wrapper["type_name"].partition(_NOTES)[2]
        notes = parse_strictly(text)
        names = notes.pop(0)[0]["names"] if text.startswith(_NAMES) else None
        return attach(wrapper["value"], notes, Run(ARGUMENT)) if notes else wrapper["value"], names
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise SerializationError("the notes in the `type_name` of an argument do not fit its value") from error


def parsed_size(text: JsonText) -> int:
    """Return an upper bound on the bytes of memory that this JSON text takes once it is parsed.

    Text such as `[[],[],…` takes more than twenty times its own size.
    """
    if isinstance(text, str):
        values, lists, objects = text.count(","), text.count("["), text.count("{")
    else:
        values, lists, objects = text.count(b","), text.count(b"["), text.count(b"{")
    return len(text) + values * _VALUE_SIZE + lists * _LIST_SIZE + objects * _OBJECT_SIZE


def render_arguments(args: Sequence[Json], *, wrapped: bool = False) -> str:
    """Return the arguments of an invocation request as JSON text.

    Args:
        wrapped: Whether to put every value into a `{"value": …, "type_name": …}` object, as Orbit-RS does.

    Raises:
        SerializationError: An argument is not a JSON value. The message says which argument.
    """
    texts = simple_texts(args)
    if texts is not None:
        if wrapped:
            texts = [f'{{"value":{text},"type_name":"{_TYPE_NAME}"}}' for text in texts]
        return f"[{','.join(texts)}]"
    return _render(args, (), wrapped)


def render_named(args: Sequence[Json], names: Names) -> str:
    """Return arguments as JSON text that also records their names, if there are any. See `render_arguments`."""
    if not names or not args:
        return render_arguments(args)
    texts = simple_texts(args)
    if texts is None:
        return _render(args, names, False)
    texts[0] = f'{{"value":{texts[0]},"type_name":{_type_name_with(names)}}}'
    return f"[{','.join(texts)}]"


def size_without_names(text: str) -> int:
    """Return the size in bytes of a call's saved arguments, for checking against size limits.

    The saved text may also record the arguments' names. They are not counted.
    """
    names = re.search(_NAMES_IN_TEXT, text)
    added = 0 if names is None else len(names[0].encode()) + len('{"value":,]"}')
    return len(text.encode()) - added


@lru_cache(1_024)
def _type_name_with(names: Names) -> str:
    return encode_basestring(_NOTES + write_json([_note_with(names)]))


def _note_with(names: Names) -> Json:
    has_keywords = any(name.startswith(KEYWORD) for name in names)
    return [{"names": json_copy(names, "the name of an argument")}, None if has_keywords else []]


def _render(args: Sequence[Json], names: Names, wrapped: bool) -> str:
    values: list[Json] = []
    for position, arg in enumerate(args, 1):
        value = json_copy(arg, f"argument {position}")
        notes = detach(arg) if note_of(arg) else []
        kind = _NUMBER_NOTES if notes and isinstance(value, int | float) else _NOTES
        if names and position == 1:
            notes.insert(0, _note_with(names))
        if notes:
            value = {"value": value, "type_name": kind + write_json(notes)}
        elif wrapped or _is_wrapper(value):
            value = {"value": value, "type_name": _TYPE_NAME}
        values.append(value)
    return write_json(values)


def with_stamps(args: Sequence[Json], stamps: Sequence[str], names: Names = ()) -> str:
    """Return a call's arguments as JSON text, with a stamp embedded in each argument.

    A stamp records which classes wrote a value. `stamps` has one for each argument, in the same order. An empty string
    there removes any stamp that the argument already has.
    """
    values = list(args)
    for position, (arg, stamp) in enumerate(zip(args, stamps, strict=False)):
        if not isinstance(arg, bool | None) and (stamp or "stamp" in note_of(arg)):
            note = {name: item for name, item in note_of(arg).items() if name != "stamp"}
            values[position] = noted(arg, note | {"stamp": stamp} if stamp else note, Run(ARGUMENT))
    return render_named(values, names)


def split_stamps(text: str) -> tuple[str, list[str]]:
    """Split the JSON text of saved arguments into the text that users see, and the arguments' stamps.

    A stamp records which classes wrote a value.

    Returns:
        A pair. Its first item is a JSON array of the positional arguments, followed by one object with the keyword
        arguments if there are any. Its second item lists each argument's stamp, or is empty if no argument has one.
    """
    args = parse_arguments(text) if _NOTES in text else []
    stamps = [note_of(arg).get("stamp", "") for arg in args]
    names = names_of(args)
    if not names and not any(stamps):
        return text, []
    keywords = {name[1:]: arg for name, arg in zip(names, args, strict=False) if name.startswith(KEYWORD)}
    if keywords:
        args = [*args[: -len(keywords)], keywords]
    return with_stamps(args, [""] * len(args)), stamps if any(stamps) else []


def without_unknown_fields(text: str) -> str:
    """Return the text that arguments would have if their messages had no unknown fields, which no digest covers."""
    if f'{{\\"{UNKNOWN_FIELDS}\\":' not in text:
        return text
    args = parse_arguments(text)
    if not has_unknown(args):  # only a string has that word
        return text
    for arg in args:
        annotated = [part for _, part in parts_of(arg, skip_plain=True) if note_of(part)]
        for part in annotated:
            part.orbit_note = {name: item for name, item in note_of(part).items() if name != UNKNOWN_FIELDS}
        if note_of(arg) == {INSIDE: True} and not any(map(note_of, annotated[1:])):
            annotated[0].orbit_note = {}
    return render_named(args, names_of(args))


def hold_arguments(args: Sequence[Json]) -> tuple[Json, ...] | str:
    """Capture the arguments of a queued local call, so that the caller can no longer change them.

    Returns:
        A tuple of the values if all are immutable, or else their JSON text.

    Raises:
        SerializationError: An argument is not a JSON value. The message says which argument.
    """
    for position, arg in enumerate(args, 1):
        if (type(arg) is int and LOW < arg < HIGH) or (type(arg) is str and arg.isascii()):
            continue
        if type(arg) not in SCALARS:
            return render_arguments(args)
        json_copy(arg, f"argument {position}")  # only to check it
    return tuple(args)


def _is_wrapper(value: object) -> TypeGuard[dict[str, Json]]:
    return isinstance(value, dict) and value.keys() == _WRAPPER and isinstance(value["type_name"], str)
