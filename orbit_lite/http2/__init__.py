"""HTTP/2 (RFC 9113) without sockets, clocks or tasks: bytes in, events and bytes out. It does not depend on gRPC."""

from orbit_lite import _lazy
from orbit_lite.http2.connection import LAST_STREAM_ID, Connection
from orbit_lite.http2.errors import ErrorCode, LocalProtocolError
from orbit_lite.http2.fields import Fields, HeaderBlock
from orbit_lite.http2.http2_config import Http2Config
from orbit_lite.http2.reading import FrameReader

__all__ = [
    "LAST_STREAM_ID",
    "Connection",
    "ErrorCode",
    "Fields",
    "FrameReader",
    "HeaderBlock",
    "Http2Config",
    "LocalProtocolError",
]


_lazy.offer(__name__)
