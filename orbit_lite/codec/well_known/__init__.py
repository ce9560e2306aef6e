"""protobuf's well-known types, which follow the same rules as classes from `generate --unset none`.

    event = Event(data=Struct.from_dict({"plan": "pro"}), detail=Any.pack(Order(number=7)))

Each class derives from the class of the same name in `betterproto.lib.google.protobuf`. A field takes an instance of
either.
"""

# Their fields hold our classes, where those of the bases hold betterproto's.
# mypy: disable-error-code="assignment"

from __future__ import annotations

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.generated import NullableMessage, field
from orbit_lite.codec.message import plain_times
from orbit_lite.codec.values import NanoDatetime, NanoTimedelta
from orbit_lite.codec.well_known.bases import PlainDict, PlainJson, well_known
from orbit_lite.codec.well_known.default import Any as _DefaultAny
from orbit_lite.codec.well_known.default import (
    BoolValue,
    BytesValue,
    DoubleValue,
    Duration,
    Empty,
    FieldMask,
    FloatValue,
    Int32Value,
    Int64Value,
    NullValue,
    StringValue,
    Timestamp,
    UInt32Value,
    UInt64Value,
)

__all__ = [
    "Any",
    "BoolValue",
    "BytesValue",
    "DoubleValue",
    "Duration",
    "Empty",
    "FieldMask",
    "FloatValue",
    "Int32Value",
    "Int64Value",
    "ListValue",
    "NanoDatetime",
    "NanoTimedelta",
    "NullValue",
    "StringValue",
    "Struct",
    "Timestamp",
    "UInt32Value",
    "UInt64Value",
    "Value",
    "plain_times",
]


@well_known("Any")
class Any(_DefaultAny, NullableMessage):
    """A message of any type. `Any.pack(message)` makes an Any, and `unpack()` returns the message."""


@well_known("Struct")
class Struct(PlainDict, NullableMessage, pb.Struct):
    """A JSON object. `from_dict` and `to_dict` convert it from and to a dict."""

    fields: dict[str, Value] = field(1, "map", map_types=("string", "message"), empty=dict)


@well_known("ListValue")
class ListValue(PlainJson, NullableMessage, pb.ListValue):
    """A JSON array. `from_dict` and `to_dict` convert it from and to a list."""

    values: list[Value] = field(1, "message", empty=list)


@well_known("Value")
class Value(PlainJson, NullableMessage, pb.Value):
    """Any JSON value: null, a number, a string, a bool, an object or an array.

    The message has one field for each of these kinds, and the fields that are not set read as None. `from_dict` and
    `to_dict` convert the message from and to a plain Python value.
    """

    null_value: NullValue | None = field(1, "enum", group="kind", optional=True)
    number_value: float | None = field(2, "double", group="kind", optional=True)
    string_value: str | None = field(3, "string", group="kind", optional=True)
    bool_value: bool | None = field(4, "bool", group="kind", optional=True)
    struct_value: Struct | None = field(5, "message", group="kind", optional=True)
    list_value: ListValue | None = field(6, "message", group="kind", optional=True)
