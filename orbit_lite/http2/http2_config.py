"""The settings of one HTTP/2 connection: what it offers its peer, and its limits. Sizes are bytes, durations seconds.

Each limit stops a known attack: rapid reset (CVE-2023-44487), MadeYouReset (CVE-2025-8671), floods of CONTINUATION,
PING, SETTINGS and empty frames (CVE-2019-9511 to 9518), HPACK bombs. A well-behaved peer does not reach them.
"""

from __future__ import annotations

from orbit_lite._base.late_methods import frozen_dataclass
from orbit_lite.config import AUTO, Auto, Config, _OptionalSeconds, _Seconds, flag, number, seconds, size, whole

KIB = 1 << 10
MIB = 1 << 20
_AUTO_CONNECTION_WINDOW = 4 * MIB  # all connections share this number
DEFAULT_WINDOW = 65_535  # RFC 9113 §6.9.2
LARGEST_WINDOW = (1 << 31) - 1


@frozen_dataclass(kw_only=True)
class Http2Config(Config):
    """Settings of one end of a connection."""

    max_concurrent_streams: int = whole(256, 1, LARGEST_WINDOW)
    """Streams that the peer may have open. A stream counts until the work on it has ended, even if it was reset before.
    A server uses `ServerConfig.max_concurrent_streams` instead."""

    stream_window: int = size(1 * MIB, DEFAULT_WINDOW, LARGEST_WINDOW)
    """The initial flow-control window of a stream: the bytes that the peer may send before they are read."""

    request_budget: int | None = size(None, 1, 1 << 40, none="off")
    """Bytes of incomplete requests on one connection of a server; None = what the windows allow. Each stream begins
    with an equal share as its window, at least 64 KiB. A message that needs more waits until the connection can lend it
    the rest. A single message may exceed the budget."""

    connection_window: int | Auto = size(AUTO, DEFAULT_WINDOW, LARGEST_WINDOW)
    """The initial flow-control window of a whole connection. "auto" is 4 MiB, and reopens as bytes arrive. With a
    size, it reopens as they are read: it then bounds the unread bytes, and unread streams can stop the others."""

    largest_window: int = size(16 * MIB, DEFAULT_WINDOW, LARGEST_WINDOW)
    """Largest size to which adaptive_window may raise the windows."""

    adaptive_window: bool = flag(True)
    """Measure the bandwidth-delay product and adapt the windows to it."""

    max_frame_size: int = size(64 * KIB, 1 << 14, (1 << 24) - 1)
    """Largest frame that is accepted (RFC 9113 §4.2 requires at least 16 KiB)."""

    max_header_list_size: int = size(16 * KIB, 1, (1 << 32) - 1)
    """Size of a header block: its names, its values and 32 bytes for each field. A larger request is refused; above
    four times this size the connection ends."""

    max_header_fields: int = whole(128, 1, 1 << 20)
    """Fields of one header block; a request with more is refused."""

    max_continuations: int = whole(8, 0, 1 << 20)
    """CONTINUATION frames of one header block."""

    preface_timeout: _Seconds = seconds(10.0)
    """Time for the peer's connection preface."""

    settings_timeout: _Seconds = seconds(10.0)
    """Time for the acknowledgement of our SETTINGS."""

    header_timeout: _Seconds = seconds(10.0)
    """Time to complete a header block."""

    frame_timeout: _Seconds = seconds(30.0)
    """Time to complete a frame."""

    reset_burst: int | Auto = whole(AUTO, 0, 1 << 31)
    """How many stream resets a connection may have in a burst, beyond what `reset_rate` and `fault_rate` allow.
    "auto" is 200, and also lets a burst cancel `max_concurrent_streams` calls."""

    reset_rate: float = number(1000.0, 0.0, 1e9)
    """How many unanswered streams a peer may reset each second.

    A reset costs under 0.1 ms, so the default costs less than a tenth of a core. Each stream that ends normally allows
    one more reset.
    """

    fault_rate: float = number(33.0, 0.0, 1e9)
    """On how many streams a second a peer may break a rule of HTTP/2.

    Each ten streams that end normally allow one more fault.
    """

    settings_burst: int = whole(50, 0, 1 << 31)
    """How many SETTINGS frames a peer may send in a burst, beyond one each second."""

    max_settings: int = whole(32, 1, 1 << 20)
    """Entries of one SETTINGS frame."""

    ping_interval: _OptionalSeconds = seconds(300.0, none="off")
    """Shortest time between PINGs of a peer without open streams; None = any (gRFC A9)."""

    ping_interval_with_streams: _Seconds = seconds(10.0)
    """Shortest time between the PINGs of a peer that has open streams."""

    ping_strikes: int = whole(2, 0, 1 << 31)
    """PINGs that may come too early before the connection is closed with `too_many_pings`."""

    max_empty_frames: int = whole(100, 0, 1 << 31)
    """Empty DATA frames and header blocks between two frames with content."""

    max_queued_answers: int = whole(100, 1, 1 << 31)
    """Acknowledgements that may wait for a peer that does not read."""

    # Whether a request's path may lack its slash, against RFC 9113 §8.3.1. No setting: only grpcio's servers need it.
    _allows_bare_paths = False
    # The smallest window with which a stream begins under a request_budget. This is no public setting either.
    _least_share = DEFAULT_WINDOW

    @property
    def _connection_window(self) -> int:
        return _AUTO_CONNECTION_WINDOW if self.connection_window == AUTO else self.connection_window

    @property
    def _reset_burst(self) -> int:
        return 200 if self.reset_burst == AUTO else self.reset_burst
