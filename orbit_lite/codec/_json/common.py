"""Shared by the JSON reader and writer: the error, the types, and names for error messages."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.descriptors import WELL_KNOWN, DescriptorError
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.errors import SerializationError, quote

__all__ = [
    "MAX_DEPTH",
    "WRAPPERS",
    "Json",
    "JsonError",
    "Types",
    "class_of_url",
    "hint",
    "member",
    "name_of",
    "shown",
    "too_deep",
]

Json: TypeAlias = Any  # dict[str, Json] | list[Json] | str | int | float | bool | None

#: Full name → class of a message in an Any, such as DescriptorPool.message. Raises LookupError or DescriptorError for
#: unknown names.
Types = Callable[[str], type[betterproto.Message]]

#: Messages inside messages, the outermost one counted, as in google.protobuf's JSON.
MAX_DEPTH = 100

#: Messages that JSON shows as their single value, and the kind of that value.
WRAPPERS = {cls: kind for cls in WELL_KNOWN.values() if (kind := cls.__name__.removesuffix("Value").lower()) in SCALARS}
#: All messages that JSON shows as their only field.
BARE = (*WRAPPERS, pb.ListValue, pb.Struct)


class JsonError(SerializationError):
    """JSON that does not fit the message, or a message that JSON cannot show.

    path: the place in the JSON, such as `$.operations[2].operationId`; `$` is the whole value.
    """

    orb_code = "ORB-1507"

    def __init__(self, path: str, problem: str, **context: object) -> None:
        super().__init__(f"{path}: {problem}", **context)  # type: ignore[arg-type]  # the same keywords
        self.path = path
        self.problem = problem


def class_of_url(url: str, types: Types, path: str) -> type[Any]:
    """Return the class of the message in an Any with this type URL. Raises JsonError."""
    _, slash, name = url.rpartition("/")
    if not slash or not name:
        raise JsonError(path, f'"{quote(url, 50)}" is not a type URL such as type.googleapis.com/package.Message')
    try:
        return types(name)
    except (DescriptorError, LookupError):
        raise JsonError(path, f'no message "{quote(name, 80)}" is known here') from None


def name_of(cls: Any) -> str:
    """Return the full name of a message or enum class, or the Python name of a generated class."""
    name: str = getattr(cls, "_full_name", cls.__name__)
    return name


def shown(name: object) -> str:
    """Return the name of a JSON member as text for a path, on one line."""
    return quote(name if isinstance(name, str) else repr(name), 80)


def member(path: str, name: object) -> str:
    """Return the path of a map entry."""
    return f'{path}["{shown(name)}"]'


def hint(name: object, known: Iterable[str]) -> str:
    """Return a hint with the closest known name, or with all names when they are few."""
    known = list(dict.fromkeys(known))
    if close := difflib.get_close_matches(str(name)[:100], known, 1):
        return f"; did you mean {close[0]}?"
    return f"; it has {', '.join(known) or 'none'}" if len(known) <= 12 else ""


def too_deep(path: str) -> JsonError:
    return JsonError(path[:200], f"nested deeper than {MAX_DEPTH} messages")
