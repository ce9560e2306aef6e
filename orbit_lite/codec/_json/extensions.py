"""Find the extensions of a message class, for JSON, the text format and Hypothesis.

A generated class has the extensions whose modules are imported. A class of a DescriptorPool has those of its pool.

If imported extensions share a name or a number, the one whose module is nearest to the message's module wins. Among
equally near extensions with one name, the last import wins. A number with two names stays an unknown field, with one
`RuntimeWarning`.
"""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Callable, Mapping
from itertools import takewhile
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite._base.caches import cached_property, lru_cache
from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import CodecLimits
from orbit_lite.codec.plan import FieldPlan, is_sent, plan_of, raw_state
from orbit_lite.codec.wire import split_fields


class KnownExtension:
    """The declaration of an extension.

    Args:
        make_holder: returns a message class whose only field, `value`, is declared like the extension.
        module: the name of the generated module that declares the extension, if there is one.

    Attributes:
        key: the extension's name in JSON and in the text format: its full name in square brackets.
    """

    def __init__(self, full_name: str, number: int, make_holder: Callable[[], Any], module: str = "") -> None:
        self.key = f"[{full_name}]"
        self.number = number
        self.module = module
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


#: The extensions of the generated modules that this process has imported, by the extended message. Lists only grow.
IMPORTED: dict[str, list[KnownExtension]] = {}


def full_name_of(cls: type) -> str:
    """Return the name of a class in its .proto file, or "" if the class does not know it."""
    if vars(pb).get(cls.__name__) is cls:
        return f"google.protobuf.{cls.__name__}"
    return getattr(cls, "_full_name", "")


def known_extensions(cls: Any) -> Mapping[str, KnownExtension]:
    """Return the extensions of a message class by their keys."""
    found = cls._pool_extensions.values() if hasattr(cls, "_pool_extensions") else IMPORTED.get(full_name_of(cls))
    return _choose_extensions(cls, tuple(found)) if found else {}


@lru_cache(maxsize=256)
def _choose_extensions(cls: Any, candidates: tuple[KnownExtension, ...]) -> Mapping[str, KnownExtension]:
    """Return extensions by their keys. Of those with one number or key, take the nearest to the module of the class.

    Two generated packages may hold the same message, each with its own extensions or its own versions of them.
    """

    def nearness(extension: KnownExtension) -> int:
        names = zip(extension.module.split("."), cls.__module__.split("."), strict=False)
        return len(list(takewhile(lambda pair: pair[0] == pair[1], names)))

    taken = {field.number for field in plan_of(cls).fields}  # a later schema may have made the extension a field
    nearest_last = sorted((extension for extension in candidates if extension.number not in taken), key=nearness)
    best = {extension.number: nearness(extension) for extension in nearest_last}
    return {extension.key: extension for extension in nearest_last if nearness(extension) == best[extension.number]}


@lru_cache(maxsize=256)
def _warn_once_of_rivals(first: str, second: str, number: int) -> None:
    text = f"{first} and {second} both have the number {number}, so JSON and text treat it as an unknown field"
    warnings.warn(text, RuntimeWarning, stacklevel=1)


def read_extensions(cls: Any, unknown: bytes, limits: CodecLimits) -> tuple[list[tuple[FieldPlan, Any]], bytes]:
    """Decode the extensions among the unknown fields of a decoded message.

    Returns:
        The field and the value of each extension that is set, and the fields that remain unknown.

    Raises:
        DecodeError: the value of an extension is invalid.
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
            _warn_once_of_rivals(extension.key, rivals[0].key, number)
            rest += encoded[number]
            continue
        holder = decode(extension.holder, b"".join(encoded[number]), limits=limits)
        rest.append(holder._unknown_fields)
        value = raw_state(holder).get("value")
        if is_sent(extension.field, value):
            values.append((extension.field, value))
    return values, b"".join(rest)
