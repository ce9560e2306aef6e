"""The grpc-status-details-bin trailer: a google.rpc.Status with details of any message type.

This module declares the two messages privately, since rpc imports no generated code.

Our callers read a tuple of `StatusDetail`s from an error, and grpclib's a list of messages. `decoded` serves both.

For a class of betterproto's own plugin, a detail's `type_url` has the Python name.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import betterproto

from orbit_lite import codec
from orbit_lite.codec.plan import CLASSES, recorded_name
from orbit_lite.errors import SerializationError, Status
from orbit_lite.rpc.wire.serialization import Coded, decoder, encode

_TYPE_URL = "type.googleapis.com/"
#: Where betterproto keeps the package google.protobuf.
_WELL_KNOWN = "betterproto.lib.std."


@dataclass(frozen=True, slots=True)
class StatusDetail:
    """One encoded message that a server has attached to the status of a failed call.

    Attributes:
        type_url: ends with `/` and the message's full name.
        value: the message's bytes.
    """

    type_url: str
    value: bytes

    @property
    def type_name(self) -> str:
        """The message's full name."""
        return self.type_url.rpartition("/")[2]

    def __bytes__(self) -> bytes:
        return self.value


class _Decoded(StatusDetail):
    """A `StatusDetail` that also acts as its decoded message: in attributes, in `==` and in `isinstance`."""

    def __init__(self, detail: StatusDetail, message: object) -> None:
        super().__init__(detail.type_url, detail.value)
        vars(self).update(_detail=detail, _message=message)

    @property  # type: ignore[misc]  # it cannot be set
    def __class__(self) -> Any:
        return type(self._message)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)

    def __eq__(self, other: object) -> bool:
        return bool(other == (self._detail if isinstance(other, StatusDetail) else self._message))

    __hash__ = StatusDetail.__hash__

    def __repr__(self) -> str:
        return repr(self._message)

    def __copy__(self) -> _Decoded:
        return _Decoded(self._detail, copy.copy(self._message))

    def __reduce__(self) -> tuple[Any, ...]:
        return StatusDetail, (self.type_url, self.value)


class _Details(tuple[object, ...]):
    """A tuple of status details that also equals a list with the same items, since grpclib's callers expect a list."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return super().__eq__(tuple(other) if isinstance(other, list) else other)

    __ne__ = object.__ne__
    __hash__ = tuple.__hash__


@dataclass(eq=False, repr=False)
class _Any(betterproto.Message):
    type_url: str = betterproto.string_field(1)
    value: bytes = betterproto.bytes_field(2)


@dataclass(eq=False, repr=False)
class _Status(betterproto.Message):
    code: int = betterproto.int32_field(1)
    message: str = betterproto.string_field(2)
    details: list[_Any] = betterproto.message_field(3)  # noqa: RUF009  # betterproto's own form


def as_details(given: object) -> tuple[object, ...]:
    """Return a handler's status details as a tuple. The handler may pass None, a single detail, or a list."""
    return () if given is None else tuple(given) if isinstance(given, list | tuple) else (given,)


def encode_details(status: Status, message: str, details: Sequence[object]) -> bytes:
    """Return the bytes of a google.rpc.Status.

    A detail is a StatusDetail, anything with `type_url` and `value` (google.protobuf.Any), or a generated
    message. Raises SerializationError for anything else.
    """
    return codec.encode(_Status(code=int(status), message=message, details=[_pack(detail) for detail in details]))


def decode_details(data: bytes) -> tuple[StatusDetail, ...]:
    """Return the details in an encoded google.rpc.Status.

    Invalid bytes give an empty tuple and no error, since the call has failed anyway.
    """
    try:
        status = codec.decode(_Status, data)
    except SerializationError:
        return ()
    return tuple(StatusDetail(detail.type_url, detail.value) for detail in status.details)


def _pack(detail: object) -> _Any:
    type_url, value = getattr(detail, "type_url", None), getattr(detail, "value", None)
    if isinstance(type_url, str) and isinstance(value, bytes):
        return _Any(type_url=type_url, value=value)
    return _Any(type_url=_url_of(type(detail)), value=encode(detail, type(detail)))


def _url_of(cls: Any) -> str:
    if (pool := _pool_of(cls)) is not None and cls in pool.type_to_url:
        return str(pool.type_to_url[cls])
    if name := recorded_name(cls):
        return f"{_TYPE_URL}{name}"
    if not issubclass(cls, betterproto.Message):
        raise SerializationError(f"status detail of type {cls.__name__}: must be a generated message or a StatusDetail")
    # betterproto's own plugin records no name, but it names modules after their packages.
    return _TYPE_URL + f"{cls.__module__}.{cls.__name__}".removeprefix(_WELL_KNOWN)


def _pool_of(cls: object) -> Any:
    """Return betterproto2's registry of message classes from the module that defines `cls`, or None."""
    return getattr(sys.modules.get(getattr(cls, "__module__", "")), "default_message_pool", None)


def decoded(details: Sequence[Any], reply_type: object) -> tuple[object, ...]:
    """Decode each status detail whose message class is imported. The other details stay as they are.

    A decoded detail acts both as a `StatusDetail` and as its message. If several protobuf libraries have the class, the
    library of `reply_type` is preferred.
    """
    if isinstance(reply_type, Coded):  # a synchronous stub gives `Reply.FromString`
        reply_type = getattr(reply_type.read, "__self__", None)
    found = list(details)
    for index, detail in enumerate(details):
        if (cls := _class_of(detail, reply_type)) is not None:
            with suppress(SerializationError):
                found[index] = _Decoded(detail, decoder(cls)(detail.value))
    return _Details(found)


def _class_of(detail: StatusDetail, reply_type: object) -> Any:
    name, google = detail.type_name, None
    if (pool := _pool_of(reply_type)) is not None and detail.type_url in pool.url_to_type:
        return pool.url_to_type[detail.type_url]
    if (symbols := sys.modules.get("google.protobuf.symbol_database")) is not None:
        with suppress(KeyError):
            google = symbols.Default().GetSymbol(name)
    path, _, last = name.rpartition(".")
    module = sys.modules.get(_WELL_KNOWN + path) or sys.modules.get(path)
    ours = CLASSES.get(name) or getattr(module, "__dict__", {}).get(last)
    if not (isinstance(ours, type) and issubclass(ours, betterproto.Message)):
        return google
    return google if google and hasattr(reply_type, "DESCRIPTOR") else ours
