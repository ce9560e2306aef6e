"""Read the options of a channel or a server. Their names and defaults are those of gRPC's channel arguments."""

from __future__ import annotations

import re
from typing import Any

from orbit_lite.grpcio._install import missing
from orbit_lite.grpcio._interfaces import Compression
from orbit_lite.grpcio._metadata import text_of
from orbit_lite.grpcio._threads import log
from orbit_lite.http2.http2_config import Http2Config
from orbit_lite.rpc.rpc_config import LARGEST_MESSAGE, MAX_WAITING, MIB, SHORTEST_KEEP_ALIVE
from orbit_lite.rpc.wire.compression import DEFLATE, GZIP, HAS_GZIP

#: The value that stands for no limit.
UNLIMITED = (1 << 31) - 1
_SECURITY = re.compile(r"ssl|tls|alts|tsi\b|secur|cred|cert|crl|spiffe|rbac|auth(?!ority)|verif|cipher", re.IGNORECASE)
_logged: set[str] = set()


def encoding_of(compression: Any) -> str:
    """Return the value of the header `grpc-encoding` for a `Compression`, or an empty string for no compression."""
    return ("", DEFLATE, GZIP)[Compression(compression)] if HAS_GZIP else ""


def _log_once(text: str) -> None:
    if text not in _logged:
        _logged.add(text)
        log.warning("%s without grpcio", text)


class _Http2Config(Http2Config):
    _allows_bare_paths = True
    _least_share = 128 * 1024  # as in our own servers; a request above it costs one more round trip


class Options:
    """Reads the options of a channel or a server. Raises ValueError and TypeError for invalid values.

    Reading an option removes it, so that `check_rest` finds the options that have no effect.
    """

    def __init__(self, options: Any, compression: Any) -> None:
        named = {text_of(name): value for name, value in reversed(list(options or ()))}  # the first one counts
        # Other names are not gRPC's. Firestore passes `Authorization` to its emulator, which grpcio ignores, too.
        self._left = {name: value for name, value in named.items() if name.startswith("grpc.")}
        self._max_waiting = named.get("orbit_lite.max_waiting", MAX_WAITING)
        self.max_send = self._size("max_send_message_length", -1)
        self.max_receive = self._size("max_receive_message_length", 4 * MIB)
        default = self.number("default_compression_algorithm", 0)
        self.packed = encoding_of(default if compression is None else compression)

    def text(self, name: str) -> str | None:
        value = self._left.pop(f"grpc.{name}", None)
        return None if value is None else text_of(value)

    def number(self, name: str, default: int) -> int:
        try:
            return int(self._left.pop(f"grpc.{name}", default))
        except (TypeError, ValueError):
            raise ValueError(f"the option grpc.{name} must be a whole number") from None

    def _size(self, name: str, default: int) -> int:
        size = self.number(name, default)
        return size if 0 <= size < LARGEST_MESSAGE else LARGEST_MESSAGE

    def seconds(self, name: str, default: int, least: float = 0.1, most: float = 3600.0) -> float:
        """Read an option that is in milliseconds, and return it in seconds, clamped between `least` and `most`."""
        given = self.number(name, default) / 1000
        if (used := min(max(given, least), most)) != given:
            _log_once(f"the option grpc.{name} counts as {used * 1000:.0f}")
        return used

    def limit(self, name: str, default: int = UNLIMITED, least: float = 0.1) -> float | None:
        """Read a time limit that is in milliseconds, and return it in seconds. Return None for gRPC's "unlimited"."""
        seconds = self.seconds(name, default, least, UNLIMITED / 1000)
        return None if seconds == UNLIMITED / 1000 else seconds

    def transport(self, keep_alive: int) -> dict[str, Any]:
        """Return the settings that channels and servers have in common, as keyword arguments for their config.

        Args:
            keep_alive: the default of `grpc.keepalive_time_ms`.
        """
        return {
            "keep_alive_interval": self.limit("keepalive_time_ms", keep_alive, SHORTEST_KEEP_ALIVE),
            "keep_alive_timeout": self.seconds("keepalive_timeout_ms", 20_000),
            "max_message_size": LARGEST_MESSAGE,
            "max_waiting": self._max_waiting,
        }

    def http2(self, **others: Any) -> Http2Config:
        soft = self.number("max_metadata_size", 8192)
        size = self.number("absolute_max_metadata_size", max(16384, soft * 5 // 4))
        return _Http2Config(
            max_header_list_size=size,
            max_header_fields=min(size // 32 + 1, 1 << 20),
            max_continuations=size // 16384 + 8,
            adaptive_window=bool(self.number("http2.bdp_probe", 1)),
            **others,
        )

    def check_rest(self) -> None:
        """Log a warning for each gRPC option that this package has not read, and that therefore has no effect.

        If the name of such an option suggests that it concerns security, raise NotImplementedError instead.
        """
        for name in self._left:
            if _SECURITY.search(name):
                missing(f"option {name}, and does not ignore what concerns security")()
            _log_once(f"the option {name} has no effect")
