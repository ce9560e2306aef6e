"""Convert the messages of an actor stream (orbit.shared.MessageProto)."""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite._base.kinds import check_kind
from orbit_lite.converters.derived import Converter
from orbit_lite.converters.keys import AddressableReferenceConverter
from orbit_lite.converters.nodes import NodeIdConverter
from orbit_lite.converters.presence import build, each, fields, int32, int64, one_of, optional, required, text
from orbit_lite.errors import ConversionError
from orbit_lite.model import (
    Content,
    ErrorContent,
    InfoRequest,
    InfoResponse,
    InvocationError,
    InvocationReason,
    InvocationRequest,
    InvocationResponse,
    JsonText,
    Message,
    RoutedUnicast,
    Target,
    Unicast,
)
from orbit_proto.orbit import shared


class InvocationReasonConverter:
    """Converts between InvocationReason and the protobuf type InvocationReasonProto.

    An unknown number is read as INVOCATION (a new call), as Orbit-RS does. The converters of all other enums refuse
    unknown numbers. Accepting them is harmless here. At worst, a re-routed message is mistaken for a new call, and even
    then its field `attempts` still counts its hops.
    """

    @staticmethod
    def to_proto(value: InvocationReason) -> shared.InvocationReasonProto:
        try:
            return shared.InvocationReasonProto(value.value)
        except AttributeError:
            check_kind("value", value, InvocationReason)
            raise

    @staticmethod
    def from_proto(proto: shared.InvocationReasonProto | int) -> InvocationReason:
        return InvocationReason.REROUTED if proto == InvocationReason.REROUTED.value else InvocationReason.INVOCATION


class MessageTargetConverter:
    """Converts between Target and the protobuf type MessageTargetProto.

    A routed target without any node in its path is an error.
    """

    @staticmethod
    def to_proto(value: Target) -> shared.MessageTargetProto:
        match value:
            case Unicast(target):
                node = None if target is None else NodeIdConverter.to_proto(target)
                return build(
                    shared.MessageTargetProto, unicast_target=build(shared.MessageTargetProtoUnicast, target=node)
                )
            case RoutedUnicast(path):
                _check_path(path)
                routed = build(
                    shared.MessageTargetProtoRoutedUnicast, target=[NodeIdConverter.to_proto(node) for node in path]
                )
                return build(shared.MessageTargetProto, routed_unicast_target=routed)

    @staticmethod
    def from_proto(proto: shared.MessageTargetProto) -> Target:
        try:
            return one_of(fields(proto), "target", _TARGETS)
        except KeyError:
            check_kind("proto", proto, shared.MessageTargetProto)
            raise


def _unicast(proto: shared.MessageTargetProtoUnicast) -> Unicast:
    # Orbit-RS sends no node when it answers a peer that did not identify itself.
    return Unicast(optional(fields(proto), "target", NodeIdConverter.from_proto))


def _routed_unicast(proto: shared.MessageTargetProtoRoutedUnicast) -> RoutedUnicast:
    path = each(fields(proto), "target", NodeIdConverter.from_proto)
    _check_path(path)
    return RoutedUnicast(path)


def _check_path(path: tuple[object, ...]) -> None:
    if not path:
        raise ConversionError("target", "missing: the path is empty")


_TARGETS: dict[str, Callable[..., Target]] = {"unicast_target": _unicast, "routed_unicast_target": _routed_unicast}


class InvocationRequestConverter:
    """Converts between InvocationRequest and the protobuf type InvocationRequestProto.

    The call's arguments are copied as JSON text. They are parsed only later, when the actor is called.
    """

    @staticmethod
    def to_proto(value: InvocationRequest) -> shared.InvocationRequestProto:
        try:
            return build(
                shared.InvocationRequestProto,
                reference=AddressableReferenceConverter.to_proto(value.reference),
                method=value.method,
                arguments=_text("arguments", value.arguments),
                reason=InvocationReasonConverter.to_proto(value.reason),
            )
        except AttributeError:
            check_kind("value", value, InvocationRequest)
            raise

    @staticmethod
    def from_proto(proto: shared.InvocationRequestProto) -> InvocationRequest:
        try:
            state = fields(proto)
            return InvocationRequest(
                required(state, "reference", AddressableReferenceConverter.from_proto),
                text(state, "method"),
                text(state, "arguments"),
                InvocationReasonConverter.from_proto(int32(state, "reason")),
            )
        except KeyError:
            check_kind("proto", proto, shared.InvocationRequestProto)
            raise


