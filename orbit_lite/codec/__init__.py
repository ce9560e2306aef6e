"""Encode and decode any betterproto message class, exactly as protobuf's specification says.

betterproto provides the dataclasses. Its runtime is not used: it accepts broken bytes and is slow. The codec reads each
class once (plan.py) and compiles two straight-line functions for it (encoder.py, decoder.py, compile.py).

    data = encode(message)
    message = decode(NodeInfoProto, data)

`orbit_lite.codec.json` and `orbit_lite.codec.text` convert the same messages to JSON and to the text format, and back.
`orbit_lite.codec.descriptors` builds message classes from descriptors. This package knows no particular message. It
does no input or output, except that `orbit_lite.codec.extensions.options_of` reads a generated package's descriptors.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.codec.binary import decode as decode
    from orbit_lite.codec.binary import decoder_of as decoder_of
    from orbit_lite.codec.binary import encode as encode
    from orbit_lite.codec.binary import encoder_of as encoder_of
    from orbit_lite.codec.errors import CodecLimits as CodecLimits
    from orbit_lite.codec.errors import DecodeError as DecodeError
    from orbit_lite.codec.errors import EncodeError as EncodeError
    from orbit_lite.codec.message import Message as Message
    from orbit_lite.codec.stub import ServiceStub as ServiceStub

_lazy.offer(__name__)
