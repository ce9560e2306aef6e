"""Messages of any library, as bytes."""

from __future__ import annotations

from dataclasses import dataclass

import betterproto
import pytest
from grpclib.const import Cardinality as GrpclibCardinality

from orbit_lite.errors import SerializationError
from orbit_lite.rpc.method import Cardinality, Method
from orbit_lite.rpc.wire.serialization import decoder, encode


@dataclass(eq=False, repr=False)
class Note(betterproto.Message):
    text: str = betterproto.string_field(1)


class Foreign:
    """A message class of another library: it serializes itself."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def SerializeToString(self) -> bytes:  # noqa: N802  # the name that google.protobuf gave it
        if self.data == b"bad":
            raise RuntimeError("cannot")
        return self.data

    @classmethod
    def FromString(cls, data: bytes) -> Foreign:  # noqa: N802
        if data == b"bad":
            raise RuntimeError("cannot")
        return cls(data)


@pytest.mark.parametrize(
    ("cardinality", "unary"),
    [
        (Cardinality.UNARY_UNARY, True),
        (Cardinality.UNARY_STREAM, False),
        (Cardinality.STREAM_UNARY, False),
        (Cardinality.STREAM_STREAM, False),
    ],
)
def test_a_method_knows_its_shape(cardinality: Cardinality, unary: bool) -> None:
    method = Method.of("/s/M", cardinality, Note, Foreign)
    assert method.is_unary is unary
    assert method.client_streaming is cardinality.client_streaming
    assert method.server_streaming is cardinality.server_streaming
    assert Method.of("/s/M", GrpclibCardinality[cardinality.name], Note, Foreign) is method


def test_betterproto_messages_go_through_the_codec() -> None:
    data = encode(Note(text="zwölf"), Note)
    assert data == b"\x0a\x06zw\xc3\xb6lf"
    message = decoder(Note)(data)
    assert isinstance(message, Note)
    assert message.text == "zwölf"


def test_other_messages_serialize_themselves() -> None:
    assert encode(Foreign(b"x"), Foreign) == b"x"
    message = decoder(Foreign)(b"y")
    assert isinstance(message, Foreign)
    assert message.data == b"y"


def test_bytes_that_are_no_message_raise_a_serialization_error() -> None:
    for kind, data in ((Note, b"\x0a\xff"), (Foreign, b"bad")):
        with pytest.raises(SerializationError):
            decoder(kind)(data)


def test_a_message_that_cannot_be_written_raises_a_serialization_error() -> None:
    with pytest.raises(SerializationError, match="Foreign cannot be written"):
        encode(Foreign(b"bad"), Foreign)


def test_a_message_of_another_type_is_refused_before_anything_is_sent() -> None:
    method = Method.of("/s/M", Cardinality.UNARY_UNARY, Note, Foreign)
    with pytest.raises(SerializationError, match="must be Note, not Foreign"):
        method.encode_request(Foreign(b""))
    with pytest.raises(SerializationError, match="must be Foreign, not Note"):
        encode(Note(), method.reply_type)


def test_messages_of_any_kind_may_stay_bytes() -> None:
    method = Method.of("/s/M", Cardinality.UNARY_UNARY, bytes, bytes)
    assert method.encode_request(b"\xff") == b"\xff"
    assert decoder(bytes)(b"\xff") == b"\xff"
    with pytest.raises(SerializationError, match="must be bytes, not str"):
        method.encode_request("x")