class ConnectionInfoResponseConverter(Converter[InfoResponse, shared.ConnectionInfoResponseProto]):
    """Converts between InfoResponse and ConnectionInfoResponseProto, which is also the reply of GetConnectionInfo."""


class MessageContentConverter:
    """Converts between Content and the protobuf type MessageContentProto. An unset oneof is an error."""

    @staticmethod
    def to_proto(value: Content) -> shared.MessageContentProto:
        match value:
            case InvocationRequest():
                return build(shared.MessageContentProto, invocation_request=InvocationRequestConverter.to_proto(value))
            case InvocationResponse(result):
                response = build(shared.InvocationResponseProto, value=_text("value", result))
                return build(shared.MessageContentProto, invocation_response=response)
            case InvocationError(description, platform):
                error = build(shared.InvocationResponseErrorProto, description=description, platform=platform)
                return build(shared.MessageContentProto, invocation_response_error=error)
            case ErrorContent(description):
                return build(shared.MessageContentProto, error=build(shared.ErrorProto, description=description))
            case InfoRequest():
                return build(shared.MessageContentProto, info_request=build(shared.ConnectionInfoRequestProto))
            case InfoResponse():
                return build(shared.MessageContentProto, info_response=ConnectionInfoResponseConverter.to_proto(value))

    @staticmethod
    def from_proto(proto: shared.MessageContentProto) -> Content:
        try:
            return one_of(fields(proto), "content", _CONTENTS)
        except KeyError:
            check_kind("proto", proto, shared.MessageContentProto)
            raise


def _text(name: str, value: JsonText) -> str:
    try:
        return value if isinstance(value, str) else value.decode()
    except UnicodeDecodeError as error:
        raise ConversionError(name, f"not UTF-8: {error.reason}") from error


def _info_request(proto: shared.ConnectionInfoRequestProto) -> InfoRequest:
    fields(proto)
    return InfoRequest()


def _invocation_error(proto: shared.InvocationResponseErrorProto) -> InvocationError:
    state = fields(proto)
    return InvocationError(text(state, "description"), text(state, "platform"))


_CONTENTS: dict[str, Callable[..., Content]] = {
    "error": lambda proto: ErrorContent(text(fields(proto), "description")),
    "info_request": _info_request,
    "info_response": ConnectionInfoResponseConverter.from_proto,
    "invocation_request": InvocationRequestConverter.from_proto,
    "invocation_response": lambda proto: InvocationResponse(text(fields(proto), "value")),
    "invocation_response_error": _invocation_error,
}


class MessageConverter:
    """Converts between Message and the protobuf type MessageProto.

    Source and target are optional; the content is required.
    """

    @staticmethod
    def to_proto(value: Message) -> shared.MessageProto:
        try:
            return build(
                shared.MessageProto,
                message_id=value.message_id,
                source=None if value.source is None else NodeIdConverter.to_proto(value.source),
                target=None if value.target is None else MessageTargetConverter.to_proto(value.target),
                content=MessageContentConverter.to_proto(value.content),
                attempts=value.attempts,
            )
        except AttributeError:
            check_kind("value", value, Message)
            raise

    @staticmethod
    def from_proto(proto: shared.MessageProto) -> Message:
        try:
            state = fields(proto)
            return Message(
                int64(state, "message_id"),
                required(state, "content", MessageContentConverter.from_proto),
                optional(state, "source", NodeIdConverter.from_proto),
                optional(state, "target", MessageTargetConverter.from_proto),
                int64(state, "attempts"),
            )
        except KeyError:
            check_kind("proto", proto, shared.MessageProto)
            raise
