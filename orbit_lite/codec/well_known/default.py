"""The well-known types for modules that were generated without `--unset none`.

Reading an unset member of this module's `Value` raises AttributeError. `Struct`, `ListValue` and `Any` have their own
classes here, because they can contain such a `Value`. All other classes are those of `orbit_lite.codec.well_known`.
"""

# Their fields hold our classes, where those of the bases hold betterproto's.
# mypy: disable-error-code="assignment"

from __future__ import annotations

from collections.abc import Iterator
from typing import Self, TypeVar, overload

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import DecodeError
from orbit_lite.codec.field_masks import Merger, tree_of
from orbit_lite.codec.generated import enum, field
from orbit_lite.codec.plan import CLASSES, names_apart, plan_of
from orbit_lite.codec.redaction import Redacted, can_hold_secret
from orbit_lite.codec.well_known.bases import PlainDict, PlainJson, WellKnown, class_named, full_name_of, well_known
from orbit_lite.errors import quote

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
    "NullValue",
    "StringValue",
    "Struct",
    "Timestamp",
    "UInt32Value",
    "UInt64Value",
    "Value",
]

M = TypeVar("M", bound=betterproto.Message)

_URL_PREFIX = "type.googleapis.com/"


@well_known("Any")
class Any(WellKnown, pb.Any):
    """A message of any type, as its bytes and the URL of its type."""

    type_url: str = field(1, "string", empty="")
    value: bytes = field(2, "bytes", empty=b"")

    @classmethod
    def pack(cls, message: betterproto.Message) -> Self:
        """Return an Any that holds the message.

        Raises:
            TypeError: its class does not know its name in the .proto file.
            EncodeError: it cannot be encoded.
        """
        return cls(_URL_PREFIX + full_name_of(type(message)), encode(message))

    @overload
    def unpack(self) -> betterproto.Message: ...

    @overload
    def unpack(self, cls: type[M]) -> M: ...

    def unpack(self, cls: type[betterproto.Message] | None = None) -> betterproto.Message:
        """Return the message that this Any holds.

        Args:
            cls: the class that you expect. Without it, any well-known type or imported generated class is found.

        Raises:
            DecodeError: it holds a message of another or an unknown type, or broken bytes.
        """
        name = self.type_url.rpartition("/")[2]
        if cls is None:
            cls = class_named(name, nullable=plan_of(type(self)).nullable)
        elif full_name_of(cls) != name:
            raise DecodeError("Any.type_url", 0, f"it holds {quote(name)!r}, and not {full_name_of(cls)}")
        if cls is None:
            raise DecodeError("Any.type_url", 0, f"no class of {quote(name)!r} has been imported")
        return decode(cls, self.value)

    def _is_secret(self) -> bool:
        """Return whether the bytes are those of an imported class that can hold a secret."""
        cls = CLASSES.get(str(self.type_url).rpartition("/")[2])
        return cls is not None and can_hold_secret(cls)

    def __repr__(self) -> str:
        if self._is_secret():
            return f"{type(self).__name__}(type_url={self.type_url!r}, value={Redacted(self.value)!r})"
        return super().__repr__()

    def __rich_repr__(self) -> Iterator[tuple[str, object, object]]:
        for name, value, default in super().__rich_repr__():
            yield name, Redacted(value) if name == "value" and self._is_secret() else value, default


@well_known("Empty")
class Empty(WellKnown, pb.Empty):
    """A message without fields."""


