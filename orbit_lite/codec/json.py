"""Convert messages to protobuf's canonical JSON and back. The command line reads and prints it.

JSON here means the values of the standard library's json module: dict, list, str, int, float, bool, None.

Classes from betterproto's own generator lack the .proto spelling of names that it changed: enum members appear without
the prefix that it removes, and the JSON name of a field is derived from its Python name. Our classes read these, too.

Source: https://protobuf.dev/programming-guides/json/.
"""

from __future__ import annotations

from typing import TypeVar

import betterproto

from orbit_lite.codec._json.messages import Json, JsonError, Types, known_class
from orbit_lite.codec._json.reader import Reader
from orbit_lite.codec._json.writer import Writer

__all__ = ["Json", "JsonError", "Types", "from_json", "to_json"]

M = TypeVar("M", bound=betterproto.Message)


def to_json(message: betterproto.Message, *, defaults: bool = False, types: Types = known_class) -> Json:
    """Return the message as JSON: usually a dict, for some well-known types another value.

    An extension has the key `[full.name]` if its module is imported. Other unknown fields are omitted.

    Args:
        defaults: whether to include scalars, lists and maps that are not set.
        types: returns the class for the full name of a message in an Any.

    Raises:
        EncodeError: the message cannot be encoded.
        JsonError: the message can be encoded, but JSON cannot represent it.
    """
    return Writer(defaults, types, extensions=True).write(message)


def from_json(cls: type[M], value: Json, *, types: Types = known_class, ignore_unknown: bool = False) -> M:
    """Return the message of class `cls` that the JSON describes. Fields may have their JSON or their .proto names.

    `json.loads` silently keeps the last of two members with one name, so give it an `object_pairs_hook` for untrusted
    text.

    Args:
        types: returns the class for the full name of a message in an Any.
        ignore_unknown: whether to skip fields and enum values that the class lacks.

    Raises:
        JsonError: the value does not fit the class. The error says where, and what is wrong.
    """
    message: M = Reader(types, ignore_unknown=ignore_unknown).read(cls, value)
    return message
