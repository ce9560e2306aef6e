"""HTTP/2 (RFC 9113) without sockets, clocks or tasks: bytes in, events and bytes out. It does not depend on gRPC."""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.http2.http2_config import Http2Config as Http2Config

_lazy.offer(__name__)