@well_known("FieldMask")
class FieldMask(WellKnown, pb.FieldMask):
    """The paths of some fields, such as `user.display_name`."""

    paths: list[str] = field(1, "string", empty=list)

    def check(self, cls: type[betterproto.Message]) -> None:
        """Raise ConversionError unless each path names a field of `cls`. A handler's caller gets INVALID_ARGUMENT."""
        tree_of(self.paths, cls)

    def apply(
        self, source: M, destination: M, *, replace_message_field: bool = False, replace_repeated_field: bool = False
    ) -> None:
        """Copy the fields that the paths name from `source` to `destination`, as google.protobuf's `MergeMessage` does.

        Args:
            replace_message_field: whether a sub-message replaces that of `destination`, and is not merged into it.
            replace_repeated_field: whether a list or map replaces that of `destination`, and is not added to it.

        Raises:
            ConversionError: as `check`. After any error, `destination` is unchanged.
            TypeError: the two messages have different types.
        """
        if not isinstance(source, type(destination)) and not isinstance(destination, type(source)):
            expected, found = names_apart(type(destination), type(source))
            raise TypeError(f"the source must be {expected}, like the destination, and not {found}")
        tree = tree_of(self.paths, type(source) if isinstance(destination, type(source)) else type(destination))
        Merger(replace_message_field, replace_repeated_field).merge(tree, source, destination)


@enum("google.protobuf.NullValue")
class NullValue(pb.NullValue):
    """The null of a Value."""

    NULL_VALUE = 0
    _ = 0  # betterproto's name


@well_known("Struct")
class Struct(PlainDict, pb.Struct):
    """A JSON object. `from_dict` and `to_dict` convert it from and to a dict."""

    fields: dict[str, Value] = field(1, "map", map_types=("string", "message"), empty=dict)


@well_known("ListValue")
class ListValue(PlainJson, pb.ListValue):
    """A JSON array. `from_dict` and `to_dict` convert it from and to a list."""

    values: list[Value] = field(1, "message", empty=list)


@well_known("Value")
class Value(PlainJson, pb.Value):
    """A JSON value. `from_dict` and `to_dict` convert it from and to Python's."""

    null_value: NullValue = field(1, "enum", group="kind")
    number_value: float = field(2, "double", group="kind")
    string_value: str = field(3, "string", group="kind")
    bool_value: bool = field(4, "bool", group="kind")
    struct_value: Struct = field(5, "message", group="kind")
    list_value: ListValue = field(6, "message", group="kind")


# In a field, the following types are Python's values. The classes are for requests, replies and the content of an Any.


@well_known("Timestamp")
class Timestamp(WellKnown, pb.Timestamp):
    """A time since 1970, as a message."""

    seconds: int = field(1, "int64", empty=0)
    nanos: int = field(2, "int32", empty=0)


@well_known("Duration")
class Duration(WellKnown, pb.Duration):
    """A span of time, as a message."""

    seconds: int = field(1, "int64", empty=0)
    nanos: int = field(2, "int32", empty=0)


@well_known("BoolValue")
class BoolValue(WellKnown, pb.BoolValue):
    """A value of the type `bool`, as a message."""

    value: bool = field(1, "bool", empty=False)


@well_known("BytesValue")
class BytesValue(WellKnown, pb.BytesValue):
    """A value of the type `bytes`, as a message."""

    value: bytes = field(1, "bytes", empty=b"")


@well_known("DoubleValue")
class DoubleValue(WellKnown, pb.DoubleValue):
    """A value of the type `double`, as a message."""

    value: float = field(1, "double", empty=0.0)


@well_known("FloatValue")
class FloatValue(WellKnown, pb.FloatValue):
    """A value of the type `float`, as a message."""

    value: float = field(1, "float", empty=0.0)


@well_known("Int32Value")
class Int32Value(WellKnown, pb.Int32Value):
    """A value of the type `int32`, as a message."""

    value: int = field(1, "int32", empty=0)


@well_known("Int64Value")
class Int64Value(WellKnown, pb.Int64Value):
    """A value of the type `int64`, as a message."""

    value: int = field(1, "int64", empty=0)


@well_known("StringValue")
class StringValue(WellKnown, pb.StringValue):
    """A value of the type `string`, as a message."""

    value: str = field(1, "string", empty="")


@well_known("UInt32Value")
class UInt32Value(WellKnown, pb.UInt32Value):
    """A value of the type `uint32`, as a message."""

    value: int = field(1, "uint32", empty=0)


@well_known("UInt64Value")
class UInt64Value(WellKnown, pb.UInt64Value):
    """A value of the type `uint64`, as a message."""

    value: int = field(1, "uint64", empty=0)
