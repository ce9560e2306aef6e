"""Convert actors' keys and references: to messages, and to the text in transaction messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from orbit_lite._base.kinds import check_kind
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.presence import build, domain, fields, one_of
from orbit_lite.errors import ConversionError
from orbit_lite.model import (
    AddressableReference,
    Int32Key,
    Int64Key,
    Key,
    KeyKind,
    NamespacedAddressableReference,
    NoKey,
    StringKey,
)
from orbit_proto.orbit.shared import (
    AddressableReferenceProto,
    KeyProto,
    NamespacedAddressableReferenceProto,
    NoKeyProto,
)

#: Actor type → the kind of its keys. Transaction messages carry keys as text, without their kind.
KeyKinds: TypeAlias = Callable[[str], KeyKind]


def always_string(addressable_type: str) -> KeyKind:
    """Return KeyKind.STRING for every actor type. This is the default for a receiver that does not know the types."""
    return KeyKind.STRING


class KeyConverter(Converter[Key, KeyProto]):
    """Converts between Key and the protobuf type KeyProto. An unset oneof is an error, not NoKey."""

    @staticmethod
    def to_proto(value: Key) -> KeyProto:
        match value:
            case StringKey():
                return build(KeyProto, string_key=value.key)
            case Int32Key():
                return build(KeyProto, int32_key=value.key)
            case Int64Key():
                return build(KeyProto, int64_key=value.key)
            case NoKey():
                return build(KeyProto, no_key=build(NoKeyProto))
        raise ConversionError("key", f"expected a Key, found {type(value).__name__}")

    @staticmethod
    def from_proto(proto: KeyProto) -> Key:
        try:
            return one_of(fields(proto), "key", _KEYS)
        except KeyError:
            check_kind("proto", proto, KeyProto)
            raise


def _no_key(proto: NoKeyProto) -> NoKey:
    fields(proto)
    return NoKey()


_KEYS: dict[str, Callable[..., Key]] = {
    "string_key": lambda value: domain("", StringKey, value),
    "int32_key": lambda value: domain("", Int32Key, value),
    "int64_key": lambda value: domain("", Int64Key, value),
    "no_key": _no_key,
}


class AddressableReferenceConverter(
    Converter[AddressableReference, AddressableReferenceProto], checked="addressable_type"
):
    """Converts between AddressableReference and the protobuf type AddressableReferenceProto."""


class NamespacedAddressableReferenceConverter(
    Converter[NamespacedAddressableReference, NamespacedAddressableReferenceProto]
):
    """Converts between NamespacedAddressableReference and the protobuf type NamespacedAddressableReferenceProto."""

    reference = Field("addressable_reference")


class ReferenceTextConverter:
    """Converts an actor's reference to and from the two text fields, type and key, of a transaction message.

    The text does not show the key's kind. StringKey("42"), Int32Key(42) and Int64Key(42) have the same text, and so
    have StringKey("no-key") and NoKey. So `from_text` takes the function `key_kinds`, which returns the kind of key
    that an actor type uses.
    """

    @staticmethod
    def to_text(value: AddressableReference) -> tuple[str, str]:
        try:
            return value.addressable_type, str(value.key)
        except AttributeError:
            check_kind("value", value, AddressableReference)
            raise

    @staticmethod
    def from_text(
        type_text: str,
        key_text: str,
        key_kinds: KeyKinds = always_string,
        *,
        type_field: str = "actor_type",
        key_field: str = "actor_key",
    ) -> AddressableReference:
        """Return the actor that a type and a key in text form stand for. Raises ConversionError.

        Args:
            key_kinds: returns the kind of key that an actor type has.
            type_field: the name of the type's field, for errors.
            key_field: the name of the key's field, for errors.
        """
        if not type_text:
            raise ConversionError(type_field, "missing")
        key = domain(key_field, Key.parse, key_text, key_kinds(type_text))
        return domain(type_field, AddressableReference, type_text, key)
