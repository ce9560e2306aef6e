"""What generated modules call. Users commit those modules, so each call that a release wrote must keep working."""

from __future__ import annotations

import dataclasses
import warnings
from abc import ABC
from collections.abc import AsyncIterable, Callable, Collection, Mapping
from typing import Any, TypeVar, dataclass_transform

from orbit_lite.codec.message import Message
from orbit_lite.codec.plan import CLASSES, UNSET, DescribedField
from orbit_lite.codec.stub import ServiceStub

__all__ = ["Message", "MetadataLike", "ServiceBase", "ServiceStub", "deprecated", "enum", "field", "message"]

T = TypeVar("T")
MetadataLike = Mapping[str, str | bytes] | Collection[tuple[str, str | bytes]]


@dataclass_transform(eq_default=False)
def message(full_name: str) -> Callable[[type[T]], type[T]]:
    """Make a subclass of Message a dataclass that knows its name in the .proto file."""

    def declare(cls: Any) -> Any:
        cls._full_name = full_name
        # Most of a dataclass's time to import goes into its `__init__`, and into a docstring from the signature.
        cls.__doc__ = cls.__doc__ or full_name
        CLASSES[full_name] = cls
        return dataclasses.dataclass(init=False, eq=False, repr=False)(cls)

    return declare


def field(number: int, kind: str, **options: Any) -> Any:
    """Declare a field, as betterproto's functions do. options: those of `DescribedField`."""
    metadata = DescribedField(number, kind, **options)
    return dataclasses.field(default=None if metadata.optional else UNSET, metadata={"betterproto": metadata})


def enum(full_name: str, names: Mapping[str, str] = {}, former: Mapping[str, int] = {}) -> Callable[[type[T]], type[T]]:
    """Tell an enum its names in the .proto file.

    names: those that differ, by member. former: what betterproto's generator called a number, as saved JSON may.
    """

    def declare(cls: Any) -> Any:
        members = cls._member_map_
        readable = {name: cls(number) for name, number in former.items()} | members
        readable |= {proto_name: members[name] for name, proto_name in names.items()}
        for attribute, value in (("_full_name", full_name), ("_proto_names", names), ("_by_json_name", readable)):
            type.__setattr__(cls, attribute, value)  # its metaclass refuses assignments
        return cls

    return declare


def deprecated(name: str) -> None:
    """Warn that a deprecated message, field or method is used."""
    warnings.warn(f"{name} is deprecated", DeprecationWarning, stacklevel=2)


class ServiceBase(ABC):  # noqa: B024  # as betterproto's, so that users' services can have abstract methods
    """The base of services. Unlike betterproto's it does not import grpclib's server, and closes streaming methods."""

    async def _call_rpc_handler_server_stream(self, handler: Callable[[Any], Any], stream: Any, request: Any) -> None:
        replies = handler(request)
        if not isinstance(replies, AsyncIterable):  # a method without `yield`, such as one that only raises
            replies = await replies
            if replies is None:
                return
        try:
            async for reply in replies:
                await stream.send_message(reply)
        finally:
            if hasattr(replies, "aclose"):
                await replies.aclose()
