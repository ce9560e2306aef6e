"""Support for the extension points of grpclib on our channels and servers: listeners, codecs and `Configuration`."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

from grpclib.config import Configuration
from grpclib.events import _DispatchChannelEvents, _DispatchServerEvents  # `listen` adds to these

from orbit_lite._base.kinds import check_kind
from orbit_lite.errors import quote
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.rpc_config import SHORTEST_KEEP_ALIVE, ServerConfig
from orbit_lite.rpc.wire.errors import UnknownError
from orbit_lite.rpc.wire.headers import CONTENT_TYPE
from orbit_lite.rpc.wire.metadata import Headers
from orbit_lite.rpc.wire.ping_limits import NO_PINGS, PingLimits
from orbit_lite.rpc.wire.serialization import Coded


class Extensions:
    """The grpclib event listeners and codecs of one channel or server.

    Args:
        codec: a grpclib `CodecBase` for messages. None means protobuf.
        details_codec: a grpclib `StatusDetailsCodecBase` for status details. None means protobuf.
    """

    def __init__(self, codec: Any, details_codec: Any, *, is_server: bool) -> None:
        self.events: Any = _DispatchServerEvents() if is_server else _DispatchChannelEvents()
        self.details_codec = details_codec
        self._codec = codec
        subtype = "proto" if codec is None else codec.__content_subtype__
        self.content_type = f"{CONTENT_TYPE}+{subtype}".removesuffix("+proto")

    def coded(self, method: Method) -> Method:
        """Return a copy of `method` that encodes and decodes its messages with the user's codec.

        If the user has passed no codec, return `method` itself.
        """
        if (codec := self._codec) is None:
            return method
        request: Any = Coded(codec.encode, codec.decode, (method.request_type,))
        reply: Any = Coded(codec.encode, codec.decode, (method.reply_type,))
        return replace(method, request_type=request, reply_type=reply)

    def labelled(self, headers: Headers) -> Headers:
        """Return a copy of `headers` in which the content-type header names the message codec that is in use."""
        return tuple((name, self.content_type if name == "content-type" else value) for name, value in headers)

    def check(self, head: HeaderBlock) -> str:
        """Return the content-type header that the peer has sent.

        If the user has passed a codec, and that header names a different codec, raise UnknownError, as grpclib does.
        """
        theirs = dict(head.fields)["content-type"]
        if self._codec is not None and theirs.partition(";")[0].removesuffix("+proto") != self.content_type:
            raise UnknownError(f"content-type {quote(theirs)!r} instead of {self.content_type}")
        return theirs


def settings_of(config: Configuration, wanted: type) -> tuple[dict[str, Any], PingLimits | None]:
    """Convert grpclib's `Configuration` to keyword arguments for `wanted`, and to limits for keep-alive PINGs.

    Window sizes are ignored, since our windows adapt by themselves. A channel keeps our own keep-alive unless
    `_keepalive_time` is set, as it does without a `Configuration`.

    Args:
        wanted: TransportConfig or ServerConfig.
    """
    check_kind("config", config, wanted, "_keepalive_time")
    if wanted is ServerConfig:
        config = config.__for_server__()
    interval: object = config._keepalive_time  # a placeholder, if it was not set
    if interval is None:
        return ({"keep_alive_interval": None}, None) if wanted is ServerConfig else ({}, NO_PINGS)
    if not isinstance(interval, int | float):
        return {}, None
    settings = {
        "keep_alive_interval": max(interval, SHORTEST_KEEP_ALIVE),
        "keep_alive_timeout": max(config._keepalive_timeout, 0.1),
    }
    pause = config._http2_min_sent_ping_interval_without_data or 0.0
    limits = PingLimits(
        pause=math.ceil(pause / interval) * interval,  # grpclib looks at the time only once in each interval
        most=config._http2_max_pings_without_data or math.inf,
        without_calls=bool(config._keepalive_permit_without_calls),
    )
    return settings, limits
