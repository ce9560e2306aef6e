"""Find the extensions of a message class, for JSON, the text format and Hypothesis.

A generated class has the extensions whose modules are imported. A class of a DescriptorPool has those of its pool.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import CodecLimits
from orbit_lite.codec.plan import FieldPlan, is_sent, plan_of, raw_state
from orbit_lite.codec.wire import split_fields


class KnownExtension:
    """The declaration of an extension.

    Args:
        make_holder: returns a message class whose only field, `value`, is declared like the extension.

    Attributes:
        key: the extension's name in JSON and in the text format: its full name in square brackets.
    """

    def __init__(self, full_name: str, number: int, make_holder: Callable[[], Any]) -> None:
        self.key = f"[{full_name}]"
        self.number = number
        self._make_holder = make_holder

    @cached_property
    def holder(self) -> Any:
        return self._make_holder()

    @cached_property
    def field(self) -> FieldPlan:
        """The plan of the holder's field, with the key as each of its names."""
        return dataclasses.replace(
            plan_of(self.holder).fields[0], name=self.key, proto_name=self.key, json_name=self.key
        )

    def encode(self, value: object) -> bytes:
        """Return a value as it stands among a message's unknown fields. Raises EncodeError."""
        holder, _ = plan_of(self.holder).new()
        holder.value = value
        return encode(holder)


#: The extensions of the generated modules that this process has imported: by the extended message, and then by key.
IMPORTED: dict[str, dict[str, KnownExtension]] = {}


def full_name_of(cls: type) -> str:
    """Return the name of a class in its .proto file, or "" if the class does not know it."""
    if vars(pb).get(cls.__name__) is cls:
        return f"google.protobuf.{cls.__name__}"
    return getattr(cls, "_full_name", "")


def known_extensions(cls: Any) -> Mapping[str, KnownExtension]:
    """Return the extensions of a message class by their keys."""
    found = cls._pool_extensions if hasattr(cls, "_pool_extensions") else IMPORTED.get(full_name_of(cls))
    if not found:
        return {}
    taken = {field.number for field in plan_of(cls).fields}  # a later schema may have made the extension a field
    # Another thread may import a module meanwhile, hence the copy.
    return {key: extension for key, extension in found.copy().items() if extension.number not in taken}


def read_extensions(cls: Any, unknown: bytes, limits: CodecLimits) -> tuple[list[tuple[FieldPlan, Any]], bytes]:
    """Decode the extensions among the unknown fields of a decoded message.

    Returns:
        The field and the value of each extension that is set, and the fields that remain unknown.

    Raises:
        DecodeError: the value of an extension is invalid.
        ValueError: two extensions have the number of a value.
    """
    by_number: dict[int, list[KnownExtension]] = {}
    for extension in known_extensions(cls).values():
        by_number.setdefault(extension.number, []).append(extension)
    if not by_number:
        return [], unknown
    encoded: dict[int, list[bytes]] = {}
    rest = []
    for tag, head, body in split_fields(bytes(unknown), limits.max_depth):
        if tag >> 3 in by_number:
            encoded.setdefault(tag >> 3, []).append(head + body)
        else:
            rest.append(head + body)
    values = []
    for number in sorted(encoded):
        extension, *rivals = by_number[number]
        if rivals:
            raise ValueError(f"{extension.key} and {rivals[0].key} both have the number {number}; import only one")
        holder = decode(extension.holder, b"".join(encoded[number]), limits=limits)
        rest.append(holder._unknown_fields)
        value = raw_state(holder).get("value")
        if is_sent(extension.field, value):
            values.append((extension.field, value))
    return values, b"".join(rest)
